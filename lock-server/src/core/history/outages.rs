//! Detects periods without an active primary.
//!
//! Each replica remembers when it last saw the cluster active. A member that becomes the active primary after a long
//! gap reports that gap as an outage, so each outage is reported exactly once, even if all members were down.
//!
//! # Invariants
//!
//! - A backup reports nothing, because it cannot distinguish an outage from its own absence.
//! - Service time that passed without this member is not part of an outage.
//! - A member that was paused does not trust its role until it has had time to learn of a new view.
//! - Durations come from a monotonic clock. Wall-clock time is only used for the gap between two processes.

use lock_protocol::history::{Impact, Outage};
use serde::{Deserialize, Serialize};

use super::{Moment, ObservedRole};

/// Minimum length of an outage. In a quiet cluster a failover takes less than this, even from a hung primary.
const OUTAGE_MIN_MS: u64 = 1000;
/// How long after a pause a member's role may be out of date. A primary notices the loss of its majority in half this
/// time.
const STALE_ROLE_MS: i64 = 1000;
/// Share of its lease that `lockctl run` is sure to survive, before subtracting its kill margin. A library survives
/// 65%.
const SURVIVABLE_LEASE_PERCENT: u64 = 45;
/// The kill margin of `lockctl run`, plus the time for which a primary without a majority still appears active.
const MARGIN_MS: u64 = 250 + 500;

/// A simultaneous reading of two clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) monotonic_ms: i64,
    /// Wall-clock time, since 1970.
    pub(crate) real_ms: u64,
}

/// What the detector needs to know about the machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) moment: Moment,
    pub(crate) shortest_lease_ms: Option<u64>,
    /// Op that opened the oldest session. Service time has been running since then.
    pub(crate) oldest_session_op: Option<u64>,
    /// Maximum service time that one tick adds. A tick can span an outage.
    pub(crate) tick_cap_ms: u64,
}

/// When a member last saw the cluster active. Members persist this, so the fields must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastActive {
    real_ms: u64,
    op: u64,
    service_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Clocks,
    progress: Progress,
}

#[derive(Debug)]
pub(crate) struct OutageDetector {
    /// The last sample in which the cluster was active.
    last_active: Option<Sample>,
    /// Monotonic time until which this member distrusts its role after a pause.
    doubt_until_ms: Option<i64>,
    /// While the role is in doubt, the sample since which the cluster has appeared active again.
    resumed: Option<Sample>,
    /// Monotonic time of the last sample. `None` before the first one.
    last_sample_ms: Option<i64>,
}

impl OutageDetector {
    /// `stored` is the last result of [`OutageDetector::last_active`] in the previous process.
    pub(crate) fn new(stored: Option<LastActive>, now: Clocks) -> Self {
        let served = stored.map(|LastActive { real_ms, op, service_us }| {
            let monotonic_ms = now.monotonic_ms.saturating_sub_unsigned(now.real_ms.saturating_sub(real_ms));
            let moment = Moment { op, service_us };
            let progress = Progress { moment, shortest_lease_ms: None, oldest_session_op: None, tick_cap_ms: 0 };
            Sample { at: Clocks { monotonic_ms, real_ms }, progress }
        });
        OutageDetector { last_active: served, doubt_until_ms: None, resumed: None, last_sample_ms: None }
    }

    pub(crate) fn last_active(&self) -> Option<LastActive> {
        let Sample { at, progress: Progress { moment, .. } } = self.last_active?;
        Some(LastActive { real_ms: at.real_ms, op: moment.op, service_us: moment.service_us })
    }

    /// Called when this member becomes the active primary. It has not executed any new op yet, so the sessions are
    /// those that were open during the outage.
    pub(crate) fn begin_serving(&mut self, progress: Progress, at: Clocks) -> Option<Outage> {
        self.doubt_until_ms = None;
        self.resumed = None;
        self.last_sample_ms = Some(at.monotonic_ms);
        let now = Sample { at, progress };
        outage_between(self.last_active.replace(now)?, now, progress, 1)
    }

    /// Called several times a second. Returns an outage if this member remained the primary throughout it.
    pub(crate) fn sample(&mut self, role: ObservedRole, progress: Progress, at: Clocks) -> Option<Outage> {
        let now = Sample { at, progress };
        let previous_ms = self.last_sample_ms.replace(at.monotonic_ms);
        if previous_ms.is_some_and(|previous_ms| at.monotonic_ms.abs_diff(previous_ms) >= OUTAGE_MIN_MS) {
            self.doubt_until_ms = Some(at.monotonic_ms + STALE_ROLE_MS);
            self.resumed = None;
        }
        if role == ObservedRole::Behind {
            self.resumed = None;
            return None;
        }
        if self.doubt_until_ms.is_some_and(|until_ms| at.monotonic_ms < until_ms) {
            self.resumed.get_or_insert(now);
            return None;
        }
        let end = self.resumed.take().unwrap_or(now);
        let before = self.last_active.replace(now)?;
        if role != ObservedRole::Primary {
            return None;
        }
        // Use the sessions from before the outage, because clients may have ended theirs in the first ops after it. Two
        // ticks can span the outage: one that was waiting to commit, and the overdue one after it.
        outage_between(before, end, before.progress, 2)
    }
}

/// The outage between two samples in which the cluster was active. `sessions` describes the sessions at the time. If
/// more service time passed than `spanning_ticks` can account for, the cluster was active in between.
fn outage_between(before: Sample, after: Sample, sessions: Progress, spanning_ticks: u64) -> Option<Outage> {
    let elapsed_ms = after.at.monotonic_ms.abs_diff(before.at.monotonic_ms);
    let service_ms = after.progress.moment.service_us.saturating_sub(before.progress.moment.service_us) / 1000;

    // Time in which the cluster was active without this member is not part of the outage.
    let have_others_served = service_ms > spanning_ticks * sessions.tick_cap_ms;
    let duration_ms = if have_others_served { elapsed_ms.saturating_sub(service_ms) } else { elapsed_ms };
    if duration_ms < OUTAGE_MIN_MS {
        return None;
    }

    Some(Outage {
        start_ms: after.at.real_ms.saturating_sub(duration_ms),
        end_ms: after.at.real_ms,
        // Other members may have been active without any sessions, and so without advancing service time.
        start_estimated: sessions.oldest_session_op.is_none_or(|op| op > before.progress.moment.op),
        shortest_lease_ms: sessions.shortest_lease_ms,
        impact: impact(duration_ms, sessions.shortest_lease_ms),
    })
}

/// The impact of an outage of this length on the session with the shortest lease.
fn impact(duration_ms: u64, shortest_lease_ms: Option<u64>) -> Impact {
    let Some(lease_ms) = shortest_lease_ms else { return Impact::NoSessions };
    if duration_ms > lease_ms {
        Impact::LeaseExceeded
    } else if duration_ms + MARGIN_MS > lease_ms * SURVIVABLE_LEASE_PERCENT / 100 {
        Impact::LeaseAtRisk
    } else {
        Impact::Harmless
    }
}

#[cfg(test)]
mod tests {
    use super::ObservedRole::{Backup, Behind, Primary};
    use super::*;

    /// A member whose clocks start at 0.
    struct Member {
        detector: OutageDetector,
        now: Clocks,
        progress: Progress,
        outages: Vec<Outage>,
    }

    impl Member {
        /// A member that has had this role for 10 s. The cluster has either one session with the default lease, or
        /// none.
        fn new(role: ObservedRole, has_session: bool) -> Member {
            let now = Clocks { monotonic_ms: 0, real_ms: 0 };
            let progress = Progress {
                moment: Moment { op: 1, service_us: 0 },
                shortest_lease_ms: has_session.then_some(15_000),
                oldest_session_op: has_session.then_some(1),
                tick_cap_ms: 1500,
            };
            let mut member = Member { detector: OutageDetector::new(None, now), now, progress, outages: Vec::new() };
            member.run(role, 10_000);
            member
        }

        fn pause(&mut self, ms: u64) {
            self.now.monotonic_ms += ms.cast_signed();
            self.now.real_ms += ms;
        }

        fn tick(&mut self, ms: u64) {
            self.progress.moment.service_us += self.progress.oldest_session_op.map_or(0, |_| ms * 1000);
        }

        fn run(&mut self, role: ObservedRole, ms: u64) {
            for _ in 0..ms / 100 {
                self.pause(100);
                self.tick(if role == Behind { 0 } else { 100 });
                self.outages.extend(self.detector.sample(role, self.progress, self.now));
            }
        }

        fn restart(&mut self, after_ms: u64) {
            self.now = Clocks { monotonic_ms: 0, real_ms: self.now.real_ms + after_ms };
            self.detector = OutageDetector::new(self.detector.last_active(), self.now);
        }

        /// Becomes the active primary, and returns the start and end of every outage.
        fn take_over(&mut self) -> Vec<(u64, u64)> {
            self.outages.extend(self.detector.begin_serving(self.progress, self.now));
            self.run(Primary, 5000);
            self.outages.iter().map(|outage| (outage.start_ms, outage.end_ms)).collect()
        }
    }

    #[test]
    fn the_next_primary_reports_an_outage_once_whether_it_ran_was_paused_or_was_killed() {
        let faults: [fn(&mut Member); 3] = [
            |member| member.run(Behind, 20_000),
            |member| member.restart(20_000),
            |member| {
                member.pause(19_700);
                // It reads a heartbeat that arrived before the pause.
                member.run(Backup, 300);
            },
        ];
        for (fault, has_session) in faults.into_iter().flat_map(|fault| [(fault, true), (fault, false)]) {
            let mut member = Member::new(Backup, has_session);
            fault(&mut member);
            assert_eq!(member.take_over(), [(10_000, 30_000)]);
            assert_eq!(member.outages[0].start_estimated, !has_session);
        }
    }

    #[test]
    fn a_member_that_is_still_primary_after_a_pause_reports_the_leases_from_before_it() {
        let mut member = Member::new(Primary, true);
        member.pause(19_900);
        member.progress.shortest_lease_ms = None;
        member.run(Primary, 3000);
        assert_eq!(member.take_over(), [(10_000, 30_000)]);
        assert_eq!(member.outages[0].impact, Impact::LeaseExceeded);
    }

    #[test]
    fn a_primary_reports_its_own_pause_and_its_wait_for_silent_backups_as_one_outage() {
        for paused_ms in [0, 1_500, 2_500] {
            let mut member = Member::new(Primary, true);
            member.pause(paused_ms);
            member.run(Behind, 2_900 - paused_ms);
            member.tick(2_250);
            member.run(Primary, 1_000);
            assert_eq!(member.take_over(), [(10_000, 13_000)]);
        }
    }

    #[test]
    fn a_failover_a_clock_jump_or_one_absent_member_is_not_an_outage() {
        let events: [fn(&mut Member); 5] = [
            |member| member.run(Behind, 600),
            |member| member.now.real_ms += 3_600_000,
            |member| member.now.real_ms -= 9000,
            |member| {
                member.restart(20_000);
                member.run(Backup, 100);
            },
            |member| {
                member.pause(20_000);
                // It has not learned yet that another member is the primary.
                member.run(Primary, 500);
                member.run(Backup, 1000);
            },
        ];
        for (event, has_session) in events.into_iter().flat_map(|event| [(event, true), (event, false)]) {
            let mut member = Member::new(Primary, has_session);
            event(&mut member);
            assert_eq!(member.take_over(), []);
        }
    }

    #[test]
    fn time_during_which_other_members_were_serving_is_not_an_outage() {
        for (served_ms, outages) in [(60_000, &[][..]), (55_000, &[(65_000, 70_000)])] {
            let mut member = Member::new(Backup, true);
            member.restart(60_000);
            member.tick(served_ms);
            assert_eq!(member.take_over(), outages);
        }
    }

    #[test]
    fn an_outage_is_harmless_only_if_lockctl_run_is_sure_to_survive_it() {
        for (ms, impact) in [(6000, Impact::Harmless), (6100, Impact::LeaseAtRisk), (15_100, Impact::LeaseExceeded)] {
            let mut member = Member::new(Primary, true);
            member.run(Behind, ms);
            member.take_over();
            assert_eq!(member.outages[0].impact, impact);
        }
    }
}
