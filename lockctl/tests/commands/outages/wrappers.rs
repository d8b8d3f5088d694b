//! Tests that `lockctl run` covers a worker that a wrapper has started for it.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use lock_client::Mode;
use lock_client::blocking::block_on;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use test_cluster::signal;

use super::pauses::{PAUSED, RESUMED, is_stopped, processes_with, status};
use super::{Run, WORK, resume, serving};
use crate::fake::Cluster;
use crate::http::caller::Process;
use crate::program::{Lines, TIMEOUT, endpoints, exit_of, in_parallel, is_running, pid_in, until};
use crate::server::Server;

const PAUSING: &str = "--lease 10s --outage-grace 2m";
/// Each line runs `work.sh`. A line with `nobody` needs root.
const WRAPPERS: &[&str] = &[
    "su nobody -s /bin/sh -c 'sh work.sh'",
    "su --pty nobody -s /bin/sh -c 'sh work.sh'",
    "runuser -u nobody -- sh work.sh",
    "sudo -u nobody sh work.sh",
    "setsid -w sh work.sh",
    "timeout 5m sh work.sh",
    "env -i timeout 5m sh work.sh",
    "nohup sh work.sh",
    "flock file sh work.sh",
    "make -s -j 2",
    "xargs -a jobs -P 2 -n 1 sh",
    "script -qec 'sh work.sh' /dev/null",
    "runuser -u nobody -- script -qec 'sh work.sh' /dev/null",
    "bash -c 'set -m; sh work.sh; exit'",
    "$LOCKCTL run --lease 10s --outage-grace 2m inner-$LOCK_NAME -- setsid -w sh work.sh",
    "perl -MPOSIX -e 'fork or setsid and exec qw(sh work.sh); wait; exit $? >> 8'",
    // The worker has lost its parent, but shares a session with the command.
    "setsid -w sh -c '(sh work.sh &); until [ -e end ]; do sleep 0.5; done'",
];

/// A run of one wrapper.
struct Wrapped {
    run: Run,
    lock: String,
    line: String,
    worker: i32,
}

/// Starts each wrapper. The rows alternate between running it as the command's first process and as a script's child.
/// The next seed swaps them.
fn start_all(server: &Server, options: &str) -> Vec<Wrapped> {
    let start = |(row, wrapper): (u64, &&str)| {
        let line = if row % 2 == 0 { format!("exec {wrapper}") } else { format!("{wrapper}; exit") };
        let lock = format!("lock-{row}");
        let run = Run::spawn_with(server, &format!("{options} {lock} -- sh wrapper.sh"), |command, dir| {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).expect("it is ours");
            in_own_session(command);
            command.env("SHELL", "/bin/sh").env("LOCKCTL", env!("CARGO_BIN_EXE_lockctl"));
            for (name, text) in [
                ("wrapper.sh", line.as_str()),
                ("work.sh", &format!("echo $$ > pid\n{}", WORK.replace("0.02", "0.2"))),
                ("other.sh", "until [ -e end ]; do sleep 0.5; done"),
                ("jobs", "work.sh other.sh"),
                ("Makefile", "all: work.job other.job\n%.job:\n\tsh $*.sh\n"),
            ] {
                fs::write(dir.path().join(name), text).expect("written");
            }
        });
        until(&format!("it works: {line}"), || !run.work().is_empty());
        let worker = pid_in(&run.file("pid"));
        Wrapped { run, lock, line, worker }
    };
    (test_size::seed()..).zip(WRAPPERS.iter().filter(|wrapper| is_usable(wrapper))).map(start).collect()
}

/// As under cron. In a shared session, each `lockctl` would read the processes of all the others.
fn in_own_session(command: &mut Command) {
    let mut setsid = Command::new("setsid");
    setsid.arg(command.get_program()).args(command.get_args());
    setsid.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?)))).env_remove("RUST_LOG");
    setsid.current_dir(command.get_current_dir().expect("a directory"));
    setsid.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    *command = setsid;
}

fn is_usable(wrapper: &str) -> bool {
    let program = wrapper.split(' ').next().expect("a word");
    let found = Command::new("sh").args(["-c", r#"command -v "$0""#, program]).stdout(Stdio::null()).status();
    let is_installed = program == "$LOCKCTL" || found.expect("a shell").success();
    let is_usable = is_installed && (geteuid().is_root() || !wrapper.contains("nobody"));
    if !is_usable {
        test_size::skip(&format!("this case needs {program}, or root: {wrapper}"));
    }
    is_usable
}

/// Stops the only member, and returns what each worker wrote before it was paused.
fn pause(server: &Server, all: &[Wrapped]) -> Vec<String> {
    signal(server.cluster.pid(1), Signal::STOP);
    let paused = |it: &Wrapped| {
        it.run.wait_for_stderr(PAUSED);
        until(&format!("it is stopped: {}", it.line), || is_stopped(it.worker));
        it.run.work()
    };
    all.iter().map(paused).collect()
}

#[test]
fn l22_no_wrapped_worker_writes_while_a_rival_holds_the_lock() {
    let (server, rival) = Server::serving();
    let mut all = start_all(&server, PAUSING);
    let before = pause(&server, &all);
    // To the cluster, a stopped `lockctl` looks like one that is cut off.
    for it in &all {
        it.run.signal(Signal::STOP);
    }
    resume(&server);
    for it in &all {
        drop(block_on(rival.acquire(&it.lock, Mode::Exclusive)).expect("the lock"));
    }
    for it in &all {
        it.run.signal(Signal::CONT);
    }
    for (it, before) in all.iter_mut().zip(before) {
        assert_eq!((it.run.exit(), is_running(it.worker), it.run.work()), (Some(76), false, before), "{}", it.line);
    }
}

#[test]
fn c14_each_wrapped_worker_resumes_and_succeeds() {
    let server = serving();
    let mut all = start_all(&server, PAUSING);
    let before = pause(&server, &all);
    resume(&server);
    for (it, before) in all.iter_mut().zip(before) {
        it.run.wait_for_stderr(RESUMED);
        until(&format!("it works again: {}", it.line), || it.run.work() != before);
        it.run.end_work();
        assert_eq!(it.run.exit(), Some(0), "{}", it.line);
    }
}

#[test]
fn l22_a_signal_to_lockctl_terminates_each_wrapped_worker_before_the_release() {
    let (server, rival) = Server::serving();
    let mut all = start_all(&server, "--lease 20s --outage-grace 2m");
    std::thread::scope(|scope| {
        for Wrapped { run, lock, line, worker } in &all {
            let rival = &rival;
            scope.spawn(move || {
                let _guard = block_on(rival.acquire_timeout(lock, Mode::Exclusive, TIMEOUT)).expect("the lock");
                assert!(!is_running(*worker), "{line}");
            });
            run.signal(Signal::TERM);
        }
    });
    for it in &mut all {
        assert!(it.run.exit().is_some(), "{}", it.line);
    }
}

#[test]
fn l22_a_worker_is_terminated_if_its_script_exits_successfully_on_a_signal() {
    let server = serving();
    for (lock, with) in [("a", Signal::TERM), ("b", Signal::USR1)] {
        let mut run = Run::spawn_with(&server, &format!("--linger 0 {lock} -- sh trap.sh"), |_, dir| {
            let script = r#"trap 'exit 0' TERM USR1; setsid -fw "$@" & wait"#;
            fs::write(dir.path().join("trap.sh"), script).expect("written");
        });
        let worker = run.wait_until_started();
        run.signal(with);
        assert_eq!((run.exit(), is_running(worker)), (Some(0), false));
    }
}

#[test]
fn p3_a_worker_is_terminated_if_a_signal_reaches_its_wrapper_before_lockctl() {
    let server = serving();
    let mut run = Run::spawn_with(&server, "--lease 1m a -- sh wrapper.sh", |_, dir| {
        fs::write(dir.path().join("wrapper.sh"), r#"setsid -fw "$@"; sleep 60"#).expect("written");
    });
    let worker = run.wait_until_started();
    let wrapper: i32 = status(worker)[1].parse().expect("its parent");
    run.signal(Signal::STOP);
    signal(wrapper.unsigned_abs(), Signal::TERM);
    until("the wrapper has ended", || !is_running(wrapper));
    for with in [Signal::TERM, Signal::CONT] {
        run.signal(with);
    }
    assert_eq!((run.exit(), is_running(worker)), (Some(143), false));
}

#[test]
fn l22_an_orphan_in_another_session_is_paused_and_terminated_when_the_lock_is_lost() {
    let server = serving();
    let mut run = Run::spawn_with(&server, "--lease 3s --outage-grace 3s a -- sh orphan.sh", |_, dir| {
        fs::write(dir.path().join("orphan.sh"), r#"setsid sh -c 'env -i "$@" &' sh "$@"; exec sleep 60"#)
            .expect("written");
    });
    let worker = run.wait_until_started();
    let before = run.pause(&server, worker);
    assert_eq!((run.exit(), is_running(worker), run.work()), (Some(76), false, before));
}

#[test]
fn l22_lingering_processes_are_paused_and_terminated_with_their_daemons() {
    let causes = ["--lease 3s --outage-grace 3s", "--lease 3s"];
    in_parallel(&causes, |options| {
        let server = serving();
        let mut run = Run::spawn_with(&server, &format!("--linger 1h {options} a -- sh leave.sh"), |_, dir| {
            let script = r#"setsid -f sh -c 'echo $$ > pid; exec sleep 60'; "$@" &"#;
            fs::write(dir.path().join("leave.sh"), script).expect("written");
        });
        let all = [run.wait_until_started(), pid_in(&run.file("pid"))];
        if options.contains("--outage-grace") {
            run.pause(&server, all[0]);
        } else {
            signal(server.cluster.pid(1), Signal::STOP);
        }
        assert_eq!((run.exit(), all.map(is_running)), (Some(76), [false; 2]), "{options}");
    });
}

#[test]
fn p4_a_daemon_survives_any_exit_status_except_that_of_a_timeout_or_signal() {
    let server = serving();
    for (status, survives) in [(0, true), (124, false), (128, true), (137, false), (255, true)] {
        let mut run = Run::spawn_with(&server, "--linger 0 a -- sh daemon.sh", |_, dir| {
            let script = format!(r#"setsid -f "$@"; until [ -e work ]; do sleep 0.02; done; exit {status}"#);
            fs::write(dir.path().join("daemon.sh"), script).expect("written");
        });
        let daemon = run.wait_until_started();
        assert_eq!((run.exit(), is_running(daemon)), (Some(status), survives));
        run.end_work();
        // The daemon's shell can report its terminated child before `lockctl` has written its own line.
        let said: Vec<String> = std::iter::from_fn(|| run.stderr.next()).collect();
        assert_eq!(said.iter().any(|line| line.contains(&daemon.to_string())), status != 0, "{status}: {said:?}");
    }
}

#[test]
fn an_aborted_commands_orphans_are_terminated_but_inherited_children_are_not() {
    let server = serving();
    let dir = tempfile::tempdir().expect("a directory");
    let script = r#"setsid sh -c 'until [ -s orphan ]; do sleep 0.02; done; (sleep 20 &); echo $$ > inherited; exec sleep 20' &
exec "$0" run --linger 0 a -- sh -c 'env -i setsid -f sh -c "echo \$\$ > orphan; exec sleep 20"; until [ -s inherited ]; do sleep 0.02; done; exit 124'"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_lockctl")]).current_dir(&dir);
    command.env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", &server.endpoint);
    assert_eq!(exit_of(&mut command.spawn().expect("it starts")), Some(124));
    let [inherited, orphan] = ["inherited", "orphan"].map(|name| pid_in(&dir.path().join(name)));
    assert_eq!((is_running(inherited), is_running(orphan)), (true, false));
    kill_process_group(Pid::from_raw(inherited).expect("not 0"), Signal::KILL).expect("it lives");
}

#[test]
fn l22_a_loop_cannot_replace_its_killed_worker() {
    let server = serving();
    let mut run = Run::spawn_with(&server, "--max-hold 1s --grace 200ms a -- sh loops.sh", |_, dir| {
        let script = r#"trap '' TERM; for _ in 1 2 3 4; do
while :; do setsid -w sh -c 'echo $$ >> work; exec sleep 20'; done & done; wait"#;
        fs::write(dir.path().join("loops.sh"), script).expect("written");
    });
    assert_eq!(run.exit(), Some(76));
    // A worker that has escaped needs time to start.
    sleep(Duration::from_millis(300));
    let workers: Vec<i32> = run.work().lines().map(|line| line.parse().expect("a process id")).collect();
    assert!(!workers.is_empty() && !workers.into_iter().any(is_running));
}

#[test]
fn l22_one_sigterm_terminates_each_paused_worker_without_resuming_it() {
    let server = serving();
    let mut all = start_all(&server, PAUSING);
    let before = pause(&server, &all);
    for it in &all {
        it.run.signal(Signal::TERM);
    }
    for (it, before) in all.iter_mut().zip(before) {
        it.run.wait_for_stderr("lockctl received SIGTERM");
        assert_eq!((it.run.exit(), is_running(it.worker), it.run.work()), (Some(76), false, before), "{}", it.line);
    }
}

#[test]
fn l22_each_wrapped_worker_is_terminated_if_lockctl_or_the_first_process_is_killed() {
    let server = serving();
    for kills_lockctl in [true, false] {
        let mut all = start_all(&server, "--lease 20s --shared");
        // `lockctl` looks for new sessions once a second.
        sleep(Duration::from_secs(2));
        for it in &all {
            let lockctl = it.run.process.0.id();
            let is_first = |pid: &i32| status(*pid).get(1) == Some(&lockctl.to_string()) && !is_watchdog(*pid);
            let first = || processes_with("").find(is_first).expect("a command").unsigned_abs();
            signal(if kills_lockctl { lockctl } else { first() }, Signal::KILL);
        }
        for it in &mut all {
            assert_eq!(it.run.exit(), (!kills_lockctl).then_some(137), "{}", it.line);
            until(&format!("it is dead: {}", it.line), || !is_running(it.worker));
        }
    }
}

fn is_watchdog(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains("__watchdog"))
}

#[test]
fn a_daemon_survives_the_normal_exit_of_a_command_that_was_paused_and_reloaded() {
    let server = serving();
    let mut run = Run::spawn_with(&server, &format!("{PAUSING} a -- sh daemon.sh"), |_, dir| {
        let script = r#"trap 'echo > reloaded' USR1; setsid -f sh -c 'echo $$ > pid; while [ -e pid ]; do sleep 0.1; done'
(trap '' USR1; exec "$@") & until wait $!; do :; done"#;
        fs::write(dir.path().join("daemon.sh"), script).expect("written");
    });
    let daemon = pid_in(&run.file("pid"));
    run.pause(&server, daemon);
    resume(&server);
    run.wait_for_stderr(RESUMED);
    run.signal(Signal::USR1);
    until("it has reloaded", || run.file("reloaded").exists());
    run.end_work();
    assert_eq!((run.exit(), is_running(daemon), is_stopped(daemon)), (Some(0), true, false));
}

#[test]
fn l22_a_worker_that_becomes_root_gets_sigterm_instead_of_a_pause() {
    if !is_usable("sudo for nobody") {
        return;
    }
    let cases = [(0, "sudo"), (1, "sudo"), (2, "sudo"), (2, "flock file sudo")];
    in_parallel(&cases, |(hidepid, wrapper)| {
        let cluster = Cluster::start(1);
        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).expect("it is ours");
        // Only this test's mount namespace has the rule.
        let script = format!(
            "mount -t tmpfs -o mode=755 none /etc/sudoers.d && echo 'nobody ALL=NOPASSWD: ALL' > /etc/sudoers.d/test && \
         mount -t proc -o hidepid={hidepid} proc /proc && \
         exec setpriv --reuid nobody --regid nogroup --clear-groups \"$0\" run {PAUSING} a -- {wrapper} sh -c \"$1\""
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &script, env!("CARGO_BIN_EXE_lockctl"), WORK]).current_dir(&dir);
        command.env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", endpoints(&cluster));
        let mut lockctl = Process(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("it starts"));
        let said = Lines::of(lockctl.0.stdout.take());
        let worker = said.next().expect("the work begins").parse().expect("a process id");
        cluster.control.freeze.store(true, Ordering::SeqCst);
        assert_eq!(
            (said.next().as_deref(), exit_of(&mut lockctl.0), is_running(worker)),
            (Some("terminated"), Some(76), false)
        );
    });
}
