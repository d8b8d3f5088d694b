//! What other members' answers mean for a restore, a start and a removal (rule 4 onwards).
//!
//! The rules are in the parent module. A restored cluster waits for the old leases to expire before it opens a session.
//! That wait is paused, or *stands still*, while the members that have not joined could form another cluster.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::Condition;
use lock_protocol::{MemberStatus, Role};
use rsm::{ClusterId, MemberId, View};

/// What a member reports about the cluster that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The address that was asked.
    pub(crate) address: String,
    pub(crate) cluster: ClusterId,
    /// Name of the cluster. `None` if the member's version is too old to report it.
    pub(crate) name: Option<String>,
    pub(crate) activity: Activity,
    /// The addresses in the member's view.
    pub(crate) view_addresses: Vec<String>,
}

/// Whether a cluster can grant a lock without an operator's intervention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    /// The member is not serving.
    Inactive,
    /// The primary is serving, but its wait is paused.
    Paused,
    /// The member follows a primary that has not answered, so the cluster is presumed active.
    Presumed,
    /// The primary is serving, and its wait is counting down or over.
    Confirmed,
}

impl Activity {
    /// Classifies a member's cluster. Only its primary reports whether the wait is paused.
    ///
    /// `primary` is the status from the address of the member's primary, which may be the member itself.
    pub(crate) fn of(member: &MemberStatus, primary: Option<&MemberStatus>) -> Activity {
        if !member.serving {
            return Activity::Inactive;
        }

        let Some(primary) = primary else { return Activity::Presumed };
        // The member's view may be out of date, so the address may lead to a backup or to another cluster.
        let is_its_primary = primary.cluster == member.cluster && primary.role == Role::Primary && primary.serving;
        if !is_its_primary {
            return Activity::Presumed;
        }

        let stands_still = Condition::AwaitsOldMembers.is_reported_by(primary);
        if stands_still { Activity::Paused } else { Activity::Confirmed }
    }
}

impl Answer {
    pub(crate) fn is_active(&self) -> bool {
        self.activity >= Activity::Presumed
    }

    /// Whether the member itself reports that it is serving in this cluster.
    pub(crate) fn serves_in(&self, cluster: ClusterId) -> bool {
        self.cluster == cluster && self.is_active() && self.name.is_some()
    }

    fn may_have_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|reported| reported == name)
    }
}

/// The answer that forbids a restore with this name from these clusters (rule 4).
///
/// The name counts too, because an old backup file may come from a cluster that an earlier restore has already
/// replaced.
pub(crate) fn against_restore<'a>(name: &str, sources: &[ClusterId], answers: &'a [Answer]) -> Option<&'a Answer> {
    let would_be_replaced = |answer: &Answer| sources.contains(&answer.cluster) || answer.may_have_name(name);
    answers.iter().find(|answer| answer.is_active() && would_be_replaced(answer))
}

/// A member that is about to start with its data (rule 5).
pub(crate) struct StartingMember<'a> {
    pub(crate) member: MemberId,
    /// Name of its cluster.
    pub(crate) name: &'a str,
    /// The last view that it has stored.
    pub(crate) view: &'a View,
    /// The addresses in its `cluster` setting.
    pub(crate) configured: BTreeMap<MemberId, String>,
}

impl StartingMember<'_> {
    /// The addresses to ask. Either list may be out of date, so both are used.
    pub(crate) fn addresses(&self) -> BTreeSet<&String> {
        let stored = self.view.slots.iter().map(|slot| (&slot.member, &slot.address));
        let others = stored.chain(&self.configured).filter(|(member, _)| **member != self.member);
        others.map(|(_, address)| address).collect()
    }

    /// The most certain answer that forbids the start.
    pub(crate) fn blocking_answer<'a>(&self, answers: &'a [Answer]) -> Option<&'a Answer> {
        if answers.iter().any(|answer| answer.serves_in(self.view.cluster)) {
            return None;
        }
        let forbids = |answer: &&Answer| could_serve_concurrently(answer, self.view) && self.is_related(answer);
        answers.iter().filter(forbids).max_by_key(|answer| (self.is_replaced_by(answer), answer.activity))
    }

    /// Whether this other cluster has definitely replaced the member's own. One with a different name may be unrelated,
    /// and one at an outdated address may be a restore drill on a retired host.
    pub(crate) fn is_replaced_by(&self, answer: &Answer) -> bool {
        answer.activity == Activity::Confirmed
            && answer.name.as_deref() == Some(self.name)
            && self.is_current(&answer.address)
    }

    /// Whether a member should be at this address. The view decides, unless all addresses were changed at once.
    pub(crate) fn is_current(&self, address: &str) -> bool {
        let has_moved = self.configured.get(&self.member).is_some_and(|own| self.view.has_moved(self.member, own));
        if has_moved { self.is_configured(address) } else { self.is_stored(address) }
    }

    /// A cluster with a different name only counts where both lists expect a member, because a retired host can be
    /// reused.
    fn is_related(&self, answer: &Answer) -> bool {
        answer.may_have_name(self.name) || (self.is_stored(&answer.address) && self.is_configured(&answer.address))
    }

    fn is_stored(&self, address: &str) -> bool {
        self.view.slots.iter().any(|slot| slot.address == address)
    }

    fn is_configured(&self, address: &str) -> bool {
        self.configured.values().any(|configured| configured == address)
    }
}

/// Whether the answer comes from another cluster that can grant locks while a majority of this view is serving.
fn could_serve_concurrently(answer: &Answer, own: &View) -> bool {
    if answer.cluster == own.cluster {
        return false;
    }
    // Two majorities of the same addresses share a host, and only in that case do rules 3 and 6 hold a restore back.
    let own_addresses: BTreeSet<&String> = own.slots.iter().map(|slot| &slot.address).collect();
    let has_same_members = own_addresses == answer.view_addresses.iter().collect();
    answer.is_active() || (answer.activity == Activity::Paused && !has_same_members)
}

/// An awaited member that is running in another cluster. It forbids a removal even if that cluster is inactive, because
/// starting one more old member could give it a majority (rule 6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunningMember {
    pub(crate) address: String,
    pub(crate) advice: Advice,
}

/// Which cluster the operator of a paused restore should keep (rule 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    /// The other cluster's primary has confirmed that it is active.
    KeepActive,
    /// Both clusters are paused, and this one has the lower id.
    KeepThisRestore(ClusterId),
    /// Both clusters are paused, and the other one has the lower id.
    KeepOtherRestore(ClusterId),
    /// The other cluster's primary has not answered. It may be paused too, and give the opposite advice.
    AwaitPrimary,
    /// The other cluster is not serving, and only the operator knows whether its majority can come back.
    KeepIfMajorityReturns,
}

/// The awaited member that is in the most active other cluster. Ties go to the lowest id.
pub(crate) fn removal_blocker(own: ClusterId, awaited: &[Answer]) -> Option<RunningMember> {
    let others = awaited.iter().filter(|answer| answer.cluster != own);
    let other = others.max_by_key(|answer| (answer.activity, Reverse(answer.cluster)))?;
    let advice = match other.activity {
        Activity::Confirmed => Advice::KeepActive,
        Activity::Presumed => Advice::AwaitPrimary,
        Activity::Paused if own < other.cluster => Advice::KeepThisRestore(own),
        Activity::Paused => Advice::KeepOtherRestore(other.cluster),
        Activity::Inactive => Advice::KeepIfMajorityReturns,
    };
    Some(RunningMember { address: other.address.clone(), advice })
}

#[cfg(test)]
mod tests {
    use rsm::{Kind, Slot};

    use super::Activity::{Confirmed, Inactive, Paused, Presumed};
    use super::*;

    const OWN: ClusterId = ClusterId(1);
    const OTHER: ClusterId = ClusterId(2);

    fn status(role: Role, waits_for: Option<&str>) -> MemberStatus {
        MemberStatus {
            id: 1,
            cluster: OTHER.0,
            role,
            serving: true,
            waits_for: waits_for.map(str::to_owned),
            view: None,
            applied_op: 0,
            commit_op: 0,
            last_op: 0,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        }
    }

    fn answer(cluster: ClusterId, name: &str, activity: Activity) -> Answer {
        Answer {
            address: "listed:1".into(),
            cluster,
            name: Some(name.into()),
            activity,
            view_addresses: vec!["listed:1".into()],
        }
    }

    #[test]
    fn only_the_same_clusters_primary_shows_whether_a_waiting_period_is_paused() {
        let backup = status(Role::Backup, None);
        // The strings are spelled out, because members of the previous version send them too.
        let standing =
            status(Role::Primary, Some("opens no sessions: restored from a backup, and waiting for member 2"));
        let counting = status(Role::Primary, Some("opens no sessions for 9 s: restored from a backup, and leases"));
        let foreign = MemberStatus { cluster: OWN.0, ..counting.clone() };
        let electing = MemberStatus { serving: false, ..counting.clone() };
        assert_eq!(Activity::of(&backup, Some(&standing)), Paused);
        assert_eq!(Activity::of(&backup, Some(&counting)), Confirmed);
        for primary in [None, Some(&backup), Some(&foreign), Some(&electing)] {
            assert_eq!(Activity::of(&backup, primary), Presumed, "{primary:?}");
        }
        assert_eq!(Activity::of(&electing, Some(&electing)), Inactive);
    }

    #[test]
    fn a_restore_is_rejected_while_a_source_cluster_or_one_with_the_same_name_is_active() {
        let is_refused = |answer| against_restore("locks", &[OWN], &[answer]).is_some();
        assert!(is_refused(answer(OWN, "renamed", Presumed)));
        assert!(is_refused(answer(OTHER, "locks", Confirmed)));
        assert!(!is_refused(answer(OWN, "locks", Inactive)));
        assert!(!is_refused(answer(OTHER, "unrelated", Confirmed)));
    }

    #[test]
    fn a_member_too_old_to_query_can_block_but_never_allow() {
        let outdated = |cluster| Answer { name: None, view_addresses: Vec::new(), ..answer(cluster, "", Presumed) };
        assert!(against_restore("locks", &[OWN], &[outdated(OTHER)]).is_some());
        assert!(removal_blocker(OWN, &[outdated(OTHER)]).is_some());

        let slots = vec![Slot::before_restore(MemberId(1), "listed:1".into(), Kind::Replica)];
        let own = View { number: 1, parent: 0, cluster: OWN, primary: MemberId(1), slots };
        let starter = StartingMember { member: MemberId(1), name: "locks", view: &own, configured: BTreeMap::new() };
        assert!(starter.blocking_answer(&[outdated(OTHER)]).is_some());
        assert!(!starter.is_replaced_by(&outdated(OTHER)));
        assert!(starter.blocking_answer(&[outdated(OWN)]).is_none());
        assert!(starter.blocking_answer(&[outdated(OWN), answer(OTHER, "locks", Confirmed)]).is_some());
    }

    #[test]
    fn the_lowest_id_breaks_ties_only_among_paused_restores() {
        let advice = |own, others: [(u128, Activity); 2]| {
            let answers = others.map(|(id, activity)| answer(ClusterId(id), "locks", activity));
            removal_blocker(ClusterId(own), &answers).expect("another cluster").advice
        };
        assert_eq!(advice(1, [(2, Paused), (3, Paused)]), Advice::KeepThisRestore(ClusterId(1)));
        assert_eq!(advice(2, [(1, Paused), (3, Paused)]), Advice::KeepOtherRestore(ClusterId(1)));
        assert_eq!(advice(3, [(2, Paused), (1, Paused)]), Advice::KeepOtherRestore(ClusterId(1)));
        assert_eq!(advice(1, [(2, Paused), (3, Confirmed)]), Advice::KeepActive);
        assert_eq!(advice(1, [(2, Paused), (3, Presumed)]), Advice::AwaitPrimary);
        assert_eq!(advice(1, [(1, Paused), (3, Inactive)]), Advice::KeepIfMajorityReturns);
    }

    #[test]
    fn both_lists_can_delay_a_start_but_only_the_current_one_proves_a_replacement() {
        let slot = |(id, address): (u64, &str)| Slot::before_restore(MemberId(id), address.into(), Kind::Replica);
        let slots = [(1, "own:1"), (2, "stored:1")].map(slot).into();
        let view = View { number: 1, parent: 0, cluster: OWN, primary: MemberId(1), slots };
        for (own, current) in [("own:1", "stored:1"), ("moved:1", "configured:1")] {
            let configured = [(MemberId(1), own.into()), (MemberId(2), "configured:1".into())].into();
            let starter = StartingMember { member: MemberId(1), name: "locks", view: &view, configured };
            assert_eq!(Vec::from_iter(starter.addresses()), ["configured:1", "stored:1"]);
            for address in starter.addresses() {
                let named = |name| Answer { address: address.clone(), ..answer(OTHER, name, Confirmed) };
                assert!(starter.blocking_answer(&[named("locks")]).is_some(), "{own} {address}");
                assert!(starter.blocking_answer(&[named("unrelated")]).is_none(), "{own} {address}");
                assert_eq!(starter.is_replaced_by(&named("locks")), address == current, "{own} {address}");
            }
        }
    }

    #[test]
    fn another_active_cluster_blocks_a_start_unless_the_members_own_cluster_is_active() {
        let slots = vec![Slot::before_restore(MemberId(1), "listed:1".into(), Kind::Replica)];
        let own = View { number: 1, parent: 0, cluster: OWN, primary: MemberId(1), slots };
        let starter = StartingMember { member: MemberId(1), name: "locks", view: &own, configured: BTreeMap::new() };
        let found = |answers: &[Answer]| starter.blocking_answer(answers).map(|answer| answer.activity);
        let other = |activity| answer(OTHER, "locks", activity);
        assert_eq!(found(&[other(Inactive)]), None);
        assert_eq!(found(&[other(Paused)]), None);
        for listed in [vec!["other:1".into()], vec!["listed:1".into(), "other:1".into()]] {
            assert_eq!(found(&[Answer { view_addresses: listed, ..other(Paused) }]), Some(Paused));
        }
        assert_eq!(found(&[other(Confirmed), other(Presumed), answer(OWN, "locks", Inactive)]), Some(Confirmed));
        assert_eq!(found(&[other(Confirmed), answer(OWN, "locks", Presumed)]), None);
    }
}
