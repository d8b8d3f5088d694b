//! Executes a session's requests, each at most once.
//!
//! A *requeue* is the part of a release that asks for the lock again, and a *place* is a position in a lock's queue.
//! Lock entries are the unit in which the cluster limits its memory; see `limits.rs`.
//!
//! Refusal messages are part of the replies, and therefore of the running hash, so they must not change as long as
//! members of two versions can run together. The edge rewords them for users; see
//! [`answers`](crate::core::primary::answers).

use lock_protocol::{
    Command, FencingToken, LockName, LockSet, Mode, Outcome, Request, RequestNumber, Requeued, SessionId,
};

use super::Machine;
use super::limits::{Limits, PLACE_ENTRIES, WINDOW_WHEN_FULL, acquire_cost};
use super::lock::Grant;
use super::table::{Acquired, Relation};
use super::window::{Admission, RequestRecord};

impl Machine {
    /// `quota` is the maximum number of lock entries for the session's owner.
    pub(super) fn on_request(
        &mut self,
        session: SessionId,
        floor: RequestNumber,
        request: &Request,
        quota: Option<u64>,
    ) -> Outcome {
        self.execute_once(session, floor, request, |machine, request| match quota {
            Some(most) => machine.execute_within_quota(session, request, most),
            None => machine.execute(session, request),
        })
    }

    /// Calls `execute` if the request is new, and otherwise answers it from the session's window (L20).
    pub(super) fn execute_once(
        &mut self,
        session: SessionId,
        floor: RequestNumber,
        request: &Request,
        execute: impl FnOnce(&mut Self, &Request) -> Outcome,
    ) -> Outcome {
        self.sessions.advance_request_floor(self.applied_op, session, floor);
        let window = self.window();
        let Some(entry) = self.sessions.live(session).filter(|entry| !entry.is_evicted && !entry.is_parking) else {
            return Outcome::SessionGone;
        };
        match entry.window.admit(request.number, window) {
            Admission::BelowFloor => self.answer_below_floor(session, request),
            Admission::BeyondWindow => limit_reached("request numbers above the session's floor", window),
            Admission::Repeated(RequestRecord::CancelledInAdvance) => {
                self.answer_already_cancelled(session, request, execute)
            }
            Admission::Repeated(done) => self.answer_duplicate(session, request, done),
            Admission::New => {
                let outcome = execute(self, request);
                self.record(session, request, &outcome);
                outcome
            }
        }
    }

    /// Executes a request within a quota of `most` lock entries. A release is never rejected, but can lose its requeue
    /// (L37).
    fn execute_within_quota(&mut self, session: SessionId, request: &Request, most: u64) -> Outcome {
        // A requeue replaces a grant's one entry with the entries for a place in the queue.
        if let Command::Release { name, token, requeue: Some(_) } = &request.command {
            let freed = u64::from(self.current_grant(session, name, *token).is_some());
            if self.check_entry_quota(session, PLACE_ENTRIES - freed, Some(most)).is_some() {
                return self.release(session, name, *token, request.number, None);
            }
        }
        self.check_acquire_quota(session, &request.command, most).unwrap_or_else(|| self.execute(session, request))
    }

    fn execute(&mut self, session: SessionId, request: &Request) -> Outcome {
        match &request.command {
            Command::Acquire { name, mode } => self.acquire(session, name, request.number, *mode),
            Command::Cancel { name, acquire } => self.cancel(session, name, *acquire),
            Command::Release { name, token, requeue } => self.release(session, name, *token, request.number, *requeue),
            Command::Downgrade { name, token } => self.downgrade(session, name, *token),
            Command::Upgrade { name, token } => self.upgrade(session, name, *token, request.number),
            Command::AcquireAll { set } => self.acquire_all(session, set, request.number),
            Command::AcquirePermit { name, size, wait } => {
                self.acquire_permit(session, request.number, name, *size, *wait)
            }
            Command::ReleasePermit { name, acquire } => {
                let window = self.window();
                self.release_permit(session, name, *acquire);
                self.cancel_in_advance(session, *acquire, window)
            }
        }
    }

    /// Remembers the outcome of a request. For an acquire or requeue, only remembers that the outcome is to be found in
    /// the lock's entry.
    fn record(&mut self, session: SessionId, request: &Request, outcome: &Outcome) {
        let done = match (&request.command, outcome) {
            (Command::Acquire { .. } | Command::AcquireAll { .. }, Outcome::Granted { .. } | Outcome::Queued) => {
                RequestRecord::Acquire
            }
            (Command::AcquirePermit { .. }, Outcome::PermitGranted { .. } | Outcome::Queued) => RequestRecord::Acquire,
            (Command::Release { .. }, Outcome::Released { requeued: Some(_) }) => RequestRecord::Requeue,
            _ => RequestRecord::Outcome(outcome.clone()),
        };
        self.sessions.record(session, request.number, done);
    }

    /// The size of the request window that starts at a session's floor.
    fn window(&self) -> u64 {
        if self.has_room_for(1) { self.limits.request_window } else { self.limits.request_window.min(WINDOW_WHEN_FULL) }
    }

    pub(super) fn has_room_for(&self, entries: u64) -> bool {
        self.sessions.entries.has_room_for(entries, &self.limits)
    }

    /// Answers a repeated request. The current outcome of an acquire or requeue comes from the lock's entry. To repeat
    /// a requeue, a waiting client can send an acquire with the release's request number.
    fn answer_duplicate(&self, session: SessionId, request: &Request, done: RequestRecord) -> Outcome {
        let place = self.acquire_status(session, request);
        let is_acquire = matches!(request.command, Command::Acquire { .. });
        match done {
            RequestRecord::Outcome(outcome) => outcome,
            _ if request.command.is_for_permit() => {
                self.permit_outcome(session, request.number).unwrap_or(Outcome::Gone)
            }
            RequestRecord::Requeue if !is_acquire => Outcome::Released { requeued: place },
            _ => place.map_or(Outcome::Gone, Outcome::from),
        }
    }

    /// Answers a request whose number is below the session's floor, without executing it. A queued acquire can be below
    /// the floor, because "queued" counts as its answer. If such an acquire is still waiting or holds the lock, the
    /// answer is its state in the lock's entry.
    pub(super) fn answer_below_floor(&self, session: SessionId, request: &Request) -> Outcome {
        match request.command {
            Command::Acquire { .. } | Command::AcquireAll { .. } => {
                self.acquire_status(session, request).map_or(Outcome::BelowFloor, Outcome::from)
            }
            Command::AcquirePermit { .. } => {
                self.permit_outcome(session, request.number).unwrap_or(Outcome::BelowFloor)
            }
            _ => Outcome::BelowFloor,
        }
    }

    /// The current outcome of an acquire, from the lock's entry: a place in the queue, or a grant. For a lock set, all
    /// locks must have the same outcome, because a partial set is useless.
    fn acquire_status(&self, session: SessionId, request: &Request) -> Option<Requeued> {
        let mut names = request.command.names();
        let mut combined = self.acquire_status_for(session, names.next()?, request.number)?;
        for name in names {
            combined = match (combined, self.acquire_status_for(session, name, request.number)?) {
                (Requeued::Granted { token, others_waiting }, Requeued::Granted { others_waiting: here, .. }) => {
                    Requeued::Granted { token, others_waiting: others_waiting || here }
                }
                (Requeued::Queued, Requeued::Queued) => Requeued::Queued,
                _ => return None,
            };
        }
        Some(combined)
    }

    fn acquire_status_for(&self, session: SessionId, name: &LockName, number: RequestNumber) -> Option<Requeued> {
        match self.relation(session, name) {
            Relation::Waits { acquire } if acquire == number => Some(Requeued::Queued),
            Relation::Holds(grant) if grant.acquire == number && self.forced(session, name).is_none() => {
                let others_waiting = self.table.get(name).is_some_and(|lock| lock.others_waiting(grant.mode()));
                Some(Requeued::Granted { token: grant.token(), others_waiting })
            }
            _ => None,
        }
    }

    /// Answers a request that arrives after its own cancel (L12). An acquire or upgrade is not executed, and a release
    /// is executed without its requeue.
    fn answer_already_cancelled(
        &mut self,
        session: SessionId,
        request: &Request,
        execute: impl FnOnce(&mut Self, &Request) -> Outcome,
    ) -> Outcome {
        let outcome = match &request.command {
            Command::Acquire { .. } | Command::AcquireAll { .. } | Command::AcquirePermit { .. } => {
                return Outcome::Gone;
            }
            Command::Upgrade { .. } => return Outcome::NotUpgraded,
            Command::Release { name, token, .. } => {
                let command = Command::Release { name: name.clone(), token: *token, requeue: None };
                execute(self, &Request { number: request.number, command })
            }
            _ => execute(self, request),
        };
        self.record(session, request, &outcome);
        outcome
    }

    fn acquire(&mut self, session: SessionId, name: &LockName, number: RequestNumber, mode: Mode) -> Outcome {
        // An operator has forcibly released the lock, and the client does not know yet.
        if let Some(forced) = self.forced(session, name) {
            return Outcome::AlreadyHeld { token: forced.token, mode: forced.mode };
        }
        let refusal = self.check_acquire_limits(session, name, mode);
        // In the common case, an acquire searches the table only once.
        let (table, mut context) = self.table_and_context();
        if refusal.is_none()
            && let Some(granted) = table.acquire_free(&mut context, session, name, number, mode)
        {
            return granted.into();
        }
        match self.relation(session, name) {
            Relation::Holds(grant) => Outcome::AlreadyHeld { token: grant.token(), mode: grant.mode() },
            Relation::Waits { .. } => limit_reached("acquires of a session in one lock's queue", 1),
            Relation::Neither => refusal.unwrap_or_else(|| self.take(session, name, number, mode).into()),
        }
    }

    /// A client only asks for a set if it neither holds nor is waiting for any of its locks (see
    /// [`Command::AcquireAll`]). Any grants and places that the session still has are therefore unknown to the client,
    /// and are removed.
    fn acquire_all(&mut self, session: SessionId, set: &LockSet, number: RequestNumber) -> Outcome {
        if let Some(refusal) = self.check_set_limits(session, set) {
            return refusal;
        }
        for (name, _) in set.iter() {
            self.sessions.confirm(session, name);
        }
        // Leave the queues first. Otherwise, a release could grant a lock to an earlier request of
        // this session.
        let (table, mut context) = self.table_and_context();
        table.leave_all_queues(&mut context, session, set);
        for (name, _) in set.iter() {
            if let Relation::Holds(_) = self.relation(session, name) {
                self.release_lock(session, name);
            }
        }
        let (table, mut context) = self.table_and_context();
        table.acquire_all(&mut context, session, number, set).into()
    }

    /// The refusal for a lock set that would exceed a limit if it had to wait, or `None` if there is room.
    fn check_set_limits(&self, session: SessionId, set: &LockSet) -> Option<Outcome> {
        let entry = self.sessions.live(session)?;
        let limits = &self.limits;
        if !self.has_room_for(PLACE_ENTRIES * set.len() as u64) {
            return Some(Outcome::LimitReached { limit: no_entries_left(limits) });
        }

        // The set replaces the session's earlier grants and waits for its locks, so those do not count.
        let held = entry.held.len() - set.iter().filter(|(name, _)| entry.held.contains(*name)).count();
        let waiting = entry.waiting.len() - set.iter().filter(|(name, _)| entry.waiting.contains_key(*name)).count();
        if (held + waiting + set.len()) as u64 > limits.locks_per_session {
            return Some(limit_reached("locks of a session", limits.locks_per_session));
        }
        if (waiting + set.len()) as u64 > limits.waiters_per_session {
            return Some(limit_reached("queues in which a session waits", limits.waiters_per_session));
        }
        None
    }

    /// The refusal for an acquire that would exceed a limit, or `None` if there is room.
    fn check_acquire_limits(&self, session: SessionId, name: &LockName, mode: Mode) -> Option<Outcome> {
        let entry = self.sessions.live(session)?;
        let limits = &self.limits;
        let held = entry.held.len() as u64;
        let waiting = entry.waiting.len() as u64;
        if held + waiting >= limits.locks_per_session {
            return Some(limit_reached("locks of a session", limits.locks_per_session));
        }
        if waiting < limits.waiters_per_session && self.has_room_for(PLACE_ENTRIES) {
            // There is room even if the session has to queue, so the lock need not be looked up.
            return None;
        }

        let must_queue = self.table.must_queue(name, mode);
        if !self.has_room_for(acquire_cost(must_queue)) {
            return Some(Outcome::LimitReached { limit: no_entries_left(limits) });
        }
        if must_queue && waiting >= limits.waiters_per_session {
            return Some(limit_reached("queues in which a session waits", limits.waiters_per_session));
        }
        None
    }

    fn take(&mut self, session: SessionId, name: &LockName, number: RequestNumber, mode: Mode) -> Acquired {
        let (table, mut context) = self.table_and_context();
        table.acquire(&mut context, session, name.clone(), number, mode)
    }

    /// Releases a grant, and requeues the session if requested. If the requeue would exceed a limit, only the release
    /// happens.
    pub(super) fn release(
        &mut self,
        session: SessionId,
        name: &LockName,
        token: FencingToken,
        number: RequestNumber,
        requeue: Option<Mode>,
    ) -> Outcome {
        // Releasing a forced grant confirms that the client has stopped using the lock (L23).
        if let Some(forced) = self.forced(session, name)
            && forced.token == token
        {
            self.sessions.confirm(session, name);
            // Such a grant stays in the table only while it blocks the lock.
            if forced.blocked_until_us.is_none() {
                return self.requeue(session, name, number, requeue);
            }
        }
        if self.current_grant(session, name, token).is_none() {
            return Outcome::NotHeld;
        }

        let requeue = match requeue {
            Some(mode) if self.has_room_to_wait(session) => Some((number, mode)),
            _ => None,
        };
        let (table, mut context) = self.table_and_context();
        let requeued = table.release(&mut context, session, name, requeue);
        Outcome::Released { requeued: requeued.map(Requeued::from) }
    }

    /// Whether the session's and the cluster's limits allow one more place in a queue.
    fn has_room_to_wait(&self, session: SessionId) -> bool {
        let Some(entry) = self.sessions.live(session) else { return false };
        (entry.waiting.len() as u64) < self.limits.waiters_per_session && self.has_room_for(PLACE_ENTRIES)
    }

    /// Executes the requeue of a release whose grant has already ended.
    pub(super) fn requeue(
        &mut self,
        session: SessionId,
        name: &LockName,
        number: RequestNumber,
        requeue: Option<Mode>,
    ) -> Outcome {
        let requeue = requeue.filter(|&mode| self.check_acquire_limits(session, name, mode).is_none());
        let requeued = requeue.map(|mode| self.take(session, name, number, mode).into());
        Outcome::Released { requeued }
    }

    /// Downgrades an exclusive grant to shared, keeping its token.
    fn downgrade(&mut self, session: SessionId, name: &LockName, token: FencingToken) -> Outcome {
        let Some(grant) = self.current_grant(session, name, token) else { return Outcome::NotHeld };
        if self.forced(session, name).is_some() {
            return Outcome::NotHeld;
        }
        if grant.mode() == Mode::Shared {
            return Outcome::Downgraded;
        }
        // A shared grant would let other waiters into a reserved lock (L43).
        if self.sessions.reservations.of_lock(name).is_some() {
            return Outcome::Denied { reason: "a borrower cannot downgrade its lock".into() };
        }

        let (table, mut context) = self.table_and_context();
        table.downgrade(&mut context, session, name);
        Outcome::Downgraded
    }

    /// Replaces a shared grant with an exclusive one that has a new token, either immediately or not at all (L15).
    fn upgrade(&mut self, session: SessionId, name: &LockName, token: FencingToken, number: RequestNumber) -> Outcome {
        let Some(grant) = self.current_grant(session, name, token) else { return Outcome::NotHeld };
        if self.forced(session, name).is_some() {
            return Outcome::NotHeld;
        }
        if grant.mode() == Mode::Exclusive {
            return Outcome::Upgraded { token };
        }

        let (table, mut context) = self.table_and_context();
        match table.upgrade(&mut context, session, name, number) {
            Some(token) => Outcome::Upgraded { token },
            None => Outcome::NotUpgraded,
        }
    }

    /// Cancels the acquire, whether it is waiting or was granted (L12). If it has not arrived yet, it will never be
    /// executed, because the client has forgotten it and would not release the lock.
    fn cancel(&mut self, session: SessionId, name: &LockName, acquire: RequestNumber) -> Outcome {
        let relation = self.relation(session, name);
        let window = self.window();
        if self.forced(session, name).is_some_and(|forced| forced.acquire == acquire) {
            self.sessions.confirm(session, name);
        }
        let (table, mut context) = self.table_and_context();
        match relation {
            Relation::Waits { acquire: waiting } if waiting == acquire => table.leave(&mut context, session, name),
            Relation::Holds(grant) if grant.acquire == acquire => {
                table.release(&mut context, session, name, None);
            }
            _ => {}
        }
        self.cancel_in_advance(session, acquire, window)
    }

    /// Ensures that an acquire that has not arrived yet is never executed.
    fn cancel_in_advance(&mut self, session: SessionId, acquire: RequestNumber, window: u64) -> Outcome {
        if let Some(entry) = self.sessions.live(session)
            && entry.window.admit(acquire, window) == Admission::New
        {
            self.sessions.record(session, acquire, RequestRecord::CancelledInAdvance);
        }
        Outcome::Cancelled
    }

    fn relation(&self, session: SessionId, name: &LockName) -> Relation {
        let place = self.sessions.live(session).and_then(|entry| entry.waiting.get(name).copied());
        self.table.relation(session, name, place)
    }

    /// The grant that a release, downgrade or upgrade with this fencing token may change. Late requests refer to
    /// earlier grants, and must not end the current one.
    pub(super) fn current_grant(&self, session: SessionId, name: &LockName, token: FencingToken) -> Option<&Grant> {
        self.table.get(name)?.holder(session).filter(|grant| grant.token() == token)
    }
}

impl From<Acquired> for Outcome {
    fn from(acquired: Acquired) -> Outcome {
        match acquired {
            Acquired::Granted { token, others_waiting } => Outcome::Granted { token, others_waiting },
            Acquired::Queued => Outcome::Queued,
        }
    }
}

impl From<Acquired> for Requeued {
    fn from(acquired: Acquired) -> Requeued {
        match acquired {
            Acquired::Granted { token, others_waiting } => Requeued::Granted { token, others_waiting },
            Acquired::Queued => Requeued::Queued,
        }
    }
}

pub(super) fn no_entries_left(limits: &Limits) -> String {
    limit_text("what all sessions hold, wait for and are answered", limits.entries)
}

pub(super) fn limit_reached(what: &str, limit: u64) -> Outcome {
    Outcome::LimitReached { limit: limit_text(what, limit) }
}

fn limit_text(what: &str, limit: u64) -> String {
    format!("{what}: at most {limit}")
}
