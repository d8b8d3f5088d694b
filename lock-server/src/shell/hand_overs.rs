//! When a primary hands over on its own.
//!
//! - A majority of the clocks agree on a time that differs from its own. Its decisions already use their time, but its
//!   history and its certificate checks do not.
//! - Its `preferred-primaries` setting lists only other members, and one of them is keeping up.
//!
//! **Handovers cannot loop.** The successor of a member with a wrong clock belongs to that majority, and a preferred
//! member with a wrong clock is skipped. So is any member that reports a full disk, because it would hand over once its
//! log is full. Each successor therefore stays primary. To cope with inexact measurements, members that keep failing
//! and lists that differ, the pause doubles after each attempt by this process.

use std::time::Duration;

use lock_protocol::Condition;
use rsm::{ClockComparison, Handle, Identity, Kind, MemberId, Slot, SlotState};
use wire::Tls;

use crate::shell::options::preferred::PreferredPrimaries;
use crate::shell::probe::probe;

/// Timeout for fetching a possible successor's status, which takes four round trips, possibly to another region.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive checks that must call for a handover. Time daemons step the clocks of different hosts at
/// different moments, and a member can fail again right after it starts.
const CHECKS_MIN: u32 = 5;
/// Number of checks skipped after the first attempt.
const FIRST_PAUSE_CHECKS: u64 = 60;
/// After a pause and this many checks without a successor, the pause is reset to its initial length.
const PAUSE_RESET_CHECKS: u64 = 3600;

/// Runs until the task is dropped.
pub(crate) async fn hand_over_when_due(handle: Handle, preferred: PreferredPrimaries, tls: Option<Tls>) {
    let mut timer = Timer::default();
    loop {
        // A member is keeping up if it has everything that was committed one check earlier.
        let needed_op = handle.status().commit_op;
        tokio::time::sleep(CHECK_INTERVAL).await;
        let clocks = handle.compare_clocks();
        let by_clock = clocks.as_ref().and_then(|clocks| clocks.successor);
        let wanted =
            first_with_disk_space(candidates(&handle, &preferred, clocks.as_ref(), needed_op), tls.as_ref()).await;
        let Some(successor) = timer.on_check(wanted) else { continue };
        let reasons = match by_clock {
            Some(_) => clocks.iter().flat_map(ClockComparison::problems).collect(),
            None => vec![format!("the setting preferred-primaries is {preferred}")],
        };
        tracing::warn!(%successor, "handing over, because {}", reasons.join("; "));
        handle.hand_over(Some(successor));
    }
}

/// The members that this one should hand over to, best first. A member is keeping up if it has `needed_op`.
fn candidates(
    handle: &Handle,
    preferred: &PreferredPrimaries,
    clocks: Option<&ClockComparison>,
    needed_op: u64,
) -> Vec<Slot> {
    let status = handle.status();
    let Some(view) = &status.view else { return Vec::new() };

    // A primary hands over if its clock is wrong, or if it is not a preferred primary. The clock comparison only
    // suggests a successor if our own clock is wrong.
    let clock_successor = clocks.and_then(|clocks| clocks.successor);
    let is_unpreferred_primary = status.is_primary && status.serving && !preferred.contains(handle.member());

    let mut candidates = Vec::new();
    for slot in &view.slots {
        let member = slot.member;
        // If this member's clock is wrong, its successor need not be a preferred member.
        let is_better = clock_successor.is_some() || (is_unpreferred_primary && preferred.contains(member));
        let keeps_up = status.acknowledged.get(&member).is_some_and(|op| *op >= needed_op);
        // The comparison has already checked that its successor is an in-sync replica with a good clock.
        if Some(member) == clock_successor || (is_better && keeps_up && can_be_primary(slot, handle, clocks)) {
            candidates.push(slot.clone());
        }
    }

    // `false` sorts first, so preferred members come before the others, and `clock_successor` leads its group.
    candidates.sort_by_key(|slot| (!preferred.contains(slot.member), Some(slot.member) != clock_successor));
    candidates
}

/// Whether this member has the full state, is connected, and would not hand over again because of its own clock.
fn can_be_primary(slot: &Slot, handle: &Handle, clocks: Option<&ClockComparison>) -> bool {
    let Slot { member, incarnation, kind, state, .. } = *slot;
    kind == Kind::Replica
        && state == SlotState::InSync
        && handle.is_connected(Identity { member, incarnation })
        && !clocks.is_some_and(|clocks| clocks.differs(member))
}

/// The first member that does not report a full disk. It does not have to answer, because a wrong clock can prevent a
/// new TLS connection.
async fn first_with_disk_space(candidates: Vec<Slot>, tls: Option<&Tls>) -> Option<MemberId> {
    for slot in candidates {
        let report = async { probe(&slot.address.parse().ok()?, tls, PROBE_TIMEOUT).await };
        if !report.await.is_some_and(|(status, _)| Condition::DiskFull.is_reported_by(&status)) {
            return Some(slot.member);
        }
    }
    None
}

/// Decides when to hand over. It measures time in checks, so time during which the process is paused does not count.
#[derive(Default)]
struct Timer {
    /// Number of consecutive checks with a successor.
    checks_with_successor: u32,
    attempts: u32,
    /// Number of checks until the next attempt is allowed.
    checks_until_retry: u64,
    /// Number of consecutive checks without a successor since the pause ended.
    checks_without_successor: u64,
}

impl Timer {
    /// Takes the successor that a check found, if any, and returns it if the handover is due.
    fn on_check(&mut self, successor: Option<MemberId>) -> Option<MemberId> {
        self.checks_with_successor = if successor.is_some() { self.checks_with_successor.saturating_add(1) } else { 0 };
        self.checks_until_retry = self.checks_until_retry.saturating_sub(1);
        self.checks_without_successor =
            if successor.is_none() && self.checks_until_retry == 0 { self.checks_without_successor + 1 } else { 0 };
        if self.checks_without_successor >= PAUSE_RESET_CHECKS {
            self.attempts = 0;
        }

        let successor = successor?;
        if self.checks_with_successor < CHECKS_MIN || self.checks_until_retry > 0 {
            return None;
        }
        self.checks_until_retry = FIRST_PAUSE_CHECKS.saturating_mul(2_u64.saturating_pow(self.attempts));
        self.attempts += 1;
        Some(successor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempts(is_outvoted: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut timer = Timer::default();
        (1..=1000).filter(|check| timer.on_check(is_outvoted(*check).then_some(MemberId(2))).is_some()).collect()
    }

    #[test]
    fn a_brief_difference_causes_no_handover_and_a_lasting_one_backs_off() {
        assert_eq!(attempts(|check| !check.is_multiple_of(CHECKS_MIN)), [0; 0]);
        assert_eq!(attempts(|_| true), [5, 65, 185, 425, 905]);
        assert_eq!(
            attempts(|check| !check.is_multiple_of(10)),
            [5, 65, 185, 425, 905],
            "a right clock resets no pause"
        );
    }

    #[test]
    fn an_hour_without_a_successor_resets_the_backoff() {
        let mut timer = Timer::default();
        let successor = |check: u32| (!(200..4100).contains(&check)).then_some(MemberId(2));
        let attempts: Vec<_> = (1..4200).filter(|check| timer.on_check(successor(*check)).is_some()).collect();
        assert_eq!(attempts, [5, 65, 185, 4104, 4164]);
    }

    #[test]
    fn two_members_that_prefer_each_other_hand_over_less_and_less_often() {
        let mut members = [Timer::default(), Timer::default()];
        let mut primary = 0;
        let mut hand_overs = 0;
        for _ in 0..30 * 24 * 3600 {
            let wishes = [0, 1].map(|id| members[id].on_check((id == primary).then_some(MemberId(9))));
            if wishes[primary].is_some() {
                primary = 1 - primary;
                hand_overs += 1;
            }
        }
        assert_eq!(hand_overs, 32, "in a month");
    }
}
