//! Views: the list of members, which of them are in sync, and which one is primary. Paxos instance
//! k decides view k.
//!
//! # Why committed entries survive
//!
//! The *voters* of a view are all members except learners. With n voters, a majority has q(n) =
//! ⌊n/2⌋ + 1.
//!
//! - *Majorities of one view share a member.* An entry is committed by in-sync members that form a majority of the n
//!   voters, and such a majority also starts the next view. Both are subsets of the same n slots.
//! - *The shared member still has its store* (S6). If a store is lost, its slot leaves the in-sync
//!   set in the view that lists the new incarnation. It returns only after the new store holds
//!   everything (S7).
//! - *A member that is down stays in sync* (S6). Only a lost store or an operator changes that.
//! - *Majorities of neighbouring views share a member, even if n changes by one* (S12). If a voter
//!   is added, at least q(n+1) - 1 members of each new majority are old voters. Together with an
//!   old majority these are q(n) + q(n+1) - 1 = n + 1 > n. If a voter is removed,
//!   q(n) + q(n-1) = n + 1 > n.
//! - *n changes only after a view that has started* (S12). After two changes, majorities need not share a member: two
//!   of three and three of five can be disjoint. A view that has started has its barrier, and with it all older
//!   entries, on a majority, so only the neighbouring view matters. Acceptors cannot see whether a view has started, so
//!   only the primary of a started view proposes such a change, and it remains primary.
//! - *A learner does not count.* It has no vote, and its acknowledgements and reports are ignored, so adding one
//!   changes no majority. It becomes a voter once it has caught up.
//! - *Witnesses are a minority* (S13), so each majority has a replica.
//!
//! [`View::may_follow`] checks all of this for two neighbouring views, and acceptors reject a proposal that fails the
//! check.

use paxos::{Decree, NodeId};
use serde::{Deserialize, Serialize};

use crate::core::limits::ADDRESS_MAX_BYTES;
use crate::{Change, ClusterId, Incarnation, MemberId};

/// Maximum number of members. More members make commits slower, and seven already tolerate three
/// failures.
pub const MEMBERS_MAX: usize = 9;

/// What a member stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The log and the state.
    Replica,
    /// The end of the log, and no state. Never primary.
    Witness,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::Replica => "replica",
            Kind::Witness => "witness",
        })
    }
}

/// A member's state, which determines whether it counts for commits and views.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotState {
    /// Counts for commits and for the start of a view. May be primary.
    InSync,
    /// A new incarnation that is copying the log and the state. It votes on views, but counts for nothing else (S7).
    Syncing,
    /// A member that an operator has added and that has not caught up yet. It counts for nothing
    /// (S12).
    Learner,
}

/// One member of a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The member's number.
    pub member: MemberId,
    /// Id of its store. A member that loses its store gets a new one.
    pub incarnation: Incarnation,
    /// The address at which it listens, for members, clients and people.
    pub address: String,
    /// What it stores.
    pub kind: Kind,
    /// The state of the member.
    pub state: SlotState,
}

impl Slot {
    /// The slot of a member that has not joined a restored cluster.
    pub fn before_restore(member: MemberId, address: String, kind: Kind) -> Slot {
        Slot { member, incarnation: Incarnation::BEFORE_RESTORE, address, kind, state: SlotState::Learner }
    }
}

/// A decided view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The view's number. The first is 1.
    pub number: u64,
    /// The hash of the previous view, or 0 in view 1.
    pub parent: u64,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The primary, which is in sync.
    pub primary: MemberId,
    /// All members, sorted by number.
    pub slots: Vec<Slot>,
}

impl View {
    /// The slot of a member.
    pub fn slot(&self, member: MemberId) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.member == member)
    }

    /// Whether the view lists this incarnation of the member.
    pub fn lists(&self, member: MemberId, incarnation: Incarnation) -> bool {
        self.slot(member).is_some_and(|slot| slot.incarnation == incarnation)
    }

    /// Whether the view lists the member at an address other than its `configured` one. This is how a member detects
    /// that an operator has changed all addresses at once, which leaves the old ones in the view.
    pub fn has_moved(&self, member: MemberId, configured: &str) -> bool {
        self.slot(member).is_some_and(|slot| slot.address != configured)
    }

    /// Whether the view lists this incarnation of the member as in sync.
    pub fn is_in_sync(&self, member: MemberId, incarnation: Incarnation) -> bool {
        self.slot(member).is_some_and(|slot| slot.incarnation == incarnation && slot.state == SlotState::InSync)
    }

    /// Whether the member is an in-sync replica. Only such a member can be primary (S5).
    pub(crate) fn is_in_sync_replica(&self, member: MemberId) -> bool {
        self.slot(member).is_some_and(|slot| slot.kind == Kind::Replica && slot.state == SlotState::InSync)
    }

    /// The in-sync members, sorted by number.
    pub fn in_sync(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.state == SlotState::InSync)
    }

    /// All members except learners, sorted by number.
    pub fn voters(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| slot.state != SlotState::Learner)
    }

    /// The members that may propose to replace the primary.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = MemberId> {
        self.voters().filter(|slot| slot.member != self.primary && slot.kind == Kind::Replica).map(|slot| slot.member)
    }

    /// The sort key that orders members as successors of the primary: first those with a higher number, then the rest.
    /// A replaced primary is therefore usually last in line after the next one, and clients can connect to the first
    /// successor in advance.
    pub(crate) fn succession_key(&self, member: MemberId) -> (bool, MemberId) {
        (member <= self.primary, member)
    }

    /// Whether the view is valid on its own: each member appears once, a majority is in sync, one of those replicas is
    /// primary, and witnesses are a minority.
    pub fn is_well_formed(&self) -> bool {
        self.check_well_formed().is_ok()
    }

    /// Like [`View::is_well_formed`], but the error says what is wrong, for the operator.
    fn check_well_formed(&self) -> Result<(), String> {
        if self.slots.len() > MEMBERS_MAX || !self.slots.is_sorted_by_key(|slot| slot.member) {
            return Err(format!("its {} members exceed the limit or are out of order", self.slots.len()));
        }
        if self.slots.windows(2).any(|pair| pair[0].member == pair[1].member) {
            return Err("a member is listed twice".into());
        }
        if self.slots.iter().any(|slot| slot.address.len() > ADDRESS_MAX_BYTES) {
            return Err(format!("an address has more than {ADDRESS_MAX_BYTES} bytes"));
        }
        self.check_roles()
    }

    /// Checks that the members can commit entries, and that the primary can serve.
    fn check_roles(&self) -> Result<(), String> {
        // S6: only in-sync members count for commits and for the start of a view.
        if self.in_sync().count() < self.majority() {
            return Err("fewer than a majority would be in sync".into());
        }
        if self.in_sync().any(|slot| slot.incarnation == Incarnation::NONE) {
            return Err("a member that has not joined yet would be in sync".into());
        }

        // S13: each majority must contain a replica, because a witness has no state.
        let witnesses = self.voters().filter(|slot| slot.kind == Kind::Witness).count();
        if witnesses > self.tolerated_failures() {
            let tolerated = self.tolerated_failures();
            let voters = self.voters().count();
            return Err(format!("{witnesses} of {voters} members would be witnesses, but the limit is {tolerated}"));
        }

        if !self.is_in_sync_replica(self.primary) {
            return Err(format!("its primary {} is not an in-sync replica", self.primary));
        }
        Ok(())
    }

    /// q(n) = ⌊n/2⌋ + 1: the number of in-sync members that commit an entry and start a view, and
    /// of voters that decide the next view.
    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// f = n - q(n): the number of voters that may be down.
    pub fn tolerated_failures(&self) -> usize {
        self.voters().count().saturating_sub(self.majority())
    }

    /// The next view with this primary. The `promoted` members become in sync. Each `replaced` slot
    /// gets its new incarnation and is then syncing, or still a learner. Check the result with
    /// [`View::may_follow`].
    pub fn successor(&self, primary: MemberId, promoted: &[MemberId], replaced: &[Slot]) -> View {
        let slots = self.slots.iter().map(|slot| {
            let mut slot = slot.clone();
            if promoted.contains(&slot.member) {
                slot.state = SlotState::InSync;
            }
            if let Some(new) = replaced.iter().find(|new| new.member == slot.member) {
                let counts = slot.state != SlotState::Learner;
                slot = Slot { state: if counts { SlotState::Syncing } else { SlotState::Learner }, ..new.clone() };
            }
            slot
        });
        self.child(primary, slots.collect())
    }

    /// The next view with these slots.
    fn child(&self, primary: MemberId, slots: Vec<Slot>) -> View {
        View { number: self.number + 1, parent: Decree::hash(self), cluster: self.cluster, primary, slots }
    }

    /// The next view, in which a learner that has caught up becomes a voter (S12).
    pub fn with_learner_promoted(&self, member: MemberId) -> View {
        let mut slots = self.slots.clone();
        for slot in slots.iter_mut().filter(|slot| slot.member == member && slot.state == SlotState::Learner) {
            slot.state = SlotState::InSync;
        }
        self.child(self.primary, slots)
    }

    /// The next view with an operator's change. Does not check which members are up.
    ///
    /// # Errors
    /// Fails with a one-line message for the operator if the change is impossible in this view.
    pub fn changed(&self, change: &Change) -> Result<View, String> {
        self.check_address(change)?;
        let member = change.member();
        let mut slots = self.slots.clone();

        // `Ok` holds the index of the member's slot, and `Err` the index at which a new slot keeps the list sorted.
        let index = slots.binary_search_by_key(&member, |slot| slot.member);
        match (change, index) {
            (Change::Add { .. }, Ok(_)) => return Err(format!("the cluster already has a member {member}")),
            (Change::Remove { .. } | Change::Replace { .. }, Err(_)) => {
                return Err(format!("the cluster has no member {member}"));
            }
            (Change::Add { address, kind, .. }, Err(index)) => {
                self.check_addition(*kind)?;
                // The slot has no store until the new member joins.
                let address = address.clone();
                let kind = *kind;
                let incarnation = Incarnation::NONE;
                slots.insert(index, Slot { member, incarnation, address, kind, state: SlotState::Learner });
            }
            (Change::Remove { .. }, Ok(index)) => {
                slots.remove(index);
            }
            (Change::Replace { address, .. }, Ok(index)) => {
                let slot = &mut slots[index];
                if slot.incarnation.is_placeholder() && slot.address == *address {
                    return Err(format!(
                        "member {member} is already being replaced at that address; start it there with an empty data \
                         directory"
                    ));
                }
                // The old store stops counting, and the new one must first copy everything (S6, S7).
                slot.incarnation = Incarnation::NONE;
                slot.address = address.clone();
                if slot.state == SlotState::InSync {
                    slot.state = SlotState::Syncing;
                }
            }
        }

        let next = self.child(self.primary, slots);
        next.check_follows(self)?;
        Ok(next)
    }

    /// Checks that the address in a change is valid, and that no other member has it. This is not part of
    /// [`View::is_well_formed`], because earlier versions have stored views in which two members share an address.
    pub(crate) fn check_address(&self, change: &Change) -> Result<(), String> {
        change.check()?;
        if let Change::Add { member, address, .. } | Change::Replace { member, address } = change
            && let Some(other) = self.slots.iter().find(|slot| slot.address == *address && slot.member != *member)
        {
            return Err(format!("member {} already has the address {address}", other.member));
        }
        Ok(())
    }

    /// Checks that a member of this kind may be added.
    fn check_addition(&self, kind: Kind) -> Result<(), String> {
        // Witnesses must be a minority even after all learners have become voters.
        if kind == Kind::Witness {
            let witnesses = self.slots.iter().filter(|slot| slot.kind == Kind::Witness).count() + 1;
            let voters = self.slots.len() + 1;
            if 2 * witnesses >= voters {
                return Err(format!(
                    "{witnesses} of {voters} members would be witnesses, but witnesses must be fewer than half"
                ));
            }
        }
        Ok(())
    }

    /// Checks whether this view may follow the previous one. Does not compare numbers, clusters and
    /// hashes.
    fn check_follows(&self, previous: &Self) -> Result<(), String> {
        // A membership change adds a learner, promotes a learner to a voter, or removes a member.
        let mut membership_changes = 0;
        let mut has_other_change = self.primary != previous.primary;
        for new in &self.slots {
            let Some(old) = previous.slot(new.member) else {
                if new.state != SlotState::Learner {
                    return Err(format!("member {} is added with a vote", new.member));
                }
                membership_changes += 1;
                continue;
            };
            check_slot(old, new)?;
            if old.state == SlotState::Learner && new.state == SlotState::InSync {
                membership_changes += 1;
            } else if old != new {
                has_other_change = true;
            }
        }
        let removed = previous.slots.iter().filter(|old| self.slot(old.member).is_none());
        membership_changes += removed.count();

        // S12: after two changes, the majorities of the two views need not share a member.
        if membership_changes > 1 {
            return Err("more than one member is added, removed or given a vote".into());
        }
        // The argument in the module documentation assumes the same primary, and the same stores in the other slots.
        if membership_changes == 1 && has_other_change {
            return Err("a membership change is combined with another change".into());
        }
        self.check_well_formed()
    }
}

/// Checks the change of one slot.
fn check_slot(old: &Slot, new: &Slot) -> Result<(), String> {
    let member = old.member;
    let same_store = new.incarnation == old.incarnation;
    if new.kind != old.kind {
        return Err(format!("member {member} changes between replica and witness"));
    }
    match (old.state, new.state) {
        (_, SlotState::InSync) if !same_store => {
            Err(format!("member {member} is in sync immediately after its data was replaced"))
        }
        (SlotState::InSync, SlotState::Syncing) if same_store => {
            Err(format!("member {member} leaves the in-sync set although its data was not replaced"))
        }
        (SlotState::Learner, SlotState::Syncing) => Err(format!("learner {member} has a vote before it is in sync")),
        (SlotState::InSync | SlotState::Syncing, SlotState::Learner) => Err(format!("{member} loses its vote")),
        _ => Ok(()),
    }
}

impl Decree for View {
    fn number(&self) -> u64 {
        self.number
    }

    /// FNV-1a over the canonical bytes. It detects mixed-up views, not malice.
    fn hash(&self) -> u64 {
        let mut hash = Fnv::new();
        hash.bytes(&self.number.to_le_bytes());
        hash.bytes(&self.parent.to_le_bytes());
        hash.bytes(&self.cluster.0.to_le_bytes());
        hash.bytes(&self.primary.0.to_le_bytes());
        for slot in &self.slots {
            hash.bytes(&slot.member.0.to_le_bytes());
            hash.bytes(&slot.incarnation.0.to_le_bytes());
            hash.bytes(&(slot.address.len() as u64).to_le_bytes());
            hash.bytes(slot.address.as_bytes());
            hash.bytes(&[slot.kind as u8, slot.state as u8]);
        }
        hash.finish()
    }

    fn parent_hash(&self) -> u64 {
        self.parent
    }

    fn acceptors(&self) -> Vec<(NodeId, u128)> {
        self.voters().map(|slot| (slot.member.0, slot.incarnation.0)).collect()
    }

    fn quorum(&self) -> usize {
        self.majority()
    }

    /// The first candidate after the primary fails. **No later version may choose a different one**, because two owners
    /// could decide two views (S1).
    fn round_zero_owner(&self) -> Option<NodeId> {
        self.candidates().min_by_key(|member| self.succession_key(*member)).map(|member| member.0)
    }

    fn may_follow(&self, previous: &Self) -> Result<(), String> {
        let refuse = |what: String| Err(format!("view {} cannot follow view {}: {what}", self.number, previous.number));
        if self.number != previous.number + 1
            || self.parent != Decree::hash(previous)
            || self.cluster != previous.cluster
        {
            return refuse("its number, parent or cluster does not match".into());
        }
        self.check_follows(previous).or_else(refuse)
    }
}

/// 64-bit FNV-1a. The standard library's hash functions may change between versions.
pub(crate) struct Fnv(u64);

impl Fnv {
    pub(crate) fn new() -> Self {
        Fnv(0xcbf2_9ce4_8422_2325)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(crate) fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(member: u64, incarnation: u128, state: SlotState) -> Slot {
        Slot {
            member: MemberId(member),
            incarnation: Incarnation(incarnation),
            address: format!("127.0.0.1:{}", 7100 + member),
            kind: Kind::Replica,
            state,
        }
    }

    fn view_of(states: &[SlotState]) -> View {
        let slots = states.iter().zip(1..).map(|(state, id)| slot(id, u128::from(id), *state)).collect();
        View { number: 1, parent: 0, cluster: ClusterId(9), primary: MemberId(1), slots }
    }

    use SlotState::{InSync, Syncing};

    #[test]
    fn s1_the_owner_of_round_zero_is_the_same_in_all_versions() {
        let mut view = view_of(&[InSync, InSync, SlotState::Learner, InSync, Syncing]);
        view.slots[3].kind = Kind::Witness;
        let owners = [1, 2, 5].map(|primary| View { primary: MemberId(primary), ..view.clone() }.round_zero_owner());
        assert_eq!(owners, [Some(2), Some(5), Some(1)]);
        assert_eq!(view_of(&[InSync]).round_zero_owner(), None);
    }

    #[test]
    fn s6_a_failover_keeps_all_members_in_sync() {
        let old = view_of(&[InSync, InSync, InSync]);
        let new = old.successor(MemberId(2), &[], &[]);
        assert_eq!(new.may_follow(&old), Ok(()));
        assert_eq!(new.in_sync().count(), 3);
    }

    #[test]
    fn s7_a_new_incarnation_starts_as_syncing() {
        let old = view_of(&[InSync, InSync, InSync]);
        let new = old.successor(MemberId(1), &[], &[slot(3, 33, InSync)]);
        assert_eq!(new.may_follow(&old), Ok(()));
        assert!(!new.lists(MemberId(3), Incarnation(3)));
        assert!(new.lists(MemberId(3), Incarnation(33)) && !new.is_in_sync(MemberId(3), Incarnation(33)));
    }

    #[test]
    fn s6_a_majority_always_stays_in_sync() {
        let old = view_of(&[InSync, InSync, Syncing]);
        let new = old.successor(MemberId(1), &[], &[slot(2, 22, Syncing)]);
        assert!(new.may_follow(&old).expect_err("refused").contains("majority"));
        let swap = old.successor(MemberId(1), &[MemberId(3)], &[slot(2, 22, Syncing)]);
        assert_eq!(swap.may_follow(&old), Ok(()), "lost and promoted may go into one view");
    }

    #[test]
    fn s6_a_member_that_is_down_stays_in_sync() {
        let old = view_of(&[InSync, InSync, InSync]);
        let mut new = old.successor(MemberId(1), &[], &[]);
        new.slots[2].state = Syncing;
        assert!(new.may_follow(&old).expect_err("refused").contains("data was not replaced"));
    }

    #[test]
    fn s5_a_syncing_member_becomes_primary_only_once_it_is_promoted() {
        let old = view_of(&[InSync, InSync, Syncing]);
        assert!(old.successor(MemberId(3), &[], &[]).may_follow(&old).is_err());
        assert_eq!(old.successor(MemberId(3), &[MemberId(3)], &[]).may_follow(&old), Ok(()));
    }

    #[test]
    fn s7_a_new_incarnation_is_not_in_sync_at_once() {
        let old = view_of(&[InSync, InSync, InSync]);
        let mut new = old.successor(MemberId(1), &[], &[slot(3, 33, Syncing)]);
        new.slots[2].state = InSync;
        assert!(new.may_follow(&old).expect_err("refused").contains("in sync immediately"));
    }

    #[test]
    fn a_view_of_another_chain_is_refused() {
        let old = view_of(&[InSync, InSync, InSync]);
        let mut new = old.successor(MemberId(2), &[], &[]);
        new.parent ^= 1;
        assert!(new.may_follow(&old).is_err());
    }

    use SlotState::Learner;

    fn add(member: u64, kind: Kind) -> Change {
        Change::Add { member: MemberId(member), address: format!("127.0.0.1:{}", 7100 + member), kind }
    }

    #[test]
    fn s12_a_learner_changes_no_majority() {
        let old = view_of(&[InSync, InSync, InSync]);
        let added = old.changed(&add(4, Kind::Replica)).expect("it may be added");
        assert_eq!((added.majority(), added.acceptors().len()), (2, 3));
        let mut learner = added.clone();
        learner.slots[3].incarnation = Incarnation(4);
        learner.number += 1;
        learner.parent = Decree::hash(&added);
        assert_eq!(learner.may_follow(&added), Ok(()), "its store is listed");
        let grown = learner.with_learner_promoted(MemberId(4));
        assert_eq!((grown.may_follow(&learner), grown.majority(), grown.tolerated_failures()), (Ok(()), 3, 1));
        let without_store = added.with_learner_promoted(MemberId(4));
        assert!(without_store.may_follow(&added).expect_err("refused").contains("has not joined yet"));
        let mut elsewhere = learner.with_learner_promoted(MemberId(4));
        elsewhere.primary = MemberId(2);
        assert!(elsewhere.may_follow(&learner).expect_err("refused").contains("another change"));
        elsewhere.primary = MemberId(1);
        elsewhere.slots[2] = slot(3, 33, Syncing);
        assert!(elsewhere.may_follow(&learner).expect_err("refused").contains("another change"));
    }

    #[test]
    fn s12_a_view_adds_or_removes_at_most_one_member() {
        let old = view_of(&[InSync, InSync, InSync, InSync, InSync]);
        let mut two_gone = old.changed(&Change::Remove { member: MemberId(5) }).expect("one may go");
        assert_eq!(two_gone.may_follow(&old), Ok(()));
        two_gone.slots.pop();
        assert!(two_gone.may_follow(&old).expect_err("refused").contains("more than one member"));
        let mut swapped = old.changed(&Change::Remove { member: MemberId(5) }).expect("one may go");
        swapped.slots.push(slot(6, 6, Learner));
        assert!(swapped.may_follow(&old).expect_err("refused").contains("more than one member"));
        let mut voter = old.changed(&add(6, Kind::Replica)).expect("it may be added");
        voter.slots[5].state = Syncing;
        assert!(voter.may_follow(&old).expect_err("refused").contains("added with a vote"));
    }

    #[test]
    fn s12_a_voter_never_becomes_a_learner() {
        let old = view_of(&[InSync, InSync, InSync, Learner]);
        for (index, state, words) in [(3, Syncing, "before it is in sync"), (2, Learner, "loses its vote")] {
            let mut new = old.successor(MemberId(1), &[], &[]);
            new.slots[index].state = state;
            assert!(new.may_follow(&old).expect_err("refused").contains(words));
        }
        let replaced = old.successor(MemberId(1), &[], &[slot(4, 44, Learner)]);
        assert_eq!((replaced.may_follow(&old), replaced.slots[3].state), (Ok(()), Learner));
    }

    #[test]
    fn s13_witnesses_are_fewer_than_half_and_never_primary() {
        let mut old = view_of(&[InSync, InSync, InSync]);
        old.slots[2].kind = Kind::Witness;
        assert!(old.is_well_formed());
        assert!(
            old.successor(MemberId(3), &[], &[])
                .may_follow(&old)
                .expect_err("refused")
                .contains("not an in-sync replica")
        );
        assert!(old.changed(&add(4, Kind::Witness)).expect_err("refused").contains("witnesses"));
        let two = old.changed(&Change::Remove { member: MemberId(2) });
        assert!(two.expect_err("refused").contains("1 of 2 members would be witnesses, but the limit is 0"));
        old.slots[1].kind = Kind::Witness;
        assert!(!old.is_well_formed());
    }
}
