//! Decides when a command is paused, resumed or terminated (rules P1 and P2 in `run/core/mod.rs`).
//!
//! With an outage grace period, the command gets no SIGTERM when its lease runs low, and is instead paused shortly
//! before it would get SIGKILL. **None of the command's processes runs after the lease has expired** (L22):
//!
//! - Whenever a deadline check finds at most [`KILL_MARGIN`] left, the command is paused or killed.
//! - Only a renewal ends a pause without SIGKILL, because it proves that the grant never ended (C14).
//! - [`Countdown::may_run`] guards every SIGCONT.
//! - A command that cannot be paused is terminated as if there were no outage grace period.
//!
//! The *outage grace period* is how long a run waits for a renewal after its lease has run out. *Grace period* on its
//! own means the time between SIGTERM and SIGKILL. After the command's first process has exited, the others may keep
//! running for the *linger time*, and those that outlast it are the *leftovers*.

use std::time::Duration;

use super::linger::Linger;
use super::schedule::{KILL_MARGIN, RENEWALS_PER_LEASE, Schedule};

/// Maximum length of a pause after `lockctl` has received SIGTERM. It is long enough for a failover.
const PAUSE_AFTER_SIGTERM: Duration = Duration::from_secs(5);
/// Time within which a process should exit after SIGKILL, however much memory it used.
const EXIT_AFTER_SIGKILL_MAX: Duration = Duration::from_secs(5);
/// Maximum interval between deadline checks, so that `lockctl` quickly notices if the machine was suspended.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Minimum interval between deadline checks.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// Interval between checks during a pause.
const CHECK_INTERVAL_PAUSED: Duration = Duration::from_millis(200);

/// Why `lockctl` terminates processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The lock is lost, or is about to be lost.
    Lease,
    /// The same, and one of the command's processes cannot be paused.
    PauseFailed,
    /// `lockctl` received SIGTERM, and the pause did not end in time.
    Sigterm,
    MaxHold,
    /// They outlived the first process for too long. This is the only cause that does not count as a loss.
    Leftovers,
}

/// What to do to the command's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send SIGTERM.
    Terminate(Cause),
    /// Send SIGKILL.
    Kill(Cause),
    /// Send SIGSTOP.
    Pause,
    /// Send SIGCONT.
    Continue,
    /// Report that the run is waiting for lingering processes.
    ReportLingering,
    /// Report that processes have survived SIGKILL. The lock stays held, because they may still use what it protects.
    ReportSurvivors,
    /// Stop waiting for those processes, because the lock is lost.
    GiveUp,
}

/// How the first process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Success,
    Failure,
    /// See P4.
    Abort,
}

/// The last step that was taken. Only a pause is ever undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Running,
    Paused { at: Duration },
    Terminated { at: Duration, cause: Cause },
    Killed { at: Duration, cause: Cause },
}

/// Decides when to take each step towards terminating a command. Times are measured from the start of the command.
#[derive(Debug)]
pub(crate) struct Countdown {
    schedule: Schedule,
    stage: Stage,
    linger: Linger,
    /// Whether the first process's exit was an abort (P4).
    is_aborted: bool,
    /// Whether the maximum hold time expired after the first process succeeded, and the lock is not lost (P1).
    is_only_lingering_overdue: bool,
    /// When `lockctl` first received SIGTERM.
    sigterm_at: Option<Duration>,
    /// The last step taken for processes that survived SIGKILL.
    survivor_step: Option<Step>,
}

impl Countdown {
    pub(crate) fn new(schedule: Schedule) -> Self {
        Countdown {
            schedule,
            stage: Stage::Running,
            linger: Linger::new(schedule.linger),
            is_aborted: false,
            is_only_lingering_overdue: false,
            sigterm_at: None,
            survivor_step: None,
        }
    }

    /// Returns the step that is due, if any. `valid_for` is how long the lock is certain to remain held. `can_pause`
    /// returns whether all of the command's processes can be signalled.
    pub(crate) fn on_time(
        &mut self,
        now: Duration,
        valid_for: Duration,
        can_pause: impl FnOnce() -> bool,
    ) -> Option<Step> {
        let step = match self.stage {
            Stage::Running => self.while_running(now, valid_for, can_pause),
            Stage::Paused { at } => self.while_paused(at, now, valid_for),
            Stage::Terminated { cause, .. } => self.after_sigterm(cause, now, valid_for),
            Stage::Killed { at, .. } => self.after_sigkill(at, now, valid_for),
        };
        debug_assert!(
            valid_for > KILL_MARGIN || self.is_paused() || self.has_killed(),
            "P1: the command is paused or killed before its lease ends"
        );
        step
    }

    /// Returns the step that is due for a running command. The maximum hold time is checked first, then the lease (P1),
    /// and then the linger time (P2).
    fn while_running(&mut self, now: Duration, valid_for: Duration, can_pause: impl FnOnce() -> bool) -> Option<Step> {
        if now >= self.schedule.max_hold {
            self.is_only_lingering_overdue = self.linger.has_succeeded();
            return Some(self.end(now, valid_for, Cause::MaxHold));
        }

        let is_term_due = self.until_term(valid_for).is_zero();
        if self.schedule.pauses {
            let is_pause_due = self.until_pause(valid_for).is_zero();
            // A command that cannot be paused gets SIGTERM instead, and needs its whole grace period to exit, so we
            // call `can_pause` as soon as SIGTERM would be due. If there is no time left for SIGTERM, we skip the call,
            // because its process search would only delay the pause.
            let has_time_for_term = valid_for > KILL_MARGIN;
            let must_ask = (is_term_due || is_pause_due) && has_time_for_term;
            if must_ask && !can_pause() {
                return Some(self.end(now, valid_for, Cause::PauseFailed));
            }
            if is_pause_due {
                self.enter(Stage::Paused { at: now });
                return Some(Step::Pause);
            }
        } else if is_term_due {
            return Some(self.end(now, valid_for, Cause::Lease));
        }

        if self.linger.end().is_some_and(|end| now >= end) {
            return Some(self.end(now, valid_for, Cause::Leftovers));
        }
        if self.linger.take_report(now) {
            return Some(Step::ReportLingering);
        }
        None
    }

    /// Returns the step that ends the pause, if one is due. That is never SIGTERM, which a process can only handle
    /// while it is running.
    fn while_paused(&mut self, since: Duration, now: Duration, valid_for: Duration) -> Option<Step> {
        if now >= self.schedule.max_hold {
            return Some(self.kill(now, Cause::MaxHold));
        }

        // Only resume the command if the next renewal is due before the next pause.
        let renewal_interval = self.schedule.lease / RENEWALS_PER_LEASE;
        if self.until_pause(valid_for) > renewal_interval {
            self.enter(Stage::Running);
            self.linger.after_pause(since, now);
            return Some(Step::Continue);
        }

        // After an abort, there is no work left that is worth waiting for.
        if self.is_aborted {
            return Some(self.kill(now, Cause::Leftovers));
        }
        // Whoever sent SIGTERM will not wait for the whole outage grace period.
        if let Some(sigterm_at) = self.sigterm_at
            && now >= sigterm_at.max(since) + PAUSE_AFTER_SIGTERM
        {
            return Some(self.kill(now, Cause::Sigterm));
        }
        None
    }

    /// Returns SIGKILL when the grace period is over or the lease is about to expire.
    fn after_sigterm(&mut self, cause: Cause, now: Duration, valid_for: Duration) -> Option<Step> {
        if self.until_kill(now, valid_for).is_zero() {
            return Some(self.kill(now, cause));
        }
        None
    }

    /// Returns the step for processes that have survived SIGKILL, unless it would repeat the previous one.
    fn after_sigkill(&mut self, killed_at: Duration, now: Duration, valid_for: Duration) -> Option<Step> {
        if now < killed_at + EXIT_AFTER_SIGKILL_MAX {
            return None;
        }
        let step = if valid_for.is_zero() { Step::GiveUp } else { Step::ReportSurvivors };
        if self.survivor_step == Some(step) {
            return None;
        }
        self.survivor_step = Some(step);
        Some(step)
    }

    /// SIGTERM if there is time for it, and otherwise SIGKILL.
    fn end(&mut self, now: Duration, valid_for: Duration, cause: Cause) -> Step {
        if valid_for <= KILL_MARGIN {
            return self.kill(now, cause);
        }
        self.enter(Stage::Terminated { at: now, cause });
        Step::Terminate(cause)
    }

    fn kill(&mut self, now: Duration, cause: Cause) -> Step {
        self.enter(Stage::Killed { at: now, cause });
        Step::Kill(cause)
    }

    /// Changes the stage. All changes go through this function, so that it can assert their order.
    fn enter(&mut self, next: Stage) {
        if let Stage::Terminated { .. } | Stage::Killed { .. } = self.stage {
            debug_assert!(matches!(next, Stage::Killed { .. }), "P1, P5: only SIGKILL follows SIGTERM or SIGKILL");
        }
        if let Stage::Terminated { cause: Cause::Leftovers, .. } | Stage::Killed { cause: Cause::Leftovers, .. } = next
        {
            debug_assert!(self.linger.end().is_some(), "P2: there are no leftovers while the first process runs");
            debug_assert!(self.loss().is_none(), "P1: a loss is never taken back");
        }
        self.stage = next;
    }

    /// Time until a pause is due, unless the lease is renewed.
    fn until_pause(&self, valid_for: Duration) -> Duration {
        valid_for.saturating_sub(KILL_MARGIN + self.schedule.pause_timeout())
    }

    /// Time until SIGTERM is due, unless the lease is renewed.
    fn until_term(&self, valid_for: Duration) -> Duration {
        valid_for.saturating_sub(KILL_MARGIN + self.schedule.grace)
    }

    /// Time until SIGKILL is due, unless the lease is renewed.
    fn until_kill(&self, now: Duration, valid_for: Duration) -> Duration {
        let by_lease = valid_for.saturating_sub(KILL_MARGIN);
        match self.stage {
            Stage::Terminated { at, .. } => by_lease.min(self.schedule.grace.saturating_sub(now.saturating_sub(at))),
            Stage::Running | Stage::Paused { .. } | Stage::Killed { .. } => by_lease,
        }
    }

    /// Records that `lockctl` received SIGTERM, which means that its caller will not wait for the outage grace period.
    pub(crate) fn on_sigterm(&mut self, now: Duration) {
        self.sigterm_at.get_or_insert(now);
    }

    /// Handles a process that cannot be paused. It gets SIGTERM if there is time, because that is the only signal that
    /// its wrapper can pass on.
    ///
    /// Only call this during a pause, so that SIGTERM never follows SIGTERM or SIGKILL.
    pub(crate) fn on_pause_failed(&mut self, now: Duration, valid_for: Duration) -> Step {
        self.end(now, valid_for, Cause::PauseFailed)
    }

    /// Records that the first process has exited.
    pub(crate) fn on_exit(&mut self, now: Duration, verdict: Verdict) {
        self.linger.begin(now, verdict == Verdict::Success);
        self.is_aborted = verdict == Verdict::Abort;
        debug_assert!(!self.is_aborted || !self.spares_daemons(), "P4: an abort spares no daemon");
    }

    /// Records that a signal has asked the command to stop, which shortens the default wait for lingering processes.
    pub(crate) fn on_stop_signal(&mut self, now: Duration) {
        self.linger.on_stop_signal(now);
    }

    /// Ends the wait for lingering processes, because a script's background jobs ignore Ctrl-C itself.
    pub(crate) fn on_ctrl_c(&mut self, now: Duration) {
        self.linger.end_by(now);
    }

    /// Handles the loss of the lock. The command gets SIGKILL immediately, because there is no time for a grace period.
    pub(crate) fn on_lost(&mut self, now: Duration) -> Option<Step> {
        if self.has_killed_all() {
            return self.on_time(now, Duration::ZERO, || false);
        }
        // An earlier SIGKILL for the leftovers is not enough, because it may have spared the daemons.
        let cause = self.loss().unwrap_or(Cause::Lease);
        self.is_only_lingering_overdue = false;
        let step = self.kill(now, cause);
        debug_assert!(!self.spares_daemons(), "P1: the loss of the lock ends the daemons, too");
        Some(step)
    }

    /// Time until [`Countdown::on_time`] should next be called.
    pub(crate) fn until_next_check(&self, now: Duration, valid_for: Duration) -> Duration {
        let next = match self.stage {
            Stage::Running => {
                let until_term = self.until_term(valid_for);
                let by_lease = if !self.schedule.pauses {
                    until_term
                } else if until_term.is_zero() {
                    self.until_pause(valid_for)
                } else {
                    // When SIGTERM is due, `while_running` asks whether the command can be paused.
                    until_term.min(self.until_pause(valid_for))
                };
                let end = self.linger.end().unwrap_or(Duration::MAX).min(self.schedule.max_hold);
                by_lease.min(end.saturating_sub(now))
            }
            Stage::Paused { .. } => CHECK_INTERVAL_PAUSED,
            Stage::Terminated { .. } => self.until_kill(now, valid_for),
            Stage::Killed { .. } => CHECK_INTERVAL_MAX,
        };
        next.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    /// The cause, if a step was taken to terminate the command because of its lock (P1).
    pub(crate) fn loss(&self) -> Option<Cause> {
        match self.stage {
            Stage::Terminated { cause, .. } | Stage::Killed { cause, .. } if cause != Cause::Leftovers => Some(cause),
            _ => None,
        }
    }

    /// Whether the lingering processes are finishing the work of a successful first process (P7).
    pub(crate) fn awaits_work(&self) -> bool {
        self.linger.awaits_work()
    }

    /// Whether a step was taken to terminate such processes, which makes the run fail (P7).
    pub(crate) fn has_cut_work_short(&self) -> bool {
        self.awaits_work() && matches!(self.stage, Stage::Terminated { .. } | Stage::Killed { .. })
    }

    /// Whether the daemons may be left alone. A paused daemon would never be resumed.
    pub(crate) fn spares_daemons(&self) -> bool {
        let ends_everything = self.loss().is_some() && !self.is_only_lingering_overdue;
        !ends_everything && !self.is_paused() && !self.is_aborted
    }

    /// Whether the command is paused, waiting for a renewal.
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.stage, Stage::Paused { .. })
    }

    /// Whether a stopped process of the command may be resumed.
    pub(crate) fn may_run(&self, valid_for: Duration) -> bool {
        matches!(self.stage, Stage::Running | Stage::Terminated { .. }) && valid_for > KILL_MARGIN
    }

    pub(crate) fn has_killed(&self) -> bool {
        matches!(self.stage, Stage::Killed { .. })
    }

    /// Whether losing the lock would require no further signal.
    pub(crate) fn has_killed_all(&self) -> bool {
        self.has_killed() && self.loss().is_some() && !self.spares_daemons()
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.survivor_step == Some(Step::GiveUp)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn countdown(lease: Duration) -> Countdown {
        Countdown::new(Schedule::new(lease, None).expect("long enough"))
    }

    #[test]
    fn l22_sigterm_comes_a_grace_period_before_sigkill_and_sigkill_before_the_deadline() {
        let mut countdown = countdown(ms(15_000));
        let now = ms(7);
        assert_eq!(countdown.on_time(now, ms(13_500), || true), None);
        assert_eq!(countdown.on_time(now, ms(3251), || true), None);
        assert_eq!(countdown.until_next_check(now, ms(3251)), CHECK_INTERVAL_MIN);
        assert_eq!(countdown.on_time(now, ms(3250), || true), Some(Step::Terminate(Cause::Lease)));
        assert_eq!(countdown.on_time(now, ms(2000), || true), None, "once");
        assert_eq!(countdown.until_next_check(now, ms(1000)), ms(750));
        assert_eq!(countdown.on_time(now, ms(251), || true), None);
        assert_eq!(countdown.on_time(now, ms(250), || true), Some(Step::Kill(Cause::Lease)));
        assert_eq!(countdown.on_time(now, ms(0), || true), None, "once");
    }

    #[test]
    fn the_maximum_hold_time_terminates_a_command_whose_lease_is_renewed() {
        let schedule = Schedule::new(ms(15_000), None).expect("long enough");
        let mut countdown = Countdown::new(schedule.with_max_hold(Some(ms(500))));
        let valid_for = ms(13_000);
        assert_eq!(countdown.until_next_check(ms(400), valid_for), ms(100));
        let steps = [499, 500, 3499, 3500].map(|now| countdown.on_time(ms(now), valid_for, || true));
        assert_eq!(steps, [None, Some(Step::Terminate(Cause::MaxHold)), None, Some(Step::Kill(Cause::MaxHold))]);
    }

    #[test]
    fn p1_the_maximum_hold_spares_daemons_only_after_a_success_and_until_the_lock_is_lost() {
        let schedule = Schedule::new(ms(15_000), None).expect("long enough").with_max_hold(Some(ms(500)));
        let mut succeeded = Countdown::new(schedule);
        succeeded.on_exit(ms(100), Verdict::Success);
        assert_eq!(succeeded.on_time(ms(500), ms(13_000), || true), Some(Step::Terminate(Cause::MaxHold)));
        assert_eq!(succeeded.on_time(ms(3500), ms(13_000), || true), Some(Step::Kill(Cause::MaxHold)));
        assert!(succeeded.spares_daemons());
        assert_eq!(succeeded.on_lost(ms(3600)), Some(Step::Kill(Cause::MaxHold)));
        assert!(!succeeded.spares_daemons());

        // A script that exits with code 0 in response to SIGTERM has not finished its work.
        let mut interrupted = Countdown::new(schedule);
        assert_eq!(interrupted.on_time(ms(500), ms(13_000), || true), Some(Step::Terminate(Cause::MaxHold)));
        interrupted.on_exit(ms(600), Verdict::Success);
        assert!(!interrupted.spares_daemons());
    }

    #[test]
    fn a_missed_deadline_kills_without_a_grace_period() {
        let mut countdown = countdown(ms(15_000));
        let now = ms(7);
        assert_eq!(countdown.on_time(now, Duration::ZERO, || true), Some(Step::Kill(Cause::Lease)));
        assert!(countdown.has_killed_all());
    }

    #[test]
    fn a_renewal_after_sigterm_does_not_cancel_the_termination() {
        let mut countdown = countdown(ms(15_000));
        let now = ms(7);
        assert_eq!(countdown.on_time(now, ms(3000), || true), Some(Step::Terminate(Cause::Lease)));
        assert_eq!(countdown.on_time(now, ms(13_000), || true), None);
        assert!(countdown.loss().is_some());
        assert_eq!(countdown.on_lost(now), Some(Step::Kill(Cause::Lease)));
        assert_eq!(countdown.on_lost(now), None);
    }

    #[test]
    fn a_renewal_after_sigterm_does_not_extend_the_grace_period() {
        let mut countdown = countdown(ms(15_000));
        let now = ms(7);
        assert_eq!(countdown.on_time(now, ms(3250), || true), Some(Step::Terminate(Cause::Lease)));
        assert_eq!(countdown.on_time(now + ms(2900), ms(13_000), || true), None);
        assert_eq!(countdown.until_next_check(now + ms(2900), ms(13_000)), ms(100));
        assert_eq!(countdown.on_time(now + ms(3000), ms(13_000), || true), Some(Step::Kill(Cause::Lease)));
    }

    fn pausing(max_hold: Option<Duration>) -> Countdown {
        Countdown::new(
            Schedule::new(ms(15_000), None)
                .expect("long enough")
                .with_linger(Some(ms(5000)))
                .with_pause(true)
                .with_max_hold(max_hold),
        )
    }

    #[test]
    fn c14_a_pause_replaces_both_signals_and_ends_with_a_renewal() {
        let mut countdown = pausing(None);
        let now = ms(7);
        assert_eq!(countdown.until_next_check(now, ms(2000)), ms(750));
        let steps = [3250, 1251, 1250, 0, 4250, 4251, 0].map(|left| countdown.on_time(now, ms(left), || true));
        assert_eq!(steps, [None, None, Some(Step::Pause), None, None, Some(Step::Continue), Some(Step::Pause)]);
        assert!(countdown.loss().is_none() && !countdown.may_run(ms(13_000)));
        assert_eq!(countdown.on_lost(now), Some(Step::Kill(Cause::Lease)));
    }

    #[test]
    fn a_command_that_cannot_be_paused_is_terminated_as_if_it_had_no_outage_grace_period() {
        let mut countdown = pausing(None);
        let steps = [3251, 3250, 250].map(|left| countdown.on_time(ms(7), ms(left), || false));
        assert_eq!(steps, [None, Some(Step::Terminate(Cause::PauseFailed)), Some(Step::Kill(Cause::PauseFailed))]);
        for (left, step) in [(251, Step::Terminate(Cause::PauseFailed)), (250, Step::Kill(Cause::PauseFailed))] {
            let mut countdown = pausing(None);
            assert_eq!(countdown.on_time(ms(7), ms(1250), || true), Some(Step::Pause));
            assert_eq!(countdown.on_pause_failed(ms(7), ms(left)), step);
        }
    }

    #[test]
    fn sigterm_before_or_in_a_pause_cuts_it_short() {
        for (sigterm, end) in [(0, 15_000), (12_000, 17_000)] {
            let mut countdown = pausing(None);
            countdown.on_sigterm(ms(sigterm));
            countdown.on_sigterm(ms(14_000));
            let steps = [10_000, end - 1, end].map(|now| countdown.on_time(ms(now), ms(0), || true));
            assert_eq!(steps, [Some(Step::Pause), None, Some(Step::Kill(Cause::Sigterm))]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn l22_no_command_runs_near_the_deadline_or_after_a_loss(
            looks in prop::collection::vec((prop::sample::select(vec![0, 250, 251, 1250, 1251, 3250, 13_000]), 0..20), 0..30),
        ) {
            let mut countdown = pausing(Some(ms(20_000)));
            let mut runs = true;
            let mut is_dead = false;
            for (second, (left, dice)) in (0..).zip(looks) {
                let now = ms(second * 1000);
                let is_lost = dice == 0;
                if dice >= 18 {
                    countdown.on_exit(now, if dice == 19 { Verdict::Abort } else { Verdict::Success });
                }
                let step = if is_lost { countdown.on_lost(now) } else { countdown.on_time(now, ms(left), || dice > 1) };
                prop_assert!(!is_dead || !matches!(step, Some(Step::Terminate(_) | Step::Pause | Step::Continue)));
                // SIGTERM is always accompanied by SIGCONT.
                prop_assert!(runs || !matches!(step, Some(Step::Terminate(_))));
                runs = step.map_or(runs, |step| matches!(step, Step::Terminate(_) | Step::Continue));
                is_dead |= matches!(step, Some(Step::Kill(_)));
                prop_assert_eq!(runs, countdown.may_run(ms(left)));
                prop_assert!(!is_lost || !countdown.spares_daemons());
                prop_assert!(!runs || ms(left) > KILL_MARGIN);
                prop_assert!(is_dead || !is_lost && (runs || second < 20));
            }
        }
    }

    #[test]
    fn survivors_of_sigkill_are_reported_once_and_given_up_only_when_the_lock_is_lost() {
        let mut countdown = countdown(ms(15_000));
        countdown.on_lost(ms(0));
        let looks = [(4999, 0), (5000, 1), (9000, 1), (9000, 0)];
        let steps = looks.map(|(now, left)| countdown.on_time(ms(now), ms(left), || true));
        assert_eq!(steps, [None, Some(Step::ReportSurvivors), None, Some(Step::GiveUp)]);
    }

    #[test]
    fn p2_lingering_processes_are_terminated_after_the_linger_time_excluding_pauses() {
        let mut countdown = pausing(None);
        countdown.on_exit(ms(0), Verdict::Success);
        assert_eq!(countdown.on_time(ms(1000), ms(1250), || true), Some(Step::Pause));
        assert!(!countdown.spares_daemons());
        let steps = [61_000, 64_999, 65_000, 68_000].map(|now| countdown.on_time(ms(now), ms(13_000), || true));
        let ends = [Step::Terminate, Step::Kill].map(|step| Some(step(Cause::Leftovers)));
        assert_eq!(steps, [Some(Step::Continue), None, ends[0], ends[1]]);
        assert!(countdown.spares_daemons() && countdown.loss().is_none() && !countdown.has_cut_work_short());
    }

    #[test]
    fn p7_the_work_of_a_successful_command_is_reported_after_5_s_and_cut_short_after_an_hour() {
        let mut countdown = countdown(ms(15_000));
        countdown.on_exit(ms(0), Verdict::Success);
        let steps = [4999, 5000, 3_599_999].map(|now| countdown.on_time(ms(now), ms(13_000), || true));
        assert_eq!((steps, countdown.has_cut_work_short()), ([None, Some(Step::ReportLingering), None], false));
        assert_eq!(countdown.on_time(ms(3_600_000), ms(13_000), || true), Some(Step::Terminate(Cause::Leftovers)));
        assert!(countdown.has_cut_work_short() && countdown.spares_daemons());
    }

    #[test]
    fn p2_the_default_wait_is_5_s_after_a_failure_or_a_stop_signal() {
        let ends_at = |mut countdown: Countdown, end: u64| {
            let steps = [end - 1, end].map(|now| countdown.on_time(ms(now), ms(13_000), || true));
            assert_eq!(steps, [None, Some(Step::Terminate(Cause::Leftovers))]);
            countdown.has_cut_work_short()
        };
        let [mut failed, mut stopped_before, mut stopped_after] = [ms(15_000); 3].map(countdown);
        failed.on_exit(ms(1000), Verdict::Failure);
        assert!(!ends_at(failed, 6000));

        stopped_before.on_stop_signal(ms(0));
        stopped_before.on_exit(ms(60_000), Verdict::Success);
        assert!(ends_at(stopped_before, 65_000));

        stopped_after.on_exit(ms(0), Verdict::Success);
        stopped_after.on_stop_signal(ms(2000));
        stopped_after.on_stop_signal(ms(3000));
        assert!(ends_at(stopped_after, 7000));
    }
}
