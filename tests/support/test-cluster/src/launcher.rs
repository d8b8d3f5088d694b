//! Starts, signals and queries the processes of a cluster.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use lock_protocol::{MemberStatus, Role};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use wire::Endpoint;

use crate::address::free_ports;
use crate::calls::{call, context, dial};

/// Deadline for anything that must happen, even on a slow and busy machine.
pub const DEADLINE: Duration = Duration::from_secs(30);
/// Lines of each member's log in a failure report.
const LOG_LINES: usize = 20;

/// How a crate's tests reach a lock server. Cargo builds a binary only for its own package.
pub trait Program {
    /// Returns the command that runs this member with these arguments.
    fn command(&self, id: usize, arguments: &[String]) -> Command;

    /// Returns the directory under which a cluster keeps its files.
    fn files(&self) -> &Path;
}

/// A cluster of server processes with the ids 1 to n. Dropping it kills and reaps them.
///
/// Changes to a field take effect the next time a member starts. In lists, member 1 is at index 0. Methods that do not
/// return a `Result` panic if the member is not in the expected state.
#[derive(Debug)]
pub struct Launcher<P> {
    /// The server to start.
    pub program: P,
    /// Directory with the logs and the disks.
    pub dir: TempDir,
    /// Address of each member.
    pub endpoints: Vec<Endpoint>,
    /// Members that are witnesses.
    pub witnesses: BTreeSet<usize>,
    /// Members that are listed only on their own command line.
    pub spares: BTreeSet<usize>,
    /// Size of each member's log in MiB.
    pub log_mib: u64,
    /// Extra arguments for each member.
    pub extra_arguments: Vec<Vec<String>>,
    /// Environment variables of all members.
    pub environment: Vec<(String, String)>,
    /// Whether empty members create their cluster without `lockctl init`. The default is `true`.
    pub auto_init: bool,
    members: Vec<Option<Child>>,
}

impl<P: Program + Default> Launcher<P> {
    /// Starts members on free ports and waits until all are up.
    pub async fn start(count: usize) -> Self {
        let mut cluster = Self::stopped(count);
        (1..=count).for_each(|id| cluster.spawn(id));
        cluster.primary().await;
        let started = Instant::now();
        for id in 1..=count {
            while !cluster.status(id).await.is_some_and(|status| status.serving) {
                assert!(started.elapsed() < DEADLINE, "member {id} does not serve");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        cluster
    }

    /// Returns members on free ports, without starting them.
    pub fn stopped(count: usize) -> Self {
        let endpoint = |port| format!("127.0.0.1:{port}").parse().expect("an address");
        Self::new(P::default(), free_ports(count).into_iter().map(endpoint).collect()).expect("a directory")
    }
}

impl<P: Program> Launcher<P> {
    /// Returns members with these addresses, without starting them.
    ///
    /// # Errors
    /// Fails if a directory cannot be created.
    pub fn new(program: P, endpoints: Vec<Endpoint>) -> io::Result<Self> {
        let count = endpoints.len();
        let cluster = Launcher {
            dir: TempDir::with_prefix_in("plumeria-", program.files())?,
            program,
            endpoints,
            witnesses: BTreeSet::new(),
            spares: BTreeSet::new(),
            log_mib: 8,
            extra_arguments: vec![Vec::new(); count],
            environment: Vec::new(),
            auto_init: true,
            members: (0..count).map(|_| None).collect(),
        };
        (1..=count).try_for_each(|id| std::fs::create_dir(cluster.disk(id)))?;
        Ok(cluster)
    }

    /// Starts a member with its existing data.
    pub fn spawn(&mut self, id: usize) {
        self.spawn_with(id, &self.arguments(id));
    }

    /// Starts a member with these arguments instead of [`Launcher::arguments`].
    pub fn spawn_with(&mut self, id: usize, arguments: &[String]) {
        self.open_log(id).and_then(|log| self.try_spawn(id, arguments, log.into())).expect("it starts");
    }

    /// Starts a member with these arguments and this stderr.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn try_spawn(&mut self, id: usize, arguments: &[String], stderr: Stdio) -> io::Result<()> {
        let mut process = self.program.command(id, arguments);
        if self.auto_init {
            // Earlier versions ignore the variable, but would reject the flag.
            process.env("LOCK_SERVER_AUTO_INIT", "true");
        }
        process.env("RUST_LOG", "info,tarpc=warn").envs(self.environment.clone());
        self.members[id - 1] = Some(process.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr).spawn()?);
        Ok(())
    }
}

impl<P> Launcher<P> {
    /// Returns a member's command line.
    pub fn arguments(&self, id: usize) -> Vec<String> {
        let kind = |id| if self.witnesses.contains(&id) { "/witness" } else { "" };
        let listed = (1..).zip(&self.endpoints).filter(|(other, _)| *other == id || !self.spares.contains(other));
        let list: Vec<_> = listed.map(|(id, at)| format!("{id}={at}{}", kind(id))).collect();
        let data_dir = self.data_dir(id).display().to_string();
        let log_mib = self.log_mib.to_string();
        let own =
            ["--id", &id.to_string(), "--cluster", &list.join(","), "--data-dir", &data_dir, "--log-mib", &log_mib];
        own.into_iter().map(str::to_owned).chain(self.extra_arguments[id - 1].clone()).collect()
    }

    /// Returns the directory or mount point that serves as a member's disk.
    pub fn disk(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("member-{id}"))
    }

    /// Returns a member's data directory. The member creates it.
    pub fn data_dir(&self, id: usize) -> PathBuf {
        self.disk(id).join("data")
    }

    /// Returns the path of a member's log.
    pub fn log(&self, id: usize) -> PathBuf {
        self.dir.path().join(format!("member-{id}.log"))
    }

    /// Opens a member's log for appending.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn open_log(&self, id: usize) -> io::Result<File> {
        File::options().create(true).append(true).open(self.log(id))
    }

    /// Returns a member's log across all its runs.
    pub fn read_log(&self, id: usize) -> String {
        std::fs::read_to_string(self.log(id)).expect("its log")
    }

    /// Returns the tail of every log, for a failure report.
    pub fn log_tail(&self) -> String {
        let end = |id| {
            let log = std::fs::read_to_string(self.log(id)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            format!("--- member {id}, the end of its log\n{end}\n")
        };
        (1..=self.members.len()).map(end).collect()
    }

    /// Whether a member has been started and has not been seen to exit.
    pub fn is_live(&self, id: usize) -> bool {
        self.members[id - 1].is_some()
    }

    /// Returns the process id of a live member.
    pub fn pid(&self, id: usize) -> u32 {
        self.members[id - 1].as_ref().expect("it runs").id()
    }

    /// Sends SIGKILL to a live member and waits for it to exit.
    pub fn kill(&mut self, id: usize) {
        self.end(id, Signal::KILL);
    }

    /// Sends SIGTERM to a live member and waits for it to exit.
    pub fn terminate(&mut self, id: usize) -> ExitStatus {
        self.end(id, Signal::TERM)
    }

    fn end(&mut self, id: usize, with: Signal) -> ExitStatus {
        let mut child = self.members[id - 1].take().expect("it runs");
        signal(child.id(), with);
        child.wait().expect("its parent may wait")
    }

    /// Returns the exit status of a live member that has exited on its own. It can then be started again.
    pub fn has_ended(&mut self, id: usize) -> Option<ExitStatus> {
        let status = self.members[id - 1].as_mut()?.try_wait().expect("its parent may ask")?;
        self.members[id - 1] = None;
        Some(status)
    }

    /// Returns the status that a member reports, or `None` if it does not answer.
    pub async fn status(&self, id: usize) -> Option<MemberStatus> {
        let client = dial(&self.endpoints[id - 1]).await.ok()?;
        call(client.status(context())).await.ok()
    }

    /// Waits for an active primary. Panics after [`DEADLINE`].
    pub async fn primary(&self) -> usize {
        let started = Instant::now();
        loop {
            for id in 1..=self.endpoints.len() {
                if self.status(id).await.is_some_and(|status| status.serving && status.role == Role::Primary) {
                    return id;
                }
            }
            assert!(started.elapsed() < DEADLINE, "no primary serves");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl<P> Drop for Launcher<P> {
    fn drop(&mut self) {
        for child in self.members.iter_mut().flatten() {
            // It may have exited already.
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            eprint!("{}", self.log_tail());
        }
    }
}

/// Sends a signal to a child process that has not been reaped.
pub fn signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a pid");
    kill_process(pid, signal).expect("signalled");
}
