//! The client's state for one lock. It decides what happens, and the shell carries out the effects.
//!
//! # States
//!
//! - **Unknown**: The client neither holds nor has requested the lock. It requests the lock as soon as a user waits for
//!   it.
//! - **Gathering**: The lock is waiting until the other locks in its set can be requested too.
//! - **Asking**: The server has not granted the lock yet. A grant leads to Held.
//! - **Claiming**: The server has not yet answered the claim for a parked lock. A grant leads to Held.
//! - **Cancelling**: No user is waiting for the requested lock any more, so the client is cancelling the request.
//! - **Held**: The lock is cached, or in use by one exclusive user or by any number of shared ones. After a revoke it
//!   *yields*: it serves only some of the users that were already waiting.
//! - **Flushing**: The revoke hook is running. Afterwards, the client releases or downgrades the lock.
//! - **Releasing**: The server has not confirmed the release. If local waiters need the lock, the
//!   same request asks for it again, and Asking or Held follows. A user that arrives after the release
//!   was sent leads to Asking at once. Otherwise Unknown follows.
//! - **Downgrading** and **Upgrading**: The server has not yet answered the mode change.
//! - **Forced**: An operator ended the grant. The client releases it when its last user has
//!   stopped.
//! - **Ending**: The session is ending without a flush. The grant ends with it, so the client sends no release.
//!
//! # Why it is correct
//!
//! - **One request at a time (L13).** The client sends a request about the lock only if no other is unanswered. The
//!   exceptions are a `Cancel`, which is sent only from Asking, the release of a grant that the client is not using,
//!   and an acquire that follows a plain release. An answer counts only if the state is waiting for its number, so
//!   late, duplicate and reordered answers change nothing.
//! - **A new guard never gets a released token.** An acquire can overtake the release before it. The server then
//!   answers `AlreadyHeld`, and the client never uses a grant from that answer. A release carries its token, so even if
//!   it arrives late it cannot end a later grant.
//! - **Users get the lock only while Held.** The lock enters this state when the server grants the current acquire or
//!   answers a mode change, and leaves it before the client sends a release. No late answer or notice can therefore
//!   revive a grant that the client has released.
//! - **A revoke refers to a specific grant (L12).** If the client holds that grant, it starts to yield. If a grant may
//!   be on its way, the client remembers the revoke. If the client neither holds nor expects a grant, it answers with a
//!   release.
//! - **A grant that an operator ended is dead immediately (L23).** The client neither uses nor flushes it, and its
//!   guards are invalid. Once they have all been dropped, the client confirms with a release. A name's fencing tokens
//!   only increase, so it is enough to store the highest token of a dead grant.
//! - **A reported validity is a guarantee (L28).** A user whose guard became invalid early still
//!   counts, until it drops the guard or the reported time has passed.
//! - **Shared users keep the lock during a downgrade.** The flush before the downgrade writes out an exclusive user's
//!   changes, and that user has already stopped.
//! - **A published value must disappear when its user is done, which requires a release (L27).** When the last user of
//!   a grant with a value stops, the client releases the grant. If another local user is waiting, the client requests a
//!   new one.
//! - **A token that has been read is not reused (C3).** Such a grant does not serve a waiter without explicit caching,
//!   unless the waiter joins shared users. The client releases the grant and requests the lock again.
//! - **No waiter starves (L14).** Waiters are served in order, and a waiting exclusive user blocks later shared ones. A
//!   yielding lock serves only users that were already waiting: at most [`YIELD_STARTS_MAX`], within
//!   [`YIELD_WINDOW_NS`]. The first user after a grant is always served, so that every hand-over of a busy lock is
//!   useful. The release requests the lock again for the remaining waiters.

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

/// Maximum number of local users that a lock serves while other sessions are waiting for it. A higher number would
/// delay those sessions, and a lower one would move the lock between sessions more often.
pub const YIELD_STARTS_MAX: u32 = 16;
/// How long a lock may keep serving local users while other sessions are waiting for it, in ns.
pub(crate) const YIELD_WINDOW_NS: u64 = 5_000_000;

/// The period during which the session holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Grant {
    token: FencingToken,
    mode: Mode,
    /// Whether any user has held the lock under this grant. If not, there is nothing to flush.
    used: bool,
}

/// Which local waiters are served before the lock is given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Yielding {
    /// The mode that the session may keep. `None` if it has to release the lock.
    to: Option<Mode>,
    /// The last waiter that this grant may serve. Later ones wait for the next grant.
    last_waiter: WaiterId,
    starts_left: u32,
    starts_until_ns: u64,
    /// The next waiter is served even after `starts_until_ns`.
    owes_first_turn: bool,
    /// The boot time at which the server last asked for the grant back, in ns.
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
    /// Whether the grant may still serve this waiter at boot time `now_ns` (L14).
    fn admits(&self, waiter: WaiterId, now_ns: u64) -> bool {
        let is_within_limits = self.starts_left > 0 && now_ns < self.starts_until_ns;
        waiter <= self.last_waiter && (is_within_limits || self.owes_first_turn)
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
    /// The first lease term and the outage grace period of each user that has one. The grace period is how long a user
    /// survives the end of a term while waiting for a renewal.
    graces: Vec<(u64, Grace)>,
    exclusive: bool,
    /// The lease term of the users counted above. A *term* is a span during which the lease is continuously valid.
    term: u64,
    /// The boot time until which the current users or the revoke hook may rely on the grant, in ns, or 0 if they have
    /// no guarantee.
    guaranteed_until_ns: u64,
    /// Users whose guards are invalid, but who may still rely on a guarantee (L28).
    stale_users: Option<StaleUsers>,
    /// The highest fencing token under which a stale critical section is running, or 0. `None` after the close, which
    /// does not wait for sections.
    stale_section: Option<FencingToken>,
    waiters: VecDeque<LocalWaiter<W>>,
    next_waiter: u64,
    /// The lock set that requested the grant, until its user is served.
    assembling_set: Option<SetId>,
    /// The user that is waiting for an upgrade. It still counts as a user.
    upgrader: Option<Upgrader<W>>,
    /// An unanswered release that has been followed by an acquire. Its user may still be waiting for it to be written
    /// (C2).
    passed_release: Option<RequestNumber>,
    /// A revoke for a grant that may be on its way to the client.
    early_revoke: Option<(FencingToken, Option<Mode>)>,
    /// The highest fencing token of a grant that an operator ended, or 0. Guards for this grant and earlier ones are
    /// invalid.
    highest_forced_token: FencingToken,
    /// The highest fencing token of a grant with a value, or 0. Such a grant is released after its last acquisition
    /// ends (L27). A grant that has lost only some of its users is treated the same way.
    highest_published_token: FencingToken,
    /// Guards for grants up to this token do not count as users, even if they have not been dropped.
    highest_uncounted_token: FencingToken,
    /// Boot time, in ns.
    last_used_ns: u64,
    reuse: Reuse,
    acquisitions: Acquisitions,
    /// The session is ending: a late answer may still bring a grant, but no user gets it.
    closed: bool,
}

impl<W> CachedLock<W> {
    /// Creates a lock that the client does not hold, in the current lease term.
    pub fn new(name: LockName, term: u64) -> Self {
        CachedLock {
            name,
            state: State::Unknown,
            users: 0,
            graces: Vec::new(),
            exclusive: false,
            term,
            guaranteed_until_ns: 0,
            stale_users: None,
            stale_section: Some(FencingToken(0)),
            // Most locks never have two waiters, and an empty queue would grow to a capacity of four.
            waiters: VecDeque::with_capacity(1),
            next_waiter: 0,
            assembling_set: None,
            upgrader: None,
            passed_release: None,
            early_revoke: None,
            highest_forced_token: FencingToken(0),
            highest_published_token: FencingToken(0),
            highest_uncounted_token: FencingToken(0),
            last_used_ns: 0,
            reuse: Reuse::default(),
            acquisitions: Acquisitions::default(),
            closed: false,
        }
    }

    /// Records that the application is publishing a value with this grant.
    pub fn on_published(&mut self, token: FencingToken) {
        self.highest_published_token = self.highest_published_token.max(token);
    }

    /// Whether the grant may have a value.
    fn has_value(&self) -> bool {
        matches!(self.state, State::Held { grant, .. } if grant.token <= self.highest_published_token)
    }

    /// Whether the current users allow another one in this mode. If there are none, a grant that still carries an
    /// earlier user's value admits no new user.
    fn is_free_for(&self, mode: Mode) -> bool {
        let fits = if self.users == 0 { !self.has_value() } else { mode == Mode::Shared && !self.exclusive };
        fits && self.stale_users.is_none()
    }

    /// Ends an acquisition like [`CachedLock::end_cached`], but does not keep the lock cached. If no other user
    /// shares the lock, the session releases it, so the next user gets a later grant.
    pub fn end_uncached(&mut self, term: u64, token: FencingToken, step: &mut Step<'_, W>) {
        self.end_cached(term, token);
        let given_up = self.fully_yielded();
        if self.users == 0
            && let State::Held { grant, yielding } = &mut self.state
            && grant.token == token
        {
            *yielding = Some(given_up);
        }
        self.settle(step);
    }

    /// Queues a local user for the lock. It is answered by an effect of this step or a later one.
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

    /// Removes a local user from the queue. Returns false if it has already been answered.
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

    /// Does everything that the state allows: serves waiters, requests the lock, or gives it back.
    pub fn settle(&mut self, step: &mut Step<'_, W>) {
        self.advance(step);
        self.note_contention(step.now_ns);
        debug_assert!(self.invariants_hold(), "{} has {} users in {:?}", self.name, self.users, self.state);
    }

    /// Whether the users are consistent with each other and with the state, and the grant in use is not dead (L23).
    /// Only used in assertions.
    fn invariants_hold(&self) -> bool {
        let fits_state = match self.state {
            State::Held { grant, .. } => {
                let covers_users = grant.mode == Mode::Exclusive || !self.exclusive;
                grant.token > self.highest_forced_token && covers_users
            }
            // Shared users keep the lock during a downgrade, and during the flush before it.
            State::Flushing { to: Some(_), .. } | State::Downgrading { .. } => !self.exclusive,
            // A user keeps the lock while it upgrades, and the users of a forced grant may not have stopped yet.
            State::Upgrading { .. } | State::Forced { .. } => true,
            _ => self.users == 0,
        };
        let is_exclusive_user_alone = !self.exclusive || self.users == 1;

        // Each outage grace period belongs to one user. Only a close stops counting users while their grace periods
        // remain.
        let has_grace_without_user = self.graces.len() > self.users as usize;
        if has_grace_without_user && !self.closed {
            return false;
        }

        // Users become stale when their lease term ends. Only those with a grace period then stay in `users`, and the
        // lock serves no new user until the stale ones are gone.
        let has_user_without_grace = self.users as usize > self.graces.len();
        if has_user_without_grace && self.stale_users.is_some() {
            return false;
        }

        fits_state && is_exclusive_user_alone
    }

    /// Answers the local waiters that can be answered, then starts any request or flush that the state calls for.
    fn advance(&mut self, step: &mut Step<'_, W>) {
        self.expire_guarantee(step.now_ns);
        self.end_assembly(step);
        self.serve(step);
        self.advance_claims(step);

        match self.state {
            State::Unknown => self.request_lock(step),
            // The set has left the front of the queue, so the request is up to the next waiter.
            State::Gathering { set } if self.front_set() != Some(set) => {
                self.state = State::Unknown;
                self.request_lock(step);
            }
            State::Releasing { number, token, requeue: None } => self.reacquire_during_release(number, token, step),
            State::Asking { number, mode, queued } if !self.is_request_still_useful(mode) => {
                self.cancel_acquire(number, queued, step)
            }
            // Neither a user nor the hook can still write, so the server may grant the lock again (L23).
            State::Forced { token, hook: None, .. } if !self.has_users() => self.confirm_forced(token, step),
            // The revoke hook may write only while the lease is in force.
            State::Held { grant, yielding } if step.live => self.give_back_if_due(grant, yielding, step),
            _ => {}
        }
    }

    /// Requests the lock again if a user wants it, without waiting for the answer to its release. If that release has
    /// not been sent yet, one request does both.
    fn reacquire_during_release(&mut self, release: RequestNumber, token: FencingToken, step: &mut Step<'_, W>) {
        let Some(mode) = self.wanted_mode() else { return };
        // A transfer carries no acquire, so that its rejection affects no waiter.
        let is_transfer = step.outbox.tickets.unanswered_requests.contains_key(&release);
        if is_transfer {
            return;
        }

        let is_withdrawn = step.outbox.withdraw(release);
        if is_withdrawn {
            return self.release(token, Some(mode), step);
        }
        // Confirming a forced release is rare, so that case keeps the simple order.
        if token > self.highest_forced_token {
            self.passed_release = Some(release);
            self.request_lock(step);
        }
    }

    /// Cancels an acquire whose grant no waiter needs. If it was never sent, it is just removed from the outbox.
    fn cancel_acquire(&mut self, acquire: RequestNumber, is_queued: bool, step: &mut Step<'_, W>) {
        // A set's request also covers other locks, so it is not withdrawn.
        if self.assembling_set.is_none() {
            let is_withdrawn = step.outbox.withdraw(acquire);
            if is_withdrawn {
                self.state = State::Unknown;
                return self.request_lock(step);
            }
        }

        // This step may also have queued and resent the acquire.
        step.outbox.queued.remove(acquire, &self.name);
        let cancel = step.outbox.send(Command::Cancel { name: self.name.clone(), acquire });

        // The next request has to wait for both answers (L13). A queued acquire has already been answered.
        let unanswered = if is_queued { None } else { Some(acquire) };
        self.state = State::Cancelling { acquire: unanswered, cancel: Some(cancel) };
    }

    /// Decides whether a held lock stays as it is, is downgraded, or is released. The last two begin with a flush. The
    /// caller has already served all waiters that this grant can serve. The second argument to `flush` is the mode to
    /// keep, or `None` for a release.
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

        // A value disappears with its user (L27). An unwanted grant is one that the client has not decided to cache.
        if self.has_value() || self.is_unwanted(grant) {
            return self.flush(grant, None, step);
        }
        if is_downgrade_enough {
            return self.flush(grant, Some(Mode::Shared), step);
        }

        // If the lock is yielding, it has served its last user. Otherwise, a remaining waiter needs a stronger mode or
        // a new token. The client releases first, because a session never waits for a lock that it holds (L15).
        if yielding.is_some() || !self.waiters.is_empty() {
            self.flush(grant, None, step);
        }
    }

    fn waits_exclusively(&self) -> bool {
        self.waiters.front().is_some_and(|waiter| waiter.mode == Mode::Exclusive)
    }

    /// Whether the grant requested in this mode is still useful. An exclusive grant is not useful if the first waiter
    /// wants the lock shared, because it would keep other sessions from sharing the lock.
    fn is_request_still_useful(&self, mode: Mode) -> bool {
        let is_too_much = mode == Mode::Exclusive && !self.waits_exclusively();
        !self.waiters.is_empty() && !self.is_abandoned_by_set() && !is_too_much
    }

    /// Requests the lock for the first waiter, if there is one. The client has no grant, and at most a plain
    /// release is unanswered.
    fn request_lock(&mut self, step: &mut Step<'_, W>) {
        self.early_revoke = None;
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

    /// Hands out guards to the waiters in order, stopping at the first one that the grant cannot serve (L14). Serves
    /// none while the lease is not in force (`step.live`).
    fn serve(&mut self, step: &mut Step<'_, W>) {
        while step.live
            && let Some(front) = self.waiters.front()
            && self.grant_can_serve(front)
        {
            let State::Held { grant, yielding } = &mut self.state else { return };

            // A yielding lock serves only a few more users. The limit does not apply to a user that claimed this grant
            // with a ticket, because the ticket cannot obtain another one.
            if front.want != Want::Claimed
                && let Some(yielding) = yielding
            {
                if !yielding.admits(front.id, step.now_ns) {
                    return;
                }
                yielding.starts_left = yielding.starts_left.saturating_sub(1);
                yielding.owes_first_turn = false;
            }

            let Some(LocalWaiter { mode, since_ns, waiter, .. }) = self.waiters.pop_front() else { return };
            // If a lock set requested this grant, then this waiter is that set, and it now has its lock.
            self.assembling_set = None;
            grant.used = true;
            self.users += 1;
            self.exclusive = mode == Mode::Exclusive;

            // The client uses these records to decide whether caching this lock pays off. A *trial* keeps an idle lock
            // to see whether it is used again, so this acquisition makes the trial a success.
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

        // A lock set or a claim only gets the grant that its own request obtained.
        let is_meant_for_waiter = match waiter.want {
            Want::Any | Want::Claimed => true,
            Want::Set(set) => Some(set) == self.assembling_set,
            Want::Claim(_) => false,
        };
        // A token that the application has read is not reused, except by overlapping shared acquisitions (C3).
        let needs_new_token =
            waiter.needs_unread_token && self.users == 0 && grant.token.0 <= self.acquisitions.highest_read_token;

        self.is_free_for(waiter.mode) && grant.mode.covers(waiter.mode) && is_meant_for_waiter && !needs_new_token
    }

    /// The state of a grant that begins to yield at `now_ns`. It serves only users that are already waiting.
    fn new_yielding(&self, to: Option<Mode>, now_ns: u64, first_turn: FirstTurn) -> Yielding {
        // If there has never been a waiter, this value does not matter.
        let last_waiter = WaiterId(self.next_waiter.saturating_sub(1));
        Yielding {
            to,
            last_waiter,
            starts_left: YIELD_STARTS_MAX,
            starts_until_ns: now_ns.saturating_add(YIELD_WINDOW_NS),
            owes_first_turn: first_turn == FirstTurn::Owed,
            revoked_ns: now_ns,
        }
    }

    /// The state of a grant that serves no more users.
    fn fully_yielded(&self) -> Yielding {
        Yielding { starts_left: 0, ..self.new_yielding(None, 0, FirstTurn::NotOwed) }
    }

    /// The number and mode of a queued acquire.
    pub fn queued(&self) -> Option<(RequestNumber, Mode)> {
        match self.state {
            State::Asking { number, mode, queued: true } => Some((number, mode)),
            _ => None,
        }
    }

    /// Updates the session's queued acquires after a step. `before` is the result of [`CachedLock::queued`] before that
    /// step.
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

    /// Gives back a cached lock. Returns false if it is in use or not cached, or if the lease is not in force.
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
