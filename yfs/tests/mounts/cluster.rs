//! A running `yfs dev`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::mount::{UnmountFlags, unmount};
use rustix::process::{Pid, Signal, kill_process};
use test_bucket::S3Server;

use crate::bucket;
use crate::link::Link;

/// How long to wait for a condition.
const DEADLINE: Duration = Duration::from_secs(60);

/// Number of lines that a failed test prints from each log.
const PRINTED_LINES: usize = 60;

/// Lock servers, a store and mounts, which are stopped on drop. A failed test prints their logs.
pub(crate) struct Cluster {
    child: Child,
    dir: tempfile::TempDir,
    arguments: Vec<String>,
    /// The output of `yfs dev`.
    instructions: Vec<String>,
    /// The server for its bucket, if `YFS_TEST_BUCKET` is set.
    server: Option<Arc<S3Server>>,
}

/// Whether mounting is possible here. If not, the test is skipped, except in CI.
pub(crate) fn can_mount() -> bool {
    let has_fuse = std::fs::File::options().read(true).write(true).open("/dev/fuse").is_ok();
    let can_mount = has_fuse && rustix::process::geteuid().is_root();
    if !can_mount {
        test_size::skip("it needs root and /dev/fuse");
    }
    can_mount
}

/// The binary under test.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("YFS_TEST_PROGRAM").unwrap_or_else(|| env!("CARGO_BIN_EXE_yfs").into()).into()
}

/// A command that runs the binary under test, with the keys for the test bucket.
pub(crate) fn yfs_command() -> Command {
    command_of(&program())
}

fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("YFS_BUCKET_CREDENTIALS", bucket::CREDENTIALS).env("NO_PROXY", "127.0.0.1");
    command
}

/// Waits until the condition is true.
pub(crate) fn wait_until(what: &str, is_true: impl FnMut() -> bool) {
    test_cluster::wait::block_until(DEADLINE, what, is_true);
}

impl Cluster {
    /// Starts one lock server, a single-member store and a mount. Returns `None` without permission to mount.
    pub(crate) fn small() -> Option<Self> {
        can_mount().then(|| Cluster::start(&["--replicas", "1", "--mounts", "1"]))
    }

    /// Starts `yfs dev` with these arguments.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        let Some(server) = bucket::shared_server() else { return Cluster::without_bucket(arguments) };
        let endpoint = server.endpoint();
        let mut cluster =
            Cluster::without_bucket(&[arguments, &["--bucket", "s3://test/all", "--endpoint", &endpoint]].concat());
        cluster.server = Some(server);
        cluster
    }

    /// Like [`Cluster::start`], but ignores `YFS_TEST_BUCKET`.
    pub(crate) fn without_bucket(arguments: &[&str]) -> Self {
        Cluster::start_in(tempfile::tempdir().expect("a directory"), arguments)
    }

    /// Starts `yfs dev` in a directory that may already contain members' data.
    pub(crate) fn start_in(dir: tempfile::TempDir, arguments: &[&str]) -> Self {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        let (child, instructions) = start(dir.path(), &arguments);
        Cluster { child, dir, arguments, instructions, server: None }
    }

    /// Kills all processes, and restarts them in the same directory. `change` can modify the directory in between.
    pub(crate) fn crash_and_restart(&mut self, change: impl FnOnce(&Path)) {
        let names = self.instructions.iter().filter_map(|line| line.strip_prefix("# ")?.split_once(": kill -9 "));
        // A process that the test has already killed is no longer a child of `yfs dev`.
        let parent = format!("PPid:\t{}\n", self.child.id());
        let runs =
            |id: &str| std::fs::read_to_string(format!("/proc/{id}/status")).is_ok_and(|it| it.contains(&parent));
        for (name, _) in names.filter(|(_, id)| runs(id)) {
            self.signal(name, Signal::KILL);
        }
        self.stop();
        change(self.dir.path());
        (self.child, self.instructions) = start(self.dir.path(), &self.arguments);
    }

    /// The directory that holds all servers' data.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn stop(&mut self) {
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("an id");
        kill_process(id, Signal::TERM).unwrap_or_default();
        drop(self.child.wait());
    }

    /// A mount's directory. Mounts are numbered from 1.
    pub(crate) fn mount(&self, number: usize) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    /// Sends a signal to a process, for example to `mount 1`.
    pub(crate) fn signal(&self, process: &str, signal: Signal) {
        let start = format!("# {process}: kill -9 ");
        let id = self.instructions.iter().find_map(|line| line.strip_prefix(&start)?.parse().ok());
        let id = id.and_then(Pid::from_raw).expect("the process was started");
        kill_process(id, signal).expect("the process exists");
    }

    /// Kills a member that `yfs dev` started, and waits until its address is free.
    pub(crate) fn kill_member(&self, id: usize) {
        self.signal(&format!("store {id}"), Signal::KILL);
        let address = self.addresses().0.split(',').nth(id - 1).expect("a member");
        wait_until("the member has ended", || std::net::TcpListener::bind(address).is_ok());
    }

    /// Addresses of the store's members and of the lock servers.
    pub(crate) fn addresses(&self) -> (&str, &str) {
        let line = self.instructions.iter().find_map(|line| line.strip_prefix("export YFS_STORE="));
        line.and_then(|line| line.split_once(" LOCK_ENDPOINTS=")).expect("it was printed")
    }

    /// The file system's source argument for mount(8).
    pub(crate) fn source(&self) -> String {
        let (store, locks) = self.addresses();
        format!("{locks}/{store}")
    }

    /// Runs `yfs` against this store with these arguments, and returns its output.
    pub(crate) fn run_yfs(&self, arguments: &[&str]) -> String {
        let mut yfs = yfs_command();
        let answer = yfs.args(arguments).args(["--store", self.addresses().0]).output().expect("yfs runs");
        String::from_utf8_lossy(&[answer.stdout, answer.stderr].concat()).into_owned()
    }

    pub(crate) fn has_bucket(&self) -> bool {
        self.server.is_some()
    }

    /// The output of `yfs status --json`.
    pub(crate) fn status(&self) -> serde_json::Value {
        serde_json::from_str(&self.run_yfs(&["status", "--json"])).unwrap_or_default()
    }

    /// Restarts a store member that the test has killed.
    pub(crate) fn start_member(&self, id: usize) -> Process {
        self.start_member_of(id, &self.member_list())
    }

    /// Like [`Cluster::start_member`], with this log filter.
    pub(crate) fn start_member_logging(&self, id: usize, filter: &str) -> Process {
        Process(self.member_command(id, &self.member_list()).env("RUST_LOG", filter).spawn().expect("yfs starts"))
    }

    fn member_list(&self) -> String {
        let members = (1..).zip(self.addresses().0.split(',')).map(|(id, address): (u8, _)| format!("{id}={address}"));
        members.collect::<Vec<_>>().join(",")
    }

    /// Starts a store member with this member list.
    pub(crate) fn start_member_of(&self, id: usize, members: &str) -> Process {
        Process(self.member_command(id, members).spawn().expect("yfs starts"))
    }

    fn member_command(&self, id: usize, members: &str) -> Command {
        let dir = self.dir().join(format!("store-{id}"));
        let log = std::fs::File::options().create(true).append(true).open(dir.with_extension("log")).expect("opened");
        let mut command = yfs_command();
        command.args(["store", "--log-mib=32", "--allow-volatile=true", "--id", &id.to_string(), "--cluster", members]);
        command.env("YFS_STORE_AUTO_INIT", "true");
        command.arg("--data-dir").arg(dir).stderr(log);
        command
    }

    /// The output of `yfs check`.
    pub(crate) fn check(&self) -> String {
        self.run_yfs(&["check"])
    }

    /// The process serving the mount at this directory, if the store knows about such a mount.
    pub(crate) fn process_at(&self, dir: &Path) -> Option<Pid> {
        let status: serde_json::Value = serde_json::from_str(&self.run_yfs(&["status", "--json"])).expect("JSON");
        let mut mounts = status["mounts"].as_array().expect("a list").iter();
        let mount = mounts.find(|mount| mount["directory"].as_str() == dir.to_str())?;
        mount["pid"].as_i64().and_then(|id| Pid::from_raw(id.try_into().ok()?))
    }

    /// Total size of the first member's extents.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.extents(1).iter().map(|(_, bytes)| bytes).sum()
    }

    /// Names and sizes of a member's extents, excluding files that it is still writing.
    pub(crate) fn extents(&self, member: u32) -> BTreeSet<(OsString, u64)> {
        // A member whose disk was lost only creates the directory once it has started.
        let files = std::fs::read_dir(self.dir().join(format!("store-{member}/extents"))).into_iter().flatten();
        let files = files.flatten().filter(|file| file.file_name() != "id" && file.path().extension().is_none());
        files.filter_map(|file| Some((file.file_name(), file.metadata().ok()?.len()))).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let paths = std::fs::read_dir(self.dir()).into_iter().flatten().flatten().map(|entry| entry.path());
            for path in paths.filter(|path| path.extension().is_some_and(|ending| ending == "log")) {
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                eprintln!("--- {}\n{}", path.display(), lines[lines.len().saturating_sub(PRINTED_LINES)..].join("\n"));
            }
        }
        self.stop();
    }
}

/// A process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// An additional mount, which a test can kill or cut off from the store. Drop it before the cluster.
pub(crate) struct Mount {
    pub(crate) dir: PathBuf,
    /// Its only route to the store.
    pub(crate) link: Link,
    pub(crate) process: Child,
}

impl Mount {
    /// Mounts a single-member cluster at the directory `name`. The arguments are passed to `yfs mount`.
    pub(crate) fn start(cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        Mount::start_of(&program(), cluster, name, arguments)
    }

    /// Like [`Mount::start`], with another build of `yfs`.
    pub(crate) fn start_of(program: &Path, cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        let (store, locks) = cluster.addresses();
        let dir = cluster.dir().join(name);
        let link = Link::to(store);
        std::fs::create_dir_all(&dir).expect("created");
        let log = std::fs::File::create(cluster.dir().join(format!("{name}.log"))).expect("created");
        let mut command = command_of(program);
        command.args(["mount", "--locks", locks, "--store", &link.address]).args(arguments).arg(&dir);
        let process = command.stdin(Stdio::null()).stderr(log).spawn().expect("yfs starts");
        let mount = Mount { dir, link, process };
        let is_fuse = |found: rustix::fs::StatFs| found.f_type == libc::FUSE_SUPER_MAGIC;
        wait_until("the file system is mounted", || rustix::fs::statfs(&mount.dir).is_ok_and(is_fuse));
        mount
    }

    /// The mount's log output.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.with_extension("log")).expect("read")
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("the process exists");
    }
}

/// Kills the mount.
impl Drop for Mount {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        unmount(&self.dir, UnmountFlags::DETACH).unwrap_or_default();
    }
}

/// Starts `yfs dev`, and returns the process and its output.
fn start(dir: &Path, arguments: &[String]) -> (Child, Vec<String>) {
    let mut command = yfs_command();
    command.arg("dev").arg("--dir").arg(dir).args(arguments).stdout(Stdio::piped());
    // A member writes its whole log when it first starts.
    command.envs([("YFS_STORE_LOG_MIB", "32"), ("LOCK_SERVER_LOG_MIB", "4")]);
    let mut child = command.spawn().expect("yfs starts");
    let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    let instructions: Vec<String> = lines.take_while(|line| !line.contains("Ctrl-C")).collect();
    assert!(!instructions.is_empty(), "yfs dev does not start");
    (child, instructions)
}
