//! `lockctl acquire` and `release` in scripts: for whom a lock is held, until when, and who can
//! release it.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::fake::Cluster;
use crate::program;
use crate::program::{endpoints, exit_of, held_elsewhere, in_parallel, output, pid_in, signal, until};

/// A script that calls `lockctl`, in a directory of its own.
fn script(cluster: &Cluster, dir: &TempDir, text: &str) -> Command {
    let path = std::path::Path::new(env!("CARGO_BIN_EXE_lockctl"))
        .parent()
        .expect("it lies in a directory")
        .display()
        .to_string();
    let mut shell = Command::new("sh");
    shell.args(["-c", text]).current_dir(dir.path()).stdin(Stdio::null()).env_remove("RUST_LOG");
    shell
        .env("LOCK_ENDPOINTS", endpoints(cluster))
        .env("PATH", format!("{path}:{}", std::env::var("PATH").unwrap_or_default()));
    shell
}

fn started(mut script: Command) -> Child {
    script.spawn().expect("it starts")
}

fn said(mut script: Command) -> (Option<i32>, String) {
    let mut shell = script.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    // The output fits into the pipes.
    let exit = exit_of(&mut shell);
    let output = shell.wait_with_output().expect("it has ended");
    (exit, String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

#[test]
fn a_shell_holds_the_lock_from_acquire_to_release() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let text = "token=$(lockctl acquire l && true) || exit 9; echo $token > token; \
                while [ -e token ]; do sleep 0.02; done; lockctl release l";
    let mut shell = started(script(&cluster, &dir, text));
    assert!(pid_in(&dir.path().join("token")) > 0, "a number");
    assert_eq!(cluster.control.holders("l"), 1, "though what took it has ended");
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut shell), Some(0));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn a_lock_ends_with_the_shell_however_that_ends() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let mut shell =
        started(script(&cluster, &dir, "lockctl acquire l > token; while [ -e token ]; do sleep 0.02; done"));
    pid_in(&dir.path().join("token"));
    assert_eq!(cluster.control.holders("l"), 1);
    signal(&shell, Signal::KILL);
    shell.wait().expect("a child");
    until("the lock is free", || cluster.control.holders("l") == 0);
}

#[test]
fn reading_the_output_of_a_script_does_not_wait_for_the_release() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let text = "all=$(lockctl acquire l 2>&1) && echo got $all; lockctl release l";
    let (exit, text) = said(script(&cluster, &dir, text));
    assert!(exit == Some(0) && text.starts_with("got "), "{exit:?} {text}");
}

#[test]
fn a_shell_releases_only_its_own_lock_and_acquires_none_twice() {
    // The shells of all tests belong to one user, so no other test uses these names.
    let (cluster, dir) = (Cluster::start(1), directory());
    let mut owner =
        started(script(&cluster, &dir, "lockctl acquire own > token; while [ -e token ]; do sleep 0.02; done"));
    pid_in(&dir.path().join("token"));
    let (exit, text) = said(script(&cluster, &dir, "lockctl release own; exit $?"));
    let other = format!("process {} has: 'lockctl release --pid {} own' releases that", owner.id(), owner.id());
    assert!(exit == Some(1) && text.contains(&other) && text.lines().count() == 1, "{text}");
    let (exit, text) = said(script(&cluster, &dir, "lockctl release other; exit $?"));
    assert!(exit == Some(1) && text.contains("has not acquired 'other'") && text.lines().count() == 1, "{text}");
    let pid = owner.id().to_string();
    let (exit, _, text) = output(&endpoints(&cluster), &["acquire", "--pid", &pid, "own"]);
    assert!(exit == 2 && text.contains("has acquired 'own' already") && text.lines().count() == 1, "{text}");
    assert_eq!(cluster.control.holders("own"), 1);
    let (exit, text, _) = output(&endpoints(&cluster), &["release", "--json", "--pid", &pid, "own"]);
    assert_eq!((exit, text.as_str()), (0, "{\"lost\":false,\"name\":\"own\"}\n"));
    assert_eq!(cluster.control.holders("own"), 0);
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut owner), Some(0));
}

#[test]
fn a_release_reports_a_lock_that_was_lost() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let text =
        "lockctl acquire --lease 1s l > token; while [ -e token ]; do sleep 0.02; done; lockctl release l 2> said";
    let mut shell = started(script(&cluster, &dir, text));
    pid_in(&dir.path().join("token"));
    cluster.control.freeze.store(true, Ordering::SeqCst);
    // The lease counts from a renewal that was sent before the freeze.
    std::thread::sleep(Duration::from_secs(1));
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut shell), Some(76));
    let said = fs::read_to_string(dir.path().join("said")).expect("text");
    assert!(said.contains("'l' was lost before it was released"), "{said}");
}

#[test]
fn an_acquire_that_fails_or_is_killed_leaves_the_queue() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let held = held_elsewhere(&cluster, "l");
    let (exit, text) = said(script(&cluster, &dir, "lockctl acquire --try l; exit $?"));
    assert!(exit == Some(75) && text.contains("l was not acquired within") && text.lines().count() == 1, "{text}");
    let mut waiting = started(script(&cluster, &dir, "exec lockctl acquire l"));
    until("it waits", || cluster.control.waiters("l") == 1);
    signal(&waiting, Signal::KILL);
    waiting.wait().expect("a child");
    until("it has left the queue", || cluster.control.waiters("l") == 0);
    drop(held);
    let (exit, text) = said(script(&cluster, &dir, "lockctl acquire --json l"));
    let acquired: Value = serde_json::from_str(&text).expect("JSON");
    assert!(exit == Some(0) && acquired["token"].as_u64() > Some(0) && acquired["name"] == "l", "{text}");
}

/// A program that calls `lockctl` through shells that end at once. It runs in a shell of its own.
fn calls_through_shells(cluster: &Cluster, dir: &TempDir, acquire: &str, release: &str) -> Child {
    let text = format!("{acquire}; echo $$ > ready; while [ -e ready ]; do sleep 0.02; done; {release}");
    started(script(cluster, dir, &text))
}

#[test]
fn a_lock_that_a_shell_acquired_with_its_last_command_is_held_for_the_caller_of_the_shell() {
    let cases = [
        ("sh -c 'lockctl acquire l'", "sh -c 'lockctl release l'"),
        ("sh -c 'lockctl acquire l > token'", "lockctl release l"),
        ("sh -c 'lockctl acquire l && echo locked'", "sh -c 'lockctl release l; echo released'"),
        ("bash -c 'lockctl acquire l || exit 1'", "bash -c 'lockctl release l'"),
        ("sh -c 'eval \"lockctl acquire l\"'", "lockctl release l"),
        ("token=$(sh -c 'lockctl acquire l')", "(lockctl release l)"),
        ("(lockctl acquire l)", "lockctl release l"),
        ("lockctl acquire l", "exec lockctl release l"),
        ("echo l | xargs lockctl acquire", "lockctl release l"),
        ("timeout 20 lockctl acquire l", "timeout 20 lockctl release l"),
        ("echo 'lockctl acquire l' > lock.sh; sh ./lock.sh", "sh -c 'true; lockctl release l'"),
        ("echo 'cd /; lockctl acquire l' > lock.sh; sh ./lock.sh", "lockctl release l"),
        ("echo 'lockctl \"$@\"' > with-tls; sh ./with-tls acquire l", "sh ./with-tls release l"),
        ("STEP='lockctl acquire l' sh -c '$STEP'", "STEP='lockctl release l' sh -c '$STEP'"),
        ("STEP='lockctl acquire l' bash -c 'eval \"$STEP\"; exit'", "lockctl release l"),
        ("sh -c 'eval \"$1\"' step 'lockctl acquire l'", "lockctl release l"),
        ("echo 'take() { lockctl acquire l; }' > lib; sh -c '. ./lib; take'", "lockctl release l"),
        ("echo 'lockctl acquire l' > step; sh < step", "echo 'lockctl release l' > step; sh < step"),
        ("echo 'lockctl $1 l' > step; bash -s acquire < step", "lockctl release l"),
        ("printf '# f\\374r\\nlockctl acquire l' > latin.sh; sh ./latin.sh", "lockctl release l"),
    ];
    in_parallel(&cases, |(acquire, release)| {
        let (cluster, dir) = (Cluster::start(1), directory());
        let mut caller = calls_through_shells(&cluster, &dir, acquire, release);
        pid_in(&dir.path().join("ready"));
        // A background process that saw its owner end would release the lock within this time.
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(cluster.control.holders("l"), 1, "{acquire}");
        fs::remove_file(dir.path().join("ready")).expect("it is there");
        assert_eq!(exit_of(&mut caller), Some(0), "{release}");
        assert_eq!(cluster.control.holders("l"), 0, "{release}");
    });
}

#[test]
fn a_lock_follows_the_rule_or_lockctl_warns() {
    let (outlives, ends) =
        (Some("the lock outlives the calling script"), Some("the lock ends with the calling script"));
    let cases = [
        ("lockctl acquire l; ./work.sh", false, None),
        ("lockctl acquire l; ./acquire-data.sh", false, None),
        ("./work.sh; lockctl acquire --name \"$(uname)\" l || exit", true, None),
        ("lockctl acquire l; echo 1 >> counter", true, outlives),
        ("lockctl acquire l; cat work.sh > shared", true, outlives),
        ("lockctl acquire l; ./work.sh acquire", true, outlives),
        ("set -x; lockctl acquire l; set +x", false, ends),
        ("lockctl acquire l && cat <<END\nYou have the lock.\nEND", false, ends),
        ("lockctl $(echo acq)uire l", false, ends),
        ("lockctl acquire --pid $$ l; echo 1 >> counter", false, None),
        ("lockctl acquire --pid $PPID l; set +x", true, None),
    ];
    in_parallel(&cases, |(job, is_held_after, warning)| {
        let (cluster, dir) = (Cluster::start(1), directory());
        fs::write(dir.path().join("job.sh"), job).expect("written");
        let start = "ln -s /bin/true work.sh; ln -s work.sh acquire-data.sh; sh job.sh > /dev/null 2> said";
        let mut caller = calls_through_shells(&cluster, &dir, start, "true");
        pid_in(&dir.path().join("ready"));
        let said = fs::read_to_string(dir.path().join("said")).expect("text");
        let has_warning = |warning| [warning, "--pid $$", "--pid $PPID"].iter().all(|part| said.contains(part));
        assert!(warning.map_or(said.is_empty(), has_warning), "{job}: {said}");
        if is_held_after {
            // A background process that saw its owner end would release the lock within this time.
            std::thread::sleep(Duration::from_millis(200));
        }
        until(job, || cluster.control.holders("l") == usize::from(is_held_after));
        fs::remove_file(dir.path().join("ready")).expect("it is there");
        assert_eq!(exit_of(&mut caller), Some(0));
    });
}

#[test]
fn an_acquire_warns_of_a_script_that_comes_through_a_pipe_and_does_not_consume_it() {
    let (cluster, dir) = (Cluster::start(1), directory());
    for shell in ["sh", "bash /dev/stdin"] {
        let piped = |option| format!("printf 'lockctl acquire {option} l > token\\necho the rest\\n' | {shell}");
        let (exit, text) = said(script(&cluster, &dir, &piped("")));
        assert!(exit == Some(0) && text.starts_with("the rest\n") && text.contains("through a pipe"), "{text}");
        assert_eq!(said(script(&cluster, &dir, &piped("--pid $$"))), (Some(0), "the rest\n".to_owned()));
    }
}

#[test]
fn make_holds_a_lock_from_one_line_of_a_recipe_to_another() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let recipe =
        "all:\n\tlockctl acquire l > token\n\tsleep 0.2; lockctl --json inspect l > state\n\tlockctl release l; true\n";
    fs::write(dir.path().join("Makefile"), recipe).expect("written");
    let (exit, text) = said(script(&cluster, &dir, "make"));
    let state = fs::read_to_string(dir.path().join("state")).expect("text");
    let token = fs::read_to_string(dir.path().join("token")).expect("text");
    let state: serde_json::Value = serde_json::from_str(&state).expect("JSON");
    assert_eq!((exit, state["holders"][0]["token"].to_string().as_str()), (Some(0), token.trim()), "{text}{state}");
    assert_eq!(cluster.control.holders("l"), 0, "{text}");
}

#[test]
fn shells_of_one_caller_that_work_under_a_lock_exclude_each_other() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let work = "lockctl acquire l > /dev/null; mkdir busy && sleep 0.05 && rmdir busy || echo both";
    let text = format!("for i in 1 2 3 4; do sh -c '{work}' & done; wait");
    let (exit, text) = said(script(&cluster, &dir, &text));
    // On a busy machine, a shell reports that it waits.
    assert!(exit == Some(0) && text.lines().all(|line| line.starts_with("lockctl: waiting for l")), "{text}");
}

#[test]
fn only_sigterm_to_the_background_process_releases_a_lock_while_its_owner_works() {
    let (cluster, dir) = (Cluster::start(1), directory());
    let text = "lockctl acquire own-signal > new; mv new token; while [ -e token ]; do sleep 0.02; done; lockctl release own-signal";
    let mut shell = started(script(&cluster, &dir, text));
    // Until then, the process in the foreground has the same arguments.
    pid_in(&dir.path().join("token"));
    let holder = background_process("own-signal");
    for signal in [Signal::HUP, Signal::INT, Signal::USR1, Signal::ALARM, Signal::PIPE] {
        kill_process(holder, signal).expect("it runs");
    }
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(cluster.control.holders("own-signal"), 1);
    kill_process(holder, Signal::TERM).expect("it runs");
    until("the lock is free", || cluster.control.holders("own-signal") == 0);
    fs::remove_file(dir.path().join("token")).expect("it is there");
    // `release` finds no lock.
    assert_ne!(exit_of(&mut shell), Some(0));
}

/// The process that holds this lock in the background.
fn background_process(lock: &str) -> Pid {
    let processes = fs::read_dir("/proc").expect("it is mounted").flatten();
    let holds = |pid: &Pid| {
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.split('\0').eq(["lockctl", "acquire", lock, ""])
    };
    let mut pids = processes.filter_map(|process| Pid::from_raw(process.file_name().to_str()?.parse().ok()?));
    pids.find(holds).expect("it runs")
}

#[test]
fn the_background_process_keeps_no_file_and_no_directory_of_its_caller() {
    let (cluster, dir) = (Cluster::start(1), directory());
    fs::create_dir(dir.path().join("mount")).expect("made");
    let text = "cd mount; exec 9> file; flock 9; lockctl acquire l > ../token; exec 9>&-; flock -n file true || exit 3; \
                cd ..; while [ -e token ]; do sleep 0.02; done";
    let mut shell = started(script(&cluster, &dir, text));
    pid_in(&dir.path().join("token"));
    until("the directory is free", || program::users_of(&dir.path().join("mount")).is_empty());
    assert_eq!(cluster.control.holders("l"), 1);
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut shell), Some(0));
}

#[test]
fn an_acquire_has_its_own_exit_status_although_the_caller_ignores_sigchld() {
    let (cluster, dir) = (Cluster::start(1), directory());
    // The owner is the process of all tests, so no other test uses this name.
    let _held = held_elsewhere(&cluster, "own-status");
    let text = "trap '' CHLD; exec lockctl acquire --try own-status";
    assert_eq!(said(script(&cluster, &dir, text)).0, Some(75));
    let text = "trap '' CHLD; exec lockctl run m -- sh -c 'exit 5'";
    assert_eq!(said(script(&cluster, &dir, text)).0, Some(5));
}
