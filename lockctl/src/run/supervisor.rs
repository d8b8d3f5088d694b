//! Watches over a running command, and pauses or ends it before its locks can be lost.
//!
//! `schedule` decides when the command must end. This module signals its processes, and returns
//! only when all of them have ended. The caller releases the locks after that.

use std::ffi::OsString;
use std::mem::replace;
use std::time::{Duration, Instant};

use lock_client::Loss;
use rustix::process::Signal;

use crate::cluster::held_locks::HeldLocks;
use crate::output::failure::{Failure, exit, seconds};
use crate::output::say;
use crate::process::signals::{Children, Request, Signals, stop_without_terminal};
use crate::run::command::RunningCommand;
use crate::run::core::countdown::{Countdown, DYING_MAX, Step, SurvivorStep, Survivors};
use crate::run::core::schedule::{KILL_MARGIN, Schedule};
use crate::run::ending::Ending;
use crate::run::terminal::{self, Terminal};

const OTHER_USER: &str =
    "the command runs as another user and takes no signals from lockctl: it may continue after the lock is lost";
const SURVIVORS: &str = "processes of the command do not end on SIGKILL: they run as another user or hang in the kernel; lockctl keeps \
                         the lock while its lease can be renewed";
const SURVIVORS_LEFT: &str = "the lock is lost while processes of the command still run: another client may hold it";
const DAEMONS_LEFT: &str =
    "the command has failed and has left processes in another session, which continue without the lock";
const NO_PAUSE: &str = "a process of the command cannot be paused, for example because it runs as another user";
const NO_TERMINAL: &str = "the command is stopped because it wants the terminal: bring lockctl to the foreground ('fg'), or redirect the \
                           command's input and output";
const OUTAGE_REMEDY: &str = "; to survive a longer outage, raise --outage-grace or --lease";
/// Time after which a signal has reached all processes of a group.
const SIGNAL_DELAY: Duration = Duration::from_millis(50);
/// Time between two tries to give the terminal to a command that waits for it.
const TERMINAL_POLL: Duration = Duration::from_millis(100);
/// Time after a continuation in which a stopped process is continued again. On a loaded host, a wrapper can learn late
/// that its child was paused, and then stops itself.
const RESUMING: Duration = Duration::from_secs(5);
/// Time between two such checks.
const RESUMING_POLL: Duration = Duration::from_millis(200);
/// Shortest time between two searches for new sessions. Wrappers create them at the start of the command.
const TRACK_MIN: Duration = Duration::from_millis(20);
/// Shortest time that the parents get to stop before their children, if the pause is overdue.
const PAUSING_MIN: Duration = Duration::from_millis(20);
/// Time between two checks of the processes that still run after the command's first process.
const REST_POLL: Duration = Duration::from_millis(10);
/// Time between two such checks for processes that live on after SIGKILL.
const SURVIVOR_POLL: Duration = Duration::from_secs(1);

/// Runs the command until all of its processes have ended. Returns the exit status, whether the locks were lost,
/// and whether it has ended processes that the command had left running.
pub(crate) async fn supervise(
    command: &[OsString],
    environment: Vec<(&'static str, String)>,
    schedule: Schedule,
    held: &HeldLocks,
    signals: &mut Signals,
    ending: &mut Ending,
) -> Result<(u8, bool, bool), Failure> {
    let children = Children::listen().map_err(|error| Failure::system(format!("no SIGCHLD: {error}")))?;
    let terminal = Terminal::of_this_process();
    if terminal.as_ref().is_some_and(Terminal::is_in_foreground) {
        stop_without_terminal().map_err(|error| Failure::system(format!("no signals from the terminal: {error}")))?;
    }
    let command = RunningCommand::start(command, environment)?;
    let mut supervisor = Supervisor {
        held,
        terminal,
        command,
        countdown: Countdown::new(schedule),
        pauses: schedule.pauses(),
        pausing: schedule.pausing(),
        survivors: Survivors::default(),
        wants_terminal: false,
        due_resume: Some(Resume::Group),
        unrenewed_at: None,
        resumed_at: None,
        started: Instant::now(),
        killed_at: None,
        reported: Reported::default(),
    };
    if let Some(terminal) = supervisor.terminal.as_ref().filter(|terminal| terminal.is_unshared()) {
        terminal.lend(supervisor.command.group());
    }
    let has_ended = supervisor.until_first_ends(signals, children).await;
    if !supervisor.countdown.is_paused() && !supervisor.countdown.has_begun() {
        supervisor.command.spare_daemons();
    }
    // If the first process cannot be killed, `lockctl` does not wait for the others either.
    let left_running = !matches!(has_ended, Ok(false)) && supervisor.command.runs();
    if left_running {
        supervisor.end_rest(schedule.grace(), signals).await;
    }
    if supervisor.command.has_failed_with_daemons() {
        say(DAEMONS_LEFT);
    }
    let Supervisor { command, countdown, terminal, reported, unrenewed_at, .. } = supervisor;
    if let Some(terminal) = terminal {
        terminal.take_back(command.group());
    }
    let exit = command.release();
    has_ended?;
    // If the locks are suspended, only the cluster knows whether they were held until the end of the command.
    if !countdown.has_begun() && ending.wait(held.confirm(), signals).await == Ok(true) {
        return Ok((exit.unwrap_or(exit::SYSTEM), false, left_running));
    }
    let reason = match countdown.has_begun() && !reported.other_user {
        _ if countdown.is_held_too_long() && !held.is_lost() => "the command ran longer than --max-hold",
        _ if countdown.is_cut_short() => {
            "lockctl got SIGTERM while the cluster did not answer, so it ended the command"
        }
        true if held.valid_for() > KILL_MARGIN => "the lease was not renewed in time, so lockctl ended the command",
        true => "the lock was lost, so lockctl ended the command",
        false => "the lease ended before the command did: another client may have held the lock during its last work",
    };
    let is_outage = match held.loss() {
        _ if countdown.is_held_too_long() || countdown.is_cut_short() || reported.no_pause => false,
        Some(Loss::Forced) => false,
        // The cluster has served without this client, so no grace would have helped.
        Some(Loss::SessionLost) if schedule.pauses() => false,
        loss => unrenewed_at.is_some() || loss == Some(Loss::LeaseEnded),
    };
    say(&format!("{reason}{}", if is_outage { OUTAGE_REMEDY } else { "" }));
    Ok((exit::LOST, true, left_running))
}

/// Which reports were written. Each is written only once.
#[derive(Debug, Default)]
struct Reported {
    other_user: bool,
    no_pause: bool,
    suspension: bool,
    waiting_signal: bool,
    terminal: bool,
}

/// Which stopped processes to continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Resume {
    Group,
    All,
}

struct Supervisor<'a> {
    held: &'a HeldLocks,
    command: RunningCommand,
    terminal: Option<Terminal>,
    countdown: Countdown,
    pauses: bool,
    /// See [`Schedule::pausing`].
    pausing: Duration,
    survivors: Survivors,
    /// The command is stopped until it has the terminal.
    wants_terminal: bool,
    /// It waits until the command may run.
    due_resume: Option<Resume>,
    /// Time at which a missing renewal has paused the command or has begun its end.
    unrenewed_at: Option<Instant>,
    /// Time at which all processes were last continued.
    resumed_at: Option<Instant>,
    started: Instant,
    killed_at: Option<Instant>,
    reported: Reported,
}

impl Supervisor<'_> {
    /// Returns false if the command's first process cannot be killed.
    async fn until_first_ends(&mut self, signals: &mut Signals, mut children: Children) -> Result<bool, Failure> {
        loop {
            match self.command.has_ended() {
                Ok(false) => {}
                Ok(true) => return Ok(true),
                Err(error) => {
                    self.command.kill();
                    return Err(Failure::system(format!("killed the command, which cannot be watched: {error}")));
                }
            }
            let valid_for = self.held.valid_for();
            if self.gives_up(valid_for) {
                return Ok(false);
            }
            self.on_time(valid_for);
            if self.wants_terminal {
                self.offer_terminal();
            }
            self.resume_if_due();
            self.command.track();
            let now = self.started.elapsed();
            let mut pause = self.countdown.look_again(now, self.held.valid_for()).min(TRACK_MIN + now / 2);
            if !self.wants_terminal && self.resumed_at.is_some_and(|at| at.elapsed() < RESUMING) {
                self.command.keep_running(|| self.countdown.may_run(self.held.valid_for()));
                pause = pause.min(RESUMING_POLL);
            }
            if self.wants_terminal {
                pause = pause.min(TERMINAL_POLL);
            }
            tokio::select! {
                () = children.next() => {
                    self.command.reap_orphans();
                    self.on_stopped();
                }
                request = signals.next() => self.on_request(request),
                () = self.held.lost(), if !self.countdown.is_over() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn on_time(&mut self, valid_for: Duration) {
        let step = match self.held.is_lost() {
            true => self.countdown.on_lost(),
            false => self.countdown.on_time(self.started.elapsed(), valid_for, || self.command.can_pause()),
        };
        if step == Some(Step::Terminate) && self.pauses && !self.countdown.is_held_too_long() {
            self.reported.no_pause = true;
            say(NO_PAUSE);
        }
        match step {
            Some(step) => self.take(step),
            None if self.countdown.is_paused() && !self.command.keep_paused(PAUSING_MIN) => self.on_pause_failed(),
            None => {}
        }
    }

    fn on_pause_failed(&mut self) {
        if let Some(step) = self.countdown.on_pause_failed(self.started.elapsed(), self.held.valid_for()) {
            self.take(step);
        }
        self.reported.no_pause = true;
        say(NO_PAUSE);
    }

    /// Apart from the steps of the countdown, only this function continues the command.
    fn resume_if_due(&mut self) {
        match self.due_resume.take_if(|_| self.countdown.may_run(self.held.valid_for())) {
            Some(Resume::Group) => self.command.resume(),
            Some(Resume::All) => self.resume_all(),
            None => {}
        }
    }

    fn resume_all(&mut self) {
        self.command.resume_all(self.pausing, || self.countdown.may_run(self.held.valid_for()));
        self.resumed_at = Some(Instant::now());
    }

    /// Sends SIGTERM. Returns false if the command belongs to another user.
    fn terminate(&mut self) -> bool {
        self.command.terminate(|| self.countdown.may_run(self.held.valid_for()))
    }

    fn resume_soon(&mut self, which: Resume) {
        self.due_resume = self.due_resume.max(Some(which));
    }

    fn take(&mut self, step: Step) {
        let (is_ours, report) = match step {
            Step::Pause => {
                self.unrenewed_at = Some(Instant::now());
                if !self.command.pause(self.held.valid_for().saturating_sub(KILL_MARGIN).max(PAUSING_MIN)) {
                    return self.on_pause_failed();
                }
                (true, "the lease is not renewed: paused the command until the cluster confirms its lock")
            }
            Step::Continue => {
                self.resume_all();
                self.due_resume = None;
                let paused = seconds(self.unrenewed_at.take().map(|at| at.elapsed()).unwrap_or_default());
                return say(&format!("the cluster has confirmed the lock: continued the command after {paused}"));
            }
            Step::Terminate if self.countdown.is_held_too_long() => {
                (self.terminate(), "the maximum hold is over: sent SIGTERM to the command")
            }
            Step::Terminate => {
                self.unrenewed_at = Some(Instant::now());
                let is_ours = self.terminate();
                (is_ours, "the lease is not renewed: sent SIGTERM to the command before the lock is lost")
            }
            Step::Kill => {
                self.killed_at = Some(Instant::now());
                let is_ours = self.command.kill();
                match self.held.valid_for() > KILL_MARGIN {
                    true => (is_ours, "the grace is over: sent SIGKILL to the command"),
                    false if self.countdown.is_cut_short() => {
                        (is_ours, "the pause is cut short: sent SIGKILL to the command")
                    }
                    false if self.countdown.is_held_too_long() => {
                        (is_ours, "the maximum hold is over: sent SIGKILL to the command")
                    }
                    false => (is_ours, "the lock is lost: sent SIGKILL to the command"),
                }
            }
        };
        if is_ours {
            say(report);
        } else if !replace(&mut self.reported.other_user, true) {
            say(OTHER_USER);
        }
    }

    /// Whether to stop waiting for processes that live on after SIGKILL, because the lock is lost
    /// anyway.
    fn gives_up(&mut self, valid_for: Duration) -> bool {
        match self.killed_at.and_then(|at| self.survivors.on_time(at.elapsed(), valid_for)) {
            Some(SurvivorStep::Report) => say(SURVIVORS),
            Some(SurvivorStep::GiveUp) => {
                say(SURVIVORS_LEFT);
                return true;
            }
            None => {}
        }
        false
    }

    fn on_request(&mut self, request: Request) {
        match request {
            Request::End(signal) => {
                if signal == Signal::TERM {
                    self.countdown.on_sigterm(self.started.elapsed());
                }
                self.command.forward(signal);
                // A stopped process sees the signal only when it continues.
                self.resume_soon(Resume::Group);
                if self.countdown.is_paused() && !replace(&mut self.reported.waiting_signal, true) {
                    say(
                        "the command is paused: it gets the signal when it continues; SIGTERM ends the pause within 5 s",
                    );
                }
            }
            Request::Continue => self.resume_soon(Resume::All),
            Request::Resize => self.command.forward(Signal::WINCH),
            Request::Suspend => {
                // Waits, because the same signal may still be on its way to the other programs of
                // the pipeline.
                tokio::spawn(async {
                    tokio::time::sleep(SIGNAL_DELAY).await;
                    terminal::resume_pipeline();
                });
                self.report_suspension();
            }
        }
    }

    /// Continues a command that Ctrl-Z has stopped, because it would hold its lock for ever. If the
    /// command was stopped because it wants the terminal, notes that.
    fn on_stopped(&mut self) {
        match self.command.stopped() {
            Some(Signal::TSTP) if self.terminal.as_ref().is_some_and(|terminal| terminal.has(self.command.group())) => {
                self.resume_soon(Resume::Group);
                self.report_suspension();
            }
            Some(Signal::TTIN | Signal::TTOU) => self.wants_terminal = true,
            _ => {}
        }
    }

    fn offer_terminal(&mut self) {
        if self.terminal.as_ref().is_some_and(|terminal| terminal.lend(self.command.group())) {
            self.wants_terminal = false;
            self.resume_soon(Resume::Group);
        } else if !replace(&mut self.reported.terminal, true) {
            say(match self.terminal {
                Some(_) => NO_TERMINAL,
                None => "the command is stopped because it wants the terminal: redirect its input and output",
            });
        }
    }

    fn report_suspension(&mut self) {
        if !replace(&mut self.reported.suspension, true) {
            say("the command holds a lock, so it is not suspended: it continues");
        }
    }

    /// Ends the processes that still run after the command's first process.
    async fn end_rest(&mut self, grace: Duration, signals: &mut Signals) {
        if self.countdown.may_run(self.held.valid_for()) {
            self.terminate();
        } else {
            self.killed_at.get_or_insert_with(Instant::now);
        }
        let begun = Instant::now();
        while self.command.runs() {
            let valid_for = self.held.valid_for();
            if self.killed_at.is_some() || begun.elapsed() >= grace || valid_for <= KILL_MARGIN {
                // Repeated in each round, because processes outside the group can start others
                // meanwhile.
                self.command.kill();
                self.killed_at.get_or_insert_with(Instant::now);
            }
            if self.gives_up(valid_for) {
                return;
            }
            self.resume_if_due();
            let is_dying = self.killed_at.is_none_or(|at| at.elapsed() < DYING_MAX);
            tokio::select! {
                request = signals.next() => self.on_request(request),
                () = tokio::time::sleep(if is_dying { REST_POLL } else { SURVIVOR_POLL }) => {}
            }
            self.command.reap_orphans();
        }
    }
}
