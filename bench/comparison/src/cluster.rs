//! Members of a lock service as processes on one loopback address.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::systems::{Client, System};
use test_cluster::address::own_address;

const CLIENT_PORT: u16 = 7100;
const PEER_PORT: u16 = 7200;
const ELECTION_PORT: u16 = 7300;
/// Longest wait until all members serve.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for a member's answer. A hung member gives none.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(20);
/// Lines of a member's log in an error.
const LOG_LINES: usize = 8;

/// Addresses and directories of the members.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) host: Ipv4Addr,
    size: u16,
    dir: TempDir,
}

impl Site {
    /// Numbers of the members.
    pub(crate) fn members(&self) -> RangeInclusive<u16> {
        1..=self.size
    }

    /// Address for clients.
    pub(crate) fn client(&self, member: u16) -> SocketAddrV4 {
        SocketAddrV4::new(self.host, CLIENT_PORT + member)
    }

    /// Address for the other members, if the system has a separate one.
    pub(crate) fn peer(&self, member: u16) -> SocketAddrV4 {
        SocketAddrV4::new(self.host, PEER_PORT + member)
    }

    /// Second address for the other members.
    pub(crate) fn election(&self, member: u16) -> SocketAddrV4 {
        SocketAddrV4::new(self.host, ELECTION_PORT + member)
    }

    /// Data directory, which does not exist yet.
    pub(crate) fn data(&self, member: u16) -> PathBuf {
        self.dir.path().join(format!("member-{member}"))
    }

    fn log(&self, member: u16) -> PathBuf {
        self.dir.path().join(format!("member-{member}.log"))
    }
}

/// Running members. They are killed when this is dropped.
#[derive(Debug)]
pub(crate) struct Cluster {
    site: Site,
    members: Vec<Child>,
    end: Signal,
}

impl Cluster {
    /// Starts members with new data below this directory, and waits until all serve.
    pub(crate) async fn start<S: System>(system: &S, above: &Path, size: u16) -> Result<Cluster> {
        let ports = [CLIENT_PORT, PEER_PORT, ELECTION_PORT];
        let ports: Vec<u16> = (1..=size).flat_map(|member| ports.map(|port| port + member)).collect();
        let dir = TempDir::with_prefix_in("comparison-", above).with_context(|| above.display().to_string())?;
        let mut cluster =
            Cluster { site: Site { host: own_address(&ports)?, size, dir }, members: Vec::new(), end: S::END };
        for member in cluster.site.members() {
            let log = File::create(cluster.site.log(member))?;
            let mut command = system.command(&cluster.site, member)?;
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            cluster.members.push(command.spawn().with_context(|| format!("{command:?}"))?);
        }
        cluster.leader::<S::Client>().await?;
        Ok(cluster)
    }

    /// Addresses for clients.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.site.members().map(|member| self.site.client(member).to_string()).collect()
    }

    /// Waits until all members serve under one leader. Returns the leader's place among the
    /// endpoints.
    pub(crate) async fn leader<C: Client>(&mut self) -> Result<usize> {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        loop {
            let mut answers = Vec::new();
            for endpoint in self.endpoints() {
                answers.push(timeout(ANSWER_TIMEOUT, C::leads(&endpoint)).await.ok().flatten());
            }
            let leaders: Vec<usize> = (0..answers.len()).filter(|at| answers[*at] == Some(true)).collect();
            if let [leader] = leaders[..]
                && answers.iter().all(Option::is_some)
            {
                return Ok(leader);
            }
            for (member, child) in (1..).zip(&mut self.members) {
                if let Some(status) = child.try_wait()? {
                    bail!("member {member} ended with {status}\n{}", self.site.last_words());
                }
            }
            if Instant::now() > deadline {
                bail!("not all members serve within {SERVE_TIMEOUT:?}\n{}", self.site.last_words());
            }
            sleep(POLL).await;
        }
    }

    /// Sends a signal to the member at this place among the endpoints.
    pub(crate) fn signal(&self, at: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(at)?, signal)?)
    }

    /// Names of a member's threads with their CPU times. The first one is called "main".
    pub(crate) fn thread_times(&self, at: usize) -> Result<BTreeMap<String, Duration>> {
        let mut times = BTreeMap::new();
        let pid = self.pid(at)?.as_raw_pid();
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            let name = match thread.ends_with(pid.to_string()) {
                true => "main".to_owned(),
                false => std::fs::read_to_string(thread.join("comm"))?.trim().to_owned(),
            };
            let text = std::fs::read_to_string(thread.join("schedstat"))?;
            let ns = text.split(' ').next().and_then(|ns| ns.parse().ok()).context("the CPU time of a thread")?;
            *times.entry(name).or_default() += Duration::from_nanos(ns);
        }
        Ok(times)
    }

    fn pid(&self, at: usize) -> Result<Pid> {
        let pid = self.members.get(at).and_then(|child| i32::try_from(child.id()).ok()).and_then(Pid::from_raw);
        pid.ok_or_else(|| anyhow!("there is no member {at}"))
    }
}

impl Site {
    fn last_words(&self) -> String {
        let mut text = String::new();
        for member in self.members() {
            let log = std::fs::read_to_string(self.log(member)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            text += &format!("--- member {member}, the end of its log\n");
            text += &lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            text += "\n";
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.members {
            if let Ok(None) = child.try_wait() {
                kill_process(Pid::from_child(child), self.end).ok();
                drop(child.wait());
            }
        }
    }
}

/// A command whose process is killed when the thread that started it ends.
pub(crate) fn guarded(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}
