//! The event loop around [the core](super::core). It monitors the command and its locks, and sends the signals.
//!
//! The core also defines which processes belong to the command, and states the rules P1 to P7. The *first process* is
//! the one that `lockctl` starts. A *daemon* is a descendant that has detached itself, and may outlive the locks.
//!
//! The loop only returns once all processes except the daemons have exited. The caller then releases the locks.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use wire::readable;

use crate::cluster::held_locks::HeldLocks;
use crate::options::locking::Run;
use crate::output::failure::{Failure, exit};
use crate::output::say;
use crate::platform::command_processes::Descendant;
use crate::platform::is_ignored;
use crate::process::signals::{Children, Request, Signals, stop_without_terminal};
use crate::run::command::RunningCommand;
use crate::run::core::countdown::{Cause, Countdown, Step};
use crate::run::core::daemons::Daemons;
use crate::run::core::forwarding::Forwarding;
use crate::run::core::interruptions::{Interruptions, Origin, always_requests_exit, is_ctrl_c};
use crate::run::core::schedule::{KILL_MARGIN, Schedule};
use crate::run::core::sigterms::{Recipients, Sigterms};
use crate::run::ending::PostExitWaits;
use crate::run::reports::{self, Reports};
use crate::run::terminal::{self, Terminal};
use crate::run::terminal_listener::TerminalListener;

/// Time within which a signal reaches all processes in a group.
const SIGNAL_DELAY: Duration = Duration::from_millis(50);
/// Interval between attempts to give the terminal to a command that is waiting for it.
const TERMINAL_POLL: Duration = Duration::from_millis(100);
/// For this long after a resume, a process that stops is resumed again. On a loaded host, a wrapper can find out late
/// that its child was paused, and then stop itself.
const RESUME_WINDOW: Duration = Duration::from_secs(5);
/// Interval between checks for such processes.
const RESUMING_POLL: Duration = Duration::from_millis(200);
/// Minimum interval between process searches. The processes change most just after the first one starts or exits.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Maximum interval between process searches. A signal only spares the daemons that a search has found (P3).
const SEARCH_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// Minimum time that parents are given to stop before their children, even if the pause is overdue.
const PAUSING_MIN: Duration = Duration::from_millis(20);

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It exited with this status while its locks were held.
    Exited(u8),
    /// Its locks were lost, or `lockctl` terminated it under P1.
    Lost,
}

/// Starts the command, and supervises it until all of its processes except the daemons have exited. Returns its exit
/// status if the locks were held until then. Otherwise, reports the loss and returns [`Outcome::Lost`].
pub(super) async fn supervise(
    options: &Run,
    environment: Vec<(&'static str, String)>,
    schedule: Schedule,
    held: &HeldLocks,
    signals: &mut Signals,
    ending: &mut PostExitWaits,
    reports: &mut Reports,
) -> Result<Outcome, Failure> {
    // Do this before the first child starts, or the kernel could discard its exit status.
    let children =
        Children::listen().map_err(|error| Failure::system(format!("cannot listen for SIGCHLD: {error}")))?;
    let (command, terminal) = start_command(options, environment)?;
    let mut supervisor = Supervisor {
        held,
        reports,
        command,
        terminal,
        schedule,
        forwarding: forwarding(options),
        countdown: Countdown::new(schedule),
        daemons: Daemons::default(),
        interruptions: Interruptions::default(),
        sigterms: Sigterms::default(),
        has_lingered: false,
        wants_terminal: false,
        // The command starts out stopped. The loop resumes it if the lease allows.
        due_resume: Some(Resume::Group),
        missed_renewal_at: None,
        resumed_at: None,
        started: Instant::now(),
        changed_at: Instant::now(),
    };
    let watched = supervisor.run(signals, children).await;

    // Clean up the terminal and the helpers even if the loop failed. `lockctl`'s caller must be told about a Ctrl-C
    // that only reached the command (P6).
    let Supervisor { command, countdown, interruptions, terminal, missed_renewal_at: unrenewed_at, .. } = supervisor;
    if let Some(terminal) = terminal {
        terminal.take_back(command.group(), interruptions.signal_for_caller());
    }
    signals.ends_by_ctrl_c = interruptions.was_killed_by_ctrl_c();
    command.release();
    watched?;
    debug_assert!(
        interruptions.status().is_some() || countdown.has_given_up(),
        "P2: a valid lock is not released while the first process runs"
    );

    if countdown.loss().is_none() {
        // If an outage has suspended the locks, only the cluster knows whether they were held until the command exited.
        let confirmed = ending.wait(held.confirm(), signals).await;
        if confirmed == Ok(true) {
            if countdown.has_cut_work_short() {
                reports.report_unfinished();
            }
            return Ok(Outcome::Exited(interruptions.status().unwrap_or(exit::SYSTEM)));
        }
    }
    reports.report_loss(countdown.loss(), held, schedule.pauses(), unrenewed_at.is_some());
    Ok(Outcome::Lost)
}

fn forwarding(options: &Run) -> Forwarding {
    if options.single_child {
        Forwarding::FirstProcess
    } else if options.signal_group {
        Forwarding::Group
    } else {
        Forwarding::Default
    }
}

/// Starts the command, which stays stopped. Lends it the terminal right away if no other process could need it.
fn start_command(
    options: &Run,
    environment: Vec<(&'static str, String)>,
) -> Result<(RunningCommand, Option<Terminal>), Failure> {
    let mut terminal = Terminal::of_this_process();
    // A command that uses the terminal without owning it must stop instead of failing, so that we can then give it the
    // terminal.
    if terminal.as_ref().is_some_and(Terminal::is_in_foreground) {
        stop_without_terminal()
            .map_err(|error| Failure::system(format!("cannot listen for the terminal's signals: {error}")))?;
    }

    let command = RunningCommand::start(&options.command, environment, terminal.is_some())?;
    if let Some(terminal) = &mut terminal
        && terminal.is_unshared()
    {
        // A script starts its background jobs with both signals ignored. If such a job had the terminal, it would
        // swallow Ctrl-C.
        let is_background_job = is_ignored(Signal::INT) && is_ignored(Signal::QUIT);
        if !is_background_job {
            terminal.lend(command.group());
        }
    }
    Ok((command, terminal))
}

/// Which stopped processes to resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resume {
    Group,
    All,
}

struct Supervisor<'a> {
    held: &'a HeldLocks,
    reports: &'a mut Reports,
    command: RunningCommand,
    terminal: Option<Terminal>,
    schedule: Schedule,
    forwarding: Forwarding,
    countdown: Countdown,
    daemons: Daemons,
    interruptions: Interruptions,
    sigterms: Sigterms,
    /// Whether a process has outlived the first one.
    has_lingered: bool,
    /// Whether the command is stopped, waiting for the terminal.
    wants_terminal: bool,
    /// A resume that is deferred until the command may run.
    due_resume: Option<Resume>,
    /// When a missed renewal paused the command or started its termination.
    missed_renewal_at: Option<Instant>,
    /// When all processes were last resumed.
    resumed_at: Option<Instant>,
    started: Instant,
    /// When the first process started or exited, or `lockctl` signalled the command to terminate.
    changed_at: Instant,
}

impl Supervisor<'_> {
    /// Runs until the locks may be released, or until they are lost and processes have survived SIGKILL. Each iteration
    /// takes the steps that are due, and then waits for an event.
    async fn run(&mut self, signals: &mut Signals, mut children: Children) -> Result<(), Failure> {
        while !self.has_ended().await? {
            self.on_time();
            if self.countdown.has_given_up() {
                break;
            }

            if self.wants_terminal {
                self.offer_terminal();
            }
            self.resume_if_due();

            // The watchdog needs the current groups, and P3 needs the current daemons. Once the first process has
            // exited, `has_ended` does the search. A paused command starts no processes.
            if self.interruptions.status().is_none() && !self.countdown.is_paused() {
                let all = self.command.search_quickly();
                self.on_search(all);
            }
            if self.is_resuming() {
                self.command.keep_running(|| self.countdown.may_run(self.held.valid_for()));
            }

            let wait = self.until_next_round();
            tokio::select! {
                () = children.next() => {
                    self.command.reap_orphans();
                    self.on_stopped();
                }
                request = signals.next() => self.on_request(request),
                Some(signal) = next_from_terminal(&mut self.command.listener, None) => self.on_terminal_signal(signal),
                // The next iteration handles the loss. After that, this branch would always be ready.
                () = self.held.lost(), if !self.countdown.has_killed_all() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }

        // A signal that killed the last worker may still be on its way to this loop (P7).
        if self.has_lingered && self.interruptions.status() == Some(exit::OK) {
            let deadline = Instant::now() + SIGNAL_DELAY;
            while let Ok(request) = tokio::time::timeout_at(deadline.into(), signals.next()).await {
                self.on_request(request);
            }
        }
        Ok(())
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Whether a process that stops itself must be resumed again; see [`RESUME_WINDOW`].
    fn is_resuming(&self) -> bool {
        !self.wants_terminal && self.resumed_at.is_some_and(|at| at.elapsed() < RESUME_WINDOW)
    }

    /// How long to wait for an event. Searches become less frequent as time passes since the last change.
    fn until_next_round(&self) -> Duration {
        let mut wait = (SEARCH_INTERVAL_MIN + self.changed_at.elapsed() / 2).min(SEARCH_INTERVAL_MAX);
        if self.is_resuming() {
            wait = wait.min(RESUMING_POLL);
        }
        if self.wants_terminal {
            wait = wait.min(TERMINAL_POLL);
        }
        wait.min(self.countdown.until_next_check(self.now(), self.held.valid_for()))
    }

    /// Whether the locks may be released, which is when the first process has exited and only spared daemons are still
    /// running (P2). Along the way, it records that exit and passes SIGTERM on to the lingering processes (P5).
    async fn has_ended(&mut self) -> Result<bool, Failure> {
        // `status` is the first process's exit status, once that has been recorded.
        if self.interruptions.status().is_none() {
            let is_recorded = self.record_exit().await?;
            if !is_recorded {
                return Ok(false);
            }
            if self.command.has_left_nothing() {
                return Ok(true);
            }
        }

        let found = self.command.search();
        let (spared, lingering) = self.on_search(found.descendants);
        self.has_lingered |= !lingering.is_empty();
        self.complete_sigterm(&lingering);
        // The search is incomplete if a process that may belong to the command was unreadable.
        if !found.is_complete || !lingering.is_empty() {
            return Ok(false);
        }

        // An orphan that exited during the search may have left a child that the search missed. That calls for another
        // search, unless the child would be in a spared daemon's Unix session. `reap_orphans` returns the Unix session
        // of each orphan that has exited.
        for session in self.command.reap_orphans() {
            let is_spared = spared.iter().any(|daemon| daemon.process.session == session);
            if !is_spared {
                return Ok(false);
            }
        }

        // If a script fails and leaves its worker behind, the worker can look like a daemon. The user needs to know
        // that it keeps running without the lock.
        if !spared.is_empty() && self.interruptions.status() != Some(exit::OK) {
            self.reports.daemons_after_failure(&spared);
        }
        Ok(true)
    }

    /// Passes the first process's exit to the core. Returns false if a later iteration must try again.
    async fn record_exit(&mut self) -> Result<bool, Failure> {
        let exit = match self.command.exit() {
            Ok(Some(exit)) => exit,
            Ok(None) => return Ok(false),
            Err(error) => {
                self.command.kill(|_| true);
                return Err(Failure::system(format!("killed the command, because lockctl cannot monitor it: {error}")));
            }
        };

        // The report of the terminal signal that killed the process may still be on its way. Without it, the exit would
        // count as an abort (P4).
        let has_caught_up = self.catch_up_with_terminal().await;
        if !has_caught_up {
            return Ok(false);
        }

        let verdict = self.interruptions.on_exit(exit);
        self.countdown.on_exit(self.now(), verdict);
        self.changed_at = Instant::now();
        Ok(true)
    }

    /// Passes a forwarded SIGTERM on to the lingering processes that it missed (P5).
    fn complete_sigterm(&mut self, rest: &[Descendant]) {
        // They get the linger time to finish their work (P7).
        if self.countdown.awaits_work() {
            return;
        }
        let missed = self.sigterms.select_missed(rest);
        if !missed.is_empty() && self.countdown.may_run(self.held.valid_for()) {
            self.reports.missed_sigterm(&missed);
            self.command.terminate(rest, &missed);
            self.sigterms.on_sent(&missed);
        }
    }

    /// Handles all signals that the terminal has sent so far. Returns false if the countdown cannot wait for that.
    async fn catch_up_with_terminal(&mut self) -> bool {
        let now = Instant::now();
        let deadline =
            now + self.countdown.until_next_check(self.now(), self.held.valid_for()).min(SEARCH_INTERVAL_MAX);
        loop {
            match tokio::time::timeout_at(deadline.into(), next_from_terminal(&mut self.command.listener, Some(now)))
                .await
            {
                Ok(Some(signal)) => self.on_terminal_signal(signal),
                Ok(None) => return true,
                Err(_timeout) => return false,
            }
        }
    }

    /// Passes the result of a search to the core and the watchdog. Returns the processes that may outlive the locks,
    /// and the others.
    fn on_search(&mut self, all: Vec<Descendant>) -> (Vec<Descendant>, Vec<Descendant>) {
        self.daemons.on_search(self.now(), &all);
        // A terminal signal only spares the daemons that were found before it (P3). The listener's response proves that
        // no such signal has arrived yet.
        let has_daemons = all.iter().any(|it| self.daemons.contains(it));
        if has_daemons && let Some(listener) = &mut self.command.listener {
            listener.flush();
        }

        let (spared, rest): (_, Vec<_>) =
            all.into_iter().partition(|it| self.countdown.spares_daemons() && self.daemons.contains(it));
        self.command.watch(&rest);
        (spared, rest)
    }

    /// Takes the countdown step that is due. If there is none, it keeps enforcing a pause or a kill.
    fn on_time(&mut self) {
        let step = if self.held.is_lost() {
            self.countdown.on_lost(self.now())
        } else {
            self.countdown.on_time(self.now(), self.held.valid_for(), || self.command.can_pause())
        };

        if let Some(step) = step {
            self.take_step(step);
        } else if self.countdown.is_paused() {
            // Something else may have resumed a process.
            let is_paused = self.command.keep_paused(PAUSING_MIN);
            if !is_paused {
                self.on_pause_failed();
            }
        } else if self.countdown.has_killed() {
            // A process outside the group may have started another one before it died.
            self.kill();
        }
    }

    fn on_pause_failed(&mut self) {
        let step = self.countdown.on_pause_failed(self.now(), self.held.valid_for());
        self.take_step(step);
    }

    /// Sends the signals for a countdown step, and reports it to the user.
    fn take_step(&mut self, step: Step) {
        if matches!(step, Step::Terminate(Cause::PauseFailed) | Step::Kill(Cause::PauseFailed)) {
            self.reports.report_once(reports::NO_PAUSE);
        }
        if matches!(step, Step::Pause | Step::Terminate(Cause::Lease)) {
            self.missed_renewal_at = Some(Instant::now());
        }
        if self.countdown.has_cut_work_short() {
            self.interruptions.on_work_terminated();
        }
        match step {
            Step::Pause => {
                let timeout = self.held.valid_for().saturating_sub(KILL_MARGIN).max(PAUSING_MIN);
                let is_paused = self.command.pause(timeout);
                if is_paused {
                    self.reports.report_paused();
                } else {
                    self.on_pause_failed();
                }
            }
            Step::Continue => {
                self.resume_all();
                self.due_resume = None;
                let paused = readable(self.missed_renewal_at.take().map(|at| at.elapsed()).unwrap_or_default());
                say(&format!("the cluster confirmed the lock; resumed the command after {paused}"));
            }
            Step::Terminate(cause) => self.terminate(cause),
            Step::Kill(cause) => {
                let killed = self.kill();
                self.changed_at = Instant::now();
                self.reports.report_sigkill(cause, self.held, &killed.iter().collect::<Vec<_>>());
            }
            Step::ReportLingering => {
                let all = self.command.search().descendants;
                let (_, lingering) = self.on_search(all);
                self.reports.report_lingering(&lingering);
            }
            Step::ReportSurvivors => say(reports::SURVIVORS),
            Step::GiveUp => say(reports::SURVIVORS_LEFT),
        }
    }

    /// Sends SIGTERM to the processes that must exit and have not received it yet (P5).
    fn terminate(&mut self, cause: Cause) {
        let all = self.command.search().descendants;
        self.daemons.before_signal(&all);
        let (_, rest) = self.on_search(all);
        let selected = self.sigterms.select(&rest, cause == Cause::Leftovers);
        self.reports.report_sigterm(cause, selected.iter().any(|it| self.daemons.contains(it)), &selected);
        self.command.terminate(&rest, &selected);
        self.sigterms.on_sent(&selected);
        // A stopped process only sees the signal once it is resumed.
        self.command.resume_all(Duration::ZERO, || self.countdown.may_run(self.held.valid_for()));
        self.changed_at = Instant::now();
    }

    /// Sends SIGKILL to all processes except the spared daemons, and returns them.
    fn kill(&mut self) -> Vec<Descendant> {
        self.command.kill(|it| !(self.countdown.spares_daemons() && self.daemons.contains(it)))
    }

    /// Apart from the countdown steps, this is the only function that resumes the command.
    fn resume_if_due(&mut self) {
        let Some(resume) = self.due_resume else { return };
        if !self.countdown.may_run(self.held.valid_for()) {
            return;
        }
        self.due_resume = None;
        match resume {
            Resume::Group => self.command.signal_group(Signal::CONT),
            Resume::All => self.resume_all(),
        }
    }

    fn resume_all(&mut self) {
        self.command.resume_all(self.schedule.pause_timeout(), || self.countdown.may_run(self.held.valid_for()));
        self.resumed_at = Some(Instant::now());
    }

    fn resume_soon(&mut self, which: Resume) {
        self.due_resume = self.due_resume.max(Some(which));
    }

    /// Handles a signal that the terminal sent to the command's group.
    fn on_terminal_signal(&mut self, signal: Signal) {
        if signal == Signal::TSTP {
            self.resume_soon(Resume::Group);
            self.reports.report_once(reports::NOT_SUSPENDED);
        } else if matches!(signal, Signal::TTIN | Signal::TTOU) {
            self.wants_terminal = true;
        } else if self.terminal.as_ref().is_some_and(|terminal| terminal.was_lent) {
            self.on_signal(signal, Origin::LentTerminal);
        }
    }

    /// Records a signal in the core, and then forwards it, unless the command already got it from the terminal or P7
    /// holds it back.
    fn on_signal(&mut self, signal: Signal, origin: Origin) {
        let now = self.now();
        let all = self.command.search().descendants;
        self.interruptions.on_signal(signal, origin);
        if self.countdown.awaits_work() {
            self.interruptions.on_work_signalled(signal);
        }
        if always_requests_exit(signal) {
            self.countdown.on_stop_signal(now);
        }
        if is_ctrl_c(signal, origin) {
            self.countdown.on_ctrl_c(now);
        }
        // The listener can report a signal late, but the signal must have arrived after the listener's last
        // confirmation.
        let not_before = match &self.command.listener {
            Some(listener) if origin == Origin::LentTerminal => {
                Some(listener.complete_until.duration_since(self.started))
            }
            _ => None,
        };
        self.daemons.after_signal(now, not_before, &all);
        if self.countdown.is_paused() {
            self.reports.report_once(reports::SIGNAL_WAITS);
        }

        if origin == Origin::LentTerminal {
            return;
        }
        let recipients = self.recipients(signal);
        if signal == Signal::TERM {
            self.countdown.on_sigterm(now);
            if self.countdown.awaits_work() {
                return;
            }
            self.sigterms.on_forwarded(&all, recipients);
        }
        self.command.forward(signal, recipients);
        // A stopped process only sees the signal once it is resumed.
        self.resume_soon(Resume::Group);
    }

    /// The processes that receive a forwarded signal (P5).
    fn recipients(&self, signal: Signal) -> Recipients {
        let first = self.command.group();
        // Once the first process has exited, nothing could pass the signal on to the lingering ones.
        let first_runs = self.interruptions.status().is_none();
        let has_lost_terminal = self.terminal.as_ref().is_some_and(Terminal::is_lost);
        let is_for_group = !first_runs || self.forwarding.reaches_group(signal, has_lost_terminal);
        if is_for_group { Recipients::Group(first) } else { Recipients::Process(first) }
    }

    fn on_request(&mut self, request: Request) {
        match request {
            Request::End(signal) => self.on_signal(signal, Origin::Process),
            Request::TerminalSignal(signal) => self.on_signal(signal, Origin::Terminal),
            Request::Continue => self.resume_soon(Resume::All),
            Request::Resize => self.command.forward(Signal::WINCH, self.recipients(Signal::WINCH)),
            Request::Suspend => {
                // Wait, because the same signal may still be on its way to the other processes in the pipeline.
                tokio::spawn(async {
                    tokio::time::sleep(SIGNAL_DELAY).await;
                    terminal::resume_pipeline();
                });
                self.reports.report_once(reports::NOT_SUSPENDED);
            }
        }
    }

    /// Resumes a command that was stopped by Ctrl-Z, because it would hold its lock forever. If the command stopped
    /// because it wants the terminal, records that.
    fn on_stopped(&mut self) {
        match self.command.stopping_signal() {
            Some(Signal::TSTP)
                if self
                    .terminal
                    .as_ref()
                    .is_some_and(|terminal| terminal.is_foreground_group(self.command.group())) =>
            {
                self.on_terminal_signal(Signal::TSTP)
            }
            Some(Signal::TTIN | Signal::TTOU) => self.wants_terminal = true,
            _ => {}
        }
    }

    /// Lends the terminal to the command that is waiting for it, or tells the user why that is impossible.
    fn offer_terminal(&mut self) {
        let Some(terminal) = &mut self.terminal else { return self.reports.report_once(reports::WITHOUT_TERMINAL) };
        if terminal.lend(self.command.group()) {
            self.wants_terminal = false;
            self.resume_soon(Resume::Group);
        } else if terminal.is_kept_by_sudo() {
            self.reports.report_once(reports::TERMINAL_KEPT_BY_SUDO);
        } else {
            self.reports.report_once(reports::NO_TERMINAL);
        }
    }
}

async fn next_from_terminal(listener: &mut Option<TerminalListener>, until: Option<Instant>) -> Option<Signal> {
    listener.as_mut()?.next(until).await
}
