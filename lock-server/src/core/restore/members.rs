//! The members of a restored cluster, and the ones whose absence pauses its waiting period.
//!
//! **The wait only counts down while the voters form a majority of the configured members, of the old cluster's stored
//! voters, and of both lists combined.** A host runs only one store, so neither the old cluster nor a second restore
//! can then have a majority, whichever list is out of date. A removed member does not count as absent, because the
//! operator promises never to start its data again.
//!
//! View 1 contains the members of both lists. Any later primary must apply the rule too, so the view also encodes the
//! lists. The placeholder incarnation of a member that has not joined has one byte per list, which is the list's length
//! if the member is in it, and 0 otherwise. A list needs no byte if every majority of the view is also a majority of
//! that list.

use rsm::{Incarnation, MemberId, Slot, SlotState, View};

/// The slots for view 1, before any member has joined. `configured` comes from [`Slot::before_restore`].
///
/// A stored member is matched to the configured member with the same address, or failing that, the same id.
///
/// If the lists share no address, the stored one is ignored, because the new cluster is then a move or a test copy.
/// Stored addresses in its view would lead its members and clients to a cluster that may still be in use.
///
/// `foreign` holds the lists from sources that belong to other clusters. They count like `stored`, because each restore
/// creates another cluster, whose members may still be serving.
pub(crate) fn initial_slots(configured: &[Slot], stored: &[Slot], foreign: &[Vec<Slot>]) -> Vec<Slot> {
    let mut slots = configured.to_vec();
    let mut lists = vec![(0..configured.len()).collect::<Vec<_>>()];
    for list in foreign.iter().map(Vec::as_slice).chain([stored]).filter(|list| shares_address(configured, list)) {
        lists.push(merge(&mut slots, list));
    }
    lists.sort();
    lists.dedup();
    for list in lists {
        // A list loses its majority when half of its members are absent. If the whole view can still have a majority
        // then, the list must be tracked separately.
        if list.len().div_ceil(2) < slots.len().div_ceil(2) {
            add_list(&mut slots, &list);
        }
    }
    slots
}

/// Members of two clusters that have the same id or address, but differ in their id, address or kind.
///
/// Views of two clusters cannot be compared, so only the configured list can tell which of the two is more recent.
pub(crate) fn conflict<'a>(configured: &[Slot], stored: &'a [Slot], foreign: &'a [Vec<Slot>]) -> Option<[&'a Slot; 2]> {
    let lists = foreign.iter().map(Vec::as_slice).chain([stored]);
    let lists: Vec<&[Slot]> = lists.filter(|list| shares_address(configured, list)).collect();
    for (index, &list) in lists.iter().enumerate() {
        for one in list {
            let mut in_later_lists = lists[index + 1..].iter().copied().flatten();
            if let Some(other) = in_later_lists.find(|other| are_in_conflict(one, other, configured)) {
                return Some([one, other]);
            }
        }
    }
    None
}

/// Whether these are different versions of one member, and the configured list does not replace both.
fn are_in_conflict(one: &Slot, other: &Slot, configured: &[Slot]) -> bool {
    let differ = (one.member, &one.address, one.kind) != (other.member, &other.address, other.kind);
    let are_both_configured =
        [one, other].iter().all(|old| configured.iter().any(|slot| share_id_or_address(slot, old)));
    share_id_or_address(one, other) && differ && !are_both_configured
}

fn share_id_or_address(one: &Slot, other: &Slot) -> bool {
    one.member == other.member || one.address == other.address
}

/// Adds the stored members that are missing from `slots`, and returns the indexes of the stored voters.
fn merge(slots: &mut Vec<Slot>, stored: &[Slot]) -> Vec<usize> {
    let mut voters = Vec::new();
    for old in stored {
        let same_host = slots.iter().position(|slot| slot.address == old.address);
        let same_id = slots.iter().position(|slot| slot.member == old.member);
        let index = match same_host.or(same_id) {
            Some(index) => index,
            None => {
                slots.push(Slot::before_restore(old.member, old.address.clone(), old.kind));
                slots.len() - 1
            }
        };

        // Restoring a cluster that is still waiting keeps that cluster's lists.
        if let Some(lists) = old.incarnation.restore_lists() {
            slots[index].incarnation = Incarnation::before_restore(lists);
        }
        // Two stored members can match the same slot, one by address and one by id.
        if old.state != SlotState::Learner && !voters.contains(&index) {
            voters.push(index);
        }
    }
    voters
}

/// Whether any address is in both lists.
pub(crate) fn shares_address(configured: &[Slot], stored: &[Slot]) -> bool {
    stored.iter().any(|old| configured.iter().any(|slot| slot.address == old.address))
}

/// Assigns the first unused byte to a list of indexes. The last byte is reused, so the original cluster's lists are
/// kept.
fn add_list(slots: &mut [Slot], list: &[usize]) {
    let lists_of = |slot: &Slot| slot.incarnation.restore_lists().unwrap_or_default();
    let last = Incarnation::RESTORE_LISTS_MAX - 1;
    let byte = (0..last).find(|byte| slots.iter().all(|slot| lists_of(slot)[*byte] == 0)).unwrap_or(last);
    for (index, slot) in slots.iter_mut().enumerate() {
        let mut lists = lists_of(slot);
        lists[byte] = if list.contains(&index) { u8::try_from(list.len()).unwrap_or(u8::MAX) } else { 0 };
        slot.incarnation = Incarnation::before_restore(lists);
    }
}

/// The members that have not joined, and that belong to a list without a majority.
pub(crate) fn awaited(view: &View) -> Vec<MemberId> {
    // A member is a learner, and so not a voter, until it has joined and copied the state.
    let view_lacks_majority = 2 * learners(view).count() >= view.slots.len();

    let mut awaited = Vec::new();
    for slot in learners(view) {
        // Only a member that has not joined has a placeholder incarnation.
        let Some(lengths) = slot.incarnation.restore_lists() else { continue };
        let mut own_lists = lengths.into_iter().enumerate().filter(|(_, length)| *length > 0);
        if view_lacks_majority || own_lists.any(|(byte, length)| list_lacks_majority(view, byte, length)) {
            awaited.push(slot.member);
        }
    }
    awaited
}

/// Whether at least half of a list's `length` members are not voters. `byte` is the list's index in the placeholders.
fn list_lacks_majority(view: &View, byte: usize, length: u8) -> bool {
    // A learner that has joined has lost its bytes, so it counts as absent from every list.
    let absent = learners(view).filter(|slot| slot.incarnation.restore_lists().is_none_or(|lists| lists[byte] > 0));
    2 * absent.count() >= usize::from(length)
}

fn learners(view: &View) -> impl Iterator<Item = &Slot> {
    view.slots.iter().filter(|slot| slot.state == SlotState::Learner)
}

#[cfg(test)]
mod tests {
    use rsm::{ClusterId, Kind};

    use super::*;

    fn absent(ids: &[u64]) -> Vec<Slot> {
        ids.iter().map(|id| Slot::before_restore(MemberId(*id), format!("host-{id}:1"), Kind::Replica)).collect()
    }

    fn with(mut slots: Vec<Slot>, ids: &[u64], state: SlotState) -> Vec<Slot> {
        for slot in slots.iter_mut().filter(|slot| ids.contains(&slot.member.0)) {
            slot.incarnation = Incarnation(7);
            slot.state = state;
        }
        slots
    }

    fn voters(ids: &[u64]) -> Vec<Slot> {
        with(absent(ids), ids, SlotState::InSync)
    }

    fn awaited_with(slots: Vec<Slot>, voters: &[u64]) -> Vec<u64> {
        let slots = with(slots, voters, SlotState::InSync);
        let view = View { number: 1, parent: 0, cluster: ClusterId(1), primary: MemberId(1), slots };
        awaited(&view).iter().map(|member| member.0).collect()
    }

    #[test]
    fn the_waiting_period_needs_a_majority_of_each_member_list_and_of_their_union() {
        let ids = |set: u32| (0..6).filter(|id| (set >> id) & 1 == 1).collect::<Vec<u64>>();
        for (configured, stored) in (1..64).step_by(2).flat_map(|one| (1..64).map(move |other| (one, other))) {
            let slots = initial_slots(&absent(&ids(configured)), &voters(&ids(stored)), &[]);
            let stored = if configured & stored == 0 { configured } else { stored };
            for joined in (1..64).step_by(2) {
                let has_majority = |list: u32| 2 * (list & joined).count_ones() > list.count_ones();
                assert_eq!(
                    awaited_with(slots.clone(), &ids(joined)).is_empty(),
                    [configured, stored, configured | stored].into_iter().all(has_majority),
                    "{configured:b} {stored:b} {joined:b}"
                );
            }
        }
    }

    #[test]
    fn a_learner_counts_as_absent_until_no_old_member_is_left() {
        let learning = |ids| with(absent(&[1, 2, 3]), ids, SlotState::Learner);
        assert_eq!(awaited_with(learning(&[2]), &[1]), [3]);
        assert_eq!(awaited_with(learning(&[2, 3]), &[1]), [0; 0]);
        let shrunk = initial_slots(&absent(&[1, 2, 3, 4, 5]), &voters(&[1, 2, 3]), &[]);
        assert_eq!(awaited_with(with(shrunk, &[2], SlotState::Learner), &[1, 4, 5]), [3]);
    }

    #[test]
    fn repeated_restores_keep_the_list_of_the_original_cluster() {
        let mut slots = voters(&[1, 2, 3]);
        for _ in 0..20 {
            slots = with(initial_slots(&absent(&[1, 2, 3, 4, 5]), &slots, &[]), &[1], SlotState::InSync);
            assert_eq!(awaited_with(slots.clone(), &[4, 5]), [2, 3]);
        }
    }

    #[test]
    fn a_member_with_another_address_or_id_gets_no_second_slot() {
        let configured = absent(&[1, 2, 3]);
        let mut stored = voters(&[1, 2, 3]);
        stored[1].address = "elsewhere:1".into();
        stored[2].member = MemberId(9);
        assert_eq!(initial_slots(&configured, &stored, &[]), configured);
    }

    #[test]
    fn two_clusters_that_disagree_on_a_member_conflict_until_it_is_configured() {
        let stored = voters(&[1, 2, 3]);
        assert_eq!(conflict(&absent(&[1, 2]), &stored, &[voters(&[1, 3, 4])]), None);
        for (id, address, kind) in [
            (3, "elsewhere:1", Kind::Replica),
            (4, "host-3:1", Kind::Replica),
            (2, "host-3:1", Kind::Replica),
            (3, "host-3:1", Kind::Witness),
        ] {
            let mut foreign = [voters(&[1, id])];
            foreign[0][1].address = address.into();
            foreign[0][1].kind = kind;
            assert_eq!(conflict(&absent(&[1, 2]), &stored, &foreign), Some([&foreign[0][1], &stored[2]]));
            assert_eq!(conflict(&stored, &stored, &foreign), None);
            assert_eq!(conflict(&foreign[0], &stored, &foreign), None);
            assert_eq!(conflict(&absent(&[2]), &stored, &foreign), None, "the foreign list shares no address");
        }
    }

    #[test]
    fn the_member_list_of_a_cluster_that_grew_after_an_earlier_restore_is_counted() {
        let configured = absent(&[1, 2, 3]);
        let grown = voters(&[1, 2, 3, 4, 5]);
        let slots = initial_slots(&configured, &voters(&[1, 2, 3]), std::slice::from_ref(&grown));
        assert_eq!((slots.len(), slots), (5, initial_slots(&configured, &grown, &[])));
    }
}
