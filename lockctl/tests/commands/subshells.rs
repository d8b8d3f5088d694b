//! `lockctl acquire` and `release` in the subshells of one script.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::program::{exit_of, in_parallel};
use crate::server::Server;

/// Functions for each script. `$L` is its lock.
const FUNCTIONS: &str = r#"
await() { until [ -e "$1" ]; do sleep 0.02; done; }
await_waiter() { until lockctl inspect "$L" | grep -q '^waits'; do sleep 0.02; done; }
add_one() { n=$(cat count); sleep 0.1; echo $((n + 1)) > count; }
is_free() { lockctl run --try --quiet "$L" -- true; }
echo 0 > count
"#;

/// Runs the script in dash and in bash, and compares its standard output.
pub(crate) fn check(script: &str, expected: &str) {
    let (server, _client) = Server::serving();
    let programs = Path::new(env!("CARGO_BIN_EXE_lockctl")).parent().expect("a directory");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    in_parallel(&["sh", "bash"], |shell| {
        let dir = tempfile::tempdir().expect("a directory");
        let file = |name| dir.path().join(name);
        fs::write(file("script"), format!("{FUNCTIONS}{script}\nsleep 0")).expect("written");
        let mut command = Command::new(shell);
        command.arg("script").current_dir(&dir).env("PATH", &path).env("L", shell);
        command.env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", &server.endpoint).stdin(Stdio::null());
        command.stdout(File::create(file("out")).expect("a file")).stderr(File::create(file("err")).expect("a file"));
        let exit = exit_of(&mut command.spawn().expect("it starts"));
        let [out, err] = ["out", "err"].map(|name| fs::read_to_string(file(name)).expect("text"));
        assert_eq!((exit, out.trim()), (Some(0), expected), "{shell}: {err}");
    });
}

#[test]
fn parallel_subshells_exclude_each_other() {
    for acquire in ["lockctl acquire $L > /dev/null", "token=$(lockctl acquire $L && true)"] {
        let script = format!("for n in 1 2 3 4 5; do ({acquire}; add_one; lockctl release $L) & done; wait; cat count");
        check(&script, "5");
    }
}

#[test]
fn a_refused_subshell_cannot_release_the_lock_of_its_sibling() {
    let script = "
(lockctl acquire $L > token; touch held; await end; lockctl release $L; echo holder $?) &
await held
(lockctl acquire --try $L; echo acquire $?; lockctl release $L); echo last command $?
(lockctl acquire --try $L; timeout 20 lockctl release $L); echo wrapped $?
(lockctl release $L 2> said; echo release $?); grep -c 'the subshell .* still runs' said
touch end; wait";
    check(script, "acquire 75\nlast command 1\nwrapped 1\nrelease 1\n1\nholder 0");
}

#[test]
fn a_waiting_subshell_fails_when_its_sibling_ends_without_a_release() {
    let script = "
(lockctl acquire $L > token; touch held; await_waiter; true) &
await held
(lockctl acquire $L; echo waiting $?)
(lockctl acquire $L 2> said; echo later $?); grep -c BASHPID said
lockctl release $L; echo release $?; is_free; echo free $?";
    check(script, "waiting 2\nlater 2\n1\nrelease 0\nfree 0");
}

#[test]
fn a_script_can_wait_for_the_lock_of_its_subshell_or_release_it() {
    let script = "
(lockctl acquire $L > token; touch held; await_waiter; lockctl release $L) &
await held; lockctl acquire $L > token; echo acquire $?; lockctl release $L; wait
(lockctl acquire $L > token; touch again; await end; true) &
await again; lockctl release $L 2> said; echo release $?; is_free; echo free $?; touch end; wait
grep -c 'which still runs' said";
    check(script, "acquire 0\nrelease 0\nfree 0\n1");
}

#[test]
fn subshells_hold_a_shared_lock_or_permits_together() {
    for how in ["--shared", "--limit 2"] {
        let hold = format!("lockctl acquire {how} $L > token; touch $n; await 1; await 2; lockctl release $L; echo $?");
        check(&format!("for n in 1 2; do ({hold}) & done; wait"), "0\n0");
    }
}

#[test]
fn a_subshell_at_any_depth_acquires_and_releases() {
    let script = "
nest() {
    if [ $1 = 0 ]; then lockctl acquire $L > token && lockctl release $L; echo $?; else (nest $(($1 - 1)); true); fi
}
nest 7; nest 20; is_free; echo free $?";
    check(script, "0\n0\nfree 0");
}

#[test]
fn a_lock_for_the_process_of_lockctl_itself_causes_a_warning() {
    let script = r#"bash -c 't=$(lockctl acquire --pid $BASHPID $L); true' 2>&1 | grep -c 'free again at once'"#;
    check(script, "1");
}

#[test]
fn a_subshell_keeps_waiting_while_its_script_only_waits_too() {
    let script = "
(lockctl acquire $L > token; touch held; await end; lockctl release $L) &
await held
(await_waiter; lockctl acquire --wait 2s $L; echo subshell $?; touch end) &
lockctl acquire $L > token; echo script $?; lockctl release $L; wait";
    check(script, "subshell 75\nscript 0");
}

#[test]
fn subshells_release_their_locks_if_proc_shows_only_processes() {
    let hide = "unshare --mount sh -c 'mount -t proc -o subset=pid proc /proc && exec \"$@\"' sh";
    if !Command::new("sh").args(["-c", &format!("{hide} true")]).status().expect("a shell").success() {
        return test_size::skip("this test needs root");
    }
    let rounds = "for n in 1 2; do (t=$(lockctl acquire $L; true); sleep 0; lockctl release $L; echo $?); done";
    check(&format!("{hide} sh -c '{rounds}; sleep 0'"), "0\n0");
}
