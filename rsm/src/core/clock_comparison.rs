//! Determines which members' clocks differ. No protocol decision depends on this.
//!
//! **Two clocks differ only if their measurements prove it.** Otherwise they agree. A member is *outvoted* if
//! the clocks of a majority of the voters agree with each other, and each of them differs from its own.
//! Two majorities overlap, so a member of that majority is not outvoted if the measurements are exact.

use crate::{MemberId, View};

/// Maximum difference between two clocks that agree, in µs. `contrib/prometheus/alerts.yaml` has the same limit.
const TOLERANCE_US: i128 = 2_000_000;

/// Bounds on how far a clock is ahead of this member's, in µs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offset {
    pub(crate) min_us: i128,
    pub(crate) max_us: i128,
}

impl Offset {
    const OWN: Offset = Offset { min_us: 0, max_us: 0 };

    /// The smallest difference from the offset `other_us` that the bounds allow. It is 0 if `other_us` is within the
    /// bounds, and negative if this clock is behind.
    fn ahead_of(self, other_us: i128) -> i128 {
        other_us.clamp(self.min_us, self.max_us) - other_us
    }
}

/// The clocks of a view, as one member sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockComparison {
    /// How far the majority is ahead of this member, in µs. `None` unless this member is outvoted.
    pub correction_us: Option<i128>,
    /// A member of that majority that can be primary.
    pub successor: Option<MemberId>,
    /// How far each measured clock is provably ahead of this member's corrected clock, in µs.
    pub differences_us: Vec<(MemberId, i128)>,
}

impl ClockComparison {
    /// Compares a view's clocks from the perspective of member `own`. `offset_of` returns the measurement of another
    /// member's clock. Members without a measurement are left out.
    pub(crate) fn new(view: &View, own: MemberId, offset_of: impl Fn(MemberId) -> Option<Offset>) -> Self {
        let mut clocks = Vec::new();
        for slot in &view.slots {
            if slot.member == own {
                clocks.push((own, Offset::OWN));
            } else if let Some(offset) = offset_of(slot.member) {
                clocks.push((slot.member, offset));
            }
        }

        let majority = outvoting_majority(view, &clocks);
        // The greatest lower bound is the latest time that some clock in the majority is known to have reached.
        let correction_us = majority.iter().map(|(_, offset)| offset.min_us).max();
        let successor = majority.iter().map(|(member, _)| *member).find(|member| view.is_in_sync_replica(*member));

        let reference_us = correction_us.unwrap_or(0);
        let differences_us = clocks.iter().map(|(member, offset)| (*member, offset.ahead_of(reference_us))).collect();
        ClockComparison { correction_us, successor, differences_us }
    }

    /// Whether the clock of this member differs from the corrected one.
    pub fn differs(&self, member: MemberId) -> bool {
        self.differences_us.iter().any(|(other, us)| *other == member && us.abs() > TOLERANCE_US)
    }

    /// A message for the operator about each clock that differs.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        let reference = if self.correction_us.is_some() { "the majority's" } else { "the primary's" };
        self.differences_us.iter().filter(|(_, us)| us.abs() > TOLERANCE_US).map(move |(member, us)| {
            let seconds = (us.abs() + 500_000) / 1_000_000;
            let side = if *us > 0 { "ahead of" } else { "behind" };
            format!("the clock of member {member} is {seconds} s {side} {reference}; synchronize the clocks")
        })
    }
}

/// The largest group of voters whose clocks agree with each other and differ from this member's. Empty if no such
/// group is a majority.
fn outvoting_majority(view: &View, clocks: &[(MemberId, Offset)]) -> Vec<(MemberId, Offset)> {
    let mut differing = Vec::new();
    for &(member, offset) in clocks {
        let differs_from_own = offset.ahead_of(0).abs() > TOLERANCE_US;
        if differs_from_own && view.voters().any(|slot| slot.member == member) {
            differing.push((member, offset));
        }
    }

    // Each group has a clock with the lowest upper bound, so trying each clock in that role finds the largest group.
    let mut largest = Vec::new();
    for &(_, earliest) in &differing {
        let group = group_from(earliest, &differing);
        if group.len() >= view.majority() && group.len() >= largest.len() {
            largest = group;
        }
    }
    largest
}

/// The clocks that agree with `earliest`, and whose upper bound is not lower than that of `earliest`.
///
/// They also agree with each other. Two clocks differ only if the lower bound of one exceeds the upper bound of the
/// other by more than the tolerance, and no upper bound in the group is lower than that of `earliest`.
fn group_from(earliest: Offset, clocks: &[(MemberId, Offset)]) -> Vec<(MemberId, Offset)> {
    let mut group = Vec::new();
    for &(member, offset) in clocks {
        if offset.max_us >= earliest.max_us && offset.min_us <= earliest.max_us + TOLERANCE_US {
            group.push((member, offset));
        }
    }
    group
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterId, Incarnation, Kind, Slot, SlotState};

    const SECOND_US: i128 = 1_000_000;

    fn view(count: usize) -> View {
        let slot = |id| Slot {
            member: MemberId(id),
            incarnation: Incarnation(1),
            address: format!("m{id}"),
            kind: Kind::Replica,
            state: SlotState::InSync,
        };
        let slots = (0..count as u64).map(slot).collect();
        View { number: 1, parent: 0, cluster: ClusterId(1), primary: MemberId(0), slots }
    }

    /// What member `own` finds if the clocks show these seconds, and each message takes `delay_s`.
    fn compare(view: &View, own: usize, clocks_s: &[i128], delay_s: i128) -> ClockComparison {
        ClockComparison::new(view, MemberId(own as u64), |member| {
            let ahead_s = clocks_s.get(member.0 as usize)? - clocks_s[own];
            Some(Offset { min_us: (ahead_s - delay_s) * SECOND_US, max_us: (ahead_s + delay_s) * SECOND_US })
        })
    }

    fn problems(comparison: &ClockComparison) -> Vec<String> {
        comparison.problems().map(|line| line.replace("; synchronize the clocks", "")).collect()
    }

    #[test]
    fn a_primary_that_differs_from_an_agreeing_majority_adopts_its_time_and_reports_itself() {
        let found = compare(&view(3), 0, &[-600, 0, 1], 0);
        assert_eq!((found.correction_us, found.successor), (Some(601 * SECOND_US), Some(MemberId(1))));
        assert_eq!(problems(&found), ["the clock of member 0 is 601 s behind the majority's"]);
        let found = compare(&view(3), 1, &[-600, 0, 1], 0);
        assert_eq!((found.correction_us, found.successor), (None, None));
        assert_eq!(problems(&found), ["the clock of member 0 is 600 s behind the primary's"]);
    }

    #[test]
    fn without_an_agreeing_majority_a_member_keeps_its_clock_and_reports_each_difference() {
        for (clocks_s, count) in [(&[0, 600, 900][..], 2), (&[0, 600, -600], 2), (&[0, 600], 1)] {
            let found = compare(&view(3), 0, clocks_s, 0);
            assert_eq!((found.correction_us, found.successor, found.problems().count()), (None, None, count));
        }
    }

    #[test]
    fn slow_links_neither_look_like_a_wrong_clock_nor_hide_one() {
        let found = compare(&view(3), 0, &[0, 0, 0], 5);
        assert_eq!((found.correction_us, found.problems().count()), (None, 0));
        assert_eq!(compare(&view(3), 0, &[600, 0, 0], 5).correction_us, Some(-605 * SECOND_US));
    }

    #[test]
    fn a_learner_has_no_vote_and_a_witness_cannot_be_a_successor() {
        let mut view = view(4);
        view.slots[3].state = SlotState::Learner;
        assert_eq!(compare(&view, 0, &[0, 0, 600, 600], 0).correction_us, None);
        view.slots[1].kind = Kind::Witness;
        assert_eq!(compare(&view, 0, &[0, 600, 600, 0], 0).successor, Some(MemberId(2)));
    }

    #[test]
    fn successors_form_no_cycle_and_with_exact_measurements_the_first_one_stays() {
        const SECONDS: [i128; 6] = [0, 2, 3, 5, 7, 600];
        let view = view(5);
        let mut outvoted = 0;
        for number in 0..SECONDS.len().pow(5) {
            let clocks_s = [0, 1, 2, 3, 4].map(|digit| SECONDS[number / SECONDS.len().pow(digit) % SECONDS.len()]);
            for (delay_s, hand_overs_max) in [(0, 1), (1, 2)] {
                let next = |own: &MemberId| compare(&view, own.0 as usize, &clocks_s, delay_s).successor;
                let hand_overs = std::iter::successors(Some(MemberId(0)), next).skip(1).take(9).count();
                assert!(hand_overs <= hand_overs_max, "{clocks_s:?}");
                outvoted += hand_overs;
            }
        }
        assert!(outvoted > 1000, "{outvoted}");
    }
}
