//! The central rules of replication as pure functions: what is committed, which log a view starts
//! from, what a member may acknowledge, and what a witness may drop. The list of all rules is in
//! the crate's documentation.
//!
//! Each function decides based on its arguments alone. The other files in this directory gather those arguments and act
//! on the result.

use std::collections::BTreeMap;

use crate::core::log::Log;
use crate::{Kind, MemberId, SlotState, View, Viewstamp};

/// The highest value that at least `quorum` of the given values reach. `None` if there are fewer
/// values than that.
pub(super) fn reached_by<T: Ord>(quorum: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.into_iter().nth(quorum - 1)
}

/// S3: the last committed viewstamp of the log.
///
/// An entry is committed when a majority of all voters hold it. Only in-sync members count, and only
/// with what they acknowledged in this view. Nothing is committed before the view's barrier is.
pub(super) fn committed(
    view: &View,
    barrier: Viewstamp,
    acknowledged: impl Fn(MemberId) -> Viewstamp,
) -> Option<Viewstamp> {
    let held = view.in_sync().map(|slot| acknowledged(slot.member));
    reached_by(view.majority(), held).filter(|viewstamp| *viewstamp >= barrier)
}

/// S4: the log from which a view starts: the member that holds it and its last viewstamp.
///
/// `reports` holds the last viewstamp of each in-sync member that has entered the view, and `own` is the new primary's
/// last viewstamp. Returns `None` until a majority has reported.
pub(super) fn chosen_log(
    view: &View,
    reports: &BTreeMap<MemberId, Viewstamp>,
    own: Viewstamp,
) -> Option<(MemberId, Viewstamp)> {
    if reports.len() < view.majority() {
        return None;
    }
    let is_replica = |member: MemberId| view.slot(member).is_some_and(|slot| slot.kind == Kind::Replica);
    let (best, last) = highest_report(reports.iter())?;
    if is_replica(best) {
        return Some((best, last));
    }
    // S13: the witness may have dropped entries that the new primary lacks. The best replica has them, so its log is
    // fetched first, and the choice is then made again.
    let best_replica = highest_report(reports.iter().filter(|(member, _)| is_replica(**member)));
    if let Some((replica, replica_last)) = best_replica
        && replica_last > own
    {
        return Some((replica, replica_last));
    }
    Some((best, last))
}

/// The report with the highest viewstamp.
pub(super) fn highest_report<'a>(
    reports: impl Iterator<Item = (&'a MemberId, &'a Viewstamp)>,
) -> Option<(MemberId, Viewstamp)> {
    reports.max_by_key(|(_, last)| **last).map(|(member, last)| (*member, *last))
}

/// S3: the highest viewstamp that a member may acknowledge. It stores its log up to `held`, and that log matches the
/// primary's up to `verified`.
pub(super) fn acknowledgeable(verified: Viewstamp, held: Viewstamp) -> Viewstamp {
    verified.min(held)
}

/// S14: the last viewstamp that a member may claim to hold. Its own log is durable up to there, and in `ring` mode, its
/// mirror must hold that much too. `mirrored` is the end of the mirror's copy.
pub(super) fn held(log: &Log, durable: Viewstamp, mirrored: Option<Viewstamp>) -> Viewstamp {
    match mirrored {
        Some(upto) if upto < durable => log.floor(upto).unwrap_or_default(),
        _ => durable,
    }
}

/// S13: the last viewstamp up to which a witness may drop its log. Enough replicas hold the log up to
/// there, so every majority includes one of them.
///
/// Returns `None` while a voting replica is not in sync, because its store was lost and the new store may need the
/// witness's log.
pub(super) fn releasable(
    view: &View,
    barrier: Viewstamp,
    commit: Viewstamp,
    acknowledged: impl Fn(MemberId) -> Viewstamp,
) -> Option<Viewstamp> {
    let replicas = || view.voters().filter(|slot| slot.kind == Kind::Replica);
    if replicas().any(|slot| slot.state != SlotState::InSync) {
        return None;
    }
    let held = reached_by(view.majority(), replicas().map(|slot| acknowledged(slot.member)))?;
    (held >= barrier).then(|| held.min(commit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Incarnation, Slot};

    const BARRIER: Viewstamp = Viewstamp { view: 3, op: 10 };

    fn at(op: u64) -> Viewstamp {
        Viewstamp { view: 3, op }
    }

    fn view(members: &[(Kind, SlotState)]) -> View {
        let slots = (1..).zip(members).map(|(id, (kind, state))| Slot {
            member: MemberId(id),
            incarnation: Incarnation(id.into()),
            address: String::new(),
            kind: *kind,
            state: *state,
        });
        View { number: 3, parent: 0, cluster: ClusterId(1), primary: MemberId(1), slots: slots.collect() }
    }

    fn acknowledged(viewstamps: &[u64]) -> impl Fn(MemberId) -> Viewstamp {
        |member| at(viewstamps[member.0 as usize - 1])
    }

    use Kind::{Replica, Witness};
    use SlotState::{InSync, Learner, Syncing};

    #[test]
    fn s3_an_entry_is_committed_when_in_sync_members_that_are_a_majority_of_all_acknowledged_it() {
        let three = view(&[(Replica, InSync); 3]);
        assert_eq!(committed(&three, BARRIER, acknowledged(&[14, 11, 12])), Some(at(12)));
        let syncing = view(&[(Replica, InSync), (Replica, InSync), (Replica, Syncing)]);
        assert_eq!(committed(&syncing, BARRIER, acknowledged(&[14, 11, 12])), Some(at(11)));
        let five = [InSync, InSync, InSync, Syncing, Syncing].map(|state| (Replica, state));
        assert_eq!(
            committed(&view(&five), BARRIER, acknowledged(&[14, 13, 12, 14, 14])),
            Some(at(12)),
            "three of five"
        );
        let learner = view(&[(Replica, InSync), (Replica, InSync), (Replica, InSync), (Replica, Learner)]);
        assert_eq!(committed(&learner, BARRIER, acknowledged(&[14, 11, 10, 14])), Some(at(11)));
    }

    #[test]
    fn s3_nothing_is_committed_below_the_barrier() {
        let three = view(&[(Replica, InSync); 3]);
        assert_eq!(committed(&three, BARRIER, acknowledged(&[10, 9, 9])), None);
        assert_eq!(committed(&three, BARRIER, acknowledged(&[10, 10, 9])), Some(BARRIER));
    }

    #[test]
    fn s4_the_highest_viewstamp_of_a_majority_wins_over_a_longer_log() {
        let three = view(&[(Replica, InSync); 3]);
        let long = Viewstamp { view: 1, op: 50 };
        let late = Viewstamp { view: 2, op: 20 };
        let mut reports = BTreeMap::from([(MemberId(1), long)]);
        assert_eq!(chosen_log(&three, &reports, long), None, "one report of three is no majority");
        reports.insert(MemberId(2), late);
        assert_eq!(chosen_log(&three, &reports, long), Some((MemberId(2), late)));
    }

    #[test]
    fn s13_a_replica_that_is_ahead_of_the_new_primary_is_preferred_to_a_witness() {
        let mixed = view(&[(Replica, InSync), (Replica, InSync), (Witness, InSync)]);
        let reports = BTreeMap::from([(MemberId(1), at(5)), (MemberId(2), at(7)), (MemberId(3), at(9))]);
        assert_eq!(chosen_log(&mixed, &reports, at(5)), Some((MemberId(2), at(7))));
        assert_eq!(chosen_log(&mixed, &reports, at(7)), Some((MemberId(3), at(9))));
    }

    #[test]
    fn s13_a_witness_drops_nothing_while_a_replica_is_syncing_or_lacks_it() {
        let whole = view(&[(Replica, InSync), (Replica, InSync), (Witness, InSync)]);
        assert_eq!(releasable(&whole, BARRIER, at(14), acknowledged(&[14, 11, 14])), Some(at(11)));
        assert_eq!(releasable(&whole, BARRIER, at(14), acknowledged(&[14, 9, 14])), None);
        let lost = view(&[(Replica, InSync), (Replica, Syncing), (Witness, InSync)]);
        assert_eq!(releasable(&lost, BARRIER, at(14), acknowledged(&[14, 14, 14])), None);
    }
}
