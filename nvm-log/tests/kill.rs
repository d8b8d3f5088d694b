//! Repeatedly kills a process that is writing to a store. Each time, the store must contain every op that the process
//! acknowledged, in order.
//!
//! The test runs its own binary as that process, so it has its own `main`.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use nvm_log::{Backend, Error, Frame, Identity, Options, Outcome, SnapshotMeta, Store};

const ROUNDS: u64 = 8;

fn options(backend: Backend) -> Options {
    Options { backend, ring_bytes: 256 << 10, ..Options::default() }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let dir = |dir: &str| Path::new(dir).to_owned();
    match words[..] {
        // Commands for the processes that are killed, here or in a virtual machine.
        ["format", at, backend] => format(&dir(at), backend_of(backend)),
        ["write", at, backend] => write(&dir(at), backend_of(backend)),
        ["check", at, backend, acked] => {
            let acked = acked.parse().expect("a number of an op");
            println!("checked to op {}", check(&dir(at), backend_of(backend), acked));
        }
        ["lose", at] => truncate_and_write(&dir(at)),
        _ => {
            let on_disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on disk");
            let in_memory = tempfile::tempdir_in("/dev/shm").expect("a directory on tmpfs");
            kill_repeatedly(on_disk.path(), Backend::File);
            kill_repeatedly(in_memory.path(), Backend::Shm);
            println!("test a_killed_writer_keeps_every_acknowledged_op ... ok");
            truncating_a_mapped_stores_file_makes_the_process_exit_with_a_message();
        }
    }
}

fn backend_of(name: &str) -> Backend {
    if name == "shm" { Backend::Shm } else { Backend::File }
}

fn format(dir: &Path, backend: Backend) {
    let identity = Identity { cluster: [0; 16], member: 1, incarnation: [1; 16] };
    let store = Store::format(dir, &options(backend), identity).expect("a new store");
    println!("formatted: {}", store.backend());
}

/// Truncates an open store's file and then writes to it.
fn truncate_and_write(dir: &Path) {
    let (mut store, _) = Store::open(dir, &options(Backend::Shm)).expect("the store opens");
    let file = std::fs::OpenOptions::new().write(true).open(dir.join("store")).expect("it is there");
    file.set_len(4096).expect("it can be cut");
    let frame = Frame { view: 1, first_op: 1, count: 1, ..Frame::default() };
    let appended = store.append(&frame);
    println!("still alive: {appended:?}");
}

fn truncating_a_mapped_stores_file_makes_the_process_exit_with_a_message() {
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory on tmpfs");
    format(dir.path(), Backend::Shm);
    let this = std::env::current_exe().expect("this program has a path");
    let ended = Command::new(this).arg("lose").arg(dir.path()).output().expect("it runs");
    let message = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(74), "{ended:?}");
    let expected = format!("a data file in {} was truncated", dir.path().display());
    assert!(message.contains(&expected) && message.ends_with("then restart\n"), "{message}");
    println!("test truncating_a_mapped_stores_file_makes_the_process_exit_with_a_message ... ok");
}

fn body(op: u64) -> Vec<u8> {
    (0..op % 900).map(|at| (at + op) as u8).collect()
}

/// Appends ops forever, printing each one once it is durable.
fn write(dir: &Path, backend: Backend) {
    let (mut store, _) = Store::open(dir, &options(backend)).expect("the store opens");
    let mut out = std::io::stdout();
    loop {
        let (view, last) = store.last_viewstamp();
        for op in last + 1..=last + 1 + last % 3 {
            let previous = (if op == last + 1 { view } else { 1 }, op - 1);
            let frame = Frame { kind: 0, view: 1, first_op: op, count: 1, previous, body: body(op) };
            if let Err(Error::Full { .. }) = store.append(&frame) {
                let meta = SnapshotMeta { view: 1, op: store.last_op(), tag: 0 };
                store.write_snapshot(meta, &meta.op.to_le_bytes()).expect("a snapshot");
                store.release_prefix(meta.op - 10).expect("a release");
                break;
            }
        }
        store.set_control(&store.last_op().to_le_bytes()).expect("a control blob");
        store.flush().expect("a flush");
        writeln!(out, "{}", store.last_op()).and_then(|()| out.flush()).expect("the parent listens");
    }
}

fn kill_repeatedly(dir: &Path, backend: Backend) {
    format(dir, backend);
    let mut before = 0;
    for round in 0..ROUNDS {
        let name = if backend == Backend::Shm { "shm" } else { "file" };
        let this = std::env::current_exe().expect("this program has a path");
        let mut writer =
            Command::new(this).args(["write"]).arg(dir).arg(name).stdout(Stdio::piped()).spawn().expect("a writer");
        let lines = BufReader::new(writer.stdout.take().expect("its output is piped")).lines();
        let mut acked = before;
        let mut lines = lines.map_while(Result::ok);
        for line in lines.by_ref().take(150 + 37 * round as usize) {
            acked = line.parse().expect("a number of an op");
        }
        writer.kill().expect("the writer is ours");
        // Lines that were printed before the kill count too. The last one may be incomplete.
        for line in lines {
            acked = line.parse().unwrap_or(acked).max(acked);
        }
        writer.wait().expect("the writer ends");
        assert!(acked > before, "the writer got nowhere");
        before = check(dir, backend, acked);
    }
}

/// Checks that the store contains every op up to `acked`. Returns its last op.
fn check(dir: &Path, backend: Backend, acked: u64) -> u64 {
    let (store, contents) = Store::open(dir, &options(backend)).expect("the store opens");
    assert_matches!(contents.outcome, Outcome::Clean | Outcome::Torn { .. }, "{:?}", contents.outcome);
    assert!(contents.last_op >= acked, "op {acked} was acknowledged, the log ends at {}", contents.last_op);
    let control = contents.control.expect("the writer set it");
    let control = u64::from_le_bytes(control.try_into().expect("eight bytes"));
    assert!((acked..=contents.last_op).contains(&control), "control {control}, acknowledged {acked}");
    let base = contents.snapshot.map_or(0, |(meta, data)| {
        assert_eq!(data, meta.op.to_le_bytes());
        meta.op
    });
    let mut next = contents.frames.first().map_or(contents.last_op + 1, |frame| frame.first_op);
    assert!(next <= base + 1, "ops {base} to {next} are lost");
    for frame in &contents.frames {
        assert_eq!((frame.first_op, &frame.body), (next, &body(next)));
        next += 1;
    }
    assert_eq!(next, contents.last_op + 1);
    println!("opened: {}, {:?}", store.backend(), contents.outcome);
    store.last_op()
}
