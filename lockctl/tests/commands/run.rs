//! Tests for `lockctl run`: commands under locks, their signals, and their termination when the locks are lost.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, geteuid, getpid, kill_process_group, set_child_subreaper};
use rustix_libc_wrappers::process::SignalExt;

use crate::fake::Cluster;
use crate::program;
use crate::program::{
    Lines, NO_SERVER, endpoints, exit_of, held_elsewhere, in_parallel, is_running, lockctl, output, pid_in, signal,
    until,
};

/// Environment variable with the arguments for a `lockctl` that adopts orphans.
const SUBREAPER: &str = "TEST_SUBREAPER";

#[test]
fn a_command_that_cannot_run_has_the_exit_status_that_shells_report() {
    let (exit, _, stderr) = output(NO_SERVER, &["run", "a", "--", "no-such-command-anywhere"]);
    assert_eq!(exit, 127, "{stderr}");
    let (exit, _, stderr) = output(NO_SERVER, &["run", "a", "--", "/proc/self/status"]);
    assert_eq!(exit, 126, "{stderr}");
}

#[test]
fn a_command_finds_its_lock_in_the_environment_and_sets_the_exit_status() {
    let cluster = Cluster::start(1);
    let script = "echo \"$LOCK_NAME/$LOCK_TOKEN/$LOCK_NAMES\"; exit 7";
    let (exit, stdout, stderr) = output(&endpoints(&cluster), &["run", "orders", "--", "sh", "-c", script]);
    assert_eq!(exit, 7, "{stderr}");
    let (name, token) = stdout.trim().strip_suffix('/').and_then(|text| text.split_once('/')).expect("both of them");
    assert!(
        name == "orders" && token.parse::<u64>().expect("as it is written") > 0 && stderr.is_empty(),
        "{stdout}{stderr}"
    );
    assert_eq!(cluster.control.holders("orders"), 0);
    assert_eq!(cluster.control.closes.load(Ordering::SeqCst), 1);
    let (exit, _, _) = output(&endpoints(&cluster), &["run", "orders", "--", "sh", "-c", "kill -9 $$"]);
    assert_eq!(exit, 137);
}

#[test]
fn a_run_that_gives_up_names_the_holder() {
    let cluster = Cluster::start(1);
    let held = held_elsewhere(&cluster, "l");
    let (exit, _, stderr) = output(&endpoints(&cluster), &["run", "--try", "l", "--", "true"]);
    assert_eq!((exit, stderr.lines().count()), (75, 1), "{stderr}");
    assert!(
        stderr.contains("'l' was not acquired within") && stderr.contains("held by someone (host host, pid 1)"),
        "{stderr}"
    );
    let (exit, _, stderr) = output(&endpoints(&cluster), &["run", "--wait", "1500ms", "l", "--", "true"]);
    assert_eq!((exit, stderr.lines().count()), (75, 2), "{stderr}");
    assert!(stderr.starts_with("lockctl: waiting for lock 'l' ("), "{stderr}");
    drop(held);
}

#[test]
fn a_quiet_run_reports_an_outage_but_no_lock_in_use() {
    let cluster = Cluster::start(1);
    let _held = held_elsewhere(&cluster, "l");
    for limit in ["--try", "--wait=1500ms"] {
        let line = ["run", "--quiet", limit, "l", "--", "true"];
        assert_eq!(output(&endpoints(&cluster), &line), (75, String::new(), String::new()));
    }
    let (exit, _, stderr) = output(NO_SERVER, &["run", "--connect-timeout=1s", "--quiet", "--try", "l", "--", "true"]);
    assert!(exit == 69 && !stderr.is_empty(), "{exit}");
}

#[test]
fn a_waiting_run_leaves_the_queue_on_sigterm_and_starts_when_the_lock_is_free() {
    let cluster = Cluster::start(1);
    let (client, guard) = held_elsewhere(&cluster, "l");
    let mut ended = lockctl(&endpoints(&cluster), &["run", "l", "--", "true"]).spawn().expect("it starts");
    until("it waits", || cluster.control.waiters("l") == 1);
    signal(&ended, Signal::TERM);
    assert_eq!(exit_of(&mut ended), Some(143));
    assert_eq!(cluster.control.waiters("l"), 0);
    let mut waiting = lockctl(&endpoints(&cluster), &["run", "l", "--", "true"]).spawn().expect("it starts");
    until("it waits", || cluster.control.waiters("l") == 1);
    drop(guard);
    assert_eq!(exit_of(&mut waiting), Some(0));
    drop(client);
}

#[test]
fn shared_runs_hold_a_lock_together() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let script = format!("while [ ! -e {}/stop ]; do sleep 0.02; done", directory.path().display());
    let arguments = ["run", "--shared", "l", "--", "sh", "-c", &script];
    let mut both = [(); 2].map(|()| lockctl(&endpoints(&cluster), &arguments).spawn().expect("it starts"));
    until("both hold it", || cluster.control.holders("l") == 2);
    fs::write(directory.path().join("stop"), "").expect("it can be written");
    for child in &mut both {
        assert_eq!(exit_of(child), Some(0));
    }
}

#[test]
fn a_command_can_handle_the_signals_that_lockctl_gets() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let ready = directory.path().join("ready");
    let script = format!("trap 'exit 5' TERM; echo $$ > {}; while :; do sleep 0.02; done", ready.display());
    let mut child = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]).spawn().expect("it starts");
    let pid = pid_in(&ready);
    signal(&child, Signal::TERM);
    assert_eq!(exit_of(&mut child), Some(5));
    assert!(!is_running(pid));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn p6_sigint_from_a_process_gives_exit_status_130() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", env!("CARGO_BIN_EXE_lockctl"), "run", "l", "--"]);
    command.args(["sh", "-c", "echo $$ > pid; exec sleep 60"]).env("LOCK_ENDPOINTS", endpoints(&cluster));
    let mut child = command.current_dir(&directory).spawn().expect("it starts");
    pid_in(&directory.path().join("pid"));
    signal(&child, Signal::INT);
    assert_eq!(exit_of(&mut child), Some(130));
}

#[test]
#[cfg(not(plumeria_portable))]
fn p3_ctrl_c_terminates_a_worker_even_if_its_script_then_succeeds() {
    // In some rounds, the wrapper dies while `lockctl` is searching for its processes.
    for round in 0..20 {
        let cluster = Cluster::start(1);
        let directory = tempfile::tempdir().expect("a directory");
        let script = "trap '[ -e late ] && sleep 1; exit 0' INT; setsid -fw sh -c 'echo $$ > pid; exec sleep 60'";
        fs::write(directory.path().join("job"), script).expect("written");
        let job = format!("exec env --default-signal=INT {} run --linger 0 l -- sh job", env!("CARGO_BIN_EXE_lockctl"));
        let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
        let worker = pid_in(&directory.path().join("pid"));
        if round == 0 {
            // The keypress is reported late, as on a busy host.
            fs::write(directory.path().join("late"), "").expect("written");
            let is_listener =
                |pid: &i32| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.contains("--keys"));
            let listener =
                program::processes_using(directory.path()).into_iter().find(is_listener).expect("a listener");
            test_cluster::signal(listener.unsigned_abs(), Signal::STOP);
        }
        keyboard.write_all(b"\x03").expect("it listens");
        assert_eq!((exit_of(&mut terminal), is_running(worker)), (Some(0), false));
    }
}

#[test]
#[cfg(not(plumeria_portable))]
fn a_lingering_process_continues_after_ctrl_z() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("job"), "echo $$ > pid; head -n 1 /dev/tty > log &").expect("written");
    let job = format!("exec env --default-signal {} run --linger 1m l -- sh job", env!("CARGO_BIN_EXE_lockctl"));
    let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
    let first = pid_in(&directory.path().join("pid"));
    until("the first process has ended", || !is_running(first));
    keyboard.write_all(b"\x1ahello\n").expect("it listens");
    assert_eq!(exit_of(&mut terminal), Some(0));
    assert_eq!(fs::read_to_string(directory.path().join("log")).expect("text"), "hello\n");
}

#[test]
#[cfg(not(plumeria_portable))]
fn a_background_job_of_a_script_leaves_the_terminal_to_that_script() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let job = format!("{} run l -- cp /proc/self/stat . < /dev/tty & wait", env!("CARGO_BIN_EXE_lockctl"));
    let (mut terminal, _keyboard) = in_terminal(&cluster, directory.path(), &job);
    assert_eq!(exit_of(&mut terminal), Some(0));
    let stat = fs::read_to_string(directory.path().join("stat")).expect("text");
    let [group, foreground] = [4, 7].map(|field| stat.split(' ').nth(field));
    assert_ne!(group, foreground);
}

#[test]
#[cfg(not(plumeria_portable))]
fn a_program_gets_the_terminal_although_its_wrapper_does_not_stop_for_it() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let job = format!("{} run l -- timeout --foreground 60 head -n 1 > log", env!("CARGO_BIN_EXE_lockctl"));
    let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
    keyboard.write_all(b"hello\n").expect("it listens");
    assert_eq!(exit_of(&mut terminal), Some(0));
    assert_eq!(fs::read_to_string(directory.path().join("log")).expect("text"), "hello\n");
}

#[test]
fn a_stopped_command_gets_forwarded_signals() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let script = format!("trap 'exit 5' TERM; echo $$ > {}; kill -STOP $$; exit 6", file.display());
    let mut child = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]).spawn().expect("it starts");
    let stat = format!("/proc/{}/stat", pid_in(&file));
    until("it is stopped", || fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T ")));
    signal(&child, Signal::TERM);
    assert_eq!(exit_of(&mut child), Some(5));
}

#[test]
fn lingering_processes_get_forwarded_signals() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let termed = directory.path().join("termed");
    // Don't use SIGHUP, which is ignored if the test runner ignores it.
    let rest = format!(
        "trap '[ -e {0} ] && exit; echo > {0}' TERM; echo $$ > {1}; while :; do sleep 0.02; done",
        termed.display(),
        file.display()
    );
    let script = format!("sh -c \"$0\" & while [ ! -e {} ]; do sleep 0.02; done; exit 3", file.display());
    let arguments = ["run", "--lease", "10m", "--grace", "1m", "--linger", "0", "l", "--", "sh", "-c", &script, &rest];
    let mut child = lockctl(&endpoints(&cluster), &arguments).spawn().expect("it starts");
    until("the command has ended, and its child gets SIGTERM", || termed.exists());
    signal(&child, Signal::TERM);
    assert_eq!(exit_of(&mut child), Some(3));
    assert!(!is_running(pid_in(&file)));
}

#[test]
fn a_command_ignores_sighup_if_the_caller_of_lockctl_does() {
    let cluster = Cluster::start(1);
    let program = env!("CARGO_BIN_EXE_lockctl");
    let script = format!("trap '' HUP; exec {program} run l -- sh -c 'kill -HUP $$; exit 4'");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env("LOCK_ENDPOINTS", endpoints(&cluster));
    assert_eq!(shell.status().expect("it runs").code(), Some(4));
}

#[test]
fn lingering_processes_exit_before_the_lock_is_released() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let script = format!("sleep 20 > /dev/null 2>&1 & echo $! > {}; exit 3", file.display());
    let (exit, _, stderr) = output(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]);
    assert_eq!(exit, 3, "{stderr}");
    assert!(!is_running(pid_in(&file)));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn p2_lingering_processes_that_lockctl_terminates_are_listed() {
    let cluster = Cluster::start(1);
    let said =
        |flag, script| output(&endpoints(&cluster), &["run", "--linger=0", flag, "l", "--", "sh", "-c", script]).2;
    assert!(said("--grace=1s", "sleep 20 &").contains("the command left processes running"));
    assert_eq!(said("--grace=1s", "sleep 0.1 & wait"), "");
    assert!(said("--grace=1s", "trap '' TERM; sleep 20 & exit 1").contains("sent SIGKILL to sleep (pid "));
    let report: serde_json::Value = serde_json::from_str(&said("--json", "sleep 20 &")).expect("only JSON");
    assert!(report["left_running"] == true && report["exit"] == 0, "{report}");
    assert_eq!(report["signalled"][0]["signal"], "SIGTERM");
}

/// A command only gets SIGTERM while its lock is valid. The tests in run/core check the exact times.
#[test]
fn l22_without_renewals_a_command_gets_sigterm_and_then_sigkill() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let termed = directory.path().join("termed");
    let script = format!(
        "trap 'echo > {}' TERM; sh -c 'trap \"\" TERM; while :; do sleep 0.02; done' & echo $! > {}; while :; do sleep \
         0.02; done",
        termed.display(),
        file.display()
    );
    let mut command =
        lockctl(&endpoints(&cluster), &["run", "--lease", "8s", "--grace", "3s", "l", "--", "sh", "-c", &script]);
    let mut child = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let grandchild = pid_in(&file);
    cluster.control.freeze.store(true, Ordering::SeqCst);
    until("the command's group is dead", || !is_running(grandchild));
    assert!(termed.exists(), "SIGTERM came first");
    cluster.control.freeze.store(false, Ordering::SeqCst);
    assert_eq!(exit_of(&mut child), Some(76));
}

#[test]
fn a_command_that_ignores_sigterm_is_killed_after_the_grace_period_despite_renewals() {
    let cluster = Cluster::start(1);
    let script = "trap 'echo terminated' TERM; echo started; while :; do sleep 0.02; done";
    let arguments = ["run", "--lease", "3s", "--grace", "1s", "l", "--", "sh", "-c", script];
    let mut command = lockctl(&endpoints(&cluster), &arguments);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    let lines = Lines::of(child.stdout.take());
    assert_eq!(lines.next().as_deref(), Some("started"));
    cluster.control.freeze.store(true, Ordering::SeqCst);
    assert_eq!(lines.next().as_deref(), Some("terminated"));
    cluster.control.freeze.store(false, Ordering::SeqCst);
    assert_eq!(exit_of(&mut child), Some(76));
}

#[test]
fn l22_a_command_is_terminated_in_time_even_if_stderr_is_blocked() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let termed = directory.path().join("termed");
    let script = format!("trap 'echo > {}' TERM; echo $$ > {}; sleep 600 & wait", termed.display(), file.display());
    let (_reader, mut full) = std::io::pipe().expect("a pipe");
    // This fills the pipe.
    full.write_all(&[b'x'; 65_536]).expect("it has room");
    let mut command =
        lockctl(&endpoints(&cluster), &["run", "--lease", "8s", "--grace", "3s", "l", "--", "sh", "-c", &script]);
    let mut child = command.stderr(full).spawn().expect("it starts");
    let pid = pid_in(&file);
    cluster.control.freeze.store(true, Ordering::SeqCst);
    until("the command is dead", || !is_running(pid));
    assert!(termed.exists(), "SIGTERM came while the lock was valid");
    cluster.control.freeze.store(false, Ordering::SeqCst);
    assert_eq!(exit_of(&mut child), Some(76));
}

#[test]
fn a_report_that_cannot_be_written_does_not_change_the_exit_status() {
    let cluster = Cluster::start(1);
    let (reader, closed) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = lockctl(&endpoints(&cluster), &["run", "--json", "l", "--", "sh", "-c", "exit 3"]);
    assert_eq!(exit_of(&mut command.stderr(closed).spawn().expect("it starts")), Some(3));
}

#[test]
fn a_lost_session_kills_the_command_at_once() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let script = format!("trap '' TERM; echo $$ > {}; while :; do sleep 0.02; done", file.display());
    let mut child = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]).spawn().expect("it starts");
    let pid = pid_in(&file);
    let asked = Instant::now();
    cluster.control.expire_all();
    assert_eq!(exit_of(&mut child), Some(76));
    assert!(!is_running(pid));
    assert!(asked.elapsed() < Duration::from_secs(8), "with the next keep-alive, long before the deadline");
}

/// Starts a command that has a child, and waits until both are running.
fn command_with_child(cluster: &Cluster, directory: &Path, lock: &str) -> (Child, [i32; 2]) {
    let files = ["first", "second"].map(|name| directory.join(format!("{lock}-{name}")));
    let [first, second] = files.each_ref().map(|file| file.display());
    // `timeout` moves its command to another process group.
    let script = format!("timeout 60 sh -c 'echo $$ > {second}; exec sleep 60' & echo $$ > {first}; wait; sleep 60");
    let arguments = ["run", "--linger", "0", lock, "--", "sh", "-c", &script];
    let lockctl = lockctl(&endpoints(cluster), &arguments).current_dir(directory).spawn().expect("it starts");
    (lockctl, files.map(|file| pid_in(&file)))
}

/// A bit mask of the signals that this test's children ignore.
fn ignored_signals() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("Linux reports it");
    // The standard library ignores SIGPIPE, but not in children.
    u64::from_str_radix(mask.trim(), 16).expect("a number") & !(1 << (Signal::PIPE.as_raw() - 1))
}

#[test]
fn every_terminating_signal_terminates_the_command_and_its_children() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let harmless = [Signal::CHILD, Signal::CONT, Signal::STOP, Signal::TSTP, Signal::TTIN, Signal::TTOU, Signal::URG];
    let signals = (1..=64).filter_map(Signal::from_raw).filter(|signal| !harmless.contains(signal));
    // `lockctl` keeps ignoring a signal that its caller ignores, such as SIGHUP under `nohup`.
    let ignored = ignored_signals();
    let signals = signals.filter(|signal| *signal != Signal::WINCH && ignored >> (signal.as_raw() - 1) & 1 == 0);
    let signals: Vec<Signal> = signals.collect();
    assert!(signals.len() > 50, "with the real-time signals");
    for signals in signals.chunks(8) {
        let started = signals
            .iter()
            .map(|signal| (*signal, command_with_child(&cluster, directory.path(), &format!("l{}", signal.as_raw()))));
        let started: Vec<_> = started.collect();
        for (signal, (lockctl, _)) in &started {
            program::signal(lockctl, *signal);
        }
        for (signal, (mut lockctl, processes)) in started {
            until(&format!("the command has ended after {signal:?}"), || !processes.iter().any(|pid| is_running(*pid)));
            lockctl.wait().expect("a child");
        }
    }
}

#[test]
fn a_child_in_another_process_group_ends_before_the_lock_is_released() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let child = "trap \"\" TERM; echo $$ > pid; while :; do sleep 0.02; done";
    let script = format!("timeout 60 sh -c '{child}' & while [ ! -e pid ]; do sleep 0.02; done; exit 3");
    let mut command =
        lockctl(&endpoints(&cluster), &["run", "--linger=0", "--grace=100ms", "l", "--", "sh", "-c", &script]);
    assert_eq!(exit_of(&mut command.current_dir(directory.path()).spawn().expect("it starts")), Some(3));
    assert!(!is_running(pid_in(&directory.path().join("pid"))));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn a_signal_is_not_lost_while_lockctl_starts() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let script = format!("echo $$ > {}; exec sleep 60", file.display());
    for delay_ms in 0..40 {
        let mut child =
            lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]).spawn().expect("it starts");
        std::thread::sleep(Duration::from_millis(delay_ms));
        signal(&child, Signal::USR1);
        assert!(child.wait().expect("a child").code().is_none_or(|code| code == 138), "after {delay_ms} ms");
        assert_eq!(cluster.control.holders("l"), 0, "after {delay_ms} ms");
    }
}

#[test]
fn an_open_file_limit_is_either_rejected_or_harmless() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let program = env!("CARGO_BIN_EXE_lockctl");
    // The command leaves a process behind, which must exit before the lock is released.
    let command = format!("sleep 60 > /dev/null 2>&1 & echo $! > {}; echo ok", file.display());
    let mut succeeded = 0;
    for limit in 8..=64 {
        let script = format!("ulimit -n {limit}; exec {program} run --linger 0 l -- sh -c \"$0\"");
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, &command]).env("LOCK_ENDPOINTS", endpoints(&cluster)).stdin(Stdio::null());
        let mut shell = shell.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let exit = exit_of(&mut shell);
        let Output { stdout, stderr, .. } = shell.wait_with_output().expect("it has ended");
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert_eq!(cluster.control.holders("l"), 0, "{limit}");
        if exit == Some(0) {
            succeeded += 1;
            assert!(stdout == "ok\n" && !is_running(pid_in(&file)), "{limit}: {stdout}{stderr}");
        } else {
            assert!(exit == Some(71) && stdout.is_empty() && stderr.lines().count() == 1, "{limit}: {exit:?} {stderr}");
        }
    }
    assert!(succeeded > 16, "{succeeded}");
}

#[test]
fn orphans_adopted_by_lockctl_are_reaped() {
    // The test re-runs this binary with `TEST_SUBREAPER` set. It then becomes a `lockctl` that adopts orphans, as PID 1
    // in a container does.
    if let Some(arguments) = std::env::var_os(SUBREAPER) {
        set_child_subreaper(Some(getpid())).expect("the kernel allows it");
        let arguments = arguments.into_string().expect("text");
        let error = Command::new(env!("CARGO_BIN_EXE_lockctl")).args(arguments.split('\n')).exec();
        panic!("{error}");
    }
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let stop = directory.path().join("stop");
    let file_path = file.display();
    let stop_path = stop.display();
    let script = format!(
        "for i in 1 2 3 4 5; do (sleep 0.01 &); done; echo $$ > {file_path}; while [ ! -e {stop_path} ]; do sleep \
         0.02; done"
    );
    let mut lockctl = Command::new(std::env::current_exe().expect("it runs"));
    lockctl.args(["--exact", "run::orphans_adopted_by_lockctl_are_reaped", "--nocapture"]).stdout(Stdio::null());
    lockctl
        .env("LOCK_ENDPOINTS", endpoints(&cluster))
        .env(SUBREAPER, ["run", "l", "--", "sh", "-c", &script].join("\n"));
    let mut lockctl = lockctl.spawn().expect("it starts");
    pid_in(&file);
    let own = lockctl.id().to_string();
    let children = || {
        let processes = fs::read_dir("/proc").expect("it is mounted").flatten();
        let stats = processes.filter_map(|process| fs::read_to_string(process.path().join("stat")).ok());
        stats.filter(|stat| stat.rsplit_once(')').is_some_and(|(_, rest)| rest.split(' ').nth(2) == Some(&own))).count()
    };
    let helpers = if fs::File::open("/dev/tty").is_ok() { 2 } else { 1 };
    until("only the command and the helpers are left", || children() <= 1 + helpers);
    fs::write(&stop, "").expect("written");
    assert_eq!(exit_of(&mut lockctl), Some(0));
}

/// Runs a job in a terminal that no interactive shell controls.
pub(crate) fn in_terminal(cluster: &Cluster, directory: &Path, job: &str) -> (Child, ChildStdin) {
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--command", job, "/dev/null"]).env("LOCK_ENDPOINTS", endpoints(cluster));
    terminal.current_dir(directory).env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(Stdio::null());
    let mut terminal = terminal.spawn().expect("util-linux is there");
    let keyboard = terminal.stdin.take().expect("it is piped");
    (terminal, keyboard)
}

#[test]
fn a_command_in_a_pipeline_can_read_from_the_terminal() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let program = env!("CARGO_BIN_EXE_lockctl");
    let job = format!("{program} run l -- sh -c 'read a; echo \"got $a\"' | cat > log");
    let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
    until("the command runs", || cluster.control.holders("l") == 1);
    keyboard.write_all(b"hello\n").expect("it listens");
    assert_eq!(exit_of(&mut terminal), Some(0));
    assert_eq!(fs::read_to_string(directory.path().join("log")).expect("text"), "got hello\n");
}

#[test]
#[cfg(not(plumeria_portable))]
fn a_command_whose_terminal_sudo_keeps_gets_a_remedy_that_works() {
    // Without `use_pty`, sudo has no terminal of its own.
    let settings = Command::new("sudo").args(["--non-interactive", "--list"]).output();
    if !geteuid().is_root() || !settings.is_ok_and(|it| String::from_utf8_lossy(&it.stdout).contains(" use_pty")) {
        return test_size::skip("this test needs root, and sudo with use_pty");
    }
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let read = |name| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
    fs::write(directory.path().join("job"), "read answer; echo got $answer").expect("written");
    let run = format!("{} --endpoints {} run l -- sh job", env!("CARGO_BIN_EXE_lockctl"), endpoints(&cluster));

    let (mut terminal, mut keyboard) =
        in_terminal(&cluster, directory.path(), &format!("sudo {run} 2>&1 | cat > said"));
    until("it names the remedy", || read("said").contains("sudo sh -c 'lockctl run ... | tee log'"));
    keyboard.write_all(b"\x03").expect("it listens");
    exit_of(&mut terminal);
    until("the lock is free", || cluster.control.holders("l") == 0);

    let (mut terminal, mut keyboard) =
        in_terminal(&cluster, directory.path(), &format!("sudo sh -c '{run} | tee log'"));
    until("the command runs", || cluster.control.holders("l") == 1);
    keyboard.write_all(b"hello\n").expect("it listens");
    assert_eq!((exit_of(&mut terminal), read("log").as_str()), (Some(0), "got hello\n"));
}

#[test]
fn a_command_in_a_command_substitution_can_read_from_the_terminal() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let program = env!("CARGO_BIN_EXE_lockctl");
    // An interactive bash ignores these signals for `$(...)`.
    let job = format!("trap '' TTIN TTOU; a=$({program} run l -- sh -c 'read a; echo \"got $a\"'); echo \"$a\" > log");
    let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
    until("the command runs", || cluster.control.holders("l") == 1);
    keyboard.write_all(b"hello\n").expect("it listens");
    assert_eq!(exit_of(&mut terminal), Some(0));
    assert_eq!(fs::read_to_string(directory.path().join("log")).expect("text"), "got hello\n");
}

#[test]
fn ctrl_z_does_not_stop_a_waiting_run_that_no_shell_could_continue() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let held = held_elsewhere(&cluster, "l");
    let job = format!("{} run l -- sh -c 'echo ran > log'", env!("CARGO_BIN_EXE_lockctl"));
    let (mut terminal, mut keyboard) = in_terminal(&cluster, directory.path(), &job);
    until("it waits", || cluster.control.waiters("l") == 1);
    keyboard.write_all(b"\x1a").expect("it listens");
    std::thread::sleep(Duration::from_millis(100));
    drop(held);
    until("the command has run", || directory.path().join("log").exists());
    drop(keyboard);
    exit_of(&mut terminal);
}

#[test]
fn client_logging_is_off_by_default_and_has_no_colours_in_a_file() {
    let cluster = Cluster::start(1);
    let mut quiet = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", "echo $RUST_LOG >&2"]);
    let quiet = quiet.env("RUST_LOG", "trace").output().expect("it runs");
    assert_eq!(String::from_utf8_lossy(&quiet.stderr), "trace\n", "this variable is for the command");
    let mut verbose = lockctl(&endpoints(&cluster), &["-v", "run", "l", "--", "true"]);
    let verbose = verbose.env("RUST_LOG", "lock_client=debug").output().expect("it runs");
    let log = String::from_utf8_lossy(&verbose.stderr);
    assert!(log.contains("DEBUG") && !log.contains('\x1b'), "{log}");
    let (_, _, log) = output(&endpoints(&cluster), &["-v", "run", "l", "--", "true"]);
    assert!(log.contains("opened a session") && log.contains("acquired names=[\"l\"]"), "{log}");
}

#[test]
fn a_try_gets_a_free_lock_on_a_slow_link() {
    let cluster = Cluster::start(1);
    cluster.control.mute_callbacks.store(true, Ordering::SeqCst);
    cluster.control.submission_delay_ms.store(400, Ordering::SeqCst);
    let (exit, stdout, stderr) = output(&endpoints(&cluster), &["run", "--try", "l", "--", "echo", "mine"]);
    assert_eq!((exit, stdout.as_str()), (0, "mine\n"), "{stderr}");
    let (exit, stdout, stderr) = output(&endpoints(&cluster), &["run", "--wait", "10ms", "l", "--", "echo", "mine"]);
    assert_eq!((exit, stdout.as_str()), (0, "mine\n"), "{stderr}");
}

#[test]
fn a_cluster_that_does_not_answer_is_not_reported_as_a_lock_in_use() {
    in_parallel(&[&["--try"][..], &["--wait", "300ms"]], |how| {
        let cluster = Cluster::start(1);
        // Each response takes an hour, which is longer than the test waits.
        cluster.control.submission_delay_ms.store(3_600_000, Ordering::SeqCst);
        cluster.control.mute_callbacks.store(true, Ordering::SeqCst);
        let arguments = [&["run"], how, &["l", "--", "true"]].concat();
        let (exit, _, stderr) = output(&endpoints(&cluster), &arguments);
        assert!(exit == 69 && stderr.contains("could not determine within"), "{exit} {stderr}");
    });
}

#[test]
fn a_command_in_a_pipeline_continues_after_ctrl_z() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pid");
    let stop = directory.path().join("stop");
    let script = format!("echo $$ > {}; while [ ! -e {} ]; do sleep 0.02; done", file.display(), stop.display());
    let mut command = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]);
    let mut child = command.process_group(0).stderr(Stdio::piped()).spawn().expect("it starts");
    let job = Pid::from_child(&child);
    // The other process in the pipeline.
    let mut reader = Command::new("sleep").arg("60").process_group(job.as_raw_pid()).spawn().expect("it starts");
    pid_in(&file);
    let said = Lines::of(child.stderr.take());
    kill_process_group(job, Signal::TSTP).expect("it lives");
    let line = said.next().expect("a line");
    assert!(line.contains("cannot be suspended"), "{line}");
    until("both go on", || {
        [child.id(), reader.id()].iter().all(|process| {
            let stat = fs::read_to_string(format!("/proc/{process}/stat")).expect("it lives");
            !stat.contains(") T ")
        })
    });
    kill_process_group(job, Signal::TSTP).expect("it lives");
    fs::write(&stop, "").expect("written");
    assert_eq!(exit_of(&mut child), Some(0));
    assert!(said.next().is_none(), "it is said once");
    reader.kill().expect("a child");
    reader.wait().expect("a child");
}

#[test]
fn a_command_that_is_stopped_without_a_terminal_is_reported() {
    for signal in ["TTIN", "TTOU"] {
        let cluster = Cluster::start(1);
        let script = format!("kill -{signal} $$; exit 5");
        let mut command = lockctl(&endpoints(&cluster), &["run", "l", "--", "sh", "-c", &script]);
        let mut child = command.stderr(Stdio::piped()).spawn().expect("it starts");
        let line = Lines::of(child.stderr.take()).next().expect("a line");
        assert!(line.contains("it needs the terminal"), "{line}");
        program::signal(&child, Signal::TERM);
        assert_eq!(exit_of(&mut child), Some(143));
    }
}

#[test]
fn a_lock_is_held_while_processes_survive_sigkill() {
    if !geteuid().is_root() {
        return test_size::skip("only root can start a process that takes no signal of ours");
    }
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path();
    let setpriv = path.join("setpriv");
    fs::copy("/usr/bin/setpriv", &setpriv).expect("util-linux is there");
    for (file, mode) in [(path, 0o777), (&setpriv, 0o4755)] {
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).expect("it is ours");
    }
    // This process becomes root and outlives the command in its group.
    let root = format!(
        "{} --reuid 0 --regid 0 --clear-groups sh -c 'echo $$ > pid; while [ -e pid ]; do sleep 0.02; done'",
        setpriv.display()
    );
    let script = format!("{root} & while [ ! -e pid ]; do sleep 0.02; done; exit 3");
    let mut command =
        lockctl(&endpoints(&cluster), &["run", "--linger=0", "--grace=10ms", "l", "--", "sh", "-c", &script]);
    command.current_dir(path).uid(65_534).gid(65_534).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let pid = pid_in(&path.join("pid"));
    let said = Lines::of(child.stderr.take());
    // A `sleep` that exits while being signalled no longer has an owner, so lockctl may list it as signalled.
    let line = std::iter::from_fn(|| said.next()).find(|line| !line.contains(" to sleep (")).expect("a line");
    assert!(line.contains("survived SIGKILL") && is_running(pid), "{line}");
    let (exit, _, stderr) = output(&endpoints(&cluster), &["run", "--wait", "1100ms", "l", "--", "true"]);
    assert_eq!(exit, 75, "no other client gets it meanwhile: {stderr}");
    fs::remove_file(path.join("pid")).expect("it is there");
    assert_eq!(exit_of(&mut child), Some(3));
    assert_eq!(cluster.control.holders("l"), 0);
}

#[test]
fn a_command_with_its_own_dashes_is_not_mistaken_for_lock_names() {
    let cluster = Cluster::start(1);
    let run = |line: &str| output(&endpoints(&cluster), &line.split(' ').collect::<Vec<_>>());
    for start in ["run", "run --quiet", "run --"] {
        let (exit, stdout, stderr) = run(&format!("{start} migrate kubectl exec db -- echo ran"));
        assert_eq!((exit, stdout.as_str()), (2, ""), "{start}: {stderr}");
        assert!(stderr.contains(&format!("lockctl {start} migrate -- kubectl ...;")), "{stderr}");
        assert!(!stderr.contains("exec") && !stderr.contains("echo"), "{stderr}");

        let (_, corrected) = stderr.trim_end().rsplit_once("use: lockctl ").expect("a line with --all");
        let corrected = corrected.replace("...", "exec db -- echo ran");
        assert_eq!(run(&corrected), (0, "ran\n".to_owned(), String::new()), "{corrected}");
    }
    for line in ["run repo git add --all -- echo ran", "run repo git --all -- echo ran"] {
        let (exit, stdout, stderr) = run(line);
        assert!(exit == 2 && stdout.is_empty() && stderr.ends_with("lockctl run --all repo git ...\n"), "{stderr}");
    }
    assert_eq!(run("run repo git --any a -- true").0, 2);
    assert_eq!(run("run a --all b -- true").0, 0);
    assert_eq!(run("run --all a -- true").0, 0);
    assert_eq!(run("run --all --any a --any b -- true").0, 2);
}

#[test]
fn a_run_that_does_not_start_its_command_ends_with_a_json_report() {
    let cluster = Cluster::start(1);
    let serving = endpoints(&cluster);
    let _held = held_elsewhere(&cluster, "l");
    for (endpoints, rest, status) in [
        (serving.as_str(), "--try l -- true", 75),
        (&serving, "--try --quiet l -- true", 75),
        (&serving, "l -- /no/command", 127),
        (NO_SERVER, "--connect-timeout 100ms l -- true", 69),
        (NO_SERVER, "--connect-timeout 100ms --once-per 1d l -- /no/command", 127),
    ] {
        let line = format!("run --json {rest}");
        let (exit, _, stderr) = output(endpoints, &line.split(' ').collect::<Vec<_>>());
        let report: serde_json::Value = serde_json::from_str(stderr.lines().last().unwrap_or_default()).expect(rest);
        assert!(exit == status && report["exit"] == status && report["names"][0] == "l", "{rest}: {stderr}");
        assert_eq!(report["tokens"], serde_json::json!([]));
        assert_eq!(stderr.starts_with("lockctl: "), !rest.contains("--quiet"), "{rest}: {stderr}");
    }
}
