//! Tests for `lockctl acquire` and `release` in scripts: who a lock is held for, until when, and who can release it.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::fake::Cluster;
use crate::program;
use crate::program::{endpoints, exit_of, held_elsewhere, in_parallel, output, pid_in, signal, until};
use crate::server::Server;

/// A script that calls `lockctl`, in its own directory.
fn script(cluster: &Cluster, dir: &TempDir, text: &str) -> Command {
    let path = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().expect("it lies in a directory").display().to_string();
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

fn status_and_output(mut script: Command) -> (Option<i32>, String) {
    let mut shell = script.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    // The output fits into the pipes.
    let exit = exit_of(&mut shell);
    let output = shell.wait_with_output().expect("it has ended");
    (exit, String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

/// Runs the script in dash and in bash, and checks its standard output. `$L` is the name of the shell and of its lock.
pub(crate) fn check(script: &str, expected: &str) {
    const AWAIT: &str = r#"await() { until [ -e "$1" ]; do sleep 0.02; done; }"#;
    let (server, _client) = Server::serving();
    let programs = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().expect("a directory");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    in_parallel(&["sh", "bash"], |shell| {
        let dir = directory();
        let file = |name| dir.path().join(name);
        fs::write(file("script"), format!("{AWAIT}\n{script}")).expect("written");
        let mut command = Command::new(shell);
        command.arg("script").current_dir(&dir).env("PATH", &path).env("L", shell);
        command.env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", &server.endpoint).stdin(Stdio::null());
        command.stdout(File::create(file("out")).expect("a file")).stderr(File::create(file("err")).expect("a file"));
        let exit = exit_of(&mut command.spawn().expect("it starts"));
        let [out, err] = ["out", "err"].map(|name| fs::read_to_string(file(name)).expect("text"));
        assert_eq!((exit, out.trim()), (Some(0), expected), "{shell}: {err}");
    });
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

#[test]
fn a_shell_holds_the_lock_from_acquire_to_release() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let text = "token=$(lockctl acquire --pid $$ l && true) || exit 9; echo $token > token; \
                while [ -e token ]; do sleep 0.02; done; lockctl release --pid $$ l";
    let mut shell = started(script(&cluster, &dir, text));
    assert!(pid_in(&dir.path().join("token")) > 0, "a number");
    assert_eq!(cluster.control.holders("l"), 1, "though what took it has ended");
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut shell), Some(0));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn a_lock_is_released_however_its_shell_exits() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let mut shell =
        started(script(&cluster, &dir, "lockctl acquire --pid $$ l > token; while [ -e token ]; do sleep 0.02; done"));
    pid_in(&dir.path().join("token"));
    assert_eq!(cluster.control.holders("l"), 1);
    signal(&shell, Signal::KILL);
    shell.wait().expect("a child");
    until("the lock is free", || cluster.control.holders("l") == 0);
}

#[test]
fn reading_the_output_of_a_script_does_not_wait_for_the_release() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let text = "all=$(lockctl acquire --pid $$ l 2>&1) && echo got $all; lockctl release --pid $$ l";
    let (exit, text) = status_and_output(script(&cluster, &dir, text));
    assert!(exit == Some(0) && text.starts_with("got "), "{exit:?} {text}");
}

#[test]
fn a_shell_releases_only_its_own_lock_and_acquires_none_twice() {
    // All tests' shells belong to the same user, so no other test may use these names.
    let cluster = Cluster::start(1);
    let dir = directory();
    let mut owner = started(script(
        &cluster,
        &dir,
        "lockctl acquire --pid $$ own > token; while [ -e token ]; do sleep 0.02; done",
    ));
    pid_in(&dir.path().join("token"));
    let (exit, text) = status_and_output(script(&cluster, &dir, "lockctl release --pid $$ own; exit $?"));
    assert!(exit == Some(1) && text.contains("has not acquired 'own'") && text.lines().count() == 1, "{text}");
    let (exit, text) = status_and_output(script(&cluster, &dir, "lockctl release --pid $$ other; exit $?"));
    assert!(exit == Some(1) && text.contains("has not acquired 'other'") && text.lines().count() == 1, "{text}");
    let pid = owner.id().to_string();
    let (exit, _, text) = output(&endpoints(&cluster), &["acquire", "--pid", &pid, "own"]);
    assert!(exit == 2 && text.contains("already holds 'own'") && text.lines().count() == 1, "{text}");
    assert_eq!(cluster.control.holders("own"), 1);
    let (exit, text, _) = output(&endpoints(&cluster), &["release", "--json", "--pid", &pid, "own"]);
    assert_eq!((exit, text.as_str()), (0, "{\"lost\":false,\"name\":\"own\"}\n"));
    assert_eq!(cluster.control.holders("own"), 0);
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut owner), Some(0));
}

#[test]
fn a_release_reports_a_lock_that_was_lost() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let text = "lockctl acquire --pid $$ --lease 1s l > token; while [ -e token ]; do sleep 0.02; done; lockctl \
        release --pid $$ l 2> said";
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
    let cluster = Cluster::start(1);
    let dir = directory();
    let held = held_elsewhere(&cluster, "l");
    let (exit, text) = status_and_output(script(&cluster, &dir, "lockctl acquire --pid $$ --try l; exit $?"));
    assert!(exit == Some(75) && text.contains("'l' was not acquired") && text.lines().count() == 1, "{text}");
    let mut waiting = started(script(&cluster, &dir, "exec lockctl acquire --pid $PPID l"));
    until("it waits", || cluster.control.waiters("l") == 1);
    signal(&waiting, Signal::KILL);
    waiting.wait().expect("a child");
    until("it has left the queue", || cluster.control.waiters("l") == 0);
    drop(held);
    let (exit, text) = status_and_output(script(&cluster, &dir, "lockctl acquire --pid $PPID --json l"));
    let acquired: Value = serde_json::from_str(&text).expect("JSON");
    assert!(exit == Some(0) && acquired["token"].as_u64() > Some(0) && acquired["name"] == "l", "{text}");
}

#[test]
fn acquire_fails_with_a_remedy_if_no_owner_process_outlives_it() {
    let cluster = Cluster::start(1);
    let dir = directory();
    for (call, remedy) in [
        ("lockctl acquire l; exit $?", "lockctl acquire --pid $$ NAME || exit"),
        ("(lockctl acquire --try l; exit $?)", "lockctl acquire --pid $$ NAME || exit"),
        ("lockctl release l; exit $?", "lockctl release --pid $$ NAME"),
        ("exec lockctl acquire --pid $$ l", "would be released immediately"),
    ] {
        let (exit, text) = status_and_output(script(&cluster, &dir, call));
        assert!(exit == Some(2) && text.lines().count() == 1, "{call}: {exit:?} {text}");
        assert!(text.contains(remedy) && text.contains("lockctl run"), "{call}: {text}");
    }
    let (exit, text) = status_and_output(script(&cluster, &dir, "lockctl acquire --pid 99999999 l"));
    assert!(exit == Some(2) && text.contains("there is no process 99999999"), "{text}");

    let mut zombie = Command::new("true").spawn().expect("it starts");
    let stat = format!("/proc/{}/stat", zombie.id());
    until("it has exited", || fs::read_to_string(&stat).expect("it is listed").contains(") Z "));
    let (exit, text) = status_and_output(script(&cluster, &dir, &format!("lockctl acquire --pid {} l", zombie.id())));
    assert!(exit == Some(2) && text.contains("or it has exited"), "{text}");
    zombie.wait().expect("it has ended");
}

#[test]
fn a_lock_acquired_in_a_subshell_covers_the_server_that_its_script_execs() {
    let script = "
(lockctl acquire --pid $$ $L > token || exit; touch held) &
exec sh -c 'until [ -e held ]; do sleep 0.02; done; lockctl run --wait 1s --quiet $L -- true; echo $?'";
    check(script, "75");
}

#[test]
fn bash_subshells_that_pass_their_own_pid_take_turns() {
    let page = include_str!("../../../docs/reference/lockctl.md");
    let sample = page.lines().find(|line| line.starts_with("(me=$BASHPID")).expect("the sample");
    let job = "n=$(cat count); sleep 0.1; echo $((n + 1)) > count";
    let jobs = format!("bash -c 'for n in 1 2 3 4; do {sample} done; wait'");
    check(&format!("echo 0 > count; echo '{job}' > job; chmod +x job; {jobs}; cat count"), "4");
}

#[test]
fn make_holds_a_lock_from_one_line_of_a_recipe_to_another() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let recipe = "all:\n\tlockctl acquire --pid $$PPID l > token\n\tsleep 0.2; lockctl --json inspect l > state\n\
                  \tlockctl release --pid $$PPID l\n";
    fs::write(dir.path().join("Makefile"), recipe).expect("written");
    let (exit, text) = status_and_output(script(&cluster, &dir, "make"));
    let state = fs::read_to_string(dir.path().join("state")).expect("text");
    let token = fs::read_to_string(dir.path().join("token")).expect("text");
    let state: serde_json::Value = serde_json::from_str(&state).expect("JSON");
    assert_eq!((exit, state["holders"][0]["token"].to_string().as_str()), (Some(0), token.trim()), "{text}{state}");
    assert_eq!(cluster.control.holders("l"), 0, "{text}");
}

#[test]
fn shells_of_one_caller_that_work_under_a_lock_exclude_each_other() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let work = "lockctl acquire --pid $$ l > /dev/null; mkdir busy && sleep 0.05 && rmdir busy || echo both";
    let text = format!("for i in 1 2 3 4; do sh -c '{work}' & done; wait");
    let (exit, text) = status_and_output(script(&cluster, &dir, &text));
    // On a busy machine, a shell reports that it is waiting.
    assert!(exit == Some(0) && text.lines().all(|line| line.starts_with("lockctl: waiting for l")), "{text}");
}

#[test]
fn only_sigterm_to_the_background_process_releases_a_lock_while_its_owner_works() {
    let cluster = Cluster::start(1);
    let dir = directory();
    let text = "lockctl acquire --pid $$ own-signal > new; mv new token; while [ -e token ]; do sleep 0.02; done; \
        lockctl release --pid $$ own-signal";
    let mut shell = started(script(&cluster, &dir, text));
    // Until then, the foreground process has the same arguments.
    pid_in(&dir.path().join("token"));
    let holder = background_process(shell.id(), "own-signal");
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

/// The background process that holds this lock.
fn background_process(owner: u32, lock: &str) -> Pid {
    let processes = fs::read_dir("/proc").expect("it is mounted").flatten();
    let holds = |pid: &Pid| {
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.split('\0').eq(["lockctl", "acquire", "--pid", &owner.to_string(), lock, ""])
    };
    let mut pids = processes.filter_map(|process| Pid::from_raw(process.file_name().to_str()?.parse().ok()?));
    pids.find(holds).expect("it runs")
}

#[test]
fn the_background_process_keeps_no_file_and_no_directory_of_its_caller() {
    let cluster = Cluster::start(1);
    let dir = directory();
    fs::create_dir(dir.path().join("mount")).expect("made");
    let text = "cd mount; exec 9> file; flock 9; lockctl acquire --pid $$ l > ../token; exec 9>&-; flock -n file true || exit 3; \
                cd ..; while [ -e token ]; do sleep 0.02; done";
    let mut shell = started(script(&cluster, &dir, text));
    pid_in(&dir.path().join("token"));
    until("the directory is free", || program::processes_using(&dir.path().join("mount")).is_empty());
    assert_eq!(cluster.control.holders("l"), 1);
    fs::remove_file(dir.path().join("token")).expect("it is there");
    assert_eq!(exit_of(&mut shell), Some(0));
}

#[test]
fn an_acquire_has_its_own_exit_status_although_the_caller_ignores_sigchld() {
    let cluster = Cluster::start(1);
    let dir = directory();
    // The owner is the process that runs all tests, so no other test may use this name.
    let _held = held_elsewhere(&cluster, "own-status");
    let text = "trap '' CHLD; exec lockctl acquire --pid $PPID --try own-status";
    assert_eq!(status_and_output(script(&cluster, &dir, text)).0, Some(75));
    let text = "trap '' CHLD; exec lockctl run m -- sh -c 'exit 5'";
    assert_eq!(status_and_output(script(&cluster, &dir, text)).0, Some(5));
}
