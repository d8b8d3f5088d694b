//! All locks that the client knows about, by name.
//!
//! The table is divided into shards, each with its own mutex, so that threads using different locks rarely wait for
//! each other. A lock is removed only while its shard's mutex is held and no other handle to it exists, so there are
//! never two [`LocalLock`]s with the same name.
//!
//! Each shard orders its locks by their last known use. Acquiring a cached lock does not update this order. Instead,
//! [`Table::overdue`] corrects a lock's position when it examines the lock. An acquire therefore costs nothing here,
//! and the cost of a search is proportional to the number of locks it finds.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::hash::{BuildHasher, DefaultHasher, RandomState};
use std::sync::{Arc, Weak};

use hashbrown::HashTable;
use lock_protocol::{LockName, NameError};

use crate::core::session_events::CacheLimits;
use crate::shell::lease::Lease;
use crate::shell::locks::local_lock::{LocalLock, LockContext};
use crate::shell::sync::Mutex;
use crate::shell::sync::atomic::{AtomicUsize, Ordering};

/// The number of shards. Few machines have more threads than this accessing the table at once.
#[cfg(not(test))]
const SHARDS: usize = 32;
/// The thread tests need short schedules.
#[cfg(test)]
const SHARDS: usize = 2;
/// Maximum number of locks that one search examines. This takes about a millisecond on the thread that renews the
/// lease.
const SCAN_MAX: usize = 4096;
/// A search gives up after this many consecutive locks that are in use, because most of the cache is then in use.
const FUTILE_SCAN_MAX: usize = 1024;

/// Hash function for lock names.
#[derive(Clone, Debug)]
enum NameHasher {
    /// Random keys, so that an attacker who chooses lock names cannot make them collide.
    Random(RandomState),
    /// Constant keys, so that every run of a simulation visits the locks in the same order.
    Fixed,
}

impl BuildHasher for NameHasher {
    type Hasher = DefaultHasher;

    #[inline]
    fn build_hasher(&self) -> DefaultHasher {
        match self {
            NameHasher::Random(keys) => keys.build_hasher(),
            NameHasher::Fixed => DefaultHasher::new(),
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The number of calls to [`Table::locals`].
    pub(crate) static FULL_SCAN_COUNT: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The locks by name.
#[derive(Debug)]
pub(crate) struct Table {
    hasher: NameHasher,
    shards: Vec<Mutex<Shard>>,
    /// Number of locks in all shards.
    count: AtomicUsize,
    lease: Arc<Lease>,
    context: Weak<LockContext>,
}

#[derive(Debug)]
struct Shard {
    locals: HashTable<Entry>,
    /// The boot time of each lock's last known use, in ns.
    by_use: BTreeSet<(u64, LockName)>,
}

#[derive(Debug)]
struct Entry {
    local: Arc<LocalLock>,
    /// The name's hash, stored so that the shard can grow without reading all names.
    hash: u64,
    /// The lock's time in `by_use`.
    last_used_ns: u64,
}

/// The state of the first lock in a shard's order.
enum Oldest {
    /// The lock is cached and has not been used since its recorded time.
    Idle(Arc<LocalLock>),
    /// The session neither held the lock nor had requested it, so it was removed.
    Removed,
    /// The lock has been used since its recorded time, and was moved to its correct position.
    Moved,
    /// The lock is in use and was moved to the end.
    InUse,
}

/// Result of a search for overdue locks.
#[derive(Debug)]
pub(crate) struct Overdue {
    pub(crate) locals: Vec<Arc<LocalLock>>,
    /// Number of locks that the search examined.
    examined_count: usize,
}

impl Overdue {
    /// Whether the search stopped at its limit, so that there may be more overdue locks.
    pub(crate) fn is_truncated(&self) -> bool {
        self.examined_count == SCAN_MAX
    }
}

impl Table {
    pub(crate) fn new(lease: Arc<Lease>, context: Weak<LockContext>) -> Self {
        let hasher =
            if lease.clock.is_simulated() { NameHasher::Fixed } else { NameHasher::Random(RandomState::new()) };
        let shard = || Shard { locals: HashTable::new(), by_use: BTreeSet::new() };
        let shards = (0..SHARDS).map(|_| Mutex::new(shard())).collect();
        Table { hasher, shards, count: AtomicUsize::new(0), lease, context }
    }

    /// Returns the lock with this name, adding it if it is not in the table.
    pub(crate) fn local(&self, name: &str) -> Result<Arc<LocalLock>, NameError> {
        let hash = self.hasher.hash_one(name);
        let mut shard = self.shard(hash).lock();
        if let Some(entry) = shard.locals.find(hash, is_named(hash, name)) {
            return Ok(Arc::clone(&entry.local));
        }
        let name = LockName::new(name)?;
        let local = Arc::new(LocalLock::new(name.clone(), hash, Arc::clone(&self.lease), Weak::clone(&self.context)));
        let used_ns = self.lease.clock.boot_ns();
        shard.by_use.insert((used_ns, name));
        shard
            .locals
            .insert_unique(hash, Entry { local: Arc::clone(&local), hash, last_used_ns: used_ns }, |entry| entry.hash);
        self.count.fetch_add(1, Ordering::Relaxed);
        Ok(local)
    }

    /// Returns the lock with this name if the table contains it.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<LocalLock>> {
        let hash = self.hasher.hash_one(name);
        self.shard(hash).lock().locals.find(hash, is_named(hash, name)).map(|entry| Arc::clone(&entry.local))
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns all locks. This takes time proportional to the size of the table, so use it only when ending a session.
    pub(crate) fn locals(&self) -> Vec<Arc<LocalLock>> {
        #[cfg(test)]
        FULL_SCAN_COUNT.set(FULL_SCAN_COUNT.get() + 1);
        (0..SHARDS).filter_map(|shard| self.shard_locks(shard)).flatten().collect()
    }

    /// Returns the locks of one shard, or `None` after the last shard.
    pub(crate) fn shard_locks(&self, shard: usize) -> Option<Vec<Arc<LocalLock>>> {
        let shard = self.shards.get(shard)?.lock();
        Some(shard.locals.iter().map(|entry| Arc::clone(&entry.local)).collect())
    }

    /// Removes a lock that the session neither holds nor has requested, if this is the last handle to it.
    pub(crate) fn remove_if_unused(&self, local: Arc<LocalLock>) {
        // The release that confirms a forced release may still be unanswered. A later search removes such a lock, as
        // well as the locks that are kept because they are worth caching.
        if local.is_pinned()
            || !local.inspect(|cache| cache.is_unknown() && cache.forced().0 == 0 && !cache.has_won_trial())
        {
            return;
        }
        let name = local.name().clone();
        let hash = local.name_hash;
        let mut shard = self.shard(hash).lock();
        // Another thread may have taken a handle since the check. The next check counts the handles, excluding this
        // one.
        drop(local);
        if let Ok(entry) = shard.locals.find_entry(hash, is_named(hash, name.as_str()))
            && entry.get().is_unknown()
        {
            let used_ns = entry.remove().0.last_used_ns;
            shard.by_use.remove(&(used_ns, name));
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Finds cached locks that the client should release: those that have been idle for longer than the limit and, if
    /// the table is too large, those that have been idle the longest. One search examines at most [`SCAN_MAX`] locks.
    pub(crate) fn overdue(&self, now_ns: u64, limits: CacheLimits) -> Overdue {
        let mut excess = self.len().saturating_sub(limits.locks);
        // The heap merges the orders of all shards, so the search always examines the oldest lock in the table.
        let mut fronts: BinaryHeap<_> = (0..SHARDS).filter_map(|index| self.front_of(index)).collect();
        let mut locals = Vec::new();
        // The number of locks in use that the search has seen since it last found one to release or remove.
        let mut futile = 0;

        // A lock in use moves to the end of the order, so the search examines it only once.
        let looks_max = self.len().min(SCAN_MAX);
        for looks in 0..looks_max {
            let Some(Reverse((used_ns, index))) = fronts.pop() else { break };
            let is_idle_too_long = now_ns.saturating_sub(used_ns) > limits.idle_ns;
            // If the oldest lock may stay, so may all others.
            let may_stay = excess == 0 && !is_idle_too_long;
            if may_stay || futile >= FUTILE_SCAN_MAX {
                return Overdue { locals, examined_count: looks };
            }
            let oldest = self.shards[index].lock().take_oldest(&self.hasher, now_ns);
            match oldest {
                Oldest::Moved => {}
                Oldest::InUse => futile += 1,
                Oldest::Removed => {
                    self.count.fetch_sub(1, Ordering::Relaxed);
                    excess = excess.saturating_sub(1);
                    futile = 0;
                }
                Oldest::Idle(local) => {
                    locals.push(local);
                    excess = excess.saturating_sub(1);
                    futile = 0;
                }
            }
            fronts.extend(self.front_of(index));
        }
        Overdue { locals, examined_count: looks_max }
    }

    /// The time of the oldest known use in a shard, with the shard's index. `Reverse` puts the oldest on top of a heap.
    fn front_of(&self, index: usize) -> Option<Reverse<(u64, usize)>> {
        self.shards[index].lock().by_use.first().map(|(used_ns, _)| Reverse((*used_ns, index)))
    }

    fn shard(&self, hash: u64) -> &Mutex<Shard> {
        // The length of `shards` is SHARDS, so the remainder is an index.
        &self.shards[usize::try_from(hash >> 32).unwrap_or(0) % SHARDS]
    }
}

/// Matches the entry for this name and hash.
fn is_named(hash: u64, name: &str) -> impl Fn(&Entry) -> bool {
    move |entry| entry.hash == hash && entry.local.name().as_str() == name
}

impl Entry {
    /// Whether the lock can be removed: the session neither holds it nor has requested it, and there is no other handle
    /// to it.
    fn is_unknown(&self) -> bool {
        Arc::strong_count(&self.local) == 1 && self.local.inspect(|cache| cache.is_unknown())
    }
}

impl Shard {
    /// Examines the first lock in the order, and moves or removes it.
    fn take_oldest(&mut self, hasher: &NameHasher, now_ns: u64) -> Oldest {
        // Another thread may have removed the lock after the search chose this shard.
        let Some((listed_ns, name)) = self.by_use.pop_first() else { return Oldest::Moved };
        let hash = hasher.hash_one(name.as_str());
        let entry =
            self.locals.find_entry(hash, is_named(hash, name.as_str())).expect("every listed lock has an entry");
        if entry.get().is_unknown() {
            entry.remove();
            return Oldest::Removed;
        }
        let entry = entry.into_mut();
        let idle_since_ns = entry.local.inspect(|cache| cache.is_idle().then(|| cache.last_used_ns()));
        let (used_ns, oldest) = match idle_since_ns {
            Some(idle_since_ns) if idle_since_ns > listed_ns => (idle_since_ns, Oldest::Moved),
            // The client is about to release the lock, so its position does not matter.
            Some(_) => (now_ns, Oldest::Idle(Arc::clone(&entry.local))),
            None => (now_ns, Oldest::InUse),
        };
        entry.last_used_ns = used_ns;
        self.by_use.insert((used_ns, name));
        oldest
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{FencingToken, Mode, Outcome};

    use super::*;
    use crate::core::cache::Step;
    use crate::core::outbox::Outbox;
    use crate::shell::clock::{Clock, Clocks};

    const LOCKS: u64 = 3000;
    const MS: u64 = 1_000_000;
    const HOUR_NS: u64 = 3_600_000 * MS;

    /// Runs the test with a table of idle locks. Lock `n` was requested `n` ms after boot and used one microsecond
    /// later.
    fn with_table(test: impl Fn(&Table, &[Arc<LocalLock>]) + Send + Sync + 'static) {
        let run = move || {
            let clock = Clock::simulated(Clocks { boot_ns: 0, real_ns: 0 });
            let table = Table::new(Arc::new(Lease::new(clock)), Weak::new());
            let mut outbox = Outbox::new();
            let locals: Vec<_> = (1..=LOCKS).map(|lock| use_once(&table, lock, &mut outbox)).collect();
            test(&table, &locals);
        };
        shuttle::check_random(run, 1);
    }

    fn use_once(table: &Table, lock: u64, outbox: &mut Outbox) -> Arc<LocalLock> {
        let now_ns = lock * MS;
        table.lease.clock.set(Clocks { boot_ns: now_ns, real_ns: now_ns });
        let local = table.local(&format!("l{lock}")).expect("a name");
        let (reply, _answer) = crate::shell::locks::guard::Waiting::prepare(&local, crate::CacheMode::Explicit);
        let mut effects = Vec::new();
        let mut cache = local.lock();
        cache.wait(Mode::Exclusive, reply, &mut Step { now_ns, live: true, outbox, effects: &mut effects });
        let batch = outbox.take().expect("the lock is asked for");
        outbox.on_answered(batch.id);
        let token = FencingToken(lock);
        let mut step = Step { now_ns: now_ns + 1000, live: true, outbox, effects: &mut effects };
        cache.on_outcome(batch.requests[0].number, Outcome::Granted { token, others_waiting: false }, &mut step);
        assert!(cache.is_wanted());
        cache.end_cached(0, token);
        drop(cache);
        local
    }

    fn limits(locks: usize) -> CacheLimits {
        CacheLimits { locks, idle_ns: HOUR_NS, caching: crate::core::cache::reuse::Caching::Always }
    }

    #[test]
    fn a_search_finds_the_longest_idle_locks_and_examines_few_others() {
        with_table(|table, _| {
            let overdue = table.overdue(LOCKS * MS, limits(2900));
            let number = |local: &Arc<LocalLock>| local.name().as_str()[1..].parse::<u64>().expect("a number");
            let mut found: Vec<u64> = overdue.locals.iter().map(number).collect();
            found.sort_unstable();
            assert_eq!(found, (1..=100).collect::<Vec<_>>());
            // The search examines each lock twice: it corrects the time of use, then finds the lock
            // idle.
            assert!(overdue.examined_count <= 2 * 100 + 1, "{} looks", overdue.examined_count);
        });
    }

    #[test]
    fn a_search_examines_no_lock_if_the_table_is_within_its_limits() {
        with_table(|table, _| assert_eq!(table.overdue(LOCKS * MS, limits(3000)).examined_count, 0));
    }

    #[test]
    fn a_search_ends_soon_if_every_lock_is_in_use() {
        with_table(|table, locals| {
            for local in locals {
                local.lock().start_cached(Mode::Exclusive, 0, LOCKS * MS).expect("it is cached");
            }
            let overdue = table.overdue(LOCKS * MS, limits(10));
            assert!(
                overdue.locals.is_empty() && overdue.examined_count <= FUTILE_SCAN_MAX,
                "{} looks",
                overdue.examined_count
            );
        });
    }

    #[test]
    fn a_search_finds_locks_that_were_idle_for_too_long() {
        with_table(|table, _| assert_eq!(table.overdue(500 * MS + HOUR_NS, limits(3000)).locals.len(), 499));
    }
}
