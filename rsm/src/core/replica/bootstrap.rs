//! How members without a view create a cluster together, or join an existing one.
//!
//! # Why it is safe (S10)
//!
//! - *An empty store never starts a second cluster.* A member without a view asks all configured members, and any that
//!   knows a decided view answers with it. A cluster is therefore created only if every configured member says that it
//!   knows no view.
//! - *One member creates the cluster*: the one with the lowest configured number. It sends view 1 to all members, waits
//!   until all have stored it, and then stores the view as decided and tells the others. A member that loses its store
//!   in between has a new incarnation, which view 1 does not list, so its answer does not count and the bootstrap
//!   starts over.
//! - *View 1 has no effect before it is decided.* Until then it can be replaced at any time.
//! - *All members have the same configuration.* They compare name, numbers, addresses, kinds and
//!   durability mode. If these differ, they wait and report the difference.

use std::collections::BTreeSet;

use paxos::Decree;

use super::pace::FailureCause;
use super::roles::{Bootstrapper, Role};
use super::{Identity, Replica};
use crate::{Bootstrap, ClusterId, Kind, MemberId, Message, Micros, Output, Slot, SlotState, StateMachine, View};

/// Minimum timeout for all members to store view 1, in retransmit intervals. When it expires, the bootstrap starts
/// over.
const BOOTSTRAP_TIMEOUT: u64 = 20;
/// Number of retransmit intervals between requests to be listed.
const JOIN_TIMEOUT: u64 = 2;

impl<M: StateMachine> Replica<M> {
    /// Restricts this member to joining an existing cluster. A new one needs all members, so none is created.
    pub(crate) fn forbid_bootstrap(&mut self) {
        self.may_bootstrap = false;
    }

    /// While there is a `reason`, this member neither proposes nor stores a view 1. It abandons its own proposal, which
    /// the other members could otherwise still complete.
    pub(crate) fn defer_bootstrap(&mut self, reason: Option<&'static str>) {
        self.bootstrap_deferred = reason;
        if let (Some(_), Role::Bootstrapping(bootstrap)) = (reason, &mut self.role) {
            bootstrap.proposal = None;
        }
    }

    fn helps_bootstrap(&self) -> bool {
        self.may_bootstrap && self.bootstrap_deferred.is_none()
    }

    pub(super) fn tick_bootstrap(&mut self, now: Micros, out: &mut Output) {
        let retransmit = self.settings.timing.retransmit;
        let own = self.settings.bootstrap.clone();
        let Role::Bootstrapping(bootstrap) = &mut self.role else { return };
        if bootstrap.asked_at.is_some_and(|at| now < at + retransmit) {
            return;
        }
        bootstrap.asked_at = Some(now);
        let shortest = BOOTSTRAP_TIMEOUT * retransmit;
        if bootstrap.proposal.as_ref().is_some_and(|(_, since, _)| now > since + self.pace.timeout(shortest)) {
            self.pace.fail(FailureCause::BootstrapOverdue, shortest);
            *bootstrap = Bootstrapper { asked_at: Some(now), ..Bootstrapper::default() };
        }
        let message = match &bootstrap.proposal {
            Some((view, ..)) => Message::Found { view: view.clone() },
            None => Message::Ask(own),
        };
        for member in self.other_configured_members() {
            self.send(member, message.clone(), out);
        }
        self.bootstrap_if_all_agree(now, out);
    }

    pub(super) fn tick_outsider(&mut self, now: Micros, out: &mut Output) {
        let retransmit = self.settings.timing.retransmit;
        // A primary running an earlier version records this address.
        let address = self.own_slot().map_or(&self.settings.address, |slot| &slot.address).clone();
        let message = Message::Join { address, kind: self.kind };
        let Role::Outsider { asked_at, .. } = &mut self.role else { return };
        if asked_at.is_none_or(|at| now >= at + JOIN_TIMEOUT * retransmit) {
            *asked_at = Some(now);
            for member in self.others() {
                self.send(member, message.clone(), out);
            }
        }
    }

    pub(super) fn on_ask(&mut self, now: Micros, from: Identity, theirs: Bootstrap, out: &mut Output) {
        if self.view().is_some() {
            return self.send_last_view(from.member, out);
        }
        let own = self.settings.bootstrap.clone();
        self.send(from.member, Message::Configuration(own), out);
        self.on_configuration(now, from, theirs, out);
    }

    /// Handles the configuration of a member that knows no view either.
    pub(super) fn on_configuration(&mut self, now: Micros, from: Identity, theirs: Bootstrap, out: &mut Output) {
        let Role::Bootstrapping(bootstrap) = &mut self.role else { return };
        bootstrap.configurations.insert(from.member, (from.incarnation, theirs));
        self.bootstrap_if_all_agree(now, out);
    }

    /// Proposes view 1 if this is the member with the lowest number, and all others have answered
    /// with the same configuration.
    fn bootstrap_if_all_agree(&mut self, now: Micros, out: &mut Output) {
        let me = self.identity.member;
        if self.creator() != Some(me) || !self.helps_bootstrap() {
            return;
        }
        let Role::Bootstrapping(bootstrap) = &self.role else { return };
        if bootstrap.proposal.is_some() {
            return;
        }
        let Some(slots) = self.slots_if_all_agree(bootstrap) else { return };

        let cluster = ClusterId::new(self.random.next(), &self.settings.bootstrap.name);
        // The proposer may be a witness, which is never primary.
        let primary = slots.iter().find(|slot| slot.kind == Kind::Replica).map_or(me, |slot| slot.member);
        let view = View { number: 1, parent: 0, cluster, primary, slots };
        if !view.is_well_formed() {
            return; // Too many witnesses: the status reports it.
        }
        self.propose_first_view(now, view, out);
    }

    /// The slots of view 1, or `None` if a configured member has not answered or has a different configuration (S10).
    fn slots_if_all_agree(&self, bootstrap: &Bootstrapper) -> Option<Vec<Slot>> {
        let own = &self.settings.bootstrap;
        let mut slots = Vec::new();
        for (member, address, kind) in &own.members {
            let incarnation = if *member == self.identity.member {
                self.identity.incarnation
            } else {
                let (incarnation, theirs) = bootstrap.configurations.get(member)?;
                if theirs != own {
                    return None;
                }
                *incarnation
            };
            let address = address.clone();
            slots.push(Slot { member: *member, incarnation, address, kind: *kind, state: SlotState::InSync });
        }
        Some(slots)
    }

    /// Stores view 1 as proposed and, once that is durable, asks the other members to store it too.
    fn propose_first_view(&mut self, now: Micros, view: View, out: &mut Output) {
        self.bootstrap_view = Some(view.clone());
        self.persist_control(out);
        if let Role::Bootstrapping(bootstrap) = &mut self.role {
            bootstrap.proposal = Some((view.clone(), now, BTreeSet::new()));
        }

        let record_number = self.records.last();
        for member in self.other_configured_members() {
            self.send_after(record_number, member, Message::Found { view: view.clone() }, out);
        }
        // A single-member cluster has no answers to wait for.
        self.put_in_force_if_all_stored(now, out);
    }

    /// The member that creates the cluster: the one with the lowest number.
    fn creator(&self) -> Option<MemberId> {
        self.settings.bootstrap.members.iter().map(|(member, ..)| *member).min()
    }

    fn other_configured_members(&self) -> Vec<MemberId> {
        let me = self.identity.member;
        self.settings.bootstrap.members.iter().map(|(member, ..)| *member).filter(|member| *member != me).collect()
    }

    /// Stores the proposed view 1, replacing any earlier proposal, and confirms it once it is durable.
    pub(super) fn on_first_view(&mut self, from: Identity, view: View, out: &mut Output) {
        if self.view().is_some() {
            // S10: the cluster exists, so the sender must not create another one.
            return self.send_last_view(from.member, out);
        }
        let is_from_creator = self.creator() == Some(from.member);
        if !is_from_creator || !self.helps_bootstrap() || !self.is_acceptable_first_view(&view) {
            return;
        }

        // The creator resends its proposal. A duplicate needs an answer, but no new record.
        let hash = view.hash();
        if self.bootstrap_view.as_ref() != Some(&view) {
            self.bootstrap_view = Some(view);
            self.persist_control(out);
        }
        self.send_after(self.records.last(), from.member, Message::FoundStored { hash }, out);
    }

    /// Whether this is a valid view 1 that has exactly the configured members, and lists this store.
    fn is_acceptable_first_view(&self, view: &View) -> bool {
        let listed = view.slots.iter().map(|slot| (slot.member, &slot.address, slot.kind));
        let configured =
            self.settings.bootstrap.members.iter().map(|(member, address, kind)| (*member, address, *kind));
        view.number == 1
            && listed.eq(configured)
            && view.is_well_formed()
            && view.lists(self.identity.member, self.identity.incarnation)
    }

    pub(super) fn on_first_view_stored(&mut self, now: Micros, from: Identity, hash: u64, out: &mut Output) {
        let Role::Bootstrapping(Bootstrapper { proposal: Some((view, _, stored)), .. }) = &mut self.role else {
            return;
        };
        if view.hash() == hash && view.lists(from.member, from.incarnation) {
            stored.insert(from.member);
            self.put_in_force_if_all_stored(now, out);
        }
    }

    /// If all members have stored the proposed view 1, enters it and tells them that it is decided (S10).
    fn put_in_force_if_all_stored(&mut self, now: Micros, out: &mut Output) {
        let Role::Bootstrapping(Bootstrapper { proposal: Some((view, since, stored)), .. }) = &self.role else {
            return;
        };
        let all = view.slots.iter().all(|slot| slot.member == self.identity.member || stored.contains(&slot.member));
        if all {
            let view = view.clone();
            self.pace.raise_timeout_to(2 * now.saturating_sub(*since)); // That was one step, and the next may be slower.
            self.learn_first_view(now, view.clone(), out);
            let record_number = self.records.last();
            for member in self.other_configured_members() {
                let value = view.clone();
                self.send_after(record_number, member, Message::Paxos(paxos::Message::Decided { value }), out);
            }
        }
    }

    /// Stores and enters the first decided view that this member learns.
    pub(super) fn learn_first_view(&mut self, now: Micros, view: View, out: &mut Output) {
        self.debug_assert_has_no_view();
        let member = self.identity.member.0;
        let incarnation = self.identity.incarnation.0;
        let node = paxos::Node::new(member, incarnation, paxos::Node::first(view));
        self.paxos = Some(node);
        self.bootstrap_view = None;
        self.persist_control(out);
        self.enter_last_view(now, None, out);
    }

    pub(super) fn on_join_refused(&mut self, reason: String) {
        if let Role::Outsider { rejection_reason: refused, .. } = &mut self.role {
            *refused = Some(reason.chars().take(300).collect());
        }
    }

    /// A one-line explanation for the operator of why this member has no view yet. Configuration mistakes come first,
    /// because waiting will not fix them.
    pub(super) fn bootstrap_wait_reason(&self, bootstrap: &Bootstrapper) -> String {
        let own = &self.settings.bootstrap;
        let mut silent = Vec::new();
        for (member, address, _) in &own.members {
            if *member == self.identity.member {
                continue;
            }
            let Some((_, theirs)) = bootstrap.configurations.get(member) else {
                silent.push(format!("{member} ({address})"));
                continue;
            };
            if theirs != own {
                let name = &theirs.name;
                let count = theirs.members.len();
                let mode = &theirs.mode;
                return format!(
                    "member {member} was started with a different configuration (cluster '{name}', {count} members, \
                     {mode}); start all members with the same --cluster, --name and --durability"
                );
            }
        }

        let witnesses = own.members.iter().filter(|(_, _, kind)| *kind == Kind::Witness).count();
        if 2 * witnesses >= own.members.len() {
            return format!(
                "{witnesses} of {} members are witnesses, but witnesses must be fewer than half",
                own.members.len()
            );
        }
        if !silent.is_empty() {
            return format!(
                "the data directory is new; waiting for member {}. If the cluster already exists, list one of its \
                 current members in --cluster",
                silent.join(", ")
            );
        }

        // All members have answered that they know no view.
        if self.may_bootstrap {
            self.bootstrap_deferred.unwrap_or("all members are new: creating the cluster").into()
        } else {
            "the data directories of all members are empty, and no-bootstrap prevents creating a cluster. If the \
             cluster is new, restart without that setting; otherwise check the volumes or restore a backup"
                .into()
        }
    }
}
