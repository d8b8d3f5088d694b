//! A slow or full bucket causes delays, but never loses files. A proxy in front of a real S3 server injects the faults.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::Signal;
use test_bucket::{Fault, Proxy, Request, S3Server};

use crate::bucket::{self, Objects, store};
use crate::cluster::{Cluster, Mount, wait_until};
use crate::space::random_bytes;

const MIB: u64 = 1 << 20;

/// A single-member store whose bucket is behind a proxy.
pub(crate) struct ProxiedStore {
    pub(crate) cluster: Cluster,
    pub(crate) proxy: Proxy,
    server: Arc<S3Server>,
    prefix: String,
}

impl ProxiedStore {
    /// Returns `None` if the test cannot run.
    pub(crate) fn start(mounts: &str) -> Option<Self> {
        let server = bucket::can_run().then(bucket::running_server)?;
        let proxy = Proxy::in_front_of(&server.endpoint());
        let prefix = format!("{:016x}", rand::random::<u64>());
        let bucket = format!("s3://test/{prefix}");
        let endpoint = proxy.endpoint();
        let arguments = ["--replicas", "1", "--mounts", mounts, "--bucket", &bucket, "--endpoint", &endpoint];
        Some(ProxiedStore { cluster: Cluster::without_bucket(&arguments), proxy, server, prefix })
    }

    fn path(&self, mount: usize, name: &str) -> PathBuf {
        self.cluster.mount(mount).join(name)
    }

    /// Number of extents in the bucket.
    fn extents(&self) -> usize {
        let names = Objects::of(&self.server).names().into_iter();
        names.filter(|name| name.starts_with(&format!("{}/", self.prefix)) && is_extent(name)).count()
    }

    fn extent_bytes(&self) -> u64 {
        self.cluster.status()["space"]["extent_used_bytes"].as_u64().expect("a number")
    }

    fn assert_nothing_is_lost(&self) {
        self.proxy.heal();
        let log = fs::read_to_string(self.cluster.dir().join("mount-1.log")).expect("read");
        assert!(!log.contains("lost"), "{log}");
        assert_eq!(self.cluster.run_yfs(&["check", "--data"]), "no errors\n");
    }
}

fn is_extent(name: &str) -> bool {
    name.rsplit('/').next().is_some_and(|number| number.parse::<u64>().is_ok())
}

fn is_upload(request: &Request) -> bool {
    request.method == "PUT" && is_extent(&request.target)
}

fn has_contents(path: &Path, data: &[u8]) -> bool {
    fs::read(path).expect("read") == data
}

fn is_no_space(result: io::Result<()>) -> bool {
    result.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSPC))
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_unanswered_upload_loses_no_file_while_another_mount_waits() {
    let Some(test) = ProxiedStore::start("2") else { return };
    // In the second round, the other mount can still read the bucket.
    for (round, mut silent) in [("one", 1), ("all", u32::MAX)] {
        test.proxy.set_rule(move |request| {
            let hangs = is_upload(request) && silent > 0;
            silent -= u32::from(hangs);
            hangs.then_some(Fault::Hang)
        });
        let data = random_bytes(1, 8 * MIB + 5);
        let [one, other] = [1, 2].map(|mount| test.path(mount, round));
        fs::create_dir(&one).and_then(|()| fs::write(one.join("large"), &data)).expect("written");
        for number in 0..100 {
            fs::write(one.join(number.to_string()), [number]).expect("written");
        }
        assert_eq!(fs::read_dir(&other).expect("listed").count(), 101);
        assert!(has_contents(&other.join("large"), &data));
        assert!((0..100).all(|number| has_contents(&other.join(number.to_string()), &[number])));
    }
    test.assert_nothing_is_lost();
    wait_until("the data has moved to the bucket", || test.extent_bytes() == 16 * MIB);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_unanswered_read_is_retried() {
    let Some(test) = ProxiedStore::start("2") else { return };
    for (seed, fault) in (0..).zip([Fault::Hang, Fault::StallAnswer]) {
        let data = random_bytes(seed, MIB / 4);
        store(&test.path(1, "file"), &data).expect("stored");
        test.proxy.fail_once(fault, |request| request.method == "GET" && is_extent(&request.target));
        assert!(has_contents(&test.path(2, "file"), &data));
        assert_eq!(test.proxy.counts().faults, seed + 1);
    }
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn quick_failures_do_not_prolong_the_wait_for_a_silent_request() {
    let Some(test) = ProxiedStore::start("2") else { return };
    let data = random_bytes(1, MIB / 16);
    store(&test.path(1, "file"), &data).expect("stored");
    let mut faults = [Fault::Drop, Fault::Drop, Fault::Drop, Fault::Hang].repeat(2).into_iter();
    test.proxy
        .set_rule(move |request| (request.method == "GET" && is_extent(&request.target)).then(|| faults.next())?);
    assert!(has_contents(&test.path(2, "file"), &data));
    assert_eq!(test.proxy.counts().faults, 8);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_slow_response_that_makes_progress_is_not_retried() {
    let Some(test) = ProxiedStore::start("2") else { return };
    let data = random_bytes(1, MIB / 4);
    store(&test.path(1, "file"), &data).expect("stored");
    let is_read = |request: &Request| request.method == "GET" && is_extent(&request.target);
    test.proxy.set_rule(move |request| is_read(request).then_some(Fault::Throttle(40_000)));
    assert!(has_contents(&test.path(2, "file"), &data));
    assert_eq!(test.proxy.counts().faults, 1);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_full_bucket_fails_only_large_writes_and_removing_a_file_frees_space() {
    let Some(test) = ProxiedStore::start("2") else { return };
    let data = random_bytes(1, 2 * MIB);
    store(&test.path(1, "old"), &data).expect("stored");
    test.proxy.set_rule(|request| is_upload(request).then_some(Fault::FULL));
    let mut accepted = File::create(test.path(1, "accepted")).expect("created");
    accepted.write_all(&data[..MIB as usize / 2]).expect("the mount does not know yet that the bucket is full");
    store(&test.path(1, "small"), b"1").expect("small files need no bucket");
    assert!(is_no_space(accepted.sync_all()) && is_no_space(fs::write(test.path(1, "refused"), &data)));
    assert!(
        has_contents(&test.path(2, "accepted"), &data[..MIB as usize / 2])
            && has_contents(&test.path(2, "refused"), b"")
    );
    assert_eq!(rustix::fs::statvfs(test.cluster.mount(1)).expect("known").f_bavail, 0);
    fs::remove_file(test.path(1, "old")).expect("removed");
    wait_until("the objects of the removed file are deleted", || test.extents() == 0);

    test.assert_nothing_is_lost();
    wait_until("large writes work again", || store(&test.path(1, "refused"), &data).is_ok());
    wait_until("the accepted data has moved to the bucket", || test.extent_bytes() == 2 * MIB + MIB / 2);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn small_files_work_while_the_bucket_is_down() {
    let Some(test) = ProxiedStore::start("2") else { return };
    test.proxy.set_rule(|_| Some(Fault::Hang));
    let data = random_bytes(1, 80 << 10);
    for line in data.chunks(1 << 10) {
        let file = File::options().create(true).append(true).open(test.path(1, "log"));
        file.and_then(|mut file| file.write_all(line)).expect("appended");
    }
    for number in 0..10 {
        store(&test.path(1, "small"), &[number]).expect("stored");
        assert!(has_contents(&test.path(2, "small"), &[number]));
        if number == 4 {
            // This fills the log up to its extent limit.
            fs::write(test.path(1, "large"), vec![7; 31 * MIB as usize]).expect("written");
        }
    }
    assert!(has_contents(&test.path(2, "log"), &data));
    fs::remove_file(test.path(1, "large")).expect("removed");
    test.assert_nothing_is_lost();
    wait_until("the data has moved to the bucket", || test.extent_bytes() == 80 << 10);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn small_writes_to_a_large_file_need_no_bucket() {
    let Some(test) = ProxiedStore::start("2") else { return };
    let mut data = random_bytes(1, MIB);
    store(&test.path(1, "file"), &data).expect("stored");
    test.proxy.set_rule(|_| Some(Fault::Hang));
    let file = File::options().write(true).open(test.path(2, "file")).expect("opened");
    for offset in (0..100).map(|number| number * 10_000) {
        data[offset..offset + 4096].fill(offset as u8);
        file.write_all_at(&data[offset..offset + 4096], offset as u64).expect("written");
    }
    file.sync_all().expect("stored");
    test.assert_nothing_is_lost();
    assert!(has_contents(&test.path(2, "file"), &data) && has_contents(&test.path(1, "file"), &data));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn new_keys_are_used_without_a_restart_and_sighup_stops_no_process() {
    let Some(test) = ProxiedStore::start("1") else { return };
    let keys = test.cluster.dir().join("keys");
    let valid = fs::read_to_string(bucket::CREDENTIALS).expect("read");
    fs::write(&keys, &valid).expect("written");
    let mount = Mount::start(&test.cluster, "own", &["--bucket-credentials", &keys.to_string_lossy()]);
    // The server only knows one key. The proxy reports it as expired until the mount signs with a different one.
    let mut has_seen_new = false;
    test.proxy.set_rule(move |request| {
        has_seen_new |= request.header("authorization").is_some_and(|value| value.contains("Credential=new/"));
        (!has_seen_new).then_some(Fault::Reject(400, "ExpiredToken"))
    });
    let data = random_bytes(1, MIB);
    fs::write(mount.dir.join("file"), &data).expect("written");
    let log = || fs::read_to_string(test.cluster.dir().join("own.log")).expect("read");
    for (text, logged) in [
        (valid.as_str(), "ExpiredToken"),
        ("AWS_ACCESS_KEY_ID=new", "the secret access key is missing"),
        ("AWS_ACCESS_KEY_ID=new\nAWS_SECRET_ACCESS_KEY=unknown", "403 Forbidden"),
    ] {
        fs::write(&keys, text).expect("written");
        wait_until(logged, || log().contains(logged));
        mount.signal(Signal::HUP);
    }
    fs::write(&keys, &valid).expect("written");
    wait_until("the data is in the bucket", || test.extent_bytes() == MIB);
    assert!(has_contents(&mount.dir.join("file"), &data) && has_contents(&test.path(1, "file"), &data));
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_server_without_delete_objects_can_be_used() {
    let Some(test) = ProxiedStore::start("1") else { return };
    test.proxy.set_rule(|request| (request.method == "POST").then_some(Fault::Reject(400, "NotImplemented")));
    store(&test.path(1, "file"), &random_bytes(1, 3 * MIB)).expect("stored");
    assert!(test.extents() >= 3);
    fs::remove_file(test.path(1, "file")).expect("removed");
    wait_until("the objects are deleted", || test.extents() == 0);
    // `yfs bucket set` also deletes an object.
    let bucket = format!("s3://test/{}", test.prefix);
    let endpoint = test.proxy.endpoint();
    Cluster::without_bucket(&["--replicas", "1", "--mounts", "1", "--bucket", &bucket, "--endpoint", &endpoint]);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn an_upload_that_the_server_stored_incorrectly_is_retried() {
    let Some(test) = ProxiedStore::start("2") else { return };
    let is_signed = |request: &Request| request.header("authorization").is_some_and(|it| it.contains("content-md5"));
    // Small writes reach the bucket when the mount tidies the file.
    let cases = [(Fault::ChangeUpload, MIB), (Fault::ChangeUpload, 8192), (Fault::ConfirmOther, MIB)];
    for (round, (fault, write_bytes)) in (1..).zip(cases) {
        test.proxy.fail_once(fault, move |request| is_upload(request) && is_signed(request));
        let name = round.to_string();
        let data = random_bytes(round, MIB / 8);
        let mut file = File::create(test.path(1, &name)).expect("created");
        for piece in data.chunks(write_bytes as usize) {
            file.write_all(piece).and_then(|()| file.sync_all()).expect("stored");
        }
        wait_until("the data is in the bucket", || test.extent_bytes() >= round * MIB / 8);
        assert_eq!(test.proxy.counts().faults, round);
        assert!(has_contents(&test.path(2, &name), &data), "{fault:?}");
    }
    test.assert_nothing_is_lost();
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn one_bad_answer_is_not_reported_as_a_loss() {
    let Some(test) = ProxiedStore::start("1") else { return };
    store(&test.path(1, "file"), &random_bytes(1, MIB / 4)).expect("stored");
    wait_until("the data is in the bucket", || test.extent_bytes() == MIB / 4);
    for fault in [Fault::ChangeAnswer, Fault::Reject(404, "NoSuchKey")] {
        test.proxy.fail_once(fault, |request| request.method == "GET" && is_extent(&request.target));
        assert_eq!(test.cluster.run_yfs(&["check", "--data"]), "no errors\n");
    }
    assert_eq!(test.proxy.counts().faults, 2);
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_large_file_is_sent_only_about_once_over_a_slow_uplink() {
    let Some(test) = ProxiedStore::start("2") else { return };
    test.proxy.set_rule(|request| is_upload(request).then_some(Fault::Uplink(5_000_000 / 8)));
    // `fsync` diverts a file to the members, so the uploads in flight at that moment are sent twice.
    for (name, mib, repeated_mib) in [("plain", 28, 0), ("synced", 12, 4)] {
        let data = random_bytes(mib, mib * MIB);
        let began = std::time::Instant::now();
        let stored = test.extent_bytes();
        let sent = test.proxy.counts().sent_bytes;
        let path = test.path(1, name);
        if name == "synced" { store(&path, &data) } else { fs::write(&path, &data) }.expect("written");
        for part in 1..=mib {
            wait_until("more data is in the bucket", || test.extent_bytes() >= stored + part * MIB);
        }
        let sent_mib = (test.proxy.counts().sent_bytes - sent) / MIB;
        eprintln!("{name}: {sent_mib} MiB were sent for {mib} MiB in {:.0?}", began.elapsed());
        assert!(sent_mib <= mib + repeated_mib);
        assert!(has_contents(&test.path(2, name), &data));
    }
    test.assert_nothing_is_lost();
}
