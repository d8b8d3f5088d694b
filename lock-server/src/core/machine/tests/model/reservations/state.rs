//! The model's state, and its rules for queues and time. It uses lists without indexes, and derives every count.

use lock_protocol::reservation::Reservation;
use lock_protocol::{FencingToken, PermitSize, Resource, SessionId};

/// Lease of every client session.
pub(super) const LEASE_US: u64 = 1_000_000;
/// The expiry time of a reservation that never expires.
pub(super) const NEVER: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct Model {
    /// Number of the current op. New ids and tokens are equal to it.
    pub(super) op: u64,
    pub(super) now_us: u64,
    /// The live client sessions.
    pub(super) sessions: Vec<Session>,
    /// The live reservations, oldest first.
    pub(super) reservations: Vec<Record>,
    /// All grants and waits, oldest first. Those of an expired session or reservation stay until a sweep.
    pub(super) entries: Vec<Entry>,
}

/// Callers with the same identity and label are one holder.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Holder {
    pub(super) identity: &'static str,
    pub(super) label: &'static str,
}

#[derive(Clone, Copy)]
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) holder: Holder,
    /// `None` until a call refers to the session.
    pub(super) role: Option<Role>,
    lease_left_us: u64,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Borrower,
    /// A take's session, with the reservation from its latest successful answer.
    Taker(Option<SessionId>),
    /// A take's session, after its holder has freed the reservation.
    Obsolete,
}

/// A reservation.
#[derive(Clone)]
pub(super) struct Record {
    pub(super) id: SessionId,
    pub(super) resource: Resource,
    pub(super) holder: Holder,
    pub(super) note: String,
    pub(super) since_us: u64,
    /// When the reservation expires, including the margin.
    pub(super) until_us: u64,
    /// Allowance for fast clocks and for one tick. Listings leave it out.
    pub(super) margin_us: u64,
    /// Maximum time that one tick consumes from the duration and the guarantee.
    pub(super) tick_cap_us: u64,
    pub(super) guaranteed_until_us: Option<u64>,
    /// The session whose take-over is waiting for this reservation.
    pub(super) take_over_session: Option<SessionId>,
    pub(super) is_forced: bool,
}

/// An exclusive lock or a permit that a session or reservation holds or waits for.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) resource: Resource,
    pub(super) user: SessionId,
    pub(super) identity: &'static str,
    pub(super) permit: Option<PermitSize>,
    pub(super) is_held: bool,
    /// The op of the grant for a held lock, and otherwise the op of the request.
    pub(super) token: FencingToken,
    pub(super) slot: Option<u32>,
}

/// Maximum time that one tick consumes from a lease or reservation: two tick intervals, each a twentieth of it and
/// between 50 ms and 1 s (L4).
pub(super) fn tick_cap_us(term_us: u64) -> u64 {
    2 * (term_us / 20).clamp(50_000, 1_000_000)
}

impl Record {
    pub(super) fn postpone_guarantee(&mut self, by_us: u64) {
        if let Some(until_us) = &mut self.guaranteed_until_us {
            *until_us += by_us;
        }
    }

    pub(super) fn guarantee_left_us(&self, now_us: u64) -> u64 {
        self.guaranteed_until_us.unwrap_or(0).saturating_sub(now_us)
    }
}

/// Mutations.
impl Model {
    pub(super) fn open(&mut self, holder: Holder) {
        let lease_left_us = LEASE_US + tick_cap_us(LEASE_US);
        self.sessions.push(Session { id: SessionId(self.op), holder, role: None, lease_left_us });
    }

    /// Ends a session or reservation, and passes on what it holds.
    pub(super) fn end(&mut self, id: SessionId) {
        self.sessions.retain(|session| session.id != id);
        self.reservations.retain(|record| record.id != id);
        while let Some(entry) = self.entries.iter().find(|entry| entry.user == id).cloned() {
            self.release(id, &entry.resource);
        }
    }

    pub(super) fn tick(&mut self, elapsed_us: u64, renewed: &[SessionId]) {
        self.now_us += elapsed_us;
        for record in &mut self.reservations {
            let uncounted_us = elapsed_us.saturating_sub(record.tick_cap_us);
            record.until_us = record.until_us.saturating_add(uncounted_us);
            record.postpone_guarantee(uncounted_us);
        }
        self.reservations.retain(|record| record.until_us > self.now_us);

        for session in &mut self.sessions {
            session.lease_left_us = session.lease_left_us.saturating_sub(elapsed_us.min(tick_cap_us(LEASE_US)));
            if session.lease_left_us > 0 && renewed.contains(&session.id) {
                session.lease_left_us = session.lease_left_us.max(LEASE_US);
            }
        }
        self.sessions.retain(|session| session.lease_left_us > 0);
    }

    pub(super) fn sweep(&mut self) {
        while let Some(dead) = self.entries.iter().map(|entry| entry.user).filter(|id| !self.is_live(*id)).min() {
            self.end(dead);
        }
    }

    pub(super) fn acquire(&mut self, user: SessionId, holder: Holder, resource: &Resource, permit: Option<PermitSize>) {
        self.enqueue(user, holder, resource, permit);
        self.pass_on(resource);
    }

    /// Ends a grant or a wait.
    pub(super) fn release(&mut self, user: SessionId, resource: &Resource) {
        self.remove(user, resource);
        self.pass_on(resource);
    }

    pub(super) fn pass_on(&mut self, resource: &Resource) {
        match resource {
            Resource::Lock(_) => self.pass_lock_on(resource),
            Resource::Semaphore(_) => self.grant_permits(resource),
        }
    }

    fn pass_lock_on(&mut self, lock: &Resource) {
        if let Some(record) = self.reservation_of_lock(lock).cloned() {
            self.pass_reserved_lock_on(&record);
        }
        while let Some(first) = self.waiters(lock).first().map(|entry| entry.user) {
            if !self.is_live(first) {
                self.remove(first, lock);
            } else if self.grants(lock).is_empty() {
                self.grant_lock(first, lock);
            } else {
                break;
            }
        }
    }

    /// A reserved lock goes only to the holder's borrowers and to the reservation, ahead of all waiters (L43).
    fn pass_reserved_lock_on(&mut self, record: &Record) {
        let lock = &record.resource;
        if self.borrower_of(record).is_some() {
            return;
        }
        if let Some(borrower) = self.next_borrower(record) {
            self.remove(record.id, lock);
            self.grant_lock(borrower, lock);
        } else if self.grants(lock).is_empty() {
            self.enqueue(record.id, record.holder, lock, None);
            self.grant_lock(record.id, lock);
        }
    }

    fn grant_lock(&mut self, user: SessionId, lock: &Resource) {
        let token = FencingToken(self.op);
        let entry = self.entry_mut(user, lock);
        entry.is_held = true;
        entry.token = token;
    }

    /// A semaphore only grants its first waiter (L33). A dead one blocks the queue until a sweep.
    fn grant_permits(&mut self, semaphore: &Resource) {
        while let Some(first) = self.waiters(semaphore).first().copied().cloned() {
            if !self.is_live(first.user) || !self.fits(semaphore, first.permit.expect("a permit")) {
                break;
            }
            let used: Vec<_> = self.grants(semaphore).iter().filter_map(|entry| entry.slot).collect();
            let entry = self.entry_mut(first.user, semaphore);
            entry.is_held = true;
            entry.slot = (0..u32::MAX).find(|slot| !used.contains(slot));
        }
    }

    fn enqueue(&mut self, user: SessionId, holder: Holder, resource: &Resource, permit: Option<PermitSize>) {
        self.entries.push(Entry {
            resource: resource.clone(),
            user,
            identity: holder.identity,
            permit,
            is_held: false,
            token: FencingToken(self.op),
            slot: None,
        });
    }

    fn remove(&mut self, user: SessionId, resource: &Resource) {
        self.entries.retain(|entry| entry.user != user || entry.resource != *resource);
    }
}

/// Lookups.
impl Model {
    pub(super) fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.iter().find(|session| session.id == id)
    }

    pub(super) fn session_mut(&mut self, id: SessionId) -> &mut Session {
        self.sessions.iter_mut().find(|session| session.id == id).expect("a live session")
    }

    pub(super) fn record(&self, id: SessionId) -> Option<&Record> {
        self.reservations.iter().find(|record| record.id == id)
    }

    pub(super) fn record_mut(&mut self, id: SessionId) -> &mut Record {
        self.reservations.iter_mut().find(|record| record.id == id).expect("a live reservation")
    }

    pub(super) fn entry(&self, user: SessionId, resource: &Resource) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.user == user && entry.resource == *resource)
    }

    pub(super) fn entry_mut(&mut self, user: SessionId, resource: &Resource) -> &mut Entry {
        self.entries.iter_mut().find(|entry| entry.user == user && entry.resource == *resource).expect("an entry")
    }

    pub(super) fn grants(&self, resource: &Resource) -> Vec<&Entry> {
        self.entries.iter().filter(|entry| entry.is_held && entry.resource == *resource).collect()
    }

    pub(super) fn waiters(&self, resource: &Resource) -> Vec<&Entry> {
        self.entries.iter().filter(|entry| !entry.is_held && entry.resource == *resource).collect()
    }

    fn is_live(&self, id: SessionId) -> bool {
        self.session(id).is_some() || self.record(id).is_some()
    }

    pub(super) fn fits(&self, semaphore: &Resource, size: PermitSize) -> bool {
        let used: u32 = self.grants(semaphore).iter().map(|entry| entry.permit.expect("a permit").weight()).sum();
        used + size.weight() <= size.limit()
    }

    /// Always `None` for a semaphore.
    pub(super) fn reservation_of_lock(&self, resource: &Resource) -> Option<&Record> {
        match resource {
            Resource::Lock(_) => self.reservations.iter().find(|record| record.resource == *resource),
            Resource::Semaphore(_) => None,
        }
    }

    pub(super) fn borrower_of(&self, record: &Record) -> Option<SessionId> {
        if self.entry(record.id, &record.resource).is_some() {
            return None;
        }
        self.grants(&record.resource).first().map(|entry| entry.user)
    }

    fn next_borrower(&self, record: &Record) -> Option<SessionId> {
        if self.is_ending(record) {
            return None;
        }
        let mut waiting = self.waiters(&record.resource).into_iter().filter_map(|entry| self.session(entry.user));
        let borrower = waiting.find(|session| session.role == Some(Role::Borrower) && session.holder == record.holder);
        borrower.map(|session| session.id)
    }

    /// Whether a forced end or a take-over is waiting for the reservation, which then gets no new guarantees or
    /// borrowers.
    pub(super) fn is_ending(&self, record: &Record) -> bool {
        let waiters = self.waiters(&record.resource);
        let rival_waits =
            waiters.iter().any(|entry| Some(entry.user) == record.take_over_session && self.is_live(entry.user));
        record.is_forced || rival_waits
    }

    /// The lock entries that count against a quota: 7 for a reservation, 1 for a held lock, and 4 for a wait or a
    /// permit.
    pub(super) fn lock_entries_of(&self, identity: &str) -> u64 {
        let reservations = self.reservations.iter().filter(|record| record.holder.identity == identity).count();
        let mut count = 7 * reservations as u64;
        for entry in self.entries.iter().filter(|entry| entry.identity == identity) {
            count += if entry.is_held && entry.permit.is_none() { 1 } else { 4 };
        }
        count
    }

    /// A live reservation as clients see it.
    pub(super) fn describe(&self, id: SessionId) -> Reservation {
        let record = self.record(id).expect("a live reservation");
        let grant = self.entry(id, &record.resource);
        let left_ms = match record.until_us {
            NEVER => None,
            until_us => Some((until_us - record.margin_us).saturating_sub(self.now_us) / 1000),
        };
        Reservation {
            id,
            name: record.resource.name().clone(),
            permit: grant.and_then(|grant| grant.permit),
            slot: grant.and_then(|grant| grant.slot),
            holder: record.holder.label.into(),
            identity: record.holder.identity.into(),
            note: record.note.clone(),
            token: grant.map(|grant| grant.token),
            borrower: self.borrower_of(record),
            since_ms: (self.now_us - record.since_us) / 1000,
            left_ms,
            promised_ms: record.guarantee_left_us(self.now_us) / 1000,
            is_forced: record.is_forced,
        }
    }
}
