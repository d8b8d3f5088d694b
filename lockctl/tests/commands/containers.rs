//! `lockctl acquire` and `release` in PID namespaces that share a network namespace, like the containers of a pod.

use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::process::Command;

use crate::program::{NO_SERVER, exit_of, output, until};
use crate::subshells::check;

/// Runs its arguments as PID 1.
pub(crate) const CONTAINER: &str = "unshare --pid --kill-child --mount-proc";

/// Reports the test as skipped if it cannot create namespaces.
pub(crate) fn has_containers() -> bool {
    let works = Command::new("sh").args(["-c", &format!("{CONTAINER} true")]).status().expect("a shell").success();
    if !works {
        test_size::skip("this test needs root");
    }
    works
}

#[test]
fn containers_with_equal_pids_wait_for_each_other_and_release_only_their_own_lock() {
    if !has_containers() {
        return;
    }
    for pid in ["", "--pid 1"] {
        let script = format!(
            r#"
cat > job <<'END'
trap 'lockctl release {pid} pod-$L; echo $1 release $?' EXIT
lockctl acquire {pid} --wait $2 pod-$L > token || exit
touch held; until [ -e end ]; do sleep 0.02; done
END
{CONTAINER} $L job first 20s &
await held
{CONTAINER} $L job second 1s; echo second $?
touch end; wait"#
        );
        check(&script, "second release 1\nsecond 75\nfirst release 0");
    }
}

#[test]
fn a_script_that_sees_the_proc_of_another_namespace_is_warned_and_can_release() {
    if has_containers() {
        let job = "lockctl acquire $L > token 2> said; grep -c namespace said; lockctl release $L; echo $?";
        check(&format!("unshare --pid --kill-child $L -c '{job}'"), "1\n0");
    }
}

#[test]
fn a_holder_of_an_earlier_version_is_released_only_from_its_own_container() {
    if !has_containers() {
        return;
    }
    // Version 0.1.8 listens here when a subshell of PID 1 has acquired the lock "upgraded".
    let address = SocketAddr::from_abstract_name("lockctl/0/1,999999/1fb246a86cdbd9c7").expect("an address");
    let listener = UnixListener::bind_addr(&address).expect("a socket");
    listener.set_nonblocking(true).expect("a socket");
    let dir = tempfile::tempdir().expect("a directory");
    let container = |script: &str| {
        let mut command = Command::new("env");
        command.args(CONTAINER.split(' ')).args(["bash", "-c", script, env!("CARGO_BIN_EXE_lockctl")]);
        command.current_dir(&dir).env("LOCK_CONFIG", "/dev/null").env("LOCK_ENDPOINTS", NO_SERVER);
        command
    };

    // A stand-in for the background process keeps the socket open inside the container.
    let script = r#"
exec -a lockctl sh -c 'touch held; sleep 60; true' <&0 &
while [ ! -e held ]; do sleep 0.02; done; touch ready
while [ -e ready ]; do sleep 0.02; done
"$0" release upgraded; exit $?"#;
    let socket = OwnedFd::from(listener.try_clone().expect("a socket"));
    let mut own = container(script).stdin(socket).spawn().expect("it starts");
    until("the stand-in runs", || dir.path().join("ready").exists());

    let other = container(r#""$0" release upgraded; exit $?"#).status().expect("it runs");
    assert_eq!(other.code(), Some(1), "from another container");
    assert_eq!(output(NO_SERVER, &["release", "--pid", "1", "upgraded"]).0, 1, "from the host");
    assert!(listener.accept().is_err(), "a connection would have released the lock");

    std::fs::remove_file(dir.path().join("ready")).expect("it is there");
    until("the release connects", || listener.accept().is_ok());
    assert_eq!(exit_of(&mut own), Some(0));
}
