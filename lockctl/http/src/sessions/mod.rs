//! The sessions of HTTP callers: their leases, their locks, and their places in the queues.
//!
//! - **Each session has its own cluster session.** This way, the cluster orders the waiters and keeps names and values
//!   apart, no matter which service a caller talks to.
//! - **A session expires if it sends no request for the length of its lease.** The lease does not run out while a
//!   request is waiting for a lock, because the open connection shows that the caller is alive.
//! - **Repeating a request gives the same result.** A session that asks for a lock that it already holds gets the same
//!   lock, and one that asks again while it is waiting joins its earlier request.
//! - **A place in the queue outlives the request by [`QUEUE_PLACE_TTL`].** A lock that is granted during this time is
//!   kept for the session, and released if the session does not ask again.
//! - **A lost lock is reported until the caller confirms the loss**, either by releasing the lock or by asking for it
//!   again after a response has reported the loss. Its guard is kept until then, because the caller may still be using
//!   the lock. If an operator forced the release and the caller never confirms the loss, the client library confirms it
//!   once the validity that the guard reported has run out.
//! - **A request cannot end a guarantee that was made after it was sent.** See [`guarantee`].
//! - **An acquire has no effect after a later release of the same lock.** See [`releases`].
//! - **A request only touches its own session.** Expired sessions and repeated opens are found through indexes.
//!
//! All times are durations since the service started.

mod guarantee;
mod holdings;
mod messages;
mod releases;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub(crate) use guarantee::Sent;
pub(crate) use messages::{
    ChangeResult, Counts, Effect, Ending, Grant, GrantKind, HeldLock, Item, Locks, LostLock, NewSession, Refusal,
    RequestResult, SessionKey, Skipped, WaitId, Wanted,
};
use session::Session;

/// How long a session keeps its place in the queue after its request has ended.
pub(crate) const QUEUE_PLACE_TTL: Duration = Duration::from_secs(5);
/// How long an ended session is remembered, so that a repeated request to end it succeeds.
const ENDED_SESSION_TTL: Duration = Duration::from_secs(10);
/// Maximum number of ended sessions to remember. They do not count as sessions.
const ENDED_SESSIONS_MAX: usize = 100_000;
/// Maximum number of sessions per service.
pub(crate) const SESSIONS_MAX: usize = 10_000;
/// Maximum number of locks per session, whether held, lost or waited for.
pub(crate) const LOCKS_MAX: usize = 1000;

/// All sessions.
pub(crate) struct Sessions<G> {
    sessions: BTreeMap<SessionKey, Session<G>>,
    by_request_id: BTreeMap<String, SessionKey>,
    /// The [`Session::timer`] of each session that has one.
    timers: BTreeSet<(Duration, SessionKey)>,
    /// Sessions that were recently ended by their callers.
    ended: BTreeSet<SessionKey>,
    /// The same sessions, oldest first, with the time at which each is forgotten.
    ended_until: VecDeque<(Duration, SessionKey)>,
    is_stopping: bool,
    expired_count: u64,
    effects: Vec<Effect<G>>,
}

impl<G: Grant> Sessions<G> {
    pub(crate) fn new() -> Self {
        Sessions {
            sessions: BTreeMap::new(),
            by_request_id: BTreeMap::new(),
            timers: BTreeSet::new(),
            ended: BTreeSet::new(),
            ended_until: VecDeque::new(),
            is_stopping: false,
            expired_count: 0,
            effects: Vec::new(),
        }
    }

    /// Returns the effects produced since the last call.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect<G>> {
        std::mem::take(&mut self.effects)
    }

    /// Opens a session with the id `key`, which must be new and random. For a repeated request, returns the id of the
    /// earlier session.
    pub(crate) fn open(&mut self, now: Duration, key: SessionKey, new: NewSession) -> Result<SessionKey, Refusal> {
        self.expire(now);
        if self.is_stopping {
            return Err(Refusal::Stopping);
        }
        if let Some(&earlier) = new.request_id.as_ref().and_then(|id| self.by_request_id.get(id)) {
            return self.request(now, earlier, |_, _| Ok(earlier));
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(Refusal::Limit(format!(
                "the service has reached its limit of {SESSIONS_MAX} sessions; retry later"
            )));
        }
        if let Some(request_id) = &new.request_id {
            self.by_request_id.insert(request_id.clone(), key);
        }
        self.sessions.insert(key, Session::new(now, key, &new));
        self.effects.push(Effect::Open(key, new));
        self.clean_up(now, key);
        Ok(key)
    }

    /// Renews a session and returns its locks.
    pub(crate) fn renew(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Locks, Refusal> {
        self.request(now, key, |session, _| Ok(session.holdings.report(now, sent)))
    }

    /// Ends a session, unless it asked for a lock after it sent this request. Returns the locks that it had lost.
    pub(crate) fn close(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Vec<LostLock>, Refusal> {
        if self.ended.contains(&key) || self.sessions.get(&key).is_some_and(|session| session.is_closed) {
            return Ok(Vec::new());
        }
        self.request(now, key, |session, effects| Ok(session.close(sent, effects)))
    }

    /// Renews the session. Returns whether [`Sessions::request_locks`] would merely start a new wait, in which case the
    /// request can fail without calling it.
    pub(crate) fn is_new(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        wanted: &Wanted,
    ) -> Result<bool, Refusal> {
        let is_stopping = self.is_stopping;
        self.request(now, key, |session, _| Ok(!is_stopping && session.is_new(sent, &wanted.items)))
    }

    /// Requests locks. If this caller is already waiting, `earlier` is the id that it was given.
    pub(crate) fn request_locks(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        wanted: &Wanted,
        earlier: Option<WaitId>,
    ) -> Result<RequestResult, Refusal> {
        let is_stopping = self.is_stopping;
        self.request(now, key, |session, effects| match session.join(now, sent, wanted, earlier, effects)? {
            Some(asked) => Ok(asked),
            None if is_stopping && session.holdings.valid_grant_count() == 0 => Err(Refusal::Stopping),
            None => session.begin_wait(sent, wanted, effects).map(RequestResult::Waits),
        })
    }

    /// Handles the cluster granting or refusing a request's locks.
    pub(crate) fn on_acquired(&mut self, id: WaitId, result: Result<Vec<G>, Refusal>) {
        match self.sessions.get_mut(&id.session) {
            Some(session) => session.on_acquired(id, result, &mut self.effects),
            None => self.effects.extend(result.into_iter().flatten().map(Effect::Release)),
        }
    }

    /// Handles a caller that stops waiting. If `keeps_place` is set, the session keeps its place in the queue for
    /// [`QUEUE_PLACE_TTL`].
    pub(crate) fn leave(&mut self, now: Duration, id: WaitId, keeps_place: bool) {
        if let Some(session) = self.sessions.get_mut(&id.session) {
            session.leave(now, id, if keeps_place { now + QUEUE_PLACE_TTL } else { now });
            self.clean_up(now, id.session);
        }
    }

    /// Releases locks, and stops waiting for them. Returns those that had already been lost.
    pub(crate) fn release(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        items: &[Item],
    ) -> Result<Vec<LostLock>, Refusal> {
        self.request(now, key, |session, effects| Ok(session.release(sent, items, effects)))
    }

    /// Ends a hold as a release would, provided that `begin` starts transferring its grant. Returns that grant, even
    /// for a repeated request, or `None` if the lock is lost.
    pub(crate) fn transfer(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        item: &Item,
        begin: impl FnOnce(&mut G) -> Result<(), Refusal>,
    ) -> Result<Option<G>, Refusal> {
        self.request(now, key, |session, _| session.transfer(sent, item, begin))
    }

    /// Returns the grant for a request that changes a held lock.
    pub(crate) fn change(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        item: &Item,
    ) -> Result<ChangeResult<G>, Refusal> {
        self.request(now, key, |session, _| session.holdings.change(sent, item))
    }

    /// Ends expired sessions, and requests whose place in the queue is no longer kept. Call this at least once per
    /// second.
    pub(crate) fn expire(&mut self, now: Duration) {
        while let Some(&(at, key)) = self.timers.first()
            && at <= now
        {
            self.clean_up(now, key);
        }
        while self.ended_until.len() > ENDED_SESSIONS_MAX
            || self.ended_until.front().is_some_and(|(until, _)| *until <= now)
        {
            if let Some((_, key)) = self.ended_until.pop_front() {
                self.ended.remove(&key);
            }
        }
    }

    /// Starts a graceful shutdown. From now on, only sessions that hold a lock can wait for more.
    pub(crate) fn stop(&mut self, now: Duration) {
        self.is_stopping = true;
        for key in self.sessions.keys().copied().collect::<Vec<_>>() {
            if let Some(session) =
                self.sessions.get_mut(&key).filter(|session| session.holdings.valid_grant_count() == 0)
            {
                session.leave_queues(now, &mut self.effects);
                self.clean_up(now, key);
            }
        }
    }

    /// Ends all sessions because the service is exiting. Never releases a lock that a caller may still rely on.
    pub(crate) fn finish(&mut self) {
        self.is_stopping = true;
        for (key, holds) in
            self.sessions.iter().map(|(key, it)| (*key, it.holdings.valid_grant_count() > 0)).collect::<Vec<_>>()
        {
            self.remove(key, if holds { Ending::Abandoned } else { Ending::Closed });
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Takes time linear in the number of sessions and locks.
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts { sessions: self.sessions.len(), expired: self.expired_count, ..Counts::default() };
        for session in self.sessions.values() {
            let held = session.holdings.valid_grant_count();
            let waiting = session.awaited_lock_count();
            counts.held += held;
            counts.waiting += waiting;
            counts.busy += usize::from(held + waiting > 0);
        }
        counts
    }

    /// Renews the session that sent a request, and lets it handle the request.
    fn request<R>(
        &mut self,
        now: Duration,
        key: SessionKey,
        handle: impl FnOnce(&mut Session<G>, &mut Vec<Effect<G>>) -> Result<R, Refusal>,
    ) -> Result<R, Refusal> {
        let session = self.sessions.get_mut(&key).filter(|session| !session.is_closed && !session.is_over(now));
        let session = session.ok_or(Refusal::Gone)?;
        session.renew(now);
        let result = handle(session, &mut self.effects);
        self.clean_up(now, key);
        result
    }

    /// Cleans up one session's expired waits and guarantees, or the session itself, and updates the indexes.
    /// Afterwards, the session has no timer at or before `now`.
    fn clean_up(&mut self, now: Duration, key: SessionKey) {
        let Some(session) = self.sessions.get_mut(&key) else { return };
        if session.is_closed {
            // A repeated open must not find a closed session.
            if let Some(request_id) = session.request_id.take() {
                self.by_request_id.remove(&request_id);
            }
        } else if session.is_over(now) {
            self.expired_count += 1;
            return self.remove(key, Ending::Expired);
        }

        let timer = session.expire(now, &mut self.effects);
        if let Some(before) = session.timer {
            self.timers.remove(&(before, key));
        }
        session.timer = timer;
        if let Some(at) = timer {
            self.timers.insert((at, key));
        }

        // A response guarantees that the caller's lock stays valid for some time, so a closed session keeps a timer
        // until its last guarantee expires. With no timer left, no caller relies on its locks, and it can be removed.
        if session.is_closed && timer.is_none() {
            self.ended.insert(key);
            self.ended_until.push_back((now + ENDED_SESSION_TTL, key));
            self.remove(key, Ending::Closed);
        }
    }

    fn remove(&mut self, key: SessionKey, ending: Ending) {
        let Some(mut session) = self.sessions.remove(&key) else { return };
        if let Some(at) = session.timer {
            self.timers.remove(&(at, key));
        }
        if let Some(request_id) = session.request_id.take() {
            self.by_request_id.remove(&request_id);
        }
        session.end_waits(Sent::default(), |_| true, &mut self.effects);
        self.effects.push(Effect::End(key, ending, session.holdings.into_grants()));
    }
}

#[cfg(test)]
mod tests;
