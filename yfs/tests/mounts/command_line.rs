//! Tests `yfs` and `mount.yfs` with the arguments, variables and logs that users give them.

use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Output, Stdio};

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::{Cluster, Process, can_mount, wait_until, yfs_command};

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

#[test]
fn environment_variables_tolerate_quotes_crlf_and_empty_values_from_env_files() {
    let status = |store: &str, key: &str| {
        let mut yfs = yfs_command();
        yfs.arg("status")
            .envs([("YFS_STORE", store), ("YFS_TLS_CERT", ""), ("YFS_TLS_KEY", key)])
            .env_remove("YFS_TLS_CA");
        text(&yfs.output().expect("yfs runs"))
    };
    // Members that never respond.
    let members = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    let [first, second] = members.each_ref().map(|member| member.local_addr().expect("an address").to_string());
    let line = status(&format!("\"{first},{second}\"\r\n"), "");
    assert!(line.contains(&format!("member at {second}: not responding")), "{line}");
    let line = status("", "");
    assert!(line.contains("pass --store or set YFS_STORE"), "{line}");
    let line = status("127.0.0.1;1", "");
    assert!(line.contains("environment variable YFS_STORE: ") && line.contains("';'"), "{line}");
    let line = status(&first, "/x.key");
    assert!(line.contains("--tls-ca must be used together"), "{line}");
}

/// No server is running, so a command that checked its input too late would report a different error.
#[test]
fn bad_input_is_rejected_before_it_is_used() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["backup", "dev"] {
        std::fs::create_dir(dir.path().join(name)).expect("created");
    }
    for name in ["huge", "backup/file-system", "backup/state.redb", "dev/addresses"] {
        std::fs::File::create(dir.path().join(name)).and_then(|file| file.set_len(1 << 40)).expect("a sparse file");
    }
    let long = "x".repeat(100_000);
    let member = "--id=1 --cluster=1=127.0.0.1:1 --allow-volatile";
    let mut cases = vec![
        ("backup huge".to_owned(), "the backup huge must be a directory"),
        ("backup --verify huge".into(), "the backup huge must be a directory"),
        ("backup --verify missing".into(), "the backup missing does not exist"),
        (format!("backup {long}"), "cannot use the backup"),
        (format!("restore huge {member} --data-dir=new"), "the backup huge must be a directory"),
        (format!("restore backup {member} --data-dir=new"), "no files can be recovered"),
        (format!("bucket set s3://a/{long} --endpoint=http://127.0.0.1:1"), "the bucket must be at most 900 bytes"),
        (format!("bucket set s3://a --endpoint=http://127.0.0.1:1/{long}"), "--endpoint must be at most"),
        (format!("bucket set s3://a --endpoint=http://127.0.0.1:1 --region={long}"), "--region must be at most"),
        ("dev --dir=new --bucket=a --endpoint=http://127.0.0.1:1".into(), "invalid bucket 'a'"),
        ("dev --dir=new:er --exec=true".into(), "--dir must not contain a colon"),
        ("dev --dir=dev".into(), "dev/addresses: "),
        ("dev --mounts=17".into(), "expected a whole number from 1 to 16"),
        ("mount --lease=30s new".into(), "expected a whole number of seconds from 1 to 300"),
        ("members remove one".into(), "expected a member id"),
    ];
    if can_mount() {
        cases.push(("mount huge".into(), "the mount point huge must be a directory"));
        cases.push(("mount missing".into(), "the mount point missing does not exist"));
    }
    let nobody = format!("unix:{}/socket", dir.path().display());
    for (arguments, expected) in cases {
        let mut yfs = yfs_command();
        yfs.args(arguments.split(' ')).current_dir(&dir).envs([("YFS_STORE", &nobody), ("LOCK_ENDPOINTS", &nobody)]);
        let output = yfs.output().expect("yfs runs");
        let line = text(&output);
        assert!(output.status.code() == Some(2) && line.contains(expected), "wanted: {expected}\n{line}");
        assert!(line.len() < 1000, "{expected}: the error repeats the input");
    }
    assert!(!dir.path().join("new").exists() && !dir.path().join("new:er").exists());
}

#[test]
fn the_helper_finds_the_error_of_a_mount_in_a_huge_log() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let log = dir.path().join("log");
    std::fs::File::create(&log).and_then(|file| file.write_all_at(b"\xff\n", 1 << 40)).expect("a sparse file");
    let mut helper = yfs_command();
    helper.arg0("mount.yfs").arg("127.0.0.1:1/127.0.0.1:1").arg(dir.path());
    let output = helper.arg("-o").arg(format!("lease=0,log={}", log.display())).output().expect("the helper runs");
    assert!(output.status.code() == Some(32) && text(&output).contains("from 1 to 300"), "{output:?}");
}

#[test]
fn a_member_with_no_bootstrap_creates_no_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("store.toml");
    let socket = format!("unix:{}/socket", dir.path().display());
    let keys = format!("id = 1\ncluster = '1={socket}'\nallow-volatile = true\nlog-mib = 4\nno-bootstrap = true\n");
    std::fs::write(&config, keys).expect("written");
    let mut store = yfs_command();
    store.args(["store", "--config"]).arg(&config).arg("--data-dir").arg(dir.path().join("data"));
    let log = dir.path().join("log");
    store.env("RUST_LOG", "info").stderr(std::fs::File::create(&log).expect("created"));
    let _member = Process(store.spawn().expect("yfs runs"));
    wait_until("the member names the setting", || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("no-bootstrap prevents creating a cluster"))
    });
    let refused = yfs_command().args(["init", "--store", &socket]).output().expect("yfs runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("no-bootstrap prevents"), "{refused:?}");
}

#[test]
fn empty_members_create_a_store_only_when_init_is_run() {
    let dir = tempfile::tempdir().expect("a directory");
    let [first, second] = [1, 2].map(|id| format!("unix:{}/{id}.sock", dir.path().display()));
    let log = |id: usize| dir.path().join(format!("{id}.log"));
    let _members = [1, 2].map(|id| {
        let mut store = yfs_command();
        store.args(["store", "--allow-volatile", "--log-mib=4", &format!("--id={id}")]);
        store.arg(format!("--cluster=1={first},2={second}")).arg("--data-dir").arg(dir.path().join(id.to_string()));
        Process(store.stderr(std::fs::File::create(log(id)).expect("created")).spawn().expect("yfs runs"))
    });
    wait_until("the member names the command", || {
        std::fs::read_to_string(log(1)).is_ok_and(|text| text.contains("run 'yfs init'"))
    });
    for expected in ["created the store\n", "the store already exists\n"] {
        let ended = yfs_command().args(["init", "--store", &format!("{first},{second}")]).output().expect("yfs runs");
        assert!(ended.status.success() && ended.stdout == expected.as_bytes(), "{ended:?}");
    }
}

#[test]
fn a_reload_does_not_kill_a_mount_that_is_still_reading_its_settings() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let store = TcpListener::bind("127.0.0.1:0").expect("a port");
    store.set_nonblocking(true).expect("set");
    let address = store.local_addr().expect("an address").to_string();
    let keys = dir.path().join("keys");
    nix::unistd::mkfifo(&keys, nix::sys::stat::Mode::S_IRWXU).expect("a named pipe");
    let mut yfs = yfs_command();
    yfs.args(["mount", "--locks", &address, "--store", &address, "--bucket-credentials"]).arg(&keys).arg(dir.path());
    let mut mount = Process(yfs.stderr(Stdio::null()).spawn().expect("yfs starts"));

    let mut pipe = None;
    wait_until("the mount waits for its keys", || {
        pipe = std::fs::File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&keys).ok();
        pipe.is_some()
    });
    kill_process(Pid::from_child(&mount.0), Signal::HUP).expect("it runs");
    pipe.expect("it is open").write_all(b"AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n").expect("written");
    wait_until("the mount dials the store", || store.accept().is_ok());
    kill_process(Pid::from_child(&mount.0), Signal::TERM).expect("it runs");
    assert!(mount.0.wait().expect("it exits").success());
}

/// The log is either a closed pipe, which has the same effect as a full disk, or a full pipe.
#[test]
fn a_mount_keeps_running_when_its_log_cannot_be_written() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    for is_closed in [true, false] {
        // A store that closes every connection. The mount logs this and retries.
        let store = TcpListener::bind("127.0.0.1:0").expect("a port");
        store.set_nonblocking(true).expect("set");
        let address = store.local_addr().expect("an address").to_string();
        let (reader, mut writer) = std::io::pipe().expect("a pipe");
        let capacity = nix::fcntl::fcntl(&writer, nix::fcntl::F_GETPIPE_SZ).expect("a pipe");
        writer.write_all(&vec![b'\n'; capacity as usize]).expect("filled");
        let _reader = (!is_closed).then_some(reader);
        let mut yfs = yfs_command();
        yfs.args(["mount", "--locks", &address, "--store", &address]).arg(dir.path()).stderr(writer);
        let mut mount = yfs.spawn().expect("yfs starts");
        for _ in 0..3 {
            wait_until("the mount tries again", || store.accept().is_ok());
        }
        kill_process(Pid::from_child(&mount), Signal::TERM).expect("it runs");
        assert!(mount.wait().expect("it ends").success());
    }
}

#[test]
fn mount_reports_a_second_mount_and_replaces_one_whose_process_was_killed() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(&["--mounts", "1", "--replicas", "1"]);
    let source = cluster.source();
    let dir = cluster.dir().join("ä b");
    std::fs::create_dir(&dir).expect("created");
    let run_helper = |flags: &[&str]| {
        let mut helper = yfs_command();
        helper
            .arg0("mount.yfs")
            .arg(&source)
            .arg(&dir)
            .args(flags)
            .arg("-o")
            .arg(format!("lease=5,log={}/log", cluster.dir().display()));
        helper.stdin(Stdio::null()).output().expect("the helper runs")
    };
    let mount = || run_helper(&[]);
    let fake = run_helper(&["-f"]);
    assert!(fake.status.success(), "{}", text(&fake));
    let first = mount();
    assert!(first.status.success(), "{}", text(&first));
    let second = mount();
    assert!(!second.status.success() && text(&second).contains("already mounted"), "{}", text(&second));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("the mounts");
    let line = mounts.lines().find(|line| line.contains("ä\\040b")).expect("it is mounted");
    assert!(line.contains(&format!(" - fuse.yfs {source} ")), "{line}");

    let process = cluster.process_at(&dir).expect("it is mounted");
    assert_eq!(rustix::process::getsid(Some(process)), Ok(process), "the mount has left the caller's session");

    kill_process(process, Signal::KILL).expect("it runs");
    wait_until("the mount is dead", || std::fs::read_dir(&dir).is_err());
    let third = mount();
    assert!(third.status.success(), "{}", text(&third));
    std::fs::write(dir.join("file"), "text").expect("it works");
    unmount(&dir, UnmountFlags::empty()).expect("unmounted");
}
