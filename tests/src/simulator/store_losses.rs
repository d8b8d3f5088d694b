//! Which stores the simulator may destroy. The cluster's guarantees hold as long as at most f of n slots are lost at
//! once, so destroying more would only reveal behaviour that was never guaranteed.

use rsm::{Identity, View};

use super::member::Member;
use super::ring::RingState;

/// f, the number of slots that may be lost at a time, for a cluster of this size.
pub(crate) fn tolerated_losses(members: usize) -> usize {
    members - (members / 2 + 1)
}

/// Whether the member's current store counts in the last view and still holds everything that it should.
pub(crate) fn has_intact_store(member: &Member, last: Option<&View>) -> bool {
    let identity = member.store.identity;
    let store = &member.store;
    if member.ring_state.as_ref().is_some_and(RingState::is_lost)
        || store.damaged().is_some()
        || store.may_have_bit_rot()
    {
        return false;
    }
    last.is_none_or(|view| view.is_in_sync(identity.member, identity.incarnation))
}

/// Whether a member's store may be lost now. `wiped` marks the bootstrap members whose stores were
/// lost before any view was in force. The first view may list those lost stores.
pub(crate) fn may_lose(members: &[Member], wiped: &[bool], last: Option<&View>, victim: usize) -> bool {
    let others = || members.iter().enumerate().filter(|(index, _)| *index != victim);
    let Some(view) = last else {
        let lost_before = (0..wiped.len()).filter(|index| *index != victim && wiped[*index]).count();
        // For a while, only the bootstrapping member's store knows the first view, so losing it would create a second
        // cluster.
        return victim != 0 && lost_before < tolerated_losses(wiped.len());
    };
    let voter = |index: usize| view.voters().any(|slot| slot.member.0 == index as u64 + 1);
    // A member that is not in sync may know the view, but an empty store does not trust a member that the view does not
    // list.
    let known = others().any(|(_, member)| has_intact_store(member, last) && member.store.durable.view() > 0);
    let lost = others().filter(|(index, member)| voter(*index) && !has_intact_store(member, last)).count();
    if voter(victim) {
        return known && lost < view.tolerated_failures();
    }
    // A learner could be promoted at this very moment, and would then be one of the lost members in a larger cluster.
    let counted = view.voters().count() + 1;
    if view.slot(rsm::MemberId(victim as u64 + 1)).is_some() {
        return known && lost < tolerated_losses(counted);
    }
    // A removed member may hold a vote that decides its removal, until the others can decide
    // without it.
    let aware = |slot: &&rsm::Slot| {
        members.iter().map(|member| &member.store).any(|store| {
            let Identity { member, incarnation } = store.identity;
            slot.member == member && slot.incarnation == incarnation && store.durable.view() >= view.number
        })
    };
    let is_member = members[victim].store.expected.control.config.is_some();
    known && (!is_member || view.voters().filter(aware).count() >= view.majority())
}

/// Whether a voter may be removed: the remaining members must still tolerate what is already lost.
pub(crate) fn may_remove(members: &[Member], view: &View, victim: usize) -> bool {
    let left: Vec<_> = view.voters().filter(|slot| slot.member.0 != victim as u64 + 1).collect();
    let is_whole = |slot: &&&rsm::Slot| {
        members.get(slot.member.0 as usize - 1).is_some_and(|member| has_intact_store(member, Some(view)))
    };
    let (left, whole) = (left.len(), left.iter().filter(is_whole).count());
    left > 0 && whole > left / 2
}
