//! A lock server and a store for one test.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use lock_client::{Builder, LockClient};
use lock_journal::Journal;
use lock_journal::object_store::ObjectStore;
use tempfile::TempDir;
use test_bucket::S3Server;
use test_cluster::{DEADLINE, Launcher, Program};
use tokio::runtime::Runtime;

/// Lease of a client that the test kills or pauses.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(2);
/// Lease of a client that must survive.
pub(crate) const LONG_LEASE: Duration = Duration::from_secs(60);

/// Environment variable that lowers a client's request timeout from 30 s to 3 s.
pub(crate) const IMPATIENT: &str = "JOURNAL_TEST_IMPATIENT";

pub(crate) fn files() -> &'static Path {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
}

/// Runs this test binary as a lock server.
#[derive(Default)]
pub(crate) struct TestBinary;

impl Program for TestBinary {
    fn command(&self, _: usize, arguments: &[String]) -> Command {
        let mut command = Command::new(std::env::current_exe().expect("it runs"));
        command.arg("--as-server").args(arguments).env("LOCK_SERVER_PARENT", std::process::id().to_string());
        command
    }

    fn files(&self) -> &Path {
        files()
    }
}

pub(crate) struct Setup {
    pub(crate) servers: Launcher<TestBinary>,
    /// A directory, or the URL of an S3 server.
    pub(crate) storage: String,
    /// Name of the journal. The S3 tests share one bucket.
    pub(crate) name: String,
    pub(crate) store: Arc<dyn ObjectStore>,
    /// Whether the client processes' requests can hang. If so, they time out sooner, and the teller carries on.
    pub(crate) has_faults: bool,
    runtime: Runtime,
    _directory: Option<TempDir>,
}

impl Setup {
    pub(crate) fn in_directory() -> Self {
        let directory = TempDir::with_prefix_in("journal-", files()).expect("a directory");
        Setup::new(directory.path().display().to_string(), Some(directory))
    }

    pub(crate) fn on_s3(server: &S3Server) -> Self {
        Setup::new(server.endpoint(), None)
    }

    fn new(storage: String, directory: Option<TempDir>) -> Self {
        let runtime = runtime();
        let name = format!("j{:08x}", rand::random::<u32>());
        let servers = runtime.block_on(Launcher::start(1));
        Setup { servers, store: open_store(&storage), storage, name, has_faults: false, runtime, _directory: directory }
    }

    /// Switches later clients to a new, empty cluster. Returns the old one, which keeps running.
    pub(crate) fn replace_servers(&mut self) -> Launcher<TestBinary> {
        std::mem::replace(&mut self.servers, self.runtime.block_on(Launcher::start(1)))
    }

    pub(crate) fn locks(&self) -> Builder {
        LockClient::builder([self.servers.endpoints[0].to_string()]).lease(LONG_LEASE).connect_timeout(DEADLINE)
    }

    /// Opens the journal in this process. It only works during [`Setup::run`].
    pub(crate) async fn open(&self) -> Journal {
        Journal::open(self.locks(), Arc::clone(&self.store), &self.name).await.expect("it opens")
    }

    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.block_on(async { tokio::time::timeout(4 * DEADLINE, work).await.expect("it ends in time") })
    }

    /// Returns the sorted paths of the journal's files in a directory.
    pub(crate) fn list(&self, directory: &str) -> Vec<String> {
        let directory = format!("{}/{directory}", self.name).into();
        let files: Vec<_> = self.run(self.store.list(Some(&directory)).try_collect()).expect("a listing");
        let mut paths: Vec<_> = files.iter().map(|file| file.location.to_string()).collect();
        paths.sort();
        paths
    }

    pub(crate) fn wait_until(&self, what: &str, mut is_true: impl FnMut() -> bool) {
        let started = Instant::now();
        while !is_true() {
            assert!(started.elapsed() < DEADLINE, "not in time: {what}");
            self.run(async { tokio::time::sleep(Duration::from_millis(20)).await });
        }
    }
}

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

pub(crate) fn open_store(storage: &str) -> Arc<dyn ObjectStore> {
    #[cfg(feature = "s3-tests")]
    if storage.starts_with("http://") {
        let options = lock_journal::object_store::ClientOptions::new().with_no_system_certificates(true);
        let is_impatient = std::env::var_os(IMPATIENT).is_some();
        let options = if is_impatient { options.with_timeout(Duration::from_secs(3)) } else { options };
        let bucket = lock_journal::object_store::aws::AmazonS3Builder::new()
            .with_client_options(options.with_allow_http(true))
            .with_endpoint(storage)
            .with_region(test_bucket::REGION)
            .with_bucket_name(test_bucket::BUCKET)
            .with_access_key_id(test_bucket::ACCESS_KEY)
            .with_secret_access_key(test_bucket::SECRET_KEY);
        return Arc::new(bucket.build().expect("valid settings"));
    }
    lock_journal::folder(storage).expect("a folder, or the feature s3-tests")
}
