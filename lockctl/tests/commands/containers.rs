//! Tests for `lockctl` in PID namespaces that share a network namespace, like the containers in a pod.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::Write;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::process::Command;

use rustix::process::geteuid;

use crate::program::{NO_SERVER, output};
use crate::shell::check;

/// Runs its arguments as PID 1.
const CONTAINER: &str = "unshare --pid --kill-child --mount-proc";

/// Reports the test as skipped if it cannot create namespaces.
fn has_containers() -> bool {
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
    let script = format!(
        r#"
cat > job <<'END'
trap 'lockctl release --pid $$ pod-$L; echo $1 release $?' EXIT
lockctl acquire --pid $$ --wait $2 pod-$L > token || exit
touch held; until [ -e end ]; do sleep 0.02; done
END
{CONTAINER} $L job first 20s &
await held
{CONTAINER} $L job second 1s; echo second $?
touch end; wait"#
    );
    check(&script, "second release 1\nsecond 75\nfirst release 0");
}

#[test]
fn a_script_that_sees_the_proc_of_another_namespace_acquires_and_releases() {
    if has_containers() {
        let job = "lockctl acquire --pid $$ $L > token && lockctl release --pid $$ $L; echo $?";
        check(&format!("unshare --pid --kill-child $L -c '{job}'"), "0");
    }
}

#[test]
#[cfg(not(plumeria_portable))]
fn p2_a_run_waits_for_an_orphan_that_a_container_has_adopted() {
    if !has_containers() {
        return;
    }
    // The first worker only has the command's group, and the second only its run id.
    let script = format!(
        r#"
cat > job <<'END'
$1 /bin/sh -c ': > started; sleep 0.5; echo finished > result' &
until [ -e started ]; do sleep 0.02; done
END
{CONTAINER} timeout 20 sh -c 'touch up; until [ -e end ]; do sleep 0.02; done' &
await up
for wrapper in 'env -i' 'timeout 20'; do
    lockctl run $L -- nsenter --pid=/proc/$!/ns/pid_for_children sh job "$wrapper"
    cat result; rm -f started result
done
touch end; wait"#
    );
    check(&script, "finished\nfinished");
}

#[test]
fn release_connects_to_the_socket_address_of_the_previous_version() {
    // Version 0.2.0 listens here when it holds the lock "upgraded" for a process on the host.
    const HOST_NAMESPACE: &str = "pid:[4026531836]";
    let mut hash = 0x1fb2_46a8_6cdb_d9c7;
    // In a container, the hash also covers the namespace's inode number.
    let namespace = std::fs::read_link("/proc/self/ns/pid").expect("a link").display().to_string();
    if namespace != HOST_NAMESPACE {
        let inode: u64 = namespace.trim_matches(|it: char| !it.is_ascii_digit()).parse().expect("a number");
        hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(("upgraded", inode));
    }
    let owner = std::process::id().to_string();
    let address = format!("lockctl/{}/{owner}/{hash:016x}", geteuid().as_raw());
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(address).expect("an address"));
    let listener = listener.expect("a socket");
    std::thread::spawn(move || listener.accept()?.0.write_all(br#""Free""#));

    assert_eq!(output(NO_SERVER, &["release", "--pid", &owner, "upgraded"]), (0, String::new(), String::new()));
}
