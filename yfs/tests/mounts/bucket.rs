//! File data in a bucket on a real S3 server.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt};
use rustix::process::{Pid, Signal, kill_process};
use test_bucket::S3Server;

use crate::cluster::{Cluster, Mount, can_mount, wait_until, yfs_command};
use crate::link::Link;
use crate::space::random_bytes;

pub(crate) const CREDENTIALS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/bucket-credentials");
const MIB: u64 = 1 << 20;

/// The server shared by all running tests, if `YFS_TEST_BUCKET` is set.
pub(crate) fn shared_server() -> Option<Arc<S3Server>> {
    std::env::var_os("YFS_TEST_BUCKET").filter(|value| !value.is_empty()).map(|_| running_server())
}

/// The server shared by all running tests that do not need their own.
pub(crate) fn running_server() -> Arc<S3Server> {
    static SERVER: Mutex<Weak<S3Server>> = Mutex::new(Weak::new());
    let mut shared = SERVER.lock().expect("the server has started");
    let server = shared.upgrade().unwrap_or_else(|| Arc::new(S3Server::start(&std::env::temp_dir())));
    *shared = Arc::downgrade(&server);
    server
}

/// Whether tests that need a server can run.
pub(crate) fn can_run() -> bool {
    if test_bucket::binary_path().is_none() {
        test_size::skip("it needs `weed`, the program of SeaweedFS, in PATH");
        return false;
    }
    can_mount()
}

/// Starts a dedicated server for one test, if the test can run.
pub(crate) fn own_server() -> Option<S3Server> {
    can_run().then(|| S3Server::start(&std::env::temp_dir()))
}

/// Gives the test direct access to the bucket.
pub(crate) struct Objects(AmazonS3, tokio::runtime::Runtime);

impl Objects {
    pub(crate) fn of(server: &S3Server) -> Self {
        let builder = AmazonS3Builder::new()
            .with_client_options(ClientOptions::new().with_no_system_certificates(true).with_allow_http(true))
            .with_endpoint(server.endpoint())
            .with_bucket_name(test_bucket::BUCKET)
            .with_access_key_id(test_bucket::ACCESS_KEY)
            .with_secret_access_key(test_bucket::SECRET_KEY);
        Objects(builder.build().expect("valid"), tokio::runtime::Runtime::new().expect("started"))
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.1.block_on(self.0.list(None).map_ok(|found| found.location.to_string()).try_collect()).expect("listed")
    }

    pub(crate) fn get(&self, name: &str) -> Vec<u8> {
        self.1.block_on(async { self.0.get(&name.into()).await?.bytes().await }).expect("read").into()
    }

    pub(crate) fn delete(&self, name: &str) {
        self.1.block_on(self.0.delete(&name.into())).expect("deleted");
    }

    pub(crate) fn put(&self, name: &str, data: Vec<u8>) {
        self.1.block_on(self.0.put(&name.into(), data.into())).expect("stored");
    }
}

pub(crate) fn store(path: &Path, data: &[u8]) -> std::io::Result<()> {
    File::create(path).and_then(|mut file| file.write_all(data).and_then(|()| file.sync_all()))
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn new_data_goes_to_the_bucket_and_only_unused_objects_are_deleted() {
    let Some(server) = own_server() else { return };
    let cluster = Cluster::without_bucket(&["--replicas", "1", "--mounts", "1"]);
    let objects = Objects::of(&server);
    let [old, new] = [1, 2].map(|seed| random_bytes(seed, 2 * MIB));
    store(&cluster.mount(1).join("old"), &old).expect("stored");
    let set = |bucket: &str, more: &[&str]| {
        cluster.run_yfs(&[&["bucket", "set", bucket, "--endpoint", &server.endpoint()], more].concat())
    };
    let expect = |line: String, part: &str| assert!(line.contains(part), "{line}");
    expect(set("s3://test/a", &[]), "stop all mounts first");
    cluster.signal("mount 1", Signal::TERM);
    wait_until("the mount has ended", || cluster.process_at(&cluster.mount(1)).is_none());
    let wrong = cluster.dir().join("wrong");
    fs::write(&wrong, "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=wrong").expect("written");
    expect(set("s3://test/a", &["--bucket-credentials", &wrong.to_string_lossy()]), "403");
    expect(set("s3://test/a", &[]), "new data in large files is stored in s3://test/a");
    expect(set("s3://test/b", &[]), "only the endpoint and the region can change");
    let (members, locks) = cluster.addresses();
    let mut keyless = yfs_command();
    keyless
        .env_remove("YFS_BUCKET_CREDENTIALS")
        .args(["mount", "--locks", locks, "--store", members])
        .arg(cluster.mount(1));
    expect(String::from_utf8_lossy(&keyless.output().expect("it ends").stderr).into(), "pass --bucket-credentials");

    let one = Mount::start(&cluster, "one", &["--lease", "2"]);
    let other = Mount::start(&cluster, "other", &[]);
    wait_until("the primary has left its note", || objects.names().iter().any(|name| name.ends_with("/writer")));
    let in_extents = || cluster.status()["space"]["extent_used_bytes"].as_u64().expect("a number");
    let on_member = cluster.extents(1);
    let marks = objects.names();
    let before = in_extents();
    store(&one.dir.join("new"), &new).expect("stored");
    // A block that the kernel has split between two writes reaches the bucket later.
    wait_until("the whole file is in the bucket", || in_extents() == before + 2 * MIB);
    let kept = objects.names();
    store(&one.dir.join("removed"), &old).expect("stored");
    assert!(marks.len() < kept.len() && kept.len() < objects.names().len() && cluster.extents(1) == on_member);
    fs::remove_file(one.dir.join("removed")).expect("removed");
    wait_until("the objects of the removed file are deleted", || objects.names() == kept);

    // Simulate a mount that stores an object and dies before sending its record.
    let object = kept.difference(&marks).next().expect("an extent");
    let directory = object.rsplit_once('/').expect("a directory").0;
    objects.put(&format!("{directory}/1000"), vec![1]);
    objects.put(&format!("{directory}/notes"), vec![1]);
    drop(one);
    wait_until("only the orphan is deleted", || objects.names().difference(&kept).eq([&format!("{directory}/notes")]));
    assert!(
        fs::read(other.dir.join("old")).expect("read") == old && fs::read(other.dir.join("new")).expect("read") == new
    );
    assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
    let id = marks.iter().find(|name| name.ends_with("/id")).expect("the mark");
    objects.delete(id);
    expect(cluster.run_yfs(&["check", "--data"]), &format!("marker object '{id}' is missing"));
    objects.put(id, b"yfs".into());
    objects.put(object, vec![0; MIB as usize]);
    expect(cluster.run_yfs(&["check", "--data"]), "is missing or damaged in the bucket");
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_bucket_outage_causes_errors_but_loses_no_data() {
    let Some(server) = own_server() else { return };
    let link = Link::to(server.endpoint().trim_start_matches("http://"));
    let endpoint = format!("http://{}", link.address);
    let cluster = Cluster::without_bucket(&["--replicas", "1", "--bucket", "s3://test", "--endpoint", &endpoint]);
    let data = random_bytes(1, 3 * MIB);
    let path = |mount, name| cluster.mount(mount).join(name);
    store(&path(1, "before"), &data).expect("stored");
    fs::create_dir(path(2, "own")).and_then(|()| store(&path(2, "own/small"), b"1")).expect("stored");
    let mut file = File::create(path(1, "during")).expect("created");
    file.sync_all().and_then(|()| fs::metadata(path(2, "during"))).expect("seen");

    // The server accepts requests, but only executes them after they have timed out.
    let pid = Pid::from_raw(server.pid().cast_signed()).expect("an id");
    kill_process(pid, Signal::STOP).expect("paused");
    file.write_all(&data).expect("cached");
    std::thread::scope(|scope| {
        let read = scope.spawn(|| fs::read(path(2, "before")));
        store(&path(2, "own/small"), b"2").expect("small files need no bucket");
        file.sync_all().expect("the members take the data");
        assert!(fs::read(path(2, "during")).expect("read") == data);
        assert_eq!(read.join().expect("it ends").map_err(|error| error.raw_os_error()), Err(Some(libc::EIO)));
    });
    let log = || fs::read_to_string(cluster.dir().join("mount-1.log")).expect("read");
    wait_until("the log names the cause", || log().contains("retrying: cannot use the bucket s3://test"));
    link.set_cut(true);
    kill_process(pid, Signal::CONT).expect("resumed");
    std::thread::sleep(Duration::from_secs(1));
    link.set_cut(false);
    assert!(["before", "during"].iter().all(|name| fs::read(path(2, name)).expect("read") == data));
    assert!(!log().contains("lost"), "{}", log());
    assert_eq!(cluster.run_yfs(&["check", "--data"]), "no errors\n");
}
