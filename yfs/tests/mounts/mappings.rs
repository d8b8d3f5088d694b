//! Mapped files that processes on several mounts change under a file lock (K7).

use std::fs;
use std::path::PathBuf;

use crate::coherence::with_mounts;
use crate::python::Python;

/// `add` increments the counter in the mapping. `ofd` sets a lock that belongs to the open file.
const COUNTER: &str = "
import struct
from fcntl import *
data = os.open('data', os.O_RDWR)
pages = mmap.mmap(data, 8)
def reopen(): return os.open('lockfile', os.O_RDWR)
def count(): return int.from_bytes(pages[:8], 'little')
def add(): pages[:8] = (count() + 1).to_bytes(8, 'little')
def ofd(file, kind): fcntl(file, F_OFD_SETLKW, struct.pack('hhqqq', kind, 0, 0, 0, 0))
other = reopen()
";

/// Starts a process on each mount, with the counter at 0.
fn start_counters(mounts: &[PathBuf; 2]) -> Option<[Python; 2]> {
    fs::write(mounts[0].join("data"), [0; 8])
        .and_then(|()| fs::write(mounts[0].join("lockfile"), ""))
        .expect("written");
    let mut processes = [Python::start()?, Python::start()?];
    for (process, mount) in processes.iter_mut().zip(mounts) {
        assert_eq!(process.run(&format!("os.chdir({mount:?}); exec({COUNTER:?})")), 0);
    }
    Some(processes)
}

/// For each line, has two mounts run it repeatedly and concurrently. Each run must add 1 to the counter.
fn assert_no_lost_update(test: &str, turns: &[&str]) {
    const TURNS: u64 = 9;
    with_mounts(test, |mounts| {
        let mut wrong = Vec::new();
        for turn in turns {
            let Some(mut processes) = start_counters(&mounts) else { return };
            let line = &format!("for _ in range({TURNS}): {turn}");
            // The first turns alternate, so that both mounts have the page even if one process finishes early.
            for process in &mut processes {
                assert_eq!(process.run(turn), 0, "{turn}");
            }
            std::thread::scope(|scope| {
                for process in &mut processes {
                    scope.spawn(move || assert_eq!(process.run(line), 0, "{turn}"));
                }
            });
            for process in processes {
                process.run_to_end();
            }
            let count =
                u64::from_le_bytes(fs::read(mounts[0].join("data")).expect("read").try_into().expect("8 bytes"));
            if count != 2 * (TURNS + 1) {
                wrong.push((count, turn));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    });
}

#[test]
fn k7_an_unlock_makes_mmap_writes_visible_to_the_next_holder() {
    assert_no_lost_update(
        "unlock",
        &[
            "lockf(data, LOCK_EX); add(); lockf(data, LOCK_UN)",
            "flock(data, LOCK_EX); add(); flock(data, LOCK_UN)",
            "ofd(data, F_WRLCK); add(); ofd(data, F_UNLCK)",
            "lockf(other, LOCK_EX); add(); lockf(other, LOCK_UN)",
            "flock(other, LOCK_EX); add(); flock(other, LOCK_UN)",
        ],
    );
}

#[test]
fn k7_closing_a_locked_file_makes_mmap_writes_visible_to_the_next_holder() {
    assert_no_lost_update(
        "close",
        &[
            "file = reopen(); lockf(file, LOCK_EX); add(); os.close(file)",
            "file = reopen(); flock(file, LOCK_EX); add(); os.close(file)",
            "file = reopen(); ofd(file, F_WRLCK); add(); os.close(file)",
        ],
    );
}

#[test]
fn k7_a_downgrade_makes_mmap_writes_visible_to_readers() {
    with_mounts("downgrade", |mounts| {
        for call in ["lockf", "flock"] {
            let Some([mut writer, mut reader]) = start_counters(&mounts) else { return };
            assert_eq!(reader.run("assert count() == 0"), 0);
            assert_eq!(writer.run(&format!("{call}(other, LOCK_EX); add(); {call}(other, LOCK_SH)")), 0);
            assert_eq!(reader.run(&format!("{call}(other, LOCK_SH); assert count() == 1")), 0, "{call}");
            for process in [writer, reader] {
                process.run_to_end();
            }
        }
    });
}

#[test]
fn k7_a_holders_exit_publishes_mmap_writes_made_by_another_process() {
    with_mounts("exit", |mounts| {
        for call in ["lockf", "flock"] {
            let Some([mut worker, mut next]) = start_counters(&mounts) else { return };
            let mut holder = Python::start().expect("started");
            let path = mounts[0].join("lockfile");
            assert_eq!(holder.run(&format!("fcntl.{call}(os.open({path:?}, os.O_RDWR), fcntl.LOCK_EX)")), 0);
            assert_eq!([next.run("assert count() == 0"), worker.run("add()")], [0, 0]);
            drop(holder);
            assert_eq!(next.run(&format!("{call}(other, LOCK_EX); assert count() == 1")), 0, "{call}");
            for process in [worker, next] {
                process.run_to_end();
            }
        }
    });
}

#[test]
fn a_non_blocking_lock_succeeds_right_after_its_holder_has_closed_the_file() {
    with_mounts("non-blocking", |mounts| {
        let Some([mut process, _]) = start_counters(&mounts) else { return };
        let turn = "file = reopen(); flock(file, LOCK_EX | LOCK_NB); add(); os.close(file)";
        assert_eq!(process.run(&format!("for _ in range(50): {turn}")), 0);
    });
}

#[test]
fn many_locked_files_that_close_at_once_do_not_block_the_write_back() {
    with_mounts("many", |mounts| {
        let Some([mut holder, mut next]) = start_counters(&mounts) else { return };
        let open = "files = [os.open(str(name), os.O_RDWR | os.O_CREAT) for name in range(100)]";
        let lock = format!("{open}; [flock(file, LOCK_EX) for file in files]");
        assert_eq!(holder.run(&lock), 0);
        assert_eq!(holder.run("for file in files: add(); os.close(file)"), 0);
        assert_eq!(next.run(&format!("{lock}; assert count() == 100")), 0);
    });
}

#[test]
fn a_counter_with_msync_or_plain_writes_loses_no_update() {
    let plain = "os.pwrite(data, (int.from_bytes(os.pread(data, 8, 0), 'little') + 1).to_bytes(8, 'little'), 0)";
    assert_no_lost_update(
        "msync",
        &[
            "flock(other, LOCK_EX); add(); pages.flush(); flock(other, LOCK_UN)",
            &format!("lockf(data, LOCK_EX); {plain}; lockf(data, LOCK_UN)"),
        ],
    );
}

#[test]
fn an_unlock_keeps_the_changes_of_a_private_mapping_private() {
    with_mounts("private", |mounts| {
        let Some([mut holder, mut next]) = start_counters(&mounts) else { return };
        assert_eq!(holder.run("pages = mmap.mmap(data, 8, access=mmap.ACCESS_COPY)"), 0);
        assert_eq!(holder.run("flock(data, LOCK_EX); add(); flock(data, LOCK_UN); assert count() == 1"), 0);
        assert_eq!(next.run("flock(data, LOCK_EX); assert count() == 0"), 0);
    });
}
