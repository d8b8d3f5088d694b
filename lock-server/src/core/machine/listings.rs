//! Paged listings of permits, marks, sessions and waits, which are read without an op.

use std::ops::Bound::{self, Excluded, Unbounded};
use std::ops::ControlFlow;

use lock_protocol::{
    ClientIdentity, FencingToken, Job, Listed, Listing, LockName, Nesting, OwnedSession, PAGE_MAX_ENTRIES, Page,
    ParkedLock, Party, Resource, SessionEntry, SessionId, Share, WaitQueue, WaitsPosition,
};

use super::Machine;
use super::lock::{FullLock, Lock};
use super::queries::first_name;
use super::semaphores::Semaphore;
use super::sessions::Session;
use super::time::ServiceTime;

/// A page ends with the entry that reaches this size.
const PAGE_BYTES: usize = 128 << 10;
/// Approximate size of an entry, excluding its strings.
const ENTRY_BYTES: usize = 60;
/// Maximum number of locks and semaphores examined for one page of waits, which takes less than a millisecond. The
/// limit is small in tests, because their machines have few locks.
const SCANNED_MAX: usize = if cfg!(test) { 3 } else { 32_768 };
/// Maximum number of entries per page. Small in tests, for the same reason.
const ENTRIES_MAX: usize = if cfg!(test) { 4 } else { PAGE_MAX_ENTRIES };

/// How much of a page is used.
#[derive(Default)]
struct PageUsage {
    entries: usize,
    bytes: usize,
}

impl PageUsage {
    /// Counts an entry with these strings. Returns whether the page is full.
    fn add(&mut self, texts: [&str; 3]) -> bool {
        self.entries += 1;
        self.bytes += ENTRY_BYTES + texts.iter().map(|text| text.len()).sum::<usize>();
        self.entries >= ENTRIES_MAX || self.bytes >= PAGE_BYTES
    }
}

/// The first entries, and whether there are more.
pub(super) fn page<T>(mut entries: impl Iterator<Item = T>, texts: fn(&T) -> [&str; 3]) -> (Vec<T>, bool) {
    let mut page = Vec::new();
    let mut filled = PageUsage::default();
    while let Some(entry) = entries.next() {
        let is_full = filled.add(texts(&entry));
        page.push(entry);
        if is_full {
            return (page, entries.next().is_some());
        }
    }
    (page, false)
}

/// A page of waits under construction.
#[derive(Default)]
struct WaitsPage {
    queues: Vec<WaitQueue>,
    usage: PageUsage,
    scanned_count: usize,
}

/// The part of a lock or semaphore that earlier pages have not listed. Its holders come before its waiters.
struct Unlisted {
    /// First sort key of the holders. `None` if all holders are listed.
    holders_from: Option<Bound<u64>>,
    /// First sort key of the waiters.
    waiters_from: Bound<u64>,
}

/// What is left of this lock or semaphore if the previous page ended at `after`.
fn unlisted_part(name: &LockName, after: Option<&WaitsPosition>) -> Unlisted {
    match after.filter(|after| after.resource.name() == name) {
        None => Unlisted { holders_from: Some(Unbounded), waiters_from: Unbounded },
        Some(after) if after.is_waiter => Unlisted { holders_from: None, waiters_from: Excluded(after.key) },
        Some(after) => Unlisted { holders_from: Some(Excluded(after.key)), waiters_from: Unbounded },
    }
}

impl WaitsPage {
    /// Adds the holders and then the waiters of one lock or semaphore, each given with its sort key. If the page fills
    /// up, breaks with the position of the last entry, after which the next page begins.
    fn add(
        &mut self,
        resource: Resource,
        holders: impl Iterator<Item = (u64, Party)>,
        waiters: impl Iterator<Item = (u64, Party)>,
    ) -> ControlFlow<WaitsPosition> {
        let mut queue = WaitQueue { resource, holders: Vec::new(), waiters: Vec::new() };
        let mut flow = ControlFlow::Continue(());

        let holders = holders.map(|entry| (false, entry));
        let waiters = waiters.map(|entry| (true, entry));
        for (is_waiter, (key, party)) in holders.chain(waiters) {
            let is_full = self.usage.add([queue.resource.name().as_str(), &party.client, &party.host]);
            if is_waiter {
                queue.waiters.push(party);
            } else {
                queue.holders.push(party);
            }
            if is_full {
                flow = ControlFlow::Break(WaitsPosition { resource: queue.resource.clone(), is_waiter, key });
                break;
            }
        }

        // Nothing is left if the previous page ended with the last waiter of this queue.
        if !queue.holders.is_empty() || !queue.waiters.is_empty() {
            self.queues.push(queue);
        }
        flow
    }

    /// Counts a lock or semaphore as done. Breaks if the page has examined enough of them.
    fn count_scanned(&mut self, resource: impl FnOnce() -> Resource) -> ControlFlow<WaitsPosition> {
        self.scanned_count += 1;
        if self.scanned_count < SCANNED_MAX {
            return ControlFlow::Continue(());
        }
        // This position is past all waiters, so the next page does not list this resource again.
        ControlFlow::Break(WaitsPosition { resource: resource(), is_waiter: true, key: u64::MAX })
    }
}

impl Machine {
    /// One page of the current state. A page of permits has no position.
    pub fn list(&self, listing: &Listing) -> Listed {
        match listing {
            Listing::Permits { prefix, after, .. } => self.list_permits(prefix, after.as_ref()),
            Listing::Marks { prefix, after } => {
                let marks = self.marks.after(prefix, after.as_ref()).filter_map(|stored| stored.done_mark().cloned());
                let (marks, more) = page(marks, |mark| [mark.name.as_str(), &mark.client, &mark.host]);
                Listed::Marks { marks, more }
            }
            Listing::Sessions { after } => {
                let sessions = self.listed_sessions(*after).map(|(id, session)| self.session_entry(id, session));
                let (sessions, more) = page(sessions, |entry| ["", &entry.client, &entry.host]);
                Listed::Sessions { sessions, more }
            }
            Listing::Waits { prefix, after } => {
                let mut waits = WaitsPage::default();
                let next = self.list_waits(prefix, after.as_ref(), &mut waits).break_value();
                Listed::Waits { queues: waits.queues, next }
            }
        }
    }

    /// A page of the jobs with this prefix.
    pub fn jobs(&self, prefix: &str, after: Option<&LockName>) -> Page<Job> {
        let jobs = self.marks.after(prefix, after).map(|stored| self.job_of(stored));
        let (entries, more) = page(jobs, |job| [job.run.name.as_str(), &job.run.client, &job.run.host]);
        Page { entries, more }
    }

    /// A page of the parked locks with this prefix.
    pub fn parked(&self, prefix: &str, after: Option<&LockName>) -> Page<ParkedLock> {
        let start = first_name(prefix, after.map_or(Unbounded, Excluded));
        let names = start.into_iter().flat_map(|start| self.sessions.parked.range((start, Unbounded)));
        let parked =
            names.take_while(|name| name.as_str().starts_with(prefix)).filter_map(|name| self.parked_lock(name));
        let (entries, more) = page(parked, |lock| [lock.name.as_str(), &lock.sender.client, &lock.sender.host]);
        Page { entries, more }
    }

    /// A page of the sessions with their owners.
    pub fn owned_sessions(&self, after: Option<SessionId>) -> Page<OwnedSession> {
        let sessions = self.listed_sessions(after).map(|(id, session)| OwnedSession {
            entry: self.session_entry(id, session),
            identity: session.owner.to_string(),
            lock_entries: session.entries,
            is_evicted: session.is_evicted,
        });
        let (entries, more) = page(sessions, |owned| [&owned.identity, &owned.entry.client, &owned.entry.host]);
        Page { entries, more }
    }

    /// Omits reservations, so that a tool that ends a host's sessions does not end them too.
    fn listed_sessions(&self, after: Option<SessionId>) -> impl Iterator<Item = (SessionId, &Session)> {
        self.sessions.after(after).filter(|(_, session)| session.reservation().is_none())
    }

    /// A page of the nestings of live sessions.
    pub fn nestings(&self, after: Option<SessionId>) -> Page<Nesting> {
        let all =
            self.sessions.after(after).filter_map(|(session, entry)| Some(Nesting { session, parent: entry.parent? }));
        let live = all.filter(|nesting| self.is_live(nesting.session) && self.is_live(nesting.parent));
        let (entries, more) = page(live, |_| [""; 3]);
        Page { entries, more }
    }

    /// The semaphores with this prefix, starting at the name `from`.
    fn semaphores_from(&self, prefix: &str, from: Option<&LockName>) -> impl Iterator<Item = (&LockName, &Semaphore)> {
        let start = first_name(prefix, from.map_or(Unbounded, Bound::Included));
        let semaphores = start.into_iter().flat_map(|start| self.semaphores.by_name.range((start, Unbounded)));
        semaphores.take_while(move |(name, _)| name.as_str().starts_with(prefix))
    }

    fn list_permits(&self, prefix: &str, after: Option<&(LockName, FencingToken)>) -> Listed {
        let tokens = self.semaphores_from(prefix, after.map(|(name, _)| name)).flat_map(|(name, semaphore)| {
            let start = after.filter(|(last, _)| last == name).map_or(Unbounded, |(_, token)| Excluded(*token));
            semaphore.holders.range((start, Unbounded)).chain(semaphore.waiters.range((start, Unbounded)))
        });
        let permits = tokens.filter_map(|token| Some(self.permit_entry(*token, self.semaphores.permits.get(token)?)));
        let (permits, more) = page(permits, |permit| [permit.name.as_str(), &permit.client, &permit.host]);
        Listed::Permits { op: self.applied_op, permits, more, position: None }
    }

    fn session_entry(&self, id: SessionId, session: &Session) -> SessionEntry {
        let ClientIdentity { client, host, pid } = session.identity.clone();
        let permits = self.semaphores.of_session(id).map(|owned| owned.counts).unwrap_or_default();
        SessionEntry {
            session: id,
            client,
            host,
            pid,
            lease_ms: u64::try_from(session.lease.as_millis()).unwrap_or(u64::MAX),
            lease_left_ms: self.lease_left_ms(id),
            locks: session.held.len() as u64,
            permits: permits.held,
            waits: session.waiting.len() as u64 + permits.waiting,
        }
    }

    /// A new session has up to one tick cap more than its lease left, which would only confuse users.
    fn lease_left_ms(&self, session: SessionId) -> Option<u64> {
        let session = self.sessions.live(session)?;
        Some(ServiceTime(session.deadline_us.min(self.time.expiry_after_renewal(session.lease))).ms_since(self.time.0))
    }

    /// Fills a page with the locks, and then the semaphores, that have this prefix and a waiter. `after` is where the
    /// previous page ended. Breaks with the end of this page, unless the listing is complete.
    fn list_waits(
        &self,
        prefix: &str,
        after: Option<&WaitsPosition>,
        waits: &mut WaitsPage,
    ) -> ControlFlow<WaitsPosition> {
        let are_locks_listed = after.is_some_and(|after| matches!(after.resource, Resource::Semaphore(_)));
        if are_locks_listed {
            return self.list_semaphore_waits(prefix, after, waits);
        }
        self.list_lock_waits(prefix, after, waits)?;
        self.list_semaphore_waits(prefix, None, waits)
    }

    /// The part of [`Machine::list_waits`] for locks.
    fn list_lock_waits(
        &self,
        prefix: &str,
        after: Option<&WaitsPosition>,
        waits: &mut WaitsPage,
    ) -> ControlFlow<WaitsPosition> {
        // The previous page may have ended in the middle of a lock, so that lock is read again.
        let from = after.map_or(Unbounded, |after| Bound::Included(after.resource.name()));
        let Some(start) = first_name(prefix, from) else { return ControlFlow::Continue(()) };

        for (name, lock) in self.table.from(start).take_while(|(name, _)| name.as_str().starts_with(prefix)) {
            if let Lock::Full(lock) = lock
                && !lock.queue.is_empty()
            {
                self.add_lock(name, lock, unlisted_part(name, after), waits)?;
            }
            waits.count_scanned(|| Resource::Lock(name.clone()))?;
        }
        ControlFlow::Continue(())
    }

    /// The part of [`Machine::list_waits`] for semaphores.
    fn list_semaphore_waits(
        &self,
        prefix: &str,
        after: Option<&WaitsPosition>,
        waits: &mut WaitsPage,
    ) -> ControlFlow<WaitsPosition> {
        for (name, semaphore) in self.semaphores_from(prefix, after.map(|after| after.resource.name())) {
            if !semaphore.waiters.is_empty() {
                self.add_semaphore(name, semaphore, unlisted_part(name, after), waits)?;
            }
            waits.count_scanned(|| Resource::Semaphore(name.clone()))?;
        }
        ControlFlow::Continue(())
    }

    fn add_lock(
        &self,
        name: &LockName,
        lock: &FullLock,
        rest: Unlisted,
        waits: &mut WaitsPage,
    ) -> ControlFlow<WaitsPosition> {
        let holders =
            rest.holders_from.into_iter().flat_map(|start| lock.holders.range((start.map(SessionId), Unbounded)));
        let holders = holders.map(|(&session, grant)| {
            let until_us = self.forced(session, name).and_then(|forced| forced.blocked_until_us);
            let blocked_ms = until_us.map(|until_us| ServiceTime(until_us).ms_since(self.time.0));
            let party = self.party(session, Share::Lock(grant.mode()), grant.token().0, grant.since_us);
            (session.0, Party { blocked_ms, ..party })
        });
        let waiters = lock.queue.from(rest.waiters_from);
        let waiters =
            waiters.map(|(place, at)| (place, self.party(at.session, Share::Lock(at.mode), place, at.since_us)));
        waits.add(Resource::Lock(name.clone()), holders, waiters)
    }

    fn add_semaphore(
        &self,
        name: &LockName,
        semaphore: &Semaphore,
        rest: Unlisted,
        waits: &mut WaitsPage,
    ) -> ControlFlow<WaitsPosition> {
        let party = |token: &FencingToken| {
            let permit = self.semaphores.permits.get(token)?;
            let share = Share::Permit { size: permit.size, slot: permit.state.slot() };
            let party = self.party(permit.session, share, token.0, permit.since_us);
            Some((token.0, Party { blocked_ms: self.blocked_ms(permit), ..party }))
        };
        let holders = rest
            .holders_from
            .into_iter()
            .flat_map(|start| semaphore.holders.range((start.map(FencingToken), Unbounded)));
        let waiters = semaphore.waiters.range((rest.waiters_from.map(FencingToken), Unbounded));
        waits.add(Resource::Semaphore(name.clone()), holders.filter_map(party), waiters.filter_map(party))
    }

    fn party(&self, session: SessionId, share: Share, number: u64, since_us: u64) -> Party {
        let ClientIdentity { client, host, pid } = self.identity(session);
        let since_ms = self.time.ms_since(since_us);
        let lease_left_ms = self.lease_left_ms(session);
        Party { session, client, host, pid, share, number, since_ms, lease_left_ms, blocked_ms: None }
    }
}
