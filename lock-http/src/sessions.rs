//! The sessions of HTTP callers: their leases, their locks, and their places in the queues.
//!
//! All callers of a service share one cluster session. This core tells them apart.
//!
//! - **A lock belongs to one session.** The guards of the cluster session exclude each other, and
//!   each guard belongs to one HTTP session. The service *releases* a guard instead of dropping it,
//!   so the next session gets a greater fencing token.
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
//! - **A request cannot end a promise that was made after it was sent.** See [`promise`].
//!
//! Times are durations since the start of the service.

mod holdings;
mod messages;
mod promise;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_client::LockName;

use holdings::Holdings;
pub(crate) use messages::{
    Asked, Effect, Grant, HeldLock, Locks, LostLock, NewSession, Refusal, SessionKey, WaitId, Wanted,
};
pub(crate) use promise::Sent;

/// Time for which a session keeps its place in the queue after its request has ended.
pub(crate) const PLACE_KEPT: Duration = Duration::from_secs(5);
/// Time for which the end of a session is remembered, so that a repeated request to end it
/// succeeds.
const END_KEPT: Duration = Duration::from_secs(10);
/// Most sessions of one service.
pub(crate) const SESSIONS_MAX: usize = 10_000;
/// Most locks of one session: held, lost or waited for.
pub(crate) const LOCKS_MAX: usize = 1000;

enum Progress<G> {
    Acquiring,
    /// Granted, but no caller has heard of it.
    Granted(Vec<G>),
    Refused(Refusal),
}

struct Wait<G> {
    id: WaitId,
    wanted: Wanted,
    /// Greatest sequence number of the requests for these locks.
    sequence: Option<u64>,
    /// Number of HTTP requests that wait for these locks.
    callers: usize,
    /// Time until which the place in the queue is kept without callers.
    kept_until: Duration,
    progress: Progress<G>,
}

struct Session<G> {
    name: String,
    lease: Duration,
    request_id: Option<String>,
    /// Time at which the session expires. It does not count while a request waits.
    ends_at: Duration,
    has_ended: bool,
    holdings: Holdings<G>,
    waits: Vec<Wait<G>>,
}

/// All sessions.
pub(crate) struct Sessions<G> {
    sessions: BTreeMap<SessionKey, Session<G>>,
    last_wait: u64,
    outcome: Outcome<G>,
}

/// Results of a change to one session that concern the shell or other sessions.
struct Outcome<G> {
    effects: Vec<Effect<G>>,
    /// Sessions with a grant, by lock. The index keeps look-ups fast, because an observer asks for
    /// a thousand locks at once.
    holders: BTreeMap<LockName, BTreeSet<SessionKey>>,
}

impl<G: Grant> Session<G> {
    fn is_waiting(&self) -> bool {
        self.waits.iter().any(|wait| wait.callers > 0)
    }

    fn is_over(&self, now: Duration) -> bool {
        !self.is_waiting() && now >= self.ends_at
    }

    fn renew(&mut self, now: Duration) {
        self.ends_at = now + self.lease;
    }

    /// Stops waiting for the locks that `is_named` selects, unless the caller asked for them after it
    /// sent this request.
    fn end_waits(&mut self, sent: Sent, is_named: impl Fn(&LockName) -> bool, outcome: &mut Outcome<G>) {
        let ends = |wait: &mut Wait<G>| !sent.is_before(wait.sequence) && wait.wanted.names.iter().any(&is_named);
        self.waits.extract_if(.., ends).for_each(|wait| wait.end(outcome));
    }
}

impl<G> Wait<G> {
    fn end(self, outcome: &mut Outcome<G>) {
        if let Progress::Granted(grants) = self.progress {
            outcome.effects.extend(grants.into_iter().map(Effect::Release));
        }
        outcome.effects.push(Effect::Over(self.id));
    }
}

impl<G: Grant> Sessions<G> {
    pub(crate) fn new() -> Self {
        Sessions {
            sessions: BTreeMap::new(),
            last_wait: 0,
            outcome: Outcome { effects: Vec::new(), holders: BTreeMap::new() },
        }
    }

    /// The effects since the last call.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect<G>> {
        std::mem::take(&mut self.outcome.effects)
    }

    /// Opens a session with the id `key`, which is new and random. Returns the id of an earlier
    /// session if the request is repeated.
    pub(crate) fn open(&mut self, now: Duration, key: SessionKey, new: NewSession) -> Result<SessionKey, Refusal> {
        self.expire(now);
        if new.request_id.is_some()
            && let Some((key, session)) = self.sessions.iter_mut().find(|(_, known)| known.request_id == new.request_id)
        {
            session.renew(now);
            return Ok(*key);
        }
        if self.sessions.len() >= SESSIONS_MAX {
            return Err(Refusal::Limit(format!("the service has {SESSIONS_MAX} sessions already")));
        }
        let NewSession { name, lease, request_id } = new;
        let (holdings, waits) = (Holdings::new(key, lease), Vec::new());
        let ends_at = now + lease;
        self.sessions.insert(key, Session { name, lease, request_id, ends_at, has_ended: false, holdings, waits });
        Ok(key)
    }

    /// Renews a session and returns its locks.
    pub(crate) fn renew(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Locks, Refusal> {
        Ok(find(&mut self.sessions, now, key)?.holdings.report(now, sent))
    }

    /// Ends a session, unless it has asked for a lock after it sent this request. Returns the locks
    /// that it had lost.
    pub(crate) fn close(&mut self, now: Duration, key: SessionKey, sent: Sent) -> Result<Vec<LostLock>, Refusal> {
        if self.sessions.get(&key).is_some_and(|session| session.has_ended && now < session.ends_at) {
            return Ok(Vec::new());
        }
        let session = find(&mut self.sessions, now, key)?;
        if session.holdings.has_acquired_after(sent) || session.waits.iter().any(|wait| sent.is_before(wait.sequence)) {
            return Ok(Vec::new());
        }
        session.end_waits(sent, |_| true, &mut self.outcome);
        let lost = session.holdings.release_all(sent, &mut self.outcome);
        session.has_ended = true;
        session.request_id = None;
        // No promise lasts longer than the lease.
        session.ends_at = now + if session.holdings.has_ending() { END_KEPT.max(session.lease) } else { END_KEPT };
        Ok(lost)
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
        let next_wait = WaitId(self.last_wait + 1);
        let session = find(&mut self.sessions, now, key)?;
        if let Some(held) = session.holdings.acquire(now, sent, wanted)? {
            return Ok(Asked::Held(held));
        }
        // A request that waits already was sent before any later report of a loss.
        if earlier.is_none() {
            wanted.names.iter().for_each(|name| session.holdings.on_asked_again(sent, name, &mut self.outcome));
        }
        if let Some(index) = session.waits.iter().position(|wait| wait.wanted == *wanted) {
            let wait = &mut session.waits[index];
            wait.sequence = wait.sequence.max(sent.sequence);
            if matches!(wait.progress, Progress::Acquiring) {
                wait.callers += usize::from(earlier != Some(wait.id));
                return Ok(Asked::Waits(wait.id));
            }
            let wait = session.waits.remove(index);
            let sent = Sent { sequence: wait.sequence, ..sent };
            let grants = match wait.progress {
                Progress::Granted(grants) => grants,
                Progress::Refused(refusal) => return Err(refusal),
                Progress::Acquiring => unreachable!("answered above"),
            };
            grants.into_iter().for_each(|grant| session.holdings.insert(grant, &mut self.outcome));
            if let Ok(Some(held)) = session.holdings.acquire(now, sent, wanted) {
                return Ok(Asked::Held(held));
            }
            // A grant was lost before the caller heard of it, so the session asks again.
            wanted.names.iter().for_each(|name| session.holdings.forget(name, &mut self.outcome));
        }
        let other = |wait: &&Wait<G>| wait.wanted.names.iter().any(|name| wanted.names.contains(name));
        if let Some(other) = session.waits.iter().find(other) {
            let name = other.wanted.names.iter().find(|name| wanted.names.contains(name)).expect("just found");
            return Err(Refusal::Conflict(format!("another request of this session waits for '{name}'")));
        }
        let waited_for: usize = session.waits.iter().map(|wait| wait.wanted.names.len()).sum();
        session.holdings.make_room(waited_for + wanted.names.len())?;
        session.waits.push(Wait {
            id: next_wait,
            wanted: wanted.clone(),
            sequence: sent.sequence,
            callers: 1,
            kept_until: Duration::ZERO,
            progress: Progress::Acquiring,
        });
        self.last_wait = next_wait.0;
        self.outcome.effects.push(Effect::Acquire(next_wait, wanted.clone()));
        Ok(Asked::Waits(next_wait))
    }

    fn find_wait(&mut self, id: WaitId) -> Option<(&mut Session<G>, usize)> {
        self.sessions.values_mut().find_map(|session| {
            let index = session.waits.iter().position(|wait| wait.id == id)?;
            Some((session, index))
        })
    }

    /// The cluster has granted or refused the locks of a request.
    pub(crate) fn on_acquired(&mut self, id: WaitId, result: Result<Vec<G>, Refusal>) {
        match (self.find_wait(id), result) {
            (Some((session, index)), result) => {
                session.waits[index].progress = match result {
                    Ok(grants) => Progress::Granted(grants),
                    Err(refusal) => Progress::Refused(refusal),
                };
                self.outcome.effects.push(Effect::Over(id));
            }
            (None, Ok(grants)) => self.outcome.effects.extend(grants.into_iter().map(Effect::Release)),
            (None, Err(_)) => {}
        }
    }

    /// A caller stops waiting. If `keeps_place` is set, the session keeps its place in the queue
    /// for [`PLACE_KEPT`].
    pub(crate) fn leave(&mut self, now: Duration, id: WaitId, keeps_place: bool) {
        let Some((session, index)) = self.find_wait(id) else { return };
        session.renew(now);
        let wait = &mut session.waits[index];
        wait.callers = wait.callers.saturating_sub(1);
        let kept_until = if keeps_place { now + PLACE_KEPT } else { now };
        wait.kept_until = wait.kept_until.max(kept_until);
        self.expire(now);
    }

    /// Releases locks, and stops waiting for them. Returns those that were lost before.
    pub(crate) fn release(
        &mut self,
        now: Duration,
        key: SessionKey,
        sent: Sent,
        names: &[LockName],
    ) -> Result<Vec<LostLock>, Refusal> {
        let session = find(&mut self.sessions, now, key)?;
        session.end_waits(sent, |name| names.contains(name), &mut self.outcome);
        Ok(names.iter().filter_map(|name| session.holdings.release(sent, name, &mut self.outcome)).collect())
    }

    /// Ends expired sessions, and requests whose place in the queue is not kept any more. Call it
    /// at least every second.
    pub(crate) fn expire(&mut self, now: Duration) {
        for session in self.sessions.values_mut() {
            let is_over = session.is_over(now);
            let ends = |wait: &mut Wait<G>| is_over || wait.callers == 0 && now >= wait.kept_until;
            session.waits.extract_if(.., ends).for_each(|wait| wait.end(&mut self.outcome));
            match is_over {
                true => session.holdings.forget_all(&mut self.outcome),
                false => session.holdings.expire(now, &mut self.outcome),
            }
        }
        self.sessions.retain(|_, session| !session.is_over(now));
    }

    /// Names of the sessions that hold this lock. Empty if the service only has it cached.
    pub(crate) fn holders(&self, lock: &LockName) -> Vec<&str> {
        let keys = self.outcome.holders.get(lock).into_iter().flatten();
        keys.filter_map(|key| self.sessions.get(key)).map(|session| session.name.as_str()).collect()
    }
}

/// Finds the session that sent a request, and renews its lease.
fn find<G: Grant>(
    sessions: &mut BTreeMap<SessionKey, Session<G>>,
    now: Duration,
    key: SessionKey,
) -> Result<&mut Session<G>, Refusal> {
    let session = sessions.get_mut(&key).filter(|session| !session.has_ended && !session.is_over(now));
    let session = session.ok_or(Refusal::Gone)?;
    session.renew(now);
    Ok(session)
}

#[cfg(test)]
mod tests;
