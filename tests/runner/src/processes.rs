//! Finds and terminates all of a job's processes.
//!
//! A process group would not contain them all, because tests start sessions and daemons. Instead, a process belongs to
//! a job if it has the job's variable in its environment, or if its parent belongs to the job. This misses only a
//! process that has both cleared its environment and lost its parent.

use std::collections::BTreeSet;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::process::{Pid, Signal, kill_process};

/// How long the processes get to react to each signal, for example to stop their servers and remove their mounts.
const GRACE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The unit of the times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// The processes of one job.
pub(crate) struct ProcessTree {
    /// The job's entry in the environment, as `NAME=1`.
    marker_variable: String,
    /// All members found so far. They remain members after their parents exit.
    known: BTreeSet<Identity>,
}

/// A process id with its start time, because Linux reuses ids.
type Identity = (i32, u64);

impl ProcessTree {
    pub(crate) fn spawn(mut command: Command) -> io::Result<(Child, ProcessTree)> {
        static JOBS: AtomicU64 = AtomicU64::new(0);
        // Each job uses a unique variable name, so the jobs of a nested run keep the outer job's mark.
        let name = format!("TEST_JOB_{}_{}", std::process::id(), JOBS.fetch_add(1, Ordering::Relaxed));
        let child = command.env(&name, "1").spawn()?;
        let first = Process::read(Pid::from_child(&child)).map(|process| process.identity());
        Ok((child, ProcessTree { marker_variable: format!("{name}=1"), known: first.into_iter().collect() }))
    }

    /// Asks all processes to exit, and kills those that remain.
    pub(crate) fn terminate(&mut self) {
        // A process that a test has stopped handles SIGTERM only after SIGCONT.
        let members = self.live_processes();
        send(&members, Signal::TERM);
        send(&members, Signal::CONT);
        let asked = Instant::now();
        while asked.elapsed() < GRACE && !self.live_processes().is_empty() {
            thread::sleep(POLL_INTERVAL);
        }

        // A member can start a process between the search and the signal, so both are repeated.
        let killed = Instant::now();
        while killed.elapsed() < GRACE {
            let members = self.live_processes();
            if members.is_empty() {
                return;
            }
            send(&members, Signal::KILL);
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn live_processes(&mut self) -> Vec<Pid> {
        let (mut members, mut others): (Vec<Process>, Vec<Process>) = Process::all().into_iter().partition(|process| {
            self.known.contains(&process.identity()) || process.has_variable(&self.marker_variable)
        });
        while let Some(index) = others.iter().position(|other| members.iter().any(|it| it.is_parent_of(other))) {
            members.push(others.swap_remove(index));
        }
        self.known.extend(members.iter().map(Process::identity));
        members.iter().filter(|process| !process.is_zombie).map(|process| process.id).collect()
    }
}

fn send(processes: &[Pid], signal: Signal) {
    for &process in processes {
        // The process may have exited since the search.
        kill_process(process, signal).ok();
    }
}

/// The CPU time of a process, including the children that it has waited for.
pub(crate) fn cpu_time(id: Pid) -> Duration {
    Process::read(id).map_or(Duration::ZERO, |process| process.cpu_time)
}

struct Process {
    id: Pid,
    parent: i32,
    is_zombie: bool,
    /// Start time in ticks since boot.
    start_ticks: u64,
    cpu_time: Duration,
}

impl Process {
    fn all() -> Vec<Process> {
        let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
        let ids = entries.flatten().filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        ids.filter_map(Process::read).collect()
    }

    /// Returns `None` if the process does not exist.
    fn read(id: Pid) -> Option<Process> {
        let bytes = fs::read(format!("/proc/{}/stat", id.as_raw_nonzero())).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The second field is the name in parentheses, which can contain any character.
        let (_, rest) = text.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        // Fields are numbered as in proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3).copied();
        let cpu_ticks: u32 = (14..=17).filter_map(|number| field(number)?.parse::<u32>().ok()).sum();
        Some(Process {
            id,
            parent: field(4)?.parse().ok()?,
            is_zombie: field(3)? == "Z",
            start_ticks: field(22)?.parse().ok()?,
            cpu_time: TICK * cpu_ticks,
        })
    }

    fn identity(&self) -> Identity {
        (self.id.as_raw_nonzero().get(), self.start_ticks)
    }

    fn is_parent_of(&self, other: &Process) -> bool {
        self.id.as_raw_nonzero().get() == other.parent
    }

    fn has_variable(&self, entry: &str) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", self.id.as_raw_nonzero())).unwrap_or_default();
        environment.split(|&byte| byte == 0).any(|other| other == entry.as_bytes())
    }
}
