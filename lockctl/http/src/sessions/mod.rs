//! The sessions of HTTP callers: their leases, their locks, and their places in the queues.
//!
//! - **Each session has a cluster session of its own.** So the cluster orders the waiters and keeps
//!   names and values apart, whatever service a caller asks.
//! - **A session ends if it sends no request for the length of its lease.** While a request waits
//!   for a lock, the lease does not run out, because the open connection shows that the caller is
//!   alive.
//! - **A repeated request has the same result.** A session that asks for a lock that it holds gets
//!   the same lock. A session that asks again while it waits joins its earlier request.
//! - **A place in the queue outlives the request for [`PLACE_KEPT`].** A lock that is granted in
//!   this time is kept for the session, and given back if the session does not ask again.
//! - **A lost lock is reported until the caller has confirmed it**, by releasing the lock, or by
//!   asking for it again after an answer has reported the loss. Its guard is kept until then,
//!   because the caller may still use the lock. If an operator took the lock by force and the caller
//!   never confirms the loss, the client library does so when the validity that the guard reported
//!   is over.
//! - **A request cannot end a guarantee that was made after it was sent.** See [`guarantee`].
//! - **An acquire takes no effect after a later release of the same lock.** See [`releases`].
//! - **A request looks only at its own session.** Indexes find expired sessions and repeated opens.
//!
//! Times are durations since the start of the service.

mod guarantee;
mod holdings;
mod messages;
mod releases;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub(crate) use guarantee::Sent;
pub(crate) use messages::{
    Asked, Changeable, Counts, Effect, Ending, Grant, GrantKind, HeldLock, Item, Locks, LostLock, NewSession, Refusal,
    SessionKey, Skipped, WaitId, Wanted,
};
use session::Session;

/// Time for which a session keeps its place in the queue after its request has ended.
pub(crate) const PLACE_KEPT: Duration = Duration::from_secs(5);
/// Time for which the end of a session is remembered, so that a repeated request to end it
/// succeeds.
const END_KEPT: Duration = Duration::from_secs(10);
/// Most ends that are remembered. They do not count as sessions.
const ENDS_MAX: usize = 100_000;
/// Most sessions of one service.
pub(crate) const SESSIONS_MAX: usize = 10_000;
/// Most locks of one session: held, lost or waited for.
pub(crate) const LOCKS_MAX: usize = 1000;

/// All sessions.
pub(crate) struct Sessions<G> {
    sessions: BTreeMap<SessionKey, Session<G>>,
    by_request_id: BTreeMap<String, SessionKey>,
    /// The [`Session::timer`] of each session that has one.
    timers: BTreeSet<(Duration, SessionKey)>,
    /// Sessions that their callers have ended recently.
    ended: BTreeSet<SessionKey>,
    /// The same, oldest first, with the time at which each is forgotten.
    ended_until: VecDeque<(Duration, SessionKey)>,
    is_stopping: bool,
    expired: u64,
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
            expired: 0,
            effects: Vec::new(),
        }
    }

    /// The effects since the last call.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect<G>> {
        std::mem::take(&mut self.effects)
    }

    /// Opens a session with the id `key`, which is new and random. Returns the id of an earlier
    /// session if the request is repeated.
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
        self.settle(now, key);
        Ok(key)
    }

    /// Renews a session and returns its locks.
    pub(crate) fn renew(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Locks, Refusal> {
        self.request(now, key, |session, _| Ok(session.holdings.report(now, sent)))
    }

    /// Ends a session, unless it has asked for a lock after it sent this request. Returns the locks
    /// that it had lost.
    pub(crate) fn close(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Vec<LostLock>, Refusal> {
        if self.ended.contains(&key) || self.sessions.get(&key).is_some_and(|session| session.is_closed) {
            return Ok(Vec::new());
        }
        self.request(now, key, |session, effects| Ok(session.close(sent, effects)))
    }

    /// Renews the session. Returns whether [`Sessions::ask`] would only begin a new wait, so that the request can fail
    /// without it.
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

    /// Asks for locks. `earlier` is the id that this caller got before, if it is waiting already.
    pub(crate) fn ask(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        wanted: &Wanted,
        earlier: Option<WaitId>,
    ) -> Result<Asked, Refusal> {
        let is_stopping = self.is_stopping;
        self.request(now, key, |session, effects| match session.join(now, sent, wanted, earlier, effects)? {
            Some(asked) => Ok(asked),
            None if is_stopping && session.holdings.granted() == 0 => Err(Refusal::Stopping),
            None => session.begin_wait(sent, wanted, effects).map(Asked::Waits),
        })
    }

    /// The cluster has granted or refused the locks of a request.
    pub(crate) fn on_acquired(&mut self, id: WaitId, result: Result<Vec<G>, Refusal>) {
        match self.sessions.get_mut(&id.session) {
            Some(session) => session.on_acquired(id, result, &mut self.effects),
            None => self.effects.extend(result.into_iter().flatten().map(Effect::Release)),
        }
    }

    /// A caller stops waiting. If `keeps_place` is set, the session keeps its place in the queue
    /// for [`PLACE_KEPT`].
    pub(crate) fn leave(&mut self, now: Duration, id: WaitId, keeps_place: bool) {
        if let Some(session) = self.sessions.get_mut(&id.session) {
            session.leave(now, id, if keeps_place { now + PLACE_KEPT } else { now });
            self.settle(now, id.session);
        }
    }

    /// Releases locks, and stops waiting for them. Returns those that were lost before.
    pub(crate) fn release(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        items: &[Item],
    ) -> Result<Vec<LostLock>, Refusal> {
        self.request(now, key, |session, effects| Ok(session.release(sent, items, effects)))
    }

    /// Ends a hold like a release, if `begin` starts the transfer of its grant. Returns that grant, also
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
    ) -> Result<Changeable<G>, Refusal> {
        self.request(now, key, |session, _| session.holdings.change(sent, item))
    }

    /// Ends expired sessions, and requests whose place in the queue is not kept any more. Call it
    /// at least every second.
    pub(crate) fn expire(&mut self, now: Duration) {
        while let Some(&(at, key)) = self.timers.first()
            && at <= now
        {
            self.settle(now, key);
        }
        while self.ended_until.len() > ENDS_MAX || self.ended_until.front().is_some_and(|(until, _)| *until <= now) {
            if let Some((_, key)) = self.ended_until.pop_front() {
                self.ended.remove(&key);
            }
        }
    }

    /// Begins a planned stop. From now on, only sessions that hold a lock can wait for further ones.
    pub(crate) fn stop(&mut self, now: Duration) {
        self.is_stopping = true;
        for key in self.sessions.keys().copied().collect::<Vec<_>>() {
            if let Some(session) = self.sessions.get_mut(&key).filter(|session| session.holdings.granted() == 0) {
                session.leave_queues(now, &mut self.effects);
                self.settle(now, key);
            }
        }
    }

    /// Ends all sessions, because the service ends. It gives back no lock that a caller may rely on.
    pub(crate) fn finish(&mut self) {
        self.is_stopping = true;
        for (key, holds) in self.sessions.iter().map(|(key, it)| (*key, it.holdings.granted() > 0)).collect::<Vec<_>>()
        {
            self.remove(key, if holds { Ending::Abandoned } else { Ending::Closed });
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Takes time in proportion to the sessions and their locks.
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts { sessions: self.sessions.len(), expired: self.expired, ..Counts::default() };
        for session in self.sessions.values() {
            let held = session.holdings.granted();
            let waiting = session.waited_for();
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
        self.settle(now, key);
        result
    }

    /// Ends the expired waits and guarantees of one session, or the session itself, and updates the indexes. Afterwards
    /// the session has no timer at or before `now`.
    fn settle(&mut self, now: Duration, key: SessionKey) {
        let Some(session) = self.sessions.get_mut(&key) else { return };
        if session.is_closed {
            // A repeated open must not find a closed session.
            if let Some(request_id) = session.request_id.take() {
                self.by_request_id.remove(&request_id);
            }
        } else if session.is_over(now) {
            self.expired += 1;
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

        // An answer guarantees that the caller's lock stays valid for some time. A closed session has a timer until
        // its last guarantee is over. Without a timer, no caller relies on its locks, so it can be removed.
        if session.is_closed && timer.is_none() {
            self.ended.insert(key);
            self.ended_until.push_back((now + END_KEPT, key));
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
