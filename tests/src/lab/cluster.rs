//! The lab's cluster: members at given places, with breakpoints and metrics.
//!
//! [`Launcher`] runs the processes. `agreement.rs` describes the states to wait for.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use lock_client::{MemberStatus, Tls};
use rsm::BreakPoint;
use rustix::process::Signal;
use test_cluster::address::own_address;
use test_cluster::{Launcher, Program};
use tokio::time::{Instant, sleep, timeout};

use super::durability::StorageSettings;
use super::failure::{Checked, Failure, wrong};
use super::output::Output;

pub(crate) use test_cluster::DEADLINE;

/// Interval between queries.
pub(crate) const POLL: Duration = Duration::from_millis(5);
/// Timeout for a member's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a test watches to confirm that nothing happens. This is longer than members need to suspect, propose and
/// step down (2.25 s, 30 to 100 ms and 2.5 s in the lab).
pub(crate) const OBSERVATION_TIME: Duration = Duration::from_millis(3200);
const PORT: u16 = 7100;
const CONTROL_PORT: u16 = 7200;
const METRICS_PORT: u16 = 7300;
const FORWARD_PORT: u16 = 7400;
/// Smallest possible log, so that it fills up soon and snapshots are frequent.
const LOG_MIB: u64 = 4;

thread_local! {
    /// The log tails of the last cluster that this thread dropped.
    static LAST_LOG_TAILS: RefCell<String> = const { RefCell::new(String::new()) };
}

/// The log tails of this thread's last cluster, for a failure report.
pub fn log_tail() -> String {
    LAST_LOG_TAILS.take()
}

/// How a member is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGTERM: the member stops cleanly, and a primary hands over.
    Term,
    /// SIGKILL.
    Kill,
}

/// Where a member runs.
#[derive(Clone, Debug)]
pub struct Place {
    /// Address of the member.
    pub host: Ipv4Addr,
    /// The command that starts the server there, or empty if it can be started directly.
    pub command_prefix: Vec<String>,
    /// Whether the member is a witness.
    pub witness: bool,
}

/// A lock server and the places of its members.
#[derive(Debug)]
pub(super) struct PlacedServer {
    pub(super) server: PathBuf,
    files: PathBuf,
    places: BTreeMap<u64, Place>,
}

impl Program for PlacedServer {
    fn command(&self, id: usize, arguments: &[String]) -> Command {
        let mut program =
            self.places[&(id as u64)].command_prefix.iter().map(OsStr::new).chain([self.server.as_os_str()]);
        let mut command = Command::new(program.next().unwrap_or_default());
        command.args(program).args(arguments).env("LOCK_SERVER_PARENT", std::process::id().to_string());
        command
    }

    fn files(&self) -> &Path {
        &self.files
    }
}

/// A cluster of server processes on this host, with the ids 1 to n.
#[derive(Debug)]
pub struct Cluster {
    pub(super) launcher: Launcher<PlacedServer>,
    /// The cluster's members. The remaining places are spares.
    listed: BTreeSet<u64>,
    /// Pipes from the members to their logs. Empty if they write to the files directly.
    outputs: BTreeMap<u64, Output>,
    /// Durability mode.
    pub(super) storage: StorageSettings,
    /// Whether the members open the breakpoint port.
    break_points: bool,
    /// Certificate for queries, if the members use TLS.
    pub(super) tls: Option<Tls>,
}

impl Cluster {
    /// Starts members 1 to `size`.
    ///
    /// # Errors
    /// Fails if a directory, an address or a process cannot be created.
    pub fn start(server: &Path, size: u64) -> Checked<Cluster> {
        let mut cluster = Cluster::new(server, Cluster::loopback(size)?)?;
        for id in 1..=size {
            cluster.launch(id)?;
        }
        Ok(cluster)
    }

    /// Places for `size` members on an unused loopback address.
    ///
    /// # Errors
    /// Fails if no address is free.
    pub fn loopback(size: u64) -> Checked<BTreeMap<u64, Place>> {
        let of = |id| [PORT, CONTROL_PORT, METRICS_PORT, FORWARD_PORT].map(|base| port(base, id));
        let ports: Vec<u16> = (1..=size).flat_map(of).collect();
        let host = own_address(&ports)?;
        Ok((1..=size).map(|id| (id, Place { host, command_prefix: Vec::new(), witness: false })).collect())
    }

    /// Creates a cluster whose members are not running yet.
    ///
    /// # Errors
    /// Fails if a directory cannot be created.
    pub fn new(server: &Path, places: BTreeMap<u64, Place>) -> Checked<Cluster> {
        Cluster::new_in(&std::env::temp_dir(), server, places)
    }

    /// Like [`Cluster::new`], but keeps all files under this directory.
    ///
    /// # Errors
    /// Fails if a directory cannot be created.
    pub fn new_in(above: &Path, server: &Path, places: BTreeMap<u64, Place>) -> Checked<Cluster> {
        let endpoint = |(id, place): (&u64, &Place)| format!("{}:{}", place.host, port(PORT, *id)).parse();
        let endpoints = places.iter().map(endpoint).collect::<Result<_, wire::EndpointError>>();
        let endpoints = endpoints.map_err(|error| Failure::Wrong(error.to_string()))?;
        let witnesses = places.iter().filter(|(_, place)| place.witness).map(|(id, _)| *id as usize).collect();
        let listed = places.keys().copied().collect();
        let mut launcher =
            Launcher::new(PlacedServer { server: server.into(), files: above.into(), places }, endpoints)?;
        launcher.witnesses = witnesses;
        launcher.log_mib = LOG_MIB;
        Ok(Cluster {
            launcher,
            listed,
            outputs: BTreeMap::new(),
            storage: StorageSettings::default(),
            break_points: true,
            tls: None,
        })
    }

    /// Sets the command that starts this member.
    pub fn set_launcher(&mut self, id: u64, through: Vec<String>) {
        if let Some(place) = self.launcher.program.places.get_mut(&id) {
            place.command_prefix = through;
        }
    }

    /// Starts the members without the breakpoint port, which the production server does not have.
    pub fn omit_break_points(&mut self) {
        self.break_points = false;
    }

    /// Makes the members tolerate 2 s more silence than usual, so that a member waiting for a CPU does not cause a view
    /// change.
    pub(super) fn tolerate_silence(&mut self) {
        self.launcher.environment.push(("PLUMERIA_TEST_SILENCE_MS".into(), "2000".into()));
    }

    /// Adds a flag for all future member starts.
    pub fn add_flag(&mut self, flag: &str) {
        for flags in &mut self.launcher.extra_arguments {
            flags.push(flag.to_owned());
        }
    }

    /// Sets `forward-listen` on all members and spares, and returns those addresses. Call it before the first start.
    pub fn open_forwarding_ports(&mut self) -> Vec<String> {
        let address = |(id, place): (&u64, &Place)| format!("{}:{}", place.host, port(FORWARD_PORT, *id));
        let ports: Vec<_> = self.places().iter().map(address).collect();
        for (flags, port) in self.launcher.extra_arguments.iter_mut().zip(&ports) {
            flags.push(format!("--forward-listen={port}"));
        }
        ports
    }

    /// All places, including those of dead members and spares.
    pub fn places(&self) -> &BTreeMap<u64, Place> {
        &self.launcher.program.places
    }

    /// All members, including dead ones. Initially all places.
    pub fn listed(&self) -> &BTreeSet<u64> {
        &self.listed
    }

    /// Sets the member list as an operator sees it, which is used for command lines and expected views.
    pub fn set_listed(&mut self, listed: impl IntoIterator<Item = u64>) {
        self.listed = listed.into_iter().collect();
        let spares = self.places().keys().filter(|id| !self.listed.contains(id));
        self.launcher.spares = spares.map(|id| *id as usize).collect();
    }

    /// A member's address.
    pub fn endpoint(&self, id: u64) -> String {
        self.launcher.endpoints[id as usize - 1].to_string()
    }

    /// The addresses of all places.
    pub fn endpoints(&self) -> Vec<String> {
        self.launcher.endpoints.iter().map(ToString::to_string).collect()
    }

    /// Members whose process was started and has not been seen to exit.
    pub fn live(&self) -> Vec<u64> {
        self.places().keys().copied().filter(|id| self.launcher.is_live(*id as usize)).collect()
    }

    /// Directory or mount point that serves as the member's disk.
    pub fn disk(&self, id: u64) -> PathBuf {
        self.launcher.disk(id as usize)
    }

    /// The path of a member's log, which contains everything the member has written so far, unless its output is
    /// blocked.
    pub fn log(&self, id: u64) -> PathBuf {
        if let Some(output) = self.outputs.get(&id) {
            output.copy();
        }
        self.launcher.log(id as usize)
    }

    /// Starts a stopped member with its existing data. Its command line lists the members, plus the member itself.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn launch(&mut self, id: u64) -> Checked<()> {
        let host = self.places()[&id].host;
        let mut arguments = self.launcher.arguments(id as usize);
        if self.break_points {
            arguments.push(format!("--test-control={host}:{}", port(CONTROL_PORT, id)));
        }
        arguments.push(format!("--metrics-listen={host}:{}", port(METRICS_PORT, id)));
        arguments.extend(["--allow-volatile", "--insecure-listen-anywhere"].map(str::to_owned));
        arguments.extend(self.storage.flags(id));
        let stderr = match self.outputs.get(&id) {
            Some(output) => output.stderr()?,
            None => self.launcher.open_log(id as usize)?.into(),
        };
        Ok(self.launcher.try_spawn(id as usize, &arguments, stderr)?)
    }

    /// Makes the members write their logs through pipes. Call it before the first start.
    ///
    /// # Errors
    /// Fails if a pipe cannot be created.
    pub fn pipe_outputs(&mut self) -> Checked<()> {
        for id in self.launcher.program.places.keys() {
            self.outputs.insert(*id, Output::new(self.launcher.open_log(*id as usize)?)?);
        }
        Ok(())
    }

    /// Fills a member's stderr and stops reading it. Requires [`Cluster::pipe_outputs`].
    ///
    /// # Errors
    /// Fails if the pipe cannot be opened.
    pub fn block_output(&self, id: u64) -> Checked<()> {
        Ok(self.outputs[&id].block()?)
    }

    /// Resumes reading a member's stderr.
    pub fn unblock_output(&self, id: u64) {
        self.outputs[&id].unblock();
    }

    /// Removes a dead member's directory and its host's memory.
    ///
    /// # Errors
    /// Fails if they cannot be removed.
    pub fn wipe(&self, id: u64) -> Checked<()> {
        self.wipe_memory(id)?;
        remove(&self.launcher.data_dir(id as usize))
    }

    /// Replaces a dead member's store with that of a restored cluster that lists all members. Returns that cluster's
    /// waiting period.
    ///
    /// # Errors
    /// Fails if the restore does not succeed.
    pub fn restore(&self, id: u64, max_lease: Duration) -> Checked<Duration> {
        let mut command = Command::new(&self.launcher.program.server);
        command.args(["restore", "--allow-volatile", "--insecure-listen-anywhere"]);
        command.arg(format!("--max-lease={}ms", max_lease.as_millis()));
        command.arg("--old-data-dir").arg(self.launcher.data_dir(id as usize));
        let output = command.args(self.launcher.arguments(id as usize)).args(self.storage.flags(id)).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let after = |words| text.lines().find_map(|line| Some(line.split_once(words)?.1));
        match (after("the old files are now in "), after("waiting period of ").map(humantime::parse_duration)) {
            // A small disk has no room for many old stores.
            (Some(old), Some(Ok(wait))) => remove(Path::new(old)).map(|()| wait),
            _ => wrong(format!("member {id} is not restored: {output:?}")),
        }
    }

    /// Stops a member and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the member does not exit, or exits with an error.
    pub async fn stop(&mut self, id: u64, blow: StopSignal) -> Checked<()> {
        self.send(id, blow)?;
        let status = self.wait_for_exit(id).await?;
        if blow == StopSignal::Term && !status.success() {
            return wrong(format!("member {id} was asked to stop and ended with {status}"));
        }
        Ok(())
    }

    /// Sends the signal without waiting.
    ///
    /// # Errors
    /// Fails if the member is not running.
    pub fn send(&self, id: u64, blow: StopSignal) -> Checked<()> {
        self.signal(id, if blow == StopSignal::Term { Signal::TERM } else { Signal::KILL })
    }

    /// Sends any signal without waiting.
    ///
    /// # Errors
    /// Fails if the member is not running.
    pub fn signal(&self, id: u64, signal: Signal) -> Checked<()> {
        let Some(pid) = self.pid(id) else { return wrong(format!("member {id} does not run")) };
        test_cluster::signal(pid, signal);
        Ok(())
    }

    /// Waits for a member to exit.
    ///
    /// # Errors
    /// Fails if the member does not exit.
    pub async fn wait_for_exit(&mut self, id: u64) -> Checked<ExitStatus> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.has_ended(id) {
                return Ok(status);
            }
            if Instant::now() > deadline {
                return wrong(format!("member {id} does not end"));
            }
            sleep(POLL).await;
        }
    }

    /// Waits until one of these members dies at its armed breakpoint, and returns its id.
    ///
    /// # Errors
    /// Fails if no member dies, or if one exits for another reason.
    pub async fn died_at_break_point(&mut self, ids: &[u64]) -> Checked<u64> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            for id in ids {
                if let Some(status) = self.has_ended(*id) {
                    return if status.signal() == Some(Signal::ABORT.as_raw()) {
                        Ok(*id)
                    } else {
                        wrong(format!("member {id} ended with {status}, not at its break point"))
                    };
                }
            }
            if Instant::now() > deadline {
                return wrong(format!("none of {ids:?} reached its break point"));
            }
            sleep(POLL).await;
        }
    }

    /// Arms a breakpoint in a running member.
    ///
    /// # Errors
    /// Fails if the member rejects the request.
    pub fn arm(&self, id: u64, point: BreakPoint) -> Checked<()> {
        self.control(id, &format!("arm {point}"))
    }

    /// Disarms all breakpoints in a running member, which also heals a partition.
    ///
    /// # Errors
    /// Fails if the member rejects the request.
    pub fn disarm(&self, id: u64) -> Checked<()> {
        self.control(id, "clear")
    }

    fn control(&self, id: u64, line: &str) -> Checked<()> {
        let mut stream = TcpStream::connect((self.places()[&id].host, port(CONTROL_PORT, id)))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.write_all(format!("{line}\n").as_bytes())?;
        let mut answer = String::new();
        BufReader::new(stream).read_line(&mut answer)?;
        if answer.trim() == "ok" { Ok(()) } else { wrong(format!("member {id} answers '{line}' with '{answer}'")) }
    }

    /// The metrics page of a running member.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    pub fn metrics(&self, id: u64) -> Checked<String> {
        let mut stream = TcpStream::connect((self.places()[&id].host, port(METRICS_PORT, id)))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    }

    /// Process id of a running member.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.launcher.is_live(id as usize).then(|| self.launcher.pid(id as usize))
    }

    /// The status that a member reports.
    pub async fn status(&self, id: u64) -> Option<MemberStatus> {
        let endpoint = self.endpoint(id);
        timeout(STATUS_TIMEOUT, lock_client::member_status(&endpoint, self.tls.as_ref())).await.ok()?.ok()
    }

    /// The exit status of a member that exited on its own. The member can then be started again.
    pub fn has_ended(&mut self, id: u64) -> Option<ExitStatus> {
        self.launcher.has_ended(id as usize)
    }

    /// The statuses of all running members that respond.
    pub async fn statuses(&self) -> BTreeMap<u64, MemberStatus> {
        let asked = self.live().into_iter().map(|id| async move { (id, self.status(id).await) });
        let answered = futures::future::join_all(asked).await;
        answered.into_iter().filter_map(|(id, status)| Some((id, status?))).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for output in self.outputs.values() {
            output.unblock();
        }
        LAST_LOG_TAILS.set(self.launcher.log_tail());
    }
}

/// Removes a directory if it exists.
pub(super) fn remove(dir: &Path) -> Checked<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

fn port(base: u16, id: u64) -> u16 {
    base + u16::try_from(id).unwrap_or(u16::MAX - base)
}
