//! The functions from `rules.rs`, with injected bugs that a test can switch on. With no bug enabled, each one calls the
//! real rule.

use std::collections::BTreeMap;

use super::rules;
pub(super) use super::rules::{highest_report, reached_by};
use crate::core::log::Log;
use crate::mutant::{self, Mutant};
use crate::{MemberId, SlotState, View, Viewstamp};

/// Replaces the check in `assertions.rs`. The replica's assertions would catch these bugs before any other checker
/// could, so they ignore them unless the test has called [`mutant::assert_injected_bugs`].
#[track_caller]
pub(super) fn require(holds: bool, rule: &str) {
    assert!(holds || mutant::hides_assertions(), "{rule}");
}

/// The last committed viewstamp. Under the real rule (S3), in-sync members that form a majority have acknowledged it,
/// and it is not below the `barrier`, the view's first entry. Each injected bug drops one of these conditions.
pub(super) fn committed(
    view: &View,
    barrier: Viewstamp,
    acknowledged: impl Fn(MemberId) -> Viewstamp,
) -> Option<Viewstamp> {
    let barrier = if mutant::is(Mutant::NoBarrier) { Viewstamp::default() } else { barrier };
    let reached = if mutant::is(Mutant::SyncingCounts) {
        reached_with(SlotState::Syncing, view, acknowledged)
    } else if mutant::is(Mutant::LearnerCounts) {
        reached_with(SlotState::Learner, view, acknowledged)
    } else if mutant::is(Mutant::ExecutesAlone) {
        Some(acknowledged(view.primary))
    } else {
        return rules::committed(view, barrier, acknowledged);
    };
    reached.filter(|viewstamp| *viewstamp >= barrier)
}

/// The last viewstamp that a majority has acknowledged, if members in the state `also_counts` count as in sync.
fn reached_with(
    also_counts: SlotState,
    view: &View,
    acknowledged: impl Fn(MemberId) -> Viewstamp,
) -> Option<Viewstamp> {
    let counted = view.slots.iter().filter(|slot| slot.state == SlotState::InSync || slot.state == also_counts);
    reached_by(view.majority(), counted.map(|slot| acknowledged(slot.member)))
}

pub(super) fn chosen_log(
    view: &View,
    reports: &BTreeMap<MemberId, Viewstamp>,
    own: Viewstamp,
) -> Option<(MemberId, Viewstamp)> {
    if mutant::is(Mutant::OwnLogOnly) {
        return Some((view.primary, own));
    }
    if reports.len() >= view.majority() && mutant::is(Mutant::LongestLog) {
        return reports.iter().max_by_key(|(_, last)| last.op).map(|(member, last)| (*member, *last));
    }
    if reports.len() >= view.majority() && mutant::is(Mutant::WitnessLogAlone) {
        return highest_report(reports.iter());
    }
    rules::chosen_log(view, reports, own)
}

pub(super) fn acknowledgeable(verified: Viewstamp, held: Viewstamp) -> Viewstamp {
    if mutant::is(Mutant::AcksUnverified) {
        return held;
    }
    if mutant::is(Mutant::AcksBeforeDurable) {
        return verified;
    }
    rules::acknowledgeable(verified, held)
}

pub(super) fn held(log: &Log, durable: Viewstamp, mirrored: Option<Viewstamp>) -> Viewstamp {
    let mirrored = if mutant::is(Mutant::RingUnguarded) { None } else { mirrored };
    rules::held(log, durable, mirrored)
}

pub(super) fn releasable(
    view: &View,
    barrier: Viewstamp,
    commit: Viewstamp,
    acknowledged: impl Fn(MemberId) -> Viewstamp,
) -> Option<Viewstamp> {
    if mutant::is(Mutant::WitnessDropsEarly) {
        return Some(commit);
    }
    rules::releasable(view, barrier, commit, acknowledged)
}
