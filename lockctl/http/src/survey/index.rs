//! An index of all locks and semaphores, as reported by the watches.
//!
//! The cluster reports ages, which keep growing. The index instead stores the age that each holder and waiter will have
//! at [`HORIZON_MS`], which stays constant and sorts the same way.

use std::borrow::Cow;
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use lock_client::reservation::RESERVED_BY;
use lock_client::{
    FencingToken, Holder, LockChange, LockEvent, LockName, PermitChange, PermitEntry, PermitEvent, Resource,
    SemaphoreEntry, SessionId, Share, WaitQueue, Waiter, WatchedHolder, WatchedLock, WatchedState,
};
use serde_json::{Value, json};

use super::history::{History, SessionIdentity};
use super::holders::{HolderFacts, ShownLocks};
use super::search::{Matcher, Party, is_exact, page};
use crate::listed::{self, Usage};
use crate::requests::{Search, Sort};

/// A time that the service never reaches, in ms since it started.
const HORIZON_MS: u64 = 1 << 50;
/// Maximum number of holders, and of waiters, in one row.
const PARTIES_MAX: usize = 3;

/// Times are in ms since the service started.
#[derive(Default)]
pub(super) struct Index {
    locks: Option<WatchedState>,
    semaphores: Option<BTreeMap<LockName, SemaphoreEntry>>,
    /// The prefixes whose locks have been read.
    loaded_lock_prefixes: BTreeSet<String>,
    /// The prefixes whose semaphores have been read.
    loaded_semaphore_prefixes: BTreeSet<String>,
    pub(super) history: History,
}

/// Turns the age at `now_ms` into the age at [`HORIZON_MS`].
fn to_horizon(since_ms: &mut u64, now_ms: u64) {
    *since_ms = since_ms.saturating_add(HORIZON_MS - now_ms);
}

impl Index {
    /// Builds an index of just the locks and semaphores that have waiters, which the cluster can list quickly.
    pub(super) fn from_queues(queues: &[WaitQueue], now_ms: u64) -> Self {
        let mut locks = Vec::new();
        let mut semaphores = Vec::new();
        for queue in queues {
            let name = queue.resource.name();
            let mut lock = WatchedLock::free(name.clone());
            let mut semaphore = listed::unused(name.clone());
            for (index, party) in queue.holders.iter().chain(&queue.waiters).enumerate() {
                let lock_client::Party { session, client, host, pid, since_ms, blocked_ms, .. } = party.clone();
                let token = FencingToken(party.number);
                match party.share {
                    Share::Lock(mode) if index < queue.holders.len() => {
                        let holder = Holder { session, client, host, pid, mode, token, since_ms };
                        lock.holders.push(WatchedHolder { holder, value: None });
                    }
                    Share::Lock(mode) => lock.waiters.push(Waiter { session, client, host, pid, mode, since_ms }),
                    Share::Permit { size, slot } => {
                        let name = name.clone();
                        let permit =
                            PermitEntry { name, token, session, client, host, pid, size, slot, since_ms, blocked_ms };
                        listed::apply(&mut semaphore, permit, false);
                    }
                }
            }
            match queue.resource {
                Resource::Lock(_) => locks.push(lock),
                Resource::Semaphore(_) => semaphores.push(semaphore),
            }
        }
        let mut index = Index::default();
        index.set_locks("", locks.into_iter(), now_ms);
        index.set_semaphores("", semaphores, now_ms);
        index
    }

    pub(super) fn is_loaded(&self, prefixes: &[String]) -> bool {
        self.loaded_lock_prefixes.iter().eq(prefixes) && self.loaded_semaphore_prefixes.iter().eq(prefixes)
    }

    pub(super) fn len(&self) -> usize {
        self.rows().size_hint().0
    }

    /// Replaces the locks that start with `prefix`. Changes before `now_ms` may have been missed.
    pub(super) fn set_locks(&mut self, prefix: &str, locks: impl Iterator<Item = WatchedLock>, now_ms: u64) {
        let locks = locks.map(|mut lock| {
            for held in &mut lock.holders {
                to_horizon(&mut held.holder.since_ms, now_ms);
            }
            for waiter in &mut lock.waiters {
                to_horizon(&mut waiter.since_ms, now_ms);
            }
            (lock.name.clone(), lock)
        });
        let others = self.locks.take().into_iter().flat_map(|state| state.locks);
        let others = others.filter(|(name, _)| !name.as_str().starts_with(prefix));
        self.locks = Some(WatchedState { op: 0, locks: others.chain(locks).collect() });
        self.loaded_lock_prefixes.insert(prefix.to_owned());
        self.history.since_ms = now_ms;
    }

    pub(super) fn set_semaphores(&mut self, prefix: &str, mut semaphores: Vec<SemaphoreEntry>, now_ms: u64) {
        let permits = semaphores.iter_mut().flat_map(|it| it.holders.iter_mut().chain(&mut it.waiters));
        for permit in permits {
            to_horizon(&mut permit.since_ms, now_ms);
        }
        let all = self.semaphores.get_or_insert_default();
        all.retain(|name, _| !name.as_str().starts_with(prefix));
        all.extend(semaphores.into_iter().map(|it| (it.name.clone(), it)));
        self.loaded_semaphore_prefixes.insert(prefix.to_owned());
    }

    pub(super) fn on_lock(&mut self, mut event: LockEvent, now_ms: u64) {
        let Some(state) = &mut self.locks else { return };
        let (what, since_ms) = match &mut event.change {
            LockChange::Granted(holder) => ("granted", Some(&mut holder.since_ms)),
            LockChange::Waiting(waiter) => ("waiting", Some(&mut waiter.since_ms)),
            LockChange::Downgraded { .. } => ("downgraded", None),
            LockChange::Published { .. } => ("published", None),
            LockChange::Released { .. } => ("released", None),
            LockChange::Lost { .. } => ("lost", None),
            LockChange::Left { .. } => ("left", None),
        };
        if let Some(since_ms) = since_ms {
            to_horizon(since_ms, now_ms);
        }
        let find = |state: &WatchedState| {
            let row = Row::Lock(state.locks.get(&event.name)?);
            row.holders().chain(row.waiters()).find(|party| party.session == event.session()).map(Party::identity)
        };
        // A session that leaves only appears in the old state, and one that arrives only in the new state.
        let before = find(state);
        state.apply(&event);
        if let Some(who) = before.or_else(|| find(state)) {
            self.history.add(Resource::Lock(event.name), what, who, now_ms);
        }
    }

    pub(super) fn on_permit(&mut self, PermitEvent { change, mut permit, .. }: PermitEvent, now_ms: u64) {
        let Some(semaphores) = &mut self.semaphores else { return };
        let what = match change {
            PermitChange::Waiting => "waiting",
            PermitChange::Granted => "granted",
            PermitChange::Released => "released",
            PermitChange::Left => "left",
            _ => "lost",
        };
        let name = permit.name.clone();
        let who = SessionIdentity {
            session: permit.session,
            client: permit.client.clone(),
            host: permit.host.clone(),
            pid: permit.pid,
        };
        self.history.add(Resource::Semaphore(name.clone()), what, who, now_ms);
        to_horizon(&mut permit.since_ms, now_ms);
        let semaphore = semaphores.entry(name.clone()).or_insert_with(|| listed::unused(name.clone()));
        listed::apply(semaphore, permit, change.is_end());
        if semaphore.holders.is_empty() && semaphore.waiters.is_empty() {
            semaphores.remove(&name);
        }
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let locks = self.locks.as_ref().map(|state| state.locks.values()).unwrap_or_default();
        let semaphores = self.semaphores.as_ref().map(BTreeMap::values).unwrap_or_default();
        locks.map(Row::Lock).chain(semaphores.map(Row::Semaphore))
    }

    /// Adds the locks that it returns to `shown`. `is_caller` identifies the sessions of this service's callers.
    pub(super) fn search(
        &self,
        search: &Search,
        now_ms: u64,
        facts: &HolderFacts,
        shown: &ShownLocks,
        is_caller: impl Fn(SessionId) -> bool,
    ) -> Value {
        let mut matcher = Matcher::new(&search.text);
        let found = self.rows().filter(|row| matcher.matches(&row.text(facts), row.holders().chain(row.waiters())));
        let found: Vec<Row<'_>> = found.collect();
        page(
            found,
            search,
            |row| is_exact(search, row.name().as_str()),
            |one, other| one.compare(*other, search.sort),
            |row| {
                if let Row::Lock(lock) = row {
                    shown.add(&lock.name);
                }
                row.to_json(&mut matcher, now_ms, facts, &is_caller)
            },
        )
    }
}

#[derive(Clone, Copy)]
enum Row<'a> {
    Lock(&'a WatchedLock),
    Semaphore(&'a SemaphoreEntry),
}

/// The fields that holders, waiters and permits have in common.
macro_rules! party {
    ($it:expr) => {
        Party { session: $it.session, client: &$it.client, host: &$it.host, pid: $it.pid, since_ms: $it.since_ms }
    };
}

impl<'a> Row<'a> {
    fn resource(self) -> Resource {
        match self {
            Row::Lock(lock) => Resource::Lock(lock.name.clone()),
            Row::Semaphore(semaphore) => Resource::Semaphore(semaphore.name.clone()),
        }
    }

    fn name(self) -> &'a LockName {
        match self {
            Row::Lock(lock) => &lock.name,
            Row::Semaphore(semaphore) => &semaphore.name,
        }
    }

    /// The text that a search matches besides the sessions: the name, the values, and any reservation that a holder has
    /// borrowed.
    fn text(self, facts: &HolderFacts) -> Cow<'a, str> {
        let mut text = Cow::Borrowed(self.name().as_str());
        let Row::Lock(lock) = self else { return text };
        for held in &lock.holders {
            if let Some(value) = &held.value {
                text.to_mut().extend([" ", value.as_str()]);
            }
            if let Some(reservation) = facts.reservation(&lock.name, held.holder.session) {
                text.to_mut().extend([" ", RESERVED_BY, &reservation.holder, ": ", &reservation.note]);
            }
        }
        text
    }

    /// The number of holders and the number of waiters.
    fn counts(self) -> (usize, usize) {
        match self {
            Row::Lock(lock) => (lock.holders.len(), lock.waiters.len()),
            Row::Semaphore(semaphore) => (semaphore.holders.len(), semaphore.waiters.len()),
        }
    }

    fn holders(self) -> impl Iterator<Item = Party<'a>> {
        (0..self.counts().0).map(move |index| match self {
            Row::Lock(lock) => party!(lock.holders[index].holder),
            Row::Semaphore(semaphore) => party!(semaphore.holders[index]),
        })
    }

    fn waiters(self) -> impl Iterator<Item = Party<'a>> {
        (0..self.counts().1).map(move |index| match self {
            Row::Lock(lock) => party!(lock.waiters[index]),
            Row::Semaphore(semaphore) => party!(semaphore.waiters[index]),
        })
    }

    /// Orders two rows for the web page.
    fn compare(self, other: Self, sort: Sort) -> Ordering {
        let order = match sort {
            Sort::Waiting => {
                // Most waiters first, and then the longest wait.
                let key = |row: Self| Reverse((row.counts().1, row.waiters().next().map(|first| first.since_ms)));
                key(self).cmp(&key(other))
            }
            Sort::Holder => {
                let key = |row: Self| row.holders().next().map(|first| (first.client, first.host));
                key(self).cmp(&key(other))
            }
            Sort::Time => {
                // Longest hold first.
                let key = |row: Self| Reverse(row.holders().next().map(|first| first.since_ms));
                key(self).cmp(&key(other))
            }
            Sort::Name => Ordering::Equal,
        };

        // Paging needs a total order, and a lock and a semaphore can have the same name.
        let name = |row: Self| (row.name(), matches!(row, Row::Semaphore(_)));
        order.then_with(|| name(self).cmp(&name(other)))
    }

    /// Returns the row as JSON, with at most [`PARTIES_MAX`] holders and waiters, preferring those that match.
    fn to_json(
        self,
        matcher: &mut Matcher,
        now_ms: u64,
        facts: &HolderFacts,
        is_caller: impl Fn(SessionId) -> bool,
    ) -> Value {
        let mut some = |parties: Vec<Party<'_>>, facts: Option<&HolderFacts>| {
            // The search selects the sessions, but does not change their order.
            let mut shown: Vec<usize> = (0..parties.len()).collect();
            shown.sort_by_cached_key(|&index| !matcher.matches("", std::iter::once(parties[index])));
            shown.truncate(PARTIES_MAX);
            shown.sort_unstable();
            let list = |index: usize| {
                let since_ms = parties[index].since_ms.saturating_sub(HORIZON_MS - now_ms);
                let mut listed = json!(Party { since_ms, ..parties[index] });
                listed["position"] = json!(index + 1);
                if let Some(facts) = facts {
                    facts.describe(&self.resource(), parties[index].session, &mut listed);
                }
                listed
            };
            shown.into_iter().map(list).collect::<Value>()
        };
        let mut listed = json!({
            "name": self.name(),
            "holders": some(self.holders().collect(), Some(facts)),
            "holder_count": self.counts().0,
            "waiters": some(self.waiters().collect(), None),
            "waiter_count": self.counts().1,
        });
        match self {
            Row::Lock(lock) => {
                listed["kind"] = json!("lock");
                if let Some(first) = lock.holders.first() {
                    listed["mode"] = json!(first.holder.mode);
                    listed["use"] = json!(Usage::of(first, is_caller));
                    listed["value"] = json!(lock.holders.iter().find_map(|held| held.value.as_ref()));
                }
            }
            Row::Semaphore(semaphore) => {
                listed["kind"] = json!("semaphore");
                listed["used"] = json!(semaphore.used());
                // The first waiter's limit determines who is next.
                listed["limit"] =
                    json!(semaphore.waiters.first().or(semaphore.holders.last()).map(|it| it.size.limit()));
            }
        }
        listed
    }
}

#[cfg(test)]
mod tests {
    use lock_client::{Mode, PermitSize};

    use super::*;
    use crate::requests::List;

    #[test]
    fn queues_become_rows_whose_ages_grow_and_the_longest_queue_comes_first() {
        let party = |number, share| {
            let session = SessionId(number);
            let client = format!("job-{number}");
            let host = "db1".to_owned();
            lock_client::Party {
                session,
                client,
                host,
                pid: 1,
                share,
                number,
                since_ms: 100,
                lease_left_ms: None,
                blocked_ms: None,
            }
        };
        let name = LockName::new("a").expect("a name");
        let size = PermitSize::new(3, 2).expect("a size");
        let lock = Share::Lock(Mode::Exclusive);
        let permit = |slot| Share::Permit { size, slot };
        let waiters = (4..9).map(|number| party(number, permit(None))).collect();
        let queues = [
            WaitQueue {
                resource: Resource::Lock(name.clone()),
                holders: vec![party(1, lock)],
                waiters: vec![party(2, lock)],
            },
            WaitQueue { resource: Resource::Semaphore(name), holders: vec![party(3, permit(Some(0)))], waiters },
        ];
        let rows = |text: &str| {
            let search = Search {
                list: List::Locks,
                text: text.to_owned(),
                sort: Sort::Waiting,
                reverse: false,
                offset: 0,
                limit: 9,
            };
            let index = Index::from_queues(&queues, 1000);
            index.search(&search, 1500, &HolderFacts::default(), &ShownLocks::default(), |_| false)["rows"].take()
        };
        let all = rows("");
        assert_eq!([&all[0]["used"], &all[0]["limit"], &all[0]["waiter_count"]], [2, 3, 5]);
        assert_eq!([&all[1]["holders"][0]["session"], &all[1]["waiters"][0]["since_ms"]], [1, 600]);
        let found = rows("job-8");
        let waiters = |key: &str| [0, 1, 2].map(|index| found[0]["waiters"][index][key].clone());
        assert_eq!(waiters("client"), ["job-4", "job-5", "job-8"], "a search keeps the order of the queue");
        assert_eq!(waiters("position"), [1, 2, 5]);
    }
}
