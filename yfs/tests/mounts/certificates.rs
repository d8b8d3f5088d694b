//! Tests the guide's certificate setup with a real store and a real lock server.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::mount::{UnmountFlags, unmount};
use test_cluster::address::{free_ports, own_address};

use crate::cluster::{Process, can_mount, program, wait_until};

const GUIDE: &str = include_str!("../../../docs/yfs.md");
const GUIDE_CLUSTER: &str = "1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101";

/// Builds a command from a line without quotes. Its first word is one of the names that the `yfs` binary answers to.
fn command(dir: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(program());
    command.arg0(words.next().expect("a name")).args(words).current_dir(dir);
    command.envs([("LOCK_SERVER_AUTO_INIT", "true"), ("YFS_STORE_AUTO_INIT", "true")]);
    command
}

/// Runs a command line. Returns its output as the error if it fails.
fn run(dir: &Path, line: &str) -> Result<(), String> {
    let output = command(dir, line).output().expect("it runs");
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// The flags for the certificate `name` in `dir`, and for the CA next to it.
fn tls_flags(prefix: &str, dir: &str, name: &str) -> String {
    format!("--{prefix}-cert={dir}/{name}.crt --{prefix}-key={dir}/{name}.key --{prefix}-ca={dir}/ca.crt")
}

#[test]
fn a_mount_reaches_both_clusters_and_no_other_client_of_the_lock_servers_reaches_the_store() {
    if !can_mount() {
        return;
    }
    let temporary = tempfile::tempdir().expect("a directory");
    let dir = temporary.path();
    let ports = free_ports(2);
    let host = own_address(&ports).expect("an address");
    let [locks, store] = [0, 1].map(|index| format!("{host}:{}", ports[index]));

    run(dir, &format!("lock-server setup locks --cluster 1={locks} --client nightly")).expect("deployed");
    for line in GUIDE.lines().filter(|line| line.starts_with("lock-server ")) {
        run(dir, &line.replace(GUIDE_CLUSTER, &format!("1={locks}"))).expect(line);
    }
    let start = |line: String| {
        let log = File::options().create(true).append(true).open(dir.join("log")).expect("opened");
        Process(command(dir, &line).stderr(log).spawn().expect("it starts"))
    };
    let member = "--id=1 --allow-volatile=true --log-mib=32";
    let [of_locks, of_store] = ["locks/member-1/tls", "yfs-tls"].map(|dir| tls_flags("tls", dir, "member-1"));
    let _locks = start(format!("lock-server {member} --cluster=1={locks} --data-dir=lock-data {of_locks}"));
    let _store = start(format!("yfs store {member} --cluster=1={store} --data-dir=store-data {of_store}"));

    let mount_point = dir.join("shared");
    let of_host = tls_flags("tls", "yfs-tls", "host-1");
    fs::create_dir(&mount_point).expect("created");
    let for_locks = tls_flags("locks-tls", "locks/yfs/tls", "yfs");
    let mut mount = start(format!("yfs mount --locks={locks} --store={store} {of_host} {for_locks} shared"));
    wait_until("the file system is mounted", || {
        let ended = mount.0.try_wait().expect("a child");
        assert_eq!(ended, None, "{}", fs::read_to_string(dir.join("log")).expect("read"));
        rustix::fs::statfs(&mount_point).is_ok_and(|found| found.f_type == libc::FUSE_SUPER_MAGIC)
    });
    let written = fs::write(mount_point.join("file"), "secret").and_then(|()| File::open(&mount_point)?.sync_all());
    unmount(&mount_point, UnmountFlags::DETACH).expect("unmounted");
    written.expect("stored");
    assert!(mount.0.wait().expect("it ends").success());

    run(dir, &format!("yfs backup copy --store={store} {of_host}")).expect("a host can read all files");
    // The client trusts the store, so any rejection must come from the store.
    let both = ["locks/ca/ca.crt", "yfs-tls/ca.crt"].map(|path| fs::read(dir.join(path)).expect("read")).concat();
    fs::write(dir.join("locks/nightly/tls/ca.crt"), both).expect("written");
    let of_nightly = tls_flags("tls", "locks/nightly/tls", "nightly");
    let error = run(dir, &format!("yfs backup other --store={store} {of_nightly}")).expect_err("rejected");
    assert!(error.contains("certificate"), "{error}");
}
