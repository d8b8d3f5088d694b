//! A single session, with its lease and its waiting requests.

use std::time::Duration;

use super::holdings::Holdings;
use super::releases::Releases;
use super::{
    Effect, Grant, GrantKind, Item, LostLock, NewSession, Refusal, RequestResult, Sent, SessionKey, WaitId, Wanted,
};

enum Progress<G> {
    Acquiring,
    /// Granted, but no caller has been told yet.
    Granted(Vec<G>),
    Refused(Refusal),
}

struct Wait<G> {
    id: WaitId,
    wanted: Wanted,
    /// Highest sequence number of the requests for these locks.
    sequence: Option<u64>,
    /// Number of HTTP requests waiting for these locks.
    callers: usize,
    /// The place in the queue is kept until this time, even without callers.
    kept_until: Duration,
    progress: Progress<G>,
}

impl<G> Wait<G> {
    fn end(self, effects: &mut Vec<Effect<G>>) {
        if let Progress::Granted(grants) = self.progress {
            effects.extend(grants.into_iter().map(Effect::Release));
        }
        effects.push(Effect::EndWait(self.id));
    }
}

pub(super) struct Session<G> {
    lease: Duration,
    pub(super) request_id: Option<String>,
    /// When the session expires. Ignored while a request is waiting.
    ends_at: Duration,
    /// Whether the caller has ended the session. It is kept until its last guarantee expires.
    pub(super) is_closed: bool,
    /// Latest result of [`Session::expire`].
    pub(super) timer: Option<Duration>,
    pub(super) holdings: Holdings<G>,
    waits: Vec<Wait<G>>,
    last_wait: WaitId,
    releases: Releases,
}

impl<G: Grant> Session<G> {
    pub(super) fn new(now: Duration, key: SessionKey, new: &NewSession) -> Self {
        Session {
            lease: new.lease,
            request_id: new.request_id.clone(),
            ends_at: now + new.lease,
            is_closed: false,
            timer: None,
            holdings: Holdings::new(new.lease),
            waits: Vec::new(),
            last_wait: WaitId { session: key, number: 0 },
            releases: Releases::default(),
        }
    }

    /// When the lease expires, or `None` while it is not running.
    fn lease_expiry(&self) -> Option<Duration> {
        (!self.is_closed && self.waits.iter().all(|wait| wait.callers == 0)).then_some(self.ends_at)
    }

    pub(super) fn is_over(&self, now: Duration) -> bool {
        self.lease_expiry().is_some_and(|end| now >= end)
    }

    pub(super) fn renew(&mut self, now: Duration) {
        self.ends_at = now + self.lease;
    }

    /// Number of locks that the session is waiting for.
    pub(super) fn awaited_lock_count(&self) -> usize {
        self.waits.iter().map(|wait| wait.wanted.items.len()).sum()
    }

    /// Removes expired queue places and guarantees. Returns the next time at which something expires.
    pub(super) fn expire(&mut self, now: Duration, effects: &mut Vec<Effect<G>>) -> Option<Duration> {
        for wait in self.waits.extract_if(.., |wait| wait.callers == 0 && now >= wait.kept_until) {
            wait.end(effects);
        }
        let places = self.waits.iter().filter(|wait| wait.callers == 0).map(|wait| wait.kept_until);
        places.chain(self.holdings.expire(now, effects)).chain(self.lease_expiry()).min()
    }

    /// Whether the session has nothing to do with these locks: no grant, loss or wait, and no later release.
    pub(super) fn is_new(&self, sent: Sent, items: &[Item]) -> bool {
        let is_waited_for = |item| self.waits.iter().any(|wait| wait.wanted.items.contains(item));
        !self.releases.have_overtaken(sent, items, None)
            && !items.iter().any(|item| self.holdings.knows(item) || is_waited_for(item))
    }

    /// Answers a request for locks that the session holds or is waiting for. Returns `None` if it must start a new
    /// wait.
    ///
    /// A waiting request calls this again each time it wakes. `earlier` is then the id of its wait.
    pub(super) fn join(
        &mut self,
        now: Duration,
        sent: Sent,
        wanted: &Wanted,
        earlier: Option<WaitId>,
        effects: &mut Vec<Effect<G>>,
    ) -> Result<Option<RequestResult>, Refusal> {
        if self.releases.have_overtaken(sent, &wanted.items, earlier) {
            return Err(Refusal::Overtaken);
        }
        if let Some(held) = self.holdings.acquire(now, sent, wanted)? {
            return Ok(Some(RequestResult::Held(held)));
        }
        // Only a new request can confirm a loss. One that is already waiting was sent before any later report of a
        // loss.
        if earlier.is_none() {
            for item in &wanted.items {
                self.holdings.on_repeated_acquire(sent, item, effects);
            }
        }

        // All requests for the same locks share one wait, which takes the position of the latest of them.
        let Some(index) = self.waits.iter().position(|wait| wait.wanted == *wanted) else { return Ok(None) };
        let wait = &mut self.waits[index];
        wait.sequence = wait.sequence.max(sent.sequence);
        let sent = Sent { sequence: wait.sequence, ..sent };

        match std::mem::replace(&mut wait.progress, Progress::Acquiring) {
            Progress::Acquiring => {
                let is_new_caller = earlier != Some(wait.id);
                if is_new_caller {
                    wait.callers += 1;
                }
                Ok(Some(RequestResult::Waits(wait.id)))
            }
            Progress::Granted(grants) => {
                self.waits.remove(index);
                Ok(self.deliver(now, sent, wanted, grants, effects))
            }
            Progress::Refused(refusal) => {
                self.waits.remove(index);
                Err(refusal)
            }
        }
    }

    /// Moves the grants of a finished wait into the holdings, and returns the response, or `None` if one of them is
    /// lost.
    fn deliver(
        &mut self,
        now: Duration,
        sent: Sent,
        wanted: &Wanted,
        grants: Vec<G>,
        effects: &mut Vec<Effect<G>>,
    ) -> Option<RequestResult> {
        for grant in grants {
            self.holdings.insert(grant, effects);
        }
        let answer = self.holdings.acquire(now, sent, wanted);
        if let Ok(Some(held)) = answer {
            return Some(RequestResult::Held(held));
        }

        // A grant was lost before the caller was told about it, so the session releases them all and asks again.
        for item in &wanted.items {
            self.holdings.forget(item, effects);
        }
        None
    }

    /// Asks the cluster for the locks. Fails if another wait includes one of them, or if the session has too many
    /// locks.
    pub(super) fn begin_wait(
        &mut self,
        sent: Sent,
        wanted: &Wanted,
        effects: &mut Vec<Effect<G>>,
    ) -> Result<WaitId, Refusal> {
        if let Some(item) = self.waits.iter().flat_map(|wait| &wait.wanted.items).find(|it| wanted.items.contains(it)) {
            let reason = format!("another request in this session is already waiting for {item}");
            return Err(match wanted.kind {
                GrantKind::Claim { .. } => {
                    Refusal::Unavailable(format!("{reason}; retry the claim once that request has finished"))
                }
                _ => Refusal::Conflict(reason),
            });
        }
        self.holdings.make_room(self.awaited_lock_count() + wanted.items.len())?;
        self.last_wait.number += 1;
        self.waits.push(Wait {
            id: self.last_wait,
            wanted: wanted.clone(),
            sequence: sent.sequence,
            callers: 1,
            kept_until: Duration::ZERO,
            progress: Progress::Acquiring,
        });
        effects.push(Effect::Acquire(self.last_wait, wanted.clone()));
        Ok(self.last_wait)
    }

    pub(super) fn on_acquired(&mut self, id: WaitId, result: Result<Vec<G>, Refusal>, effects: &mut Vec<Effect<G>>) {
        match self.waits.iter_mut().find(|wait| wait.id == id) {
            Some(wait) => {
                wait.progress = result.map_or_else(Progress::Refused, Progress::Granted);
                effects.push(Effect::EndWait(id));
            }
            None => effects.extend(result.into_iter().flatten().map(Effect::Release)),
        }
    }

    pub(super) fn leave(&mut self, now: Duration, id: WaitId, kept_until: Duration) {
        if let Some(wait) = self.waits.iter_mut().find(|wait| wait.id == id) {
            wait.callers = wait.callers.saturating_sub(1);
            wait.kept_until = wait.kept_until.max(kept_until);
            self.renew(now);
        }
    }

    /// See [`Sessions::release`](super::Sessions::release).
    pub(super) fn release(&mut self, sent: Sent, items: &[Item], effects: &mut Vec<Effect<G>>) -> Vec<LostLock> {
        for item in items {
            self.releases.record(sent, item, self.last_wait);
        }
        self.end_waits(sent, |item| items.contains(item), effects);
        items.iter().filter_map(|item| self.holdings.release(sent, item, effects)).collect()
    }

    /// See [`Sessions::transfer`](super::Sessions::transfer).
    pub(super) fn transfer(
        &mut self,
        sent: Sent,
        item: &Item,
        begin: impl FnOnce(&mut G) -> Result<(), Refusal>,
    ) -> Result<Option<G>, Refusal> {
        self.holdings
            .transfer(sent, item, |grant| begin(grant).map(|()| self.releases.record(sent, item, self.last_wait)))
    }

    /// Stops waiting for the locks that `is_named` selects, unless the caller asked for them after it
    /// sent this request.
    pub(super) fn end_waits(&mut self, sent: Sent, is_named: impl Fn(&Item) -> bool, effects: &mut Vec<Effect<G>>) {
        let ends = |wait: &mut Wait<G>| !sent.is_before(wait.sequence) && wait.wanted.items.iter().any(&is_named);
        for wait in self.waits.extract_if(.., ends) {
            wait.end(effects);
        }
    }

    /// Cancels the requests that are waiting for other holders. A run or claim continues, because it only waits briefly
    /// and may already have used up its period or ticket.
    pub(super) fn leave_queues(&mut self, now: Duration, effects: &mut Vec<Effect<G>>) {
        if self.lease_expiry().is_none() {
            self.renew(now);
        }
        let is_queued =
            |wait: &mut Wait<G>| !matches!(wait.wanted.kind, GrantKind::Run { .. } | GrantKind::Claim { .. });
        for wait in self.waits.extract_if(.., is_queued) {
            wait.end(effects);
        }
    }

    /// See [`Sessions::close`](super::Sessions::close).
    pub(super) fn close(&mut self, sent: Sent, effects: &mut Vec<Effect<G>>) -> Vec<LostLock> {
        if self.holdings.has_acquired_after(sent) || self.waits.iter().any(|wait| sent.is_before(wait.sequence)) {
            return Vec::new();
        }
        self.is_closed = true;
        self.end_waits(sent, |_| true, effects);
        self.holdings.release_all(sent, effects)
    }
}
