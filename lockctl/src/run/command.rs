//! A running command: its first process, its other processes, and the helpers that watch it.
//! [The core](super::core) defines which processes belong to it.
//!
//! The first process leads a process group, and is only reaped after all the others have exited. Until then, the kernel
//! cannot reuse the group id, so a signal never reaches an unrelated process.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use crate::output::failure::Failure;
use crate::platform::command_processes::{
    Adoption, CommandProcesses, Descendant, Found, GroupId, Kind, RUN_ID, new_run_id,
};
use crate::platform::{self, Signalled};
use crate::run::core::interruptions::Exit;
use crate::run::core::sigterms::Recipients;
use crate::run::launch;
use crate::run::terminal_listener::TerminalListener;
use crate::run::watchdog::Watchdog;

/// A command that has been started.
#[derive(Debug)]
pub(super) struct RunningCommand {
    first_process: Child,
    processes: CommandProcesses,
    watchdog: Watchdog,
    pub(super) listener: Option<TerminalListener>,
    /// The groups and sessions that the watchdog knows about.
    watched_groups: Vec<GroupId>,
    /// The processes signalled by the last pause or resume.
    signalled: Signalled,
}

impl RunningCommand {
    /// Starts the command, which stays stopped until its group gets SIGCONT. Call this on the main thread, because the
    /// kernel kills the command when the thread that started it exits.
    pub(super) fn start(
        command: &[OsString],
        environment: Vec<(&'static str, String)>,
        has_terminal: bool,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::system(format!("the command could not be started: {error}"));
        let run_id = new_run_id();
        let inherited = platform::adopt_orphans().map_err(failed)?;
        let mut first = launch::command(command);
        // An enclosing run may have set these lists, which would contradict a single lock's name and token.
        first.env_remove("LOCK_NAMES").env_remove("LOCK_TOKENS");
        let mut first = first.envs(environment).env(RUN_ID, &run_id).process_group(0).spawn().map_err(failed)?;
        let group = Pid::from_child(&first);
        let mut processes = CommandProcesses { group, run_id, known_groups: Vec::new(), adoption: None };

        let start_helpers = || {
            // The listener recognizes a terminal signal by its sender.
            let can_listen = has_terminal && platform::HAS_SENDERS;
            let listener = if can_listen { Some(TerminalListener::start(group)?) } else { None };
            wait_until_stopped(group)?;
            Ok((listener, Watchdog::start(&processes)?))
        };
        match start_helpers() {
            Ok((listener, watchdog)) => {
                processes.adoption = Some(Adoption { watchdog: watchdog.id(), inherited });
                Ok(RunningCommand {
                    first_process: first,
                    processes,
                    watchdog,
                    listener,
                    watched_groups: Vec::default(),
                    signalled: Signalled::default(),
                })
            }
            Err(error) => {
                first.kill().and_then(|()| first.wait()).map_err(failed)?;
                Err(failed(error))
            }
        }
    }

    /// The id of its process group, which is also the pid of its first process.
    pub(super) fn group(&self) -> Pid {
        self.processes.group
    }

    pub(super) fn signal_group(&self, signal: Signal) {
        self.processes.signal_group(signal);
    }

    pub(super) fn forward(&self, signal: Signal, recipients: Recipients) {
        match recipients {
            Recipients::Group(_) => self.signal_group(signal),
            // As for the group, this fails if the process belongs to another user.
            Recipients::Process(first) => kill_process(first, signal).unwrap_or_default(),
        }
    }

    /// Finds its running processes, excluding the helpers of this run and of nested ones.
    pub(super) fn search(&mut self) -> Found {
        let mut found = platform::find(&mut self.processes);
        found.descendants.retain(|it| it.kind != Kind::Helper);
        found
    }

    /// Like [`RunningCommand::search`], but usually much cheaper. It can miss processes, and does not know their kinds.
    pub(super) fn search_quickly(&mut self) -> Vec<Descendant> {
        // Only a full search forgets an empty group or session, whose id the kernel can reuse.
        if self.knows_other_groups() { self.search().descendants } else { platform::find_quickly(&self.processes) }
    }

    /// Whether the first process, which must have exited, is certain to have been the last one. This is much cheaper
    /// than a search on a host with many processes.
    pub(super) fn has_left_nothing(&self) -> bool {
        !self.knows_other_groups() && platform::has_left_nothing(&self.processes, &self.own_children())
    }

    fn knows_other_groups(&self) -> bool {
        self.processes.known_groups.iter().any(|it| it.id != self.group())
    }

    /// Tells the watchdog to kill these processes if `lockctl` dies.
    pub(super) fn watch(&mut self, processes: &[Descendant]) {
        let groups = self.processes.groups_of(processes);
        if groups != self.watched_groups {
            self.watchdog.track(&groups);
            self.watched_groups = groups;
        }
    }

    /// Resumes all of its stopped processes while they `may_run`, except for the commands of nested runs. Spends at
    /// most `timeout` on resuming them in order.
    pub(super) fn resume_all(&mut self, timeout: Duration, may_run: impl Fn() -> bool) {
        self.signalled = platform::continue_all(&mut self.processes.clone(), Instant::now() + timeout, &may_run);
        if may_run() {
            self.watchdog.set_anchors(&[]);
        }
    }

    /// Resumes the processes that stopped themselves after [`RunningCommand::resume_all`].
    pub(super) fn keep_running(&self, may_run: impl Fn() -> bool) {
        self.signalled.continue_stopped(may_run);
    }

    /// Whether [`RunningCommand::pause`] can be expected to succeed.
    pub(super) fn can_pause(&self) -> bool {
        platform::can_pause(&self.processes)
    }

    /// Stops all of its processes, spending at most `timeout` on doing so in order. Returns false if any may still be
    /// running.
    pub(super) fn pause(&mut self, timeout: Duration) -> bool {
        let is_paused = self.stop_all(timeout);
        if is_paused {
            self.watchdog.set_anchors(&self.signalled.linked_groups());
        }
        is_paused
    }

    /// Stops any processes that something else has resumed during a pause. Returns false if any may still be running.
    pub(super) fn keep_paused(&mut self, timeout: Duration) -> bool {
        self.signalled.are_stopped() || self.stop_all(timeout)
    }

    /// Stops all of its processes, and tells the watchdog their groups. Returns false if any may still be running.
    fn stop_all(&mut self, timeout: Duration) -> bool {
        let mut processes = self.processes.clone();
        let stopped = platform::pause(&mut processes, Instant::now() + timeout, |_| true);
        if let Some(listener) = &self.listener {
            listener.resume();
        }
        self.watched_groups = processes.known_groups;
        self.watchdog.track(&self.watched_groups);

        let Some(stopped) = stopped else { return false };
        self.signalled = stopped;
        true
    }

    /// Sends SIGTERM to the `selected` subset of `all` processes.
    pub(super) fn terminate(&self, all: &[Descendant], selected: &[&Descendant]) {
        let is_in_group = |it: &Descendant| it.process.group == Some(self.group());
        let (inside, mut outside): (Vec<&Descendant>, Vec<_>) = selected.iter().partition(|it| is_in_group(it));
        let is_whole_group_selected = inside.len() == all.iter().filter(|it| is_in_group(it)).count();
        if is_whole_group_selected {
            // This also reaches the processes that have started since the search.
            self.signal_group(Signal::TERM);
        } else {
            for it in inside {
                it.process.signal(Signal::TERM);
            }
        }
        // The innermost group comes first. Within a group, parents come first, because a shell that saw its step die
        // would start the next one.
        let mut ranks = HashMap::new();
        for (rank, it) in outside.iter().enumerate() {
            ranks.entry(it.process.group).or_insert(rank);
        }
        outside.sort_by_key(|it| Reverse(ranks[&it.process.group]));
        for it in outside {
            it.process.signal(Signal::TERM);
        }
    }

    /// See [`CommandProcesses::kill`].
    pub(super) fn kill(&mut self, is_included: impl Fn(&Descendant) -> bool) -> Vec<Descendant> {
        self.processes.kill(is_included)
    }

    /// How the first process exited, or `None` while it is running.
    pub(super) fn exit(&self) -> io::Result<Option<Exit>> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Some(end) = waitid(WaitId::Pid(self.group()), options)? else { return Ok(None) };
        let status = end.exit_status().and_then(|status| status.try_into().ok()).unwrap_or(u8::MAX);
        Ok(Some(end.terminating_signal().map_or(Exit { status, is_by_signal: false }, Exit::by_signal)))
    }

    /// The signal that stopped the first process. Each stop is reported once.
    pub(super) fn stopping_signal(&self) -> Option<Signal> {
        stopping_signal(self.group())
    }

    /// Reaps the orphans that this process has adopted, and returns the session of each.
    pub(super) fn reap_orphans(&self) -> Vec<Option<Pid>> {
        platform::reap_orphans(&self.own_children())
    }

    /// The children that `lockctl` has started.
    fn own_children(&self) -> Vec<Pid> {
        [self.group(), self.watchdog.id()].into_iter().chain(self.listener.as_ref().map(TerminalListener::id)).collect()
    }

    /// Terminates the helpers and reaps the first process, after which the kernel may reuse the group id.
    pub(super) fn release(mut self) {
        self.watchdog.stop();
        // A first process that cannot be killed is reaped by the system after we exit.
        self.first_process.try_wait().ok();
    }
}

/// Waits until the process has stopped itself or exited.
fn wait_until_stopped(process: Pid) -> io::Result<()> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    rustix::io::retry_on_intr(|| waitid(WaitId::Pid(process), options))?;
    stopping_signal(process);
    Ok(())
}

fn stopping_signal(process: Pid) -> Option<Signal> {
    let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
    let status = waitid(WaitId::Pid(process), options).ok().flatten()?;
    status.stopping_signal().and_then(Signal::from_named_raw)
}
