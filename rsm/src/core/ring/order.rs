//! The ring of mirrors: the order of its members, and which of two rings is newer.
//!
//! If two members have different rings, exactly one of them is newer, and all members agree on which, so only that one
//! survives. A ring is valid in one view, contains only members of that view, and always includes the primary.

use std::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

use crate::MemberId;

/// The members that can be mirrors. Each is the mirror of all members after it, up to and including
/// the next one in the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// The view in which the ring is valid.
    pub view: u64,
    /// Increases with each change.
    pub number: u64,
    /// The member that made the last change.
    pub initiator: MemberId,
    /// The members, ascending.
    pub members: Vec<MemberId>,
}

impl Ring {
    /// Whether this ring replaces the other because it is from a later view or has been changed more often. Between two
    /// concurrent changes, the lower-numbered member's wins.
    pub(super) fn is_newer_than(&self, other: &Ring) -> bool {
        let key = |ring: &Ring| (ring.view, ring.number, Reverse(ring.initiator));
        // A restarted member may have used the same number before, in which case the member lists decide.
        key(self).cmp(&key(other)).then_with(|| self.members.cmp(&other.members)) == Ordering::Greater
    }

    /// Whether the ring is valid in a view with this primary and these possible mirrors.
    pub(super) fn is_valid_for(&self, primary: MemberId, eligible: &[MemberId]) -> bool {
        self.members.is_sorted_by(|a, b| a < b)
            && self.members.contains(&primary)
            && self.members.iter().all(|member| eligible.contains(member))
    }

    pub(super) fn contains(&self, member: MemberId) -> bool {
        self.members.contains(&member)
    }

    /// The ring member before a member, which need not be in the ring itself. `None` if there is no
    /// other.
    pub(super) fn before(&self, member: MemberId) -> Option<MemberId> {
        let lower = self.members.iter().rev().find(|other| **other < member);
        lower.or_else(|| self.members.iter().rev().find(|other| **other != member)).copied()
    }

    /// The next ring member. `None` if there is no other.
    pub(super) fn after(&self, member: MemberId) -> Option<MemberId> {
        let higher = self.members.iter().find(|other| **other > member);
        higher.or_else(|| self.members.iter().find(|other| **other != member)).copied()
    }

    /// The ring without a member.
    pub(super) fn without(&self, member: MemberId, initiator: MemberId) -> Ring {
        let members = self.members.iter().copied().filter(|other| *other != member).collect();
        Ring { number: self.number.saturating_add(1), initiator, members, ..*self }
    }

    /// The ring with one more member.
    pub(super) fn with(&self, member: MemberId, initiator: MemberId) -> Ring {
        let mut members = self.members.clone();
        members.push(member);
        members.sort_unstable();
        Ring { number: self.number.saturating_add(1), initiator, members, ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(view: u64, number: u64, initiator: u64, members: &[u64]) -> Ring {
        let members = members.iter().copied().map(MemberId).collect();
        Ring { view, number, initiator: MemberId(initiator), members }
    }

    #[test]
    fn a_members_mirror_is_its_predecessor_in_the_ring() {
        let ring = ring(1, 0, 1, &[1, 3, 4]);
        let before = [1, 2, 3, 4, 5].map(|member| ring.before(MemberId(member)).map(|before| before.0));
        assert_eq!(before, [Some(4), Some(1), Some(1), Some(3), Some(4)]);
        let after = [1, 2, 3, 4, 5].map(|member| ring.after(MemberId(member)).map(|after| after.0));
        assert_eq!(after, [Some(3), Some(3), Some(4), Some(1), Some(1)]);
    }

    #[test]
    fn a_member_is_never_its_own_mirror() {
        let ring = ring(1, 0, 1, &[2]);
        assert_eq!((ring.before(MemberId(2)), ring.after(MemberId(2))), (None, None));
        assert_eq!((ring.before(MemberId(1)), ring.before(MemberId(3))), (Some(MemberId(2)), Some(MemberId(2))));
    }

    #[test]
    fn of_two_different_rings_exactly_one_is_newer() {
        let rings = [
            ring(1, 7, 1, &[1, 2]),
            ring(2, 0, 3, &[1]),
            ring(2, 0, 1, &[1]),
            ring(2, 1, 3, &[1, 2]),
            ring(2, 1, 2, &[1, 2]),
            ring(2, 1, 2, &[1, 3]),
        ];
        for (at, older) in rings.iter().enumerate() {
            for newer in &rings[at + 1..] {
                assert!(newer.is_newer_than(older) && !older.is_newer_than(newer), "{older:?} {newer:?}");
            }
            assert!(!older.is_newer_than(older));
        }
    }

    #[test]
    fn a_ring_needs_the_primary_and_only_members_of_the_view() {
        let eligible = [MemberId(1), MemberId(2), MemberId(3)];
        assert!(ring(1, 0, 1, &[1, 3]).is_valid_for(MemberId(1), &eligible));
        for members in [&[2, 3][..], &[1, 4], &[3, 1], &[1, 1], &[]] {
            assert!(!ring(1, 0, 1, members).is_valid_for(MemberId(1), &eligible), "{members:?}");
        }
    }
}
