//! Decides when a command is paused, continued or ended.
//!
//! With an outage grace, the command gets no SIGTERM for its lease, and is paused shortly before it would get
//! SIGKILL. **No process of the command runs after the lease has ended** (L22):
//!
//! - After each look with at most [`KILL_MARGIN`] left, the command is paused or killed.
//! - Only a renewal ends a pause without SIGKILL. It proves that the grant has never ended (C14).
//! - [`Countdown::may_run`] guards every SIGCONT.
//! - A command that cannot be paused ends as without an outage grace.

use std::time::Duration;

use super::schedule::{KILL_MARGIN, RENEWALS_PER_LEASE, Schedule};

/// Longest pause after `lockctl` has got SIGTERM. It covers a failover.
const PAUSE_AFTER_SIGTERM: Duration = Duration::from_secs(5);
/// Time after which a process that got SIGKILL should have ended, however much memory it used.
pub(crate) const DYING_MAX: Duration = Duration::from_secs(5);
/// Longest time between two looks at the deadline, so that `lockctl` notices soon that the machine
/// was suspended.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two looks at the deadline.
const LOOK_MIN: Duration = Duration::from_millis(5);
/// Time between two looks during a pause.
const LOOK_PAUSED: Duration = Duration::from_millis(200);

/// What to do to the command's process group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send SIGTERM.
    Terminate,
    /// Send SIGKILL.
    Kill,
    /// Send SIGSTOP.
    Pause,
    /// Send SIGCONT.
    Continue,
}

/// The last step that was taken. Only a pause is ever taken back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Running,
    Paused { at: Duration },
    Terminated { at: Duration },
    Killed,
}

/// Decides when to take which step to end a command. Times count from the start of the command.
#[derive(Debug)]
pub(crate) struct Countdown {
    schedule: Schedule,
    stage: Stage,
    is_held_too_long: bool,
    /// Time of the first SIGTERM to `lockctl`.
    sigterm_at: Option<Duration>,
    is_cut_short: bool,
}

impl Countdown {
    pub(crate) fn new(schedule: Schedule) -> Self {
        Countdown { schedule, stage: Stage::Running, is_held_too_long: false, sigterm_at: None, is_cut_short: false }
    }

    /// Returns the step that is due, if any. `valid_for` is the time for which the lock is
    /// certainly still held. `can_pause` returns whether all processes of the command take signals.
    pub(crate) fn on_time(
        &mut self,
        now: Duration,
        valid_for: Duration,
        can_pause: impl FnOnce() -> bool,
    ) -> Option<Step> {
        let is_held_too_long = now >= self.schedule.max_hold;
        match self.stage {
            Stage::Paused { .. } if is_held_too_long => {
                self.is_held_too_long = true;
                return self.kill();
            }
            // With less, the next pause could come before the next renewal.
            Stage::Paused { .. } if self.until_pause(valid_for) > self.schedule.lease / RENEWALS_PER_LEASE => {
                return Some(self.enter(Stage::Running, Step::Continue));
            }
            Stage::Paused { at } => {
                self.is_cut_short = self.sigterm_at.is_some_and(|sigterm| now >= sigterm.max(at) + PAUSE_AFTER_SIGTERM);
                return if self.is_cut_short { self.kill() } else { None };
            }
            Stage::Running if self.schedule.pauses && !is_held_too_long => {
                let is_due = self.until_pause(valid_for).is_zero();
                // Without time for SIGTERM, the search of `can_pause` would only delay the pause.
                if !is_due && !self.until_term(now, valid_for).is_zero() || valid_for <= KILL_MARGIN || can_pause() {
                    return is_due.then(|| self.enter(Stage::Paused { at: now }, Step::Pause));
                }
            }
            _ => {}
        }
        if self.until_kill(now, valid_for).is_zero() {
            return self.kill();
        }
        if self.until_term(now, valid_for).is_zero() && self.stage == Stage::Running {
            self.is_held_too_long = is_held_too_long;
            return Some(self.enter(Stage::Terminated { at: now }, Step::Terminate));
        }
        None
    }

    fn enter(&mut self, stage: Stage, step: Step) -> Step {
        self.stage = stage;
        step
    }

    /// Time until a pause is due, if no renewal comes.
    fn until_pause(&self, valid_for: Duration) -> Duration {
        valid_for.saturating_sub(KILL_MARGIN + self.schedule.pausing())
    }

    /// Time until SIGTERM is due, if no renewal comes.
    fn until_term(&self, now: Duration, valid_for: Duration) -> Duration {
        valid_for.saturating_sub(KILL_MARGIN + self.schedule.grace).min(self.schedule.max_hold.saturating_sub(now))
    }

    /// Time until SIGKILL is due, if no renewal comes.
    fn until_kill(&self, now: Duration, valid_for: Duration) -> Duration {
        let by_lease = valid_for.saturating_sub(KILL_MARGIN);
        match self.stage {
            Stage::Terminated { at } => by_lease.min(self.schedule.grace.saturating_sub(now.saturating_sub(at))),
            Stage::Running | Stage::Paused { .. } | Stage::Killed => by_lease,
        }
    }

    /// `lockctl` has got SIGTERM, so its caller does not wait for the outage grace.
    pub(crate) fn on_sigterm(&mut self, now: Duration) {
        self.sigterm_at.get_or_insert(now);
    }

    /// A process cannot be paused. It gets SIGTERM if there is time, because only its wrapper can pass that on.
    pub(crate) fn on_pause_failed(&mut self, now: Duration, valid_for: Duration) -> Option<Step> {
        match valid_for > KILL_MARGIN {
            true => Some(self.enter(Stage::Terminated { at: now }, Step::Terminate)),
            false => self.kill(),
        }
    }

    /// The lock is lost. The command gets SIGKILL immediately, because there is no time for a grace.
    pub(crate) fn on_lost(&mut self) -> Option<Step> {
        self.kill()
    }

    fn kill(&mut self) -> Option<Step> {
        (self.stage != Stage::Killed).then(|| self.enter(Stage::Killed, Step::Kill))
    }

    /// Time until the next call of [`Countdown::on_time`].
    pub(crate) fn look_again(&self, now: Duration, valid_for: Duration) -> Duration {
        let next = match self.stage {
            Stage::Running if self.schedule.pauses => {
                let steps =
                    [self.until_pause(valid_for), self.until_term(now, valid_for), self.until_kill(now, valid_for)];
                let next = steps.into_iter().filter(|until| !until.is_zero()).min().unwrap_or_default();
                next.min(self.schedule.max_hold.saturating_sub(now))
            }
            Stage::Running => self.until_term(now, valid_for),
            Stage::Paused { .. } => LOOK_PAUSED,
            Stage::Terminated { .. } => self.until_kill(now, valid_for),
            Stage::Killed => LOOK_MAX,
        };
        next.clamp(LOOK_MIN, LOOK_MAX)
    }

    /// Whether a step was taken to end the command because of its lock.
    pub(crate) fn has_begun(&self) -> bool {
        !matches!(self.stage, Stage::Running | Stage::Paused { .. })
    }

    /// Whether the command waits for a renewal.
    pub(crate) fn is_paused(&self) -> bool {
        matches!(self.stage, Stage::Paused { .. })
    }

    /// Whether a stopped process of the command may be continued.
    pub(crate) fn may_run(&self, valid_for: Duration) -> bool {
        matches!(self.stage, Stage::Running | Stage::Terminated { .. }) && valid_for > KILL_MARGIN
    }

    /// Whether the maximum hold was the reason for the first step.
    pub(crate) fn is_held_too_long(&self) -> bool {
        self.is_held_too_long
    }

    /// Whether SIGTERM to `lockctl` has ended a pause with SIGKILL.
    pub(crate) fn is_cut_short(&self) -> bool {
        self.is_cut_short
    }

    /// Whether SIGKILL, the last step, was taken.
    pub(crate) fn is_over(&self) -> bool {
        self.stage == Stage::Killed
    }
}

/// What to do about processes that live on after SIGKILL. They run as another user or hang in the
/// kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SurvivorStep {
    /// Report them once and keep the lock: they may still use what it protects.
    Report,
    /// Stop waiting for them. The lock is lost, so it cannot be kept for them.
    GiveUp,
}

/// Decides about processes that live on after SIGKILL.
#[derive(Debug, Default)]
pub(crate) struct Survivors {
    is_reported: bool,
}

impl Survivors {
    /// Returns what to do, if anything. `since_kill` is the time since SIGKILL. `valid_for` is the
    /// time for which the lock is certainly still held.
    pub(crate) fn on_time(&mut self, since_kill: Duration, valid_for: Duration) -> Option<SurvivorStep> {
        if since_kill < DYING_MAX {
            return None;
        }
        if valid_for.is_zero() {
            return Some(SurvivorStep::GiveUp);
        }
        (!std::mem::replace(&mut self.is_reported, true)).then_some(SurvivorStep::Report)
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
    fn l22_term_comes_a_grace_before_the_kill_and_the_kill_before_the_deadline() {
        let (mut countdown, now) = (countdown(ms(15_000)), ms(7));
        assert_eq!(countdown.on_time(now, ms(13_500), || true), None);
        assert_eq!(countdown.on_time(now, ms(3251), || true), None);
        assert_eq!(countdown.look_again(now, ms(3251)), LOOK_MIN);
        assert_eq!(countdown.on_time(now, ms(3250), || true), Some(Step::Terminate));
        assert_eq!(countdown.on_time(now, ms(2000), || true), None, "once");
        assert_eq!(countdown.look_again(now, ms(1000)), ms(750));
        assert_eq!(countdown.on_time(now, ms(251), || true), None);
        assert_eq!(countdown.on_time(now, ms(250), || true), Some(Step::Kill));
        assert_eq!(countdown.on_time(now, ms(0), || true), None, "once");
    }

    #[test]
    fn the_maximum_hold_ends_a_command_whose_lease_is_renewed() {
        let schedule = Schedule::new(ms(15_000), None).expect("long enough");
        let (mut countdown, valid_for) = (Countdown::new(schedule.with_max_hold(Some(ms(500)))), ms(13_000));
        assert_eq!(countdown.look_again(ms(400), valid_for), ms(100));
        let steps = [499, 500, 3499, 3500].map(|now| countdown.on_time(ms(now), valid_for, || true));
        assert_eq!(steps, [None, Some(Step::Terminate), None, Some(Step::Kill)]);
        assert!(countdown.is_held_too_long());
    }

    #[test]
    fn a_deadline_that_passed_unnoticed_kills_without_a_grace() {
        let (mut countdown, now) = (countdown(ms(15_000)), ms(7));
        assert_eq!(countdown.on_time(now, Duration::ZERO, || true), Some(Step::Kill));
        assert!(countdown.has_begun() && countdown.is_over());
    }

    #[test]
    fn a_renewal_after_the_term_does_not_take_it_back() {
        let (mut countdown, now) = (countdown(ms(15_000)), ms(7));
        assert_eq!(countdown.on_time(now, ms(3000), || true), Some(Step::Terminate));
        assert_eq!(countdown.on_time(now, ms(13_000), || true), None);
        assert!(countdown.has_begun());
        assert_eq!(countdown.on_lost(), Some(Step::Kill));
        assert_eq!(countdown.on_lost(), None);
    }

    #[test]
    fn a_renewal_after_the_term_does_not_extend_the_grace() {
        let (mut countdown, now) = (countdown(ms(15_000)), ms(7));
        assert_eq!(countdown.on_time(now, ms(3250), || true), Some(Step::Terminate));
        assert_eq!(countdown.on_time(now + ms(2900), ms(13_000), || true), None);
        assert_eq!(countdown.look_again(now + ms(2900), ms(13_000)), ms(100));
        assert_eq!(countdown.on_time(now + ms(3000), ms(13_000), || true), Some(Step::Kill));
    }

    fn pausing(max_hold: Option<Duration>) -> Countdown {
        Countdown::new(Schedule::new(ms(15_000), None).expect("long enough").with_pause(true).with_max_hold(max_hold))
    }

    #[test]
    fn c14_a_pause_replaces_both_signals_and_ends_with_a_renewal() {
        let (mut countdown, now) = (pausing(None), ms(7));
        assert_eq!(countdown.look_again(now, ms(2000)), ms(750));
        let steps = [3250, 1251, 1250, 0, 4250, 4251, 0].map(|left| countdown.on_time(now, ms(left), || true));
        assert_eq!(steps, [None, None, Some(Step::Pause), None, None, Some(Step::Continue), Some(Step::Pause)]);
        assert!(!countdown.has_begun() && !countdown.may_run(ms(13_000)));
        assert_eq!(countdown.on_lost(), Some(Step::Kill));
    }

    #[test]
    fn a_command_that_cannot_be_paused_ends_as_without_an_outage_grace() {
        let mut countdown = pausing(None);
        let steps = [3251, 3250, 250].map(|left| countdown.on_time(ms(7), ms(left), || false));
        assert_eq!(steps, [None, Some(Step::Terminate), Some(Step::Kill)]);
        for (left, step) in [(251, Step::Terminate), (250, Step::Kill)] {
            let mut countdown = pausing(None);
            assert_eq!(countdown.on_time(ms(7), ms(1250), || true), Some(Step::Pause));
            assert_eq!(countdown.on_pause_failed(ms(7), ms(left)), Some(step));
        }
    }

    #[test]
    fn sigterm_before_or_in_a_pause_cuts_it_short() {
        for (sigterm, end) in [(0, 15_000), (12_000, 17_000)] {
            let mut countdown = pausing(None);
            countdown.on_sigterm(ms(sigterm));
            countdown.on_sigterm(ms(14_000));
            let steps = [10_000, end - 1, end].map(|now| countdown.on_time(ms(now), ms(0), || true));
            assert_eq!((steps, countdown.is_cut_short()), ([Some(Step::Pause), None, Some(Step::Kill)], true));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn l22_no_command_runs_near_the_deadline_or_after_a_loss(
            looks in prop::collection::vec((prop::sample::select(vec![0, 250, 251, 1250, 1251, 3250, 13_000]), 0..20), 0..30),
        ) {
            let (mut countdown, mut runs, mut is_dead) = (pausing(Some(ms(20_000))), true, false);
            for (second, (left, dice)) in (0..).zip(looks) {
                let (now, is_lost) = (ms(second * 1000), dice == 0);
                let step = if is_lost { countdown.on_lost() } else { countdown.on_time(now, ms(left), || dice > 1) };
                prop_assert!(!is_dead || step.is_none());
                // SIGTERM comes with SIGCONT.
                prop_assert!(runs || step != Some(Step::Terminate));
                runs = step.map_or(runs, |step| matches!(step, Step::Terminate | Step::Continue));
                is_dead |= step == Some(Step::Kill);
                prop_assert_eq!(runs, countdown.may_run(ms(left)));
                prop_assert!(!runs || ms(left) > KILL_MARGIN);
                prop_assert!(is_dead || !is_lost && (runs || second < 20));
            }
        }
    }

    #[test]
    fn survivors_of_sigkill_are_reported_once_and_given_up_only_when_the_lock_is_lost() {
        let mut survivors = Survivors::default();
        assert_eq!(survivors.on_time(DYING_MAX - ms(1), ms(0)), None);
        assert_eq!(survivors.on_time(DYING_MAX, ms(1)), Some(SurvivorStep::Report));
        assert_eq!(survivors.on_time(ms(3_600_000), ms(1)), None);
        assert_eq!(survivors.on_time(ms(3_600_000), ms(0)), Some(SurvivorStep::GiveUp));
    }

    #[test]
    fn the_deadline_is_checked_at_least_once_a_second() {
        assert_eq!(countdown(ms(3_600_000)).look_again(ms(7), ms(3_000_000)), LOOK_MAX);
    }
}
