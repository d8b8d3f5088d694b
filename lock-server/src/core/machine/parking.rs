//! Parked locks, which wait for the process that has their ticket (L40).
//!
//! A transfer opens a **parking session** and gives it the lock. That session uses the hash of the ticket's secret as
//! its nonce, and the time allowed for the claim as its lease, so it expires, survives a restart and appears in
//! listings like any other session.
//!
//! A reservation is also a parking session, but has its own invariants (`reservations/mod.rs`).
//!
//! Lock entries are the unit in which quotas and the cluster limit memory, and a held lock counts as one. A session's
//! `owner` is the client identity whose quota its entries count against.
//!
//! # Invariants
//!
//! - A live parking session holds one exclusive lock and waits for nothing. No client can attach, renew or close it, or
//!   send requests for it, so its deadline never moves and an operator does not have to wait for it.
//! - A transfer or claim replaces the holder within one op, so no waiter can slip in.
//! - The claim ends the parking session, so a ticket only works once.
//! - A parking session counts as lock entries rather than as a session. Otherwise a backlog of jobs could lock out the
//!   workers that would claim its locks.

use std::collections::btree_map::Entry;
use std::time::Duration;

use lock_protocol::{
    ClientIdentity, Command, FencingToken, LockName, Mode, Open, Outcome, ParkedLock, Request, RequestNumber,
    SessionId, TRANSFER_MAX,
};

use super::Machine;
use super::limits::{PARKING_ENTRIES, PLACE_ENTRIES};
use super::lock::Grant;
use super::requests::{limit_reached, no_entries_left};
use super::sessions::{Ending, Session, Sessions};
use super::table::pass_on;
use super::time::{ServiceTime, tick_cap_us};

/// Precedes the sender's name in a parking session's name, as in "parked for 10m by shop".
const SENDER_SEPARATOR: &str = " by ";
const ONLY_EXCLUSIVE: &str = "only a single exclusive lock can be transferred or claimed";
const NO_GROUPS: &str = "a client of a recovery group cannot transfer or claim a lock";

impl Sessions {
    pub(super) fn is_parking(&self, session: SessionId) -> bool {
        self.parking_count > 0 && self.get(session).is_some_and(|entry| entry.is_parking)
    }

    /// Indexes and counts the lock that a parking session holds.
    pub(super) fn add_parked(&mut self, session: SessionId, name: LockName) {
        self.parked.insert(name);
        self.charge(session, PARKING_ENTRIES);
    }

    /// Undoes [`Sessions::add_parked`].
    pub(super) fn remove_parked(&mut self, session: SessionId, name: &LockName) {
        self.parked.remove(name);
        self.refund(session, PARKING_ENTRIES);
    }
}

impl Machine {
    /// Executes a release that parks the lock for `within_ms` instead of passing it to the queue. `digest` is the hash
    /// of the ticket's secret, and `quota` is the lock entry limit for the sender's identity.
    pub(super) fn transfer(
        &mut self,
        session: SessionId,
        request: &Request,
        digest: u128,
        within_ms: u64,
        quota: Option<u64>,
    ) -> Outcome {
        let Command::Release { ref name, token, requeue } = request.command else { return denied(ONLY_EXCLUSIVE) };
        if self.forced(session, name).is_some() {
            // An operator has forcibly released the lock, so it cannot be parked. The request shows that the sender has
            // stopped using the lock, so it counts as confirming the forced release (L23).
            self.release(session, name, token, request.number, None);
            return Outcome::NotHeld;
        }
        let Some(sender) = self.sessions.live(session) else { return Outcome::NotHeld };
        let Some(grant) = self.current_grant(session, name, token) else { return Outcome::NotHeld };
        if let Some(refusal) = self.transfer_rejection(sender, grant, within_ms, quota) {
            return refusal;
        }

        // The parking session shows the sender in listings, and counts against the sender's quota.
        let client = format!("parked for {}{SENDER_SEPARATOR}{}", duration_text(within_ms), sender.identity.client);
        let identity = ClientIdentity { client, ..sender.identity.clone() };
        let open = Open { nonce: digest, lease_ms: within_ms, identity };
        let entry =
            Session { is_parking: true, ..Session::new(self.applied_op, self.time, open, sender.owner.clone()) };
        // A session's id is the number of the op that opens it.
        let parking = SessionId(self.applied_op);
        self.sessions.insert(parking, entry);
        self.sessions.add_parked(parking, name.clone());
        self.replace_holder(name, session, parking, request.number);

        // The sender can ask to wait for the lock again. If its quota has no room for that, the transfer succeeds
        // without the wait. The outcome is `Released` in both cases.
        let may_requeue = requeue.is_some() && self.check_entry_quota(session, PLACE_ENTRIES, quota).is_none();
        let requeue = if may_requeue { requeue } else { None };
        self.requeue(session, name, request.number, requeue)
    }

    /// The outcome with which the transfer of this grant is rejected, or `None` if the lock can be parked.
    fn transfer_rejection(
        &self,
        sender: &Session,
        grant: &Grant,
        within_ms: u64,
        quota: Option<u64>,
    ) -> Option<Outcome> {
        if grant.mode() != Mode::Exclusive {
            return Some(denied(ONLY_EXCLUSIVE));
        }
        if sender.group().is_some() {
            return Some(denied(NO_GROUPS));
        }
        // A borrowed lock has to return to its reservation (L43).
        if sender.is_borrower() {
            return Some(denied("a borrower cannot transfer a lock"));
        }
        let within = Duration::from_millis(within_ms);
        if within.is_zero() || within > TRANSFER_MAX {
            return Some(denied("a lock can be parked for 1 ms to 1 h"));
        }

        if let Some(limit) = self.check_entry_quota(grant.session, PARKING_ENTRIES, quota) {
            return Some(Outcome::LimitReached { limit });
        }
        if !self.has_room_for(PARKING_ENTRIES) {
            return Some(Outcome::LimitReached { limit: no_entries_left(&self.limits) });
        }
        None
    }

    /// Executes an acquire that takes a parked lock ahead of its queue, with a new token. `digest` is the hash of the
    /// ticket's secret. Returns `NotHeld` if the lock is not parked with that secret.
    pub(super) fn claim(&mut self, session: SessionId, request: &Request, digest: u128, quota: Option<u64>) -> Outcome {
        let Command::Acquire { name, mode: Mode::Exclusive } = &request.command else { return denied(ONLY_EXCLUSIVE) };
        let Some(claimer) = self.sessions.live(session) else { return Outcome::NotHeld };
        let Some((parking, holder)) = self.holder_for_claim(name, digest) else { return Outcome::NotHeld };
        // A recovery group can retain a dead holder's exclusive locks until its work is recovered, but a parked lock
        // lacks that protection. No client in a group may therefore transfer or claim, even one that does not require
        // recovery itself.
        if claimer.group().is_some() {
            return denied(NO_GROUPS);
        }
        // The claimer must first confirm the forced release of its earlier grant of this lock (L23).
        if let Some(forced) = self.forced(session, name) {
            return Outcome::AlreadyHeld { token: forced.token, mode: forced.mode };
        }

        if claimer.waiting.contains_key(name) {
            // A session cannot both hold a lock and wait for it. The grant replaces the wait, so it needs no extra
            // room.
            let (table, mut context) = self.table_and_context();
            table.leave(&mut context, session, name);
        } else {
            if (claimer.held.len() + claimer.waiting.len()) as u64 >= self.limits.locks_per_session {
                return limit_reached("locks of a session", self.limits.locks_per_session);
            }
            // The grant takes one lock entry and ending the parking session frees more, so the quota needs no check if
            // both sessions belong to the same identity. Sessions with an empty owner do not share a quota.
            let is_same_identity = claimer.owner == holder.owner && !claimer.owner.is_empty();
            if !is_same_identity && let Some(limit) = self.check_entry_quota(session, 1, quota) {
                return Outcome::LimitReached { limit };
            }
        }

        let granted = self.replace_holder(name, parking, session, request.number);
        // Ending the parking session spends the ticket.
        self.end_now(parking, Ending::Closed);
        granted
    }

    /// The parking session that holds the lock, if `digest` is the hash of its ticket's secret.
    fn holder_for_claim(&self, name: &LockName, digest: u128) -> Option<(SessionId, &Session)> {
        let (grant, holder) = self.exclusive_holder(name)?;
        let may_claim = holder.has_ticket() && holder.nonce == digest;
        if may_claim { Some((grant.session, holder)) } else { None }
    }

    /// Replaces an exclusive grant with one that has a new token. The session `to` must not be in the queue.
    fn replace_holder(&mut self, name: &LockName, from: SessionId, to: SessionId, acquire: RequestNumber) -> Outcome {
        let (table, mut context) = self.table_and_context();
        let Entry::Occupied(mut entry) = table.locks.entry(name.clone()) else { panic!("'{name}' has no holder") };
        let shared_name = entry.key().clone();
        let before = entry.get().before_change();
        let lock = entry.get_mut().make_full(context.op);
        context.end_grant(lock, from, name);
        debug_assert!(lock.holders.is_empty(), "L40: '{name}' changes hands beside another holder");

        let token = FencingToken(context.op);
        let grant = Grant::new(to, acquire, context.now_us, token, Mode::Exclusive);
        lock.holders.insert(to, grant);
        context.report_grant(name, &grant);
        context.add_holder(to, shared_name, Mode::Exclusive);
        context.statistics.granted_at_once += 1;

        // No waiter can get the lock here, but the revoke index has to track the new holder.
        context.own_acquire = Some((to, acquire));
        pass_on(lock, name, &mut context, before, vec![grant]);
        let others_waiting = !lock.queue.is_empty();
        entry.get_mut().compact();
        table.settle_sets(&mut context);
        Outcome::Granted { token, others_waiting }
    }

    /// The exclusive grant of a lock, if its session is live.
    fn exclusive_holder(&self, name: &LockName) -> Option<(&Grant, &Session)> {
        let grant = self.table.get(name)?.holders().next().filter(|grant| grant.mode() == Mode::Exclusive)?;
        Some((grant, self.sessions.live(grant.session)?))
    }

    /// The lock, if a claim could take it.
    pub(super) fn parked_lock(&self, name: &LockName) -> Option<ParkedLock> {
        let (grant, parking) = self.exclusive_holder(name).filter(|(_, holder)| holder.has_ticket())?;
        let client = parking.identity.client.split_once(SENDER_SEPARATOR)?.1.to_owned();
        let sender = ClientIdentity { client, ..parking.identity.clone() };
        // The deadline includes one tick cap, which the sender did not ask for.
        let left_ms = ServiceTime(parking.deadline_us.saturating_sub(tick_cap_us(parking.lease))).ms_since(self.time.0);
        Some(ParkedLock::new(name.clone(), grant.token(), sender, self.time.ms_since(grant.since_us), left_ms))
    }

    /// The longest that the first waiter of any parked lock has waited, in service time. This includes time before the
    /// transfer, because a chain of transfers lets no waiter in.
    pub(crate) fn oldest_parked_wait(&self) -> Duration {
        let wanted =
            self.effects.revokes.iter().filter(|(id, _)| self.sessions.live(**id).is_some_and(Session::has_ticket));
        let since_us = |name| Some(self.table.get(name)?.queue()?.head()?.1.since_us);
        let oldest_us = wanted.flat_map(|(_, names)| names).filter_map(since_us).min();
        Duration::from_millis(oldest_us.map_or(0, |since_us| self.time.ms_since(since_us)))
    }

    /// The shortest lease that a client has to renew.
    pub(crate) fn shortest_client_lease(&self) -> Option<Duration> {
        self.sessions.leases.shortest_of_clients()
    }

    /// Number of parked locks, including expired ones that have not been swept yet.
    pub(crate) fn parked_count(&self) -> usize {
        self.sessions.parked.len()
    }
}

fn denied(reason: &str) -> Outcome {
    Outcome::Denied { reason: reason.into() }
}

/// The text is part of the state, so it must not depend on a library's version.
fn duration_text(ms: u64) -> String {
    if ms.is_multiple_of(60_000) {
        format!("{}m", ms / 60_000)
    } else if ms.is_multiple_of(1000) {
        format!("{}s", ms / 1000)
    } else {
        format!("{ms}ms")
    }
}
