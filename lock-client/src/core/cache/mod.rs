//! The client's state of one lock. It decides what happens, and the shell carries out the effects.
//!
//! # States
//!
//! - **Unknown**: The client neither holds nor requests the lock. It requests the lock when a user
//!   waits.
//! - **Gathering**: The lock waits until the other locks of its set can be requested, too.
//! - **Asking**: The server has not granted the lock yet. A grant leads to Held.
//! - **Claiming**: The server has not answered the claim of a parked lock. A grant leads to Held.
//! - **Cancelling**: No user waits for the requested lock, so the client cancels the request.
//! - **Held**: The lock is cached, or in use by one exclusive user or by any number of shared ones.
//!   After a revoke it *yields*: it serves only some of the users that waited before.
//! - **Flushing**: The revoke hook runs. After it, the client releases or downgrades the lock.
//! - **Releasing**: The server has not confirmed the release. If local waiters need the lock, the
//!   same request asks for it again, and Asking or Held follows. A user that arrives after the release
//!   was sent leads to Asking at once. Otherwise Unknown follows.
//! - **Downgrading** and **Upgrading**: The server has not answered the change of the mode.
//! - **Forced**: An operator ended the grant. The client releases it when its last user has
//!   stopped.
//! - **Ending**: The session ends without a flush. The grant ends with it, so the client sends no
//!   release.
//!
//! # Why it is correct
//!
//! - **One request at a time (L13).** The client sends a request about the lock only if it has no
//!   unanswered one. The exceptions are a `Cancel`, which is sent only from Asking, the release of a
//!   grant that the client does not use, and an acquire behind a plain release. An answer counts only
//!   if the state waits for its number. So late, repeated and reordered answers change nothing.
//! - **A new guard never gets a released token.** An acquire can overtake the release before it. The
//!   server then answers `AlreadyHeld`, and the client never uses a grant from that answer. A release
//!   that arrives late names its token, so it cannot end a later grant.
//! - **Users get the lock only while Held.** The lock enters this state when the server grants the
//!   current acquire or answers a change of the mode. It leaves the state before the client sends a
//!   release. So no late answer or notice can revive a grant that the client has released.
//! - **A revoke names a grant (L12).** If the client holds that grant, it starts to yield. If a
//!   grant may be on its way, the client remembers the revoke. If the client neither holds nor
//!   expects a grant, it answers with a release.
//! - **A grant that an operator ended is dead at once (L23).** The client neither uses nor flushes
//!   it, and its guards are invalid. When all of them are dropped, a release confirms the end.
//!   Fencing tokens of a name only grow, so it is enough to store the greatest token of a dead
//!   grant.
//! - **A reported validity is a guarantee (L28).** A user whose guard became invalid early still
//!   counts, until it drops the guard or the reported time has passed.
//! - **Shared users keep the lock during a downgrade.** The flush before the downgrade writes out
//!   the changes of an exclusive user, and that user has already stopped.
//! - **A published value must disappear when its user is done, which takes a release (L27).** When
//!   the last user of a grant with a value stops, the client releases the grant. If another local
//!   user waits, the client asks for a new grant.
//! - **A token that was read is not used again (C3).** A waiter without explicit caching is not served
//!   by such a grant, unless it joins shared users. The client releases the grant and asks again.
//! - **No waiter starves (L14).** Waiters are served in their order, and a waiting exclusive user
//!   stops later shared ones. A lock that yields serves only users that waited already: at most
//!   [`YIELD_STARTS_MAX`], within [`YIELD_STARTS_NS`]. The first user after a grant is served in
//!   any case, so that each hand-over of a busy lock is useful. The release asks for the lock again
//!   for the remaining waiters.

pub(crate) mod acquisitions;
mod answers;
mod cached_acquisition;
mod closing;
mod effect;
mod forced;
mod give_back;
mod guarantee;
mod mode_change;
mod notices;
mod questions;
pub(crate) mod reuse;
mod sections;
mod sets;
mod suspension;
mod transfer;
mod waiter;

use std::collections::VecDeque;

use lock_protocol::{Command, FencingToken, LockName, Mode, RequestNumber};

use crate::core::grace::Grace;
use crate::core::queued::QueuedAcquires;
use acquisitions::Acquisitions;
pub use effect::GuardKey;
pub(crate) use effect::{AcquireRefusal, Effect, Step, Upgrade, WaiterId};
use guarantee::StaleUsers;
use reuse::Reuse;
pub(crate) use sets::SetId;
use transfer::Claim;
use waiter::{LocalWaiter, Upgrader, Want};

/// Most local users that a lock serves while other sessions wait for it. A greater number would
/// delay those sessions. With a smaller number, the lock would move between sessions more often.
pub const YIELD_STARTS_MAX: u32 = 16;
/// Longest time for which a lock serves local users while other sessions wait for it, ns.
pub(crate) const YIELD_STARTS_NS: u64 = 5_000_000;

/// The period in which the session holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    token: FencingToken,
    mode: Mode,
    /// Whether a user has had the lock under this grant. If not, there is nothing to flush.
    used: bool,
}

/// Which local waiters are served before the lock is given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Yielding {
    /// The mode that the session may keep. `None` if it has to release the lock.
    to: Option<Mode>,
    /// Last waiter that this grant may serve. Later ones wait for the next grant.
    last_waiter: WaiterId,
    starts_left: u32,
    starts_until_ns: u64,
    /// The next waiter is served even after `starts_until_ns`.
    owes_first: bool,
    /// Boot time at which the server last asked for the grant, ns.
    revoked_ns: u64,
}

/// Whether a yielding grant serves its first waiter even after its time for new users has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstTurn {
    /// The grant has just arrived, so no waiter has had a chance yet.
    Owed,
    NotOwed,
}

impl Yielding {
    /// Whether the grant may still serve this waiter at this boot time, ns (L14).
    fn admits(&self, waiter: WaiterId, now_ns: u64) -> bool {
        let is_within_limits = self.starts_left > 0 && now_ns < self.starts_until_ns;
        waiter <= self.last_waiter && (is_within_limits || self.owes_first)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Unknown,
    Gathering { set: SetId },
    Asking { number: RequestNumber, mode: Mode, queued: bool },
    Claiming(Claim),
    Cancelling { acquire: Option<RequestNumber>, cancel: Option<RequestNumber> },
    Held { grant: Grant, yielding: Option<Yielding> },
    Flushing { grant: Grant, to: Option<Mode>, revoked: bool },
    Releasing { number: RequestNumber, token: FencingToken, requeue: Option<Mode> },
    Downgrading { number: RequestNumber, grant: Grant, revoked: bool },
    Upgrading { number: RequestNumber, grant: Grant, revoked: bool },
    Forced { token: FencingToken, hook: Option<FencingToken>, valid_until_ns: Option<u64> },
    Ending { hook: Option<FencingToken> },
}

/// A lock in the client's cache. `W` identifies a waiter for the shell.
#[derive(Debug)]
pub struct CachedLock<W> {
    name: LockName,
    state: State,
    /// Number of local users in this lease term.
    users: u32,
    /// The first lease term and the outage grace of each user that has one. An *outage grace* is the time for which a
    /// user survives the end of a term, while it waits for a renewal.
    graces: Vec<(u64, Grace)>,
    exclusive: bool,
    /// The lease term of the users counted above. A *term* is a span in which the lease is valid without a break.
    term: u64,
    /// Boot time until which the current users or the revoke hook may rely on the grant, ns. 0 if
    /// they have no guarantee.
    guaranteed_ns: u64,
    /// Users whose guards are invalid, but who may still rely on a guarantee (L28).
    stale: Option<StaleUsers>,
    /// Greatest fencing token under which a stale critical section runs, or 0. `None` after the close, which does
    /// not wait for sections.
    stale_section: Option<FencingToken>,
    waiters: VecDeque<LocalWaiter<W>>,
    next_waiter: u64,
    /// The lock set that asked for the grant, until its user is served.
    assembling: Option<SetId>,
    /// The user that waits for an upgrade. It counts as a user.
    upgrader: Option<Upgrader<W>>,
    /// An unanswered release that an acquire has followed. Its user may still wait for it to be written (C2).
    passed_release: Option<RequestNumber>,
    /// A revoke of a grant that may be on its way to the client.
    remembered: Option<(FencingToken, Option<Mode>)>,
    /// Greatest fencing token of a grant that an operator ended, or 0. Guards of this grant and of
    /// earlier ones are invalid.
    forced: FencingToken,
    /// Greatest fencing token of a grant with a value, or 0. Such a grant is released after its last
    /// acquisition ends (L27). A grant that has lost only some of its users is treated alike.
    published: FencingToken,
    /// Guards of grants up to this token do not count as users, even if they were not dropped.
    uncounted: FencingToken,
    /// Boot time, ns.
    last_used_ns: u64,
    reuse: Reuse,
    acquisitions: Acquisitions,
    /// The session ends: a late answer may bring a grant, but no user gets it.
    closed: bool,
}

impl<W> CachedLock<W> {
    /// A lock that the client does not hold, in the current lease term.
    pub fn new(name: LockName, term: u64) -> Self {
        CachedLock {
            name,
            state: State::Unknown,
            users: 0,
            graces: Vec::new(),
            exclusive: false,
            term,
            guaranteed_ns: 0,
            stale: None,
            stale_section: Some(FencingToken(0)),
            // Most locks never have two waiters, and an empty queue would grow to four places.
            waiters: VecDeque::with_capacity(1),
            next_waiter: 0,
            assembling: None,
            upgrader: None,
            passed_release: None,
            remembered: None,
            forced: FencingToken(0),
            published: FencingToken(0),
            uncounted: FencingToken(0),
            last_used_ns: 0,
            reuse: Reuse::default(),
            acquisitions: Acquisitions::default(),
            closed: false,
        }
    }

    /// The program publishes a value with this grant.
    pub fn on_published(&mut self, token: FencingToken) {
        self.published = self.published.max(token);
    }

    /// Whether the grant may have a value.
    fn has_value(&self) -> bool {
        matches!(self.state, State::Held { grant, .. } if grant.token <= self.published)
    }

    /// Whether the current users allow another one in this mode. If there are none, a grant with
    /// the value of an earlier user allows no new user.
    fn is_free_for(&self, mode: Mode) -> bool {
        let fits = if self.users == 0 { !self.has_value() } else { mode == Mode::Shared && !self.exclusive };
        fits && self.stale.is_none()
    }

    /// Ends an acquisition like [`CachedLock::end_cached`], but does not keep the lock cached. If no other user
    /// shares the lock, the session releases it, so the next user gets a later grant.
    pub fn end_uncached(&mut self, term: u64, token: FencingToken, step: &mut Step<'_, W>) {
        self.end_cached(term, token);
        let given_up = self.given_up();
        if self.users == 0
            && let State::Held { grant, yielding } = &mut self.state
            && grant.token == token
        {
            *yielding = Some(given_up);
        }
        self.settle(step);
    }

    /// A local user wants the lock. An effect of this step or of a later one answers it.
    pub fn wait(&mut self, mode: Mode, waiter: W, step: &mut Step<'_, W>) -> WaiterId {
        self.enqueue(mode, Want::Any, waiter, step)
    }

    fn enqueue(&mut self, mode: Mode, want: Want, waiter: W, step: &mut Step<'_, W>) -> WaiterId {
        let id = self.next_id();
        let needs_unread_token = self.acquisitions.is_transient;
        self.waiters.push_back(LocalWaiter { id, mode, want, needs_unread_token, since_ns: step.now_ns, waiter });
        self.settle(step);
        id
    }

    fn next_id(&mut self) -> WaiterId {
        self.next_waiter += 1;
        WaiterId(self.next_waiter - 1)
    }

    /// A local user stops waiting. Returns false if it was answered before.
    pub fn leave(&mut self, id: WaiterId, step: &mut Step<'_, W>) -> bool {
        if let Some(upgrader) = self.upgrader.take_if(|upgrader| upgrader.id == id) {
            let term = self.end_grace(upgrader.guard);
            self.end_cached(term, upgrader.guard.token);
            self.settle(step);
            return true;
        }
        let Some(at) = self.waiters.iter().position(|waiter| waiter.id == id) else { return false };
        self.waiters.remove(at);
        self.settle(step);
        true
    }

    /// Does everything that the state allows: serves waiters, asks for the lock, or gives it back.
    pub fn settle(&mut self, step: &mut Step<'_, W>) {
        self.advance(step);
        self.note_contention(step.now_ns);
        debug_assert!(self.is_sound(), "{} has {} users in {:?}", self.name, self.users, self.state);
    }

    /// Whether the users fit each other and the state, and the grant in use is not dead (L23). Only assertions call it.
    fn is_sound(&self) -> bool {
        let fits_state = match self.state {
            State::Held { grant, .. } => {
                let covers_users = grant.mode == Mode::Exclusive || !self.exclusive;
                grant.token > self.forced && covers_users
            }
            // Shared users keep the lock during a downgrade, and during the flush before it.
            State::Flushing { to: Some(_), .. } | State::Downgrading { .. } => !self.exclusive,
            // A user keeps the lock while it upgrades, and the users of a forced grant may not have stopped yet.
            State::Upgrading { .. } | State::Forced { .. } => true,
            _ => self.users == 0,
        };
        let is_exclusive_user_alone = !self.exclusive || self.users == 1;

        // Each outage grace belongs to one user. Only a close stops counting the users while their grace periods
        // remain.
        let has_grace_without_user = self.graces.len() > self.users as usize;
        if has_grace_without_user && !self.closed {
            return false;
        }

        // Users become stale when their lease term ends. Only those with a grace period stay in `users` then, and the
        // lock serves no new user until the stale ones are gone.
        let has_user_without_grace = self.users as usize > self.graces.len();
        if has_user_without_grace && self.stale.is_some() {
            return false;
        }

        fits_state && is_exclusive_user_alone
    }

    /// Answers the local waiters that can be answered. Then starts the request or flush that the state needs.
    fn advance(&mut self, step: &mut Step<'_, W>) {
        self.expire_guarantee(step.now_ns);
        self.end_assembly(step);
        self.serve(step);
        self.advance_claims(step);

        match self.state {
            State::Unknown => self.ask(step),
            // The set has left the front of the queue, so the request is up to the next waiter.
            State::Gathering { set } if self.front_set() != Some(set) => {
                self.state = State::Unknown;
                self.ask(step);
            }
            State::Releasing { number, token, requeue: None } => self.ask_during_release(number, token, step),
            State::Asking { number, mode, queued } if !self.is_asked_for(mode) => {
                self.cancel_acquire(number, queued, step)
            }
            // Neither a user nor the hook can still write, so the server may grant the lock again (L23).
            State::Forced { token, hook: None, .. } if !self.has_users() => self.confirm_forced(token, step),
            // The revoke hook may write only while the lease is in force.
            State::Held { grant, yielding } if step.live => self.give_back_if_due(grant, yielding, step),
            _ => {}
        }
    }

    /// Asks for the lock again if a user wants it, without waiting for the answer to its release. If that release was
    /// not sent yet, one request does both.
    fn ask_during_release(&mut self, release: RequestNumber, token: FencingToken, step: &mut Step<'_, W>) {
        let Some(mode) = self.wanted_mode() else { return };
        // A transfer carries no acquire, so that its refusal concerns no waiter.
        let is_transfer = step.outbox.tickets.uses.contains_key(&release);
        if is_transfer {
            return;
        }

        let is_withdrawn = step.outbox.withdraw(release);
        if is_withdrawn {
            return self.release(token, Some(mode), step);
        }
        // The confirmation of a forced release is rare, so it keeps the simple order.
        if token > self.forced {
            self.passed_release = Some(release);
            self.ask(step);
        }
    }

    /// Ends an acquire whose grant no waiter needs. If it was never sent, it only leaves the outbox.
    fn cancel_acquire(&mut self, acquire: RequestNumber, is_queued: bool, step: &mut Step<'_, W>) {
        // The request of a set also concerns other locks, so it is not withdrawn.
        if self.assembling.is_none() {
            let is_withdrawn = step.outbox.withdraw(acquire);
            if is_withdrawn {
                self.state = State::Unknown;
                return self.ask(step);
            }
        }

        // This step may also have queued and repeated the acquire.
        step.outbox.queued.remove(acquire, &self.name);
        let cancel = step.outbox.send(Command::Cancel { name: self.name.clone(), acquire });

        // The next request has to wait for both answers (L13). A queued acquire has had its answer.
        let unanswered = if is_queued { None } else { Some(acquire) };
        self.state = State::Cancelling { acquire: unanswered, cancel: Some(cancel) };
    }

    /// Decides whether a held lock stays as it is, is downgraded, or is released. The last two begin with a flush.
    /// The caller has served all waiters that this grant can serve.
    /// The second argument of `flush` is the mode to keep, or `None` for a release.
    fn give_back_if_due(&mut self, grant: Grant, yielding: Option<Yielding>, step: &mut Step<'_, W>) {
        // A shared grant would be of no use to a local waiter that wants the lock exclusively.
        let server_allows_shared = matches!(yielding, Some(Yielding { to: Some(Mode::Shared), .. }));
        let is_downgrade_enough = server_allows_shared && !self.waits_exclusively();

        // A release has to wait for all users, but shared users keep the lock during a downgrade.
        if self.has_users() {
            let has_shared_users = self.users > 0 && !self.exclusive;
            if has_shared_users && is_downgrade_enough {
                self.flush(grant, Some(Mode::Shared), step);
            }
            return;
        }

        // A value ends with its user (L27). An unwanted grant is one that the client has not decided to cache.
        if self.has_value() || self.is_unwanted(grant) {
            return self.flush(grant, None, step);
        }
        if is_downgrade_enough {
            return self.flush(grant, Some(Mode::Shared), step);
        }

        // A lock that yields has served its last user. If it does not yield, a remaining waiter needs a stronger mode
        // or a new token. The client releases first, because a session never waits for a lock that it holds (L15).
        if yielding.is_some() || !self.waiters.is_empty() {
            self.flush(grant, None, step);
        }
    }

    fn waits_exclusively(&self) -> bool {
        self.waiters.front().is_some_and(|waiter| waiter.mode == Mode::Exclusive)
    }

    /// Whether the requested grant in this mode is still useful. If the first waiter wants the lock
    /// shared, an exclusive grant is not useful: it would keep other sessions from sharing the
    /// lock.
    fn is_asked_for(&self, mode: Mode) -> bool {
        let is_too_much = mode == Mode::Exclusive && !self.waits_exclusively();
        !self.waiters.is_empty() && !self.is_deserted() && !is_too_much
    }

    /// Requests the lock for the first waiter, if there is one. The client has no grant, and at most a plain
    /// release is unanswered.
    fn ask(&mut self, step: &mut Step<'_, W>) {
        self.remembered = None;
        if let Some(set) = self.front_set() {
            return self.gather(set, step);
        }
        if let Some(LocalWaiter { want: Want::Claim(secret), .. }) = self.waiters.front() {
            return self.send_claim(**secret, step);
        }
        let Some(mode) = self.wanted_mode() else { return };
        let number = step.outbox.send(Command::Acquire { name: self.name.clone(), mode });
        self.state = State::Asking { number, mode, queued: false };
    }

    /// Gives guards to the waiters in their order, up to the first one that the grant cannot serve (L14).
    /// It serves none while the lease is not in force (`step.live`).
    fn serve(&mut self, step: &mut Step<'_, W>) {
        while step.live
            && let Some(front) = self.waiters.front()
            && self.grant_can_serve(front)
        {
            let State::Held { grant, yielding } = &mut self.state else { return };

            // A lock that yields serves only a few more users. The limit does not apply to a user that has claimed
            // this grant with a ticket, because the ticket cannot obtain another one.
            if front.want != Want::Claimed
                && let Some(yielding) = yielding
            {
                if !yielding.admits(front.id, step.now_ns) {
                    return;
                }
                yielding.starts_left = yielding.starts_left.saturating_sub(1);
                yielding.owes_first = false;
            }

            let Some(LocalWaiter { mode, since_ns, waiter, .. }) = self.waiters.pop_front() else { return };
            // If a lock set has requested this grant, this waiter is that set, and has its lock.
            self.assembling = None;
            grant.used = true;
            self.users += 1;
            self.exclusive = mode == Mode::Exclusive;

            // The client decides from these records whether caching pays for this lock. A *trial* keeps an idle lock
            // to see whether it is used again, so this acquisition ends it as a success.
            self.acquisitions.waited_ns = step.now_ns.saturating_sub(since_ns);
            self.reuse.end_trial(true);
            self.last_used_ns = step.now_ns;

            let guard = GuardKey::new(grant.token, mode, self.term);
            step.effects.push(Effect::Serve { waiter, guard });
        }
    }

    /// Whether the session has a grant that suits this waiter, and the current users allow the waiter to join.
    fn grant_can_serve(&self, waiter: &LocalWaiter<W>) -> bool {
        let State::Held { grant, .. } = &self.state else { return false };

        // A lock set or a claim gets only the grant that its own request has obtained.
        let is_meant_for_waiter = match waiter.want {
            Want::Any | Want::Claimed => true,
            Want::Set(set) => Some(set) == self.assembling,
            Want::Claim(_) => false,
        };
        // A token that the program has read is not used again, except by shared uses that overlap (C3).
        let needs_new_token = waiter.needs_unread_token && self.users == 0 && grant.token.0 <= self.acquisitions.read;

        self.is_free_for(waiter.mode) && grant.mode.covers(waiter.mode) && is_meant_for_waiter && !needs_new_token
    }

    /// The state of a grant that begins to yield at `now_ns`. It serves only users that wait already.
    fn yielding(&self, to: Option<Mode>, now_ns: u64, first_turn: FirstTurn) -> Yielding {
        // If there was no waiter yet, this value does not matter.
        let last_waiter = WaiterId(self.next_waiter.saturating_sub(1));
        Yielding {
            to,
            last_waiter,
            starts_left: YIELD_STARTS_MAX,
            starts_until_ns: now_ns.saturating_add(YIELD_STARTS_NS),
            owes_first: first_turn == FirstTurn::Owed,
            revoked_ns: now_ns,
        }
    }

    /// The state of a grant that serves no further user.
    fn given_up(&self) -> Yielding {
        Yielding { starts_left: 0, ..self.yielding(None, 0, FirstTurn::NotOwed) }
    }

    /// The number and mode of a queued acquire.
    pub fn queued(&self) -> Option<(RequestNumber, Mode)> {
        match self.state {
            State::Asking { number, mode, queued: true } => Some((number, mode)),
            _ => None,
        }
    }

    /// Updates the session's queued acquires after a step. `before` is [`CachedLock::queued`] before it.
    pub(crate) fn report_queued(&self, before: Option<(RequestNumber, Mode)>, all: &mut QueuedAcquires) {
        if self.queued() == before {
            return;
        }
        if let Some((number, _)) = before {
            all.remove(number, &self.name);
        }
        if let Some((number, mode)) = self.queued() {
            all.insert(number, Command::Acquire { name: self.name.clone(), mode });
        }
    }

    /// Gives back a cached lock. Returns false if it is in use, if it is not cached, or if the
    /// lease is not in force.
    pub fn evict(&mut self, step: &mut Step<'_, W>) -> bool {
        let idle = step.live && self.is_idle();
        if idle && let State::Held { grant, .. } = self.state {
            self.flush(grant, None, step);
        }
        idle
    }
}

#[cfg(test)]
pub(crate) mod tests;
