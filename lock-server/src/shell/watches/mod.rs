//! Client watches. The replica thread reads state and collects changes, while other threads answer from the
//! [`ChangeLog`].

mod places;
mod watcher;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use lock_protocol::phrases::PREFIXES;
use lock_protocol::{
    FetchChanges, Listed, Listing, LockEvent, LocksPage, PermitEvent, ReadLocks, Refusal, WATCH_WAIT_MAX_MS,
    WatchPosition,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(crate) use self::places::Kind;
use self::places::Places;
pub(crate) use self::watcher::{WatchCall, Watcher};
use crate::core::machine::Machine;
use crate::core::primary::{ChangeLog, LoggedChange, PREFIXES_MAX};

/// Interval at which prefixes without a recent fetch are deleted.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

/// One member's watches.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    pub(crate) locks: Watchers<LockEvent>,
    pub(crate) permits: Watchers<PermitEvent>,
    places: Mutex<Places>,
    next_watcher: AtomicU64,
}

impl Watches {
    /// Called when this member becomes the active primary.
    pub(crate) fn begin(&self) {
        self.locks.begin();
        self.permits.begin();
    }

    /// Called when this member stops being the active primary.
    pub(crate) fn end(&self) {
        self.locks.end();
        self.permits.end();
    }

    /// Takes the changes from the latest ops. Must be called on the replica thread.
    pub(crate) fn collect(&self, machine: &mut Machine) {
        self.locks.collect(machine);
        self.permits.collect(machine);
    }

    /// Reads a page, and begins a watch if the client wants one. Must be called on the replica thread.
    pub(crate) fn read(&self, machine: &mut Machine, read: &ReadLocks) -> Result<LocksPage, Refusal> {
        let position = read.watch.then(|| self.locks.begin_watch(machine, &read.prefix)).transpose()?;
        let (locks, more) = machine.watched_page(&read.prefix, read.after.as_ref(), read.limit);
        Ok(LocksPage { op: machine.applied_op(), locks, more, position })
    }

    /// Like [`Watches::read`], for a listing.
    pub(crate) fn list(&self, machine: &mut Machine, listing: &Listing) -> Result<Listed, Refusal> {
        let mut page = machine.list(listing);
        if let (Listing::Permits { prefix, watch: true, .. }, Listed::Permits { position, .. }) = (listing, &mut page) {
            *position = Some(self.permits.begin_watch(machine, prefix)?);
        }
        Ok(page)
    }

    /// Removes watches that have had no call for a long time.
    pub(crate) fn remove_idle(&self) {
        self.with_places(Places::remove_idle);
    }

    /// See [`Places::usage`].
    pub(crate) fn usage(&self) -> BTreeMap<Arc<str>, u64> {
        self.with_places(|places, now| places.usage(now))
    }

    /// See [`Places::resources`].
    pub(crate) fn resources(&self) -> [(&'static str, usize, usize); 2] {
        self.places.lock().resources()
    }

    /// Runs a function with the current time, and stops watching any prefix that loses its last place.
    fn with_places<T>(&self, change: impl FnOnce(&mut Places, Duration) -> T) -> T {
        let mut places = self.places.lock();
        let result = change(&mut places, self.locks.started_at.elapsed());
        for (kind, prefix) in std::mem::take(&mut places.ended) {
            match kind {
                Kind::Locks => self.locks.log.lock().unwatch(&prefix),
                Kind::Permits => self.permits.log.lock().unwatch(&prefix),
            }
        }
        result
    }
}

/// How the machine collects changes of this type.
pub(crate) trait CollectedChange: LoggedChange {
    const KIND: Kind;
    const WATCH: fn(&mut Machine, &str);
    const UNWATCH: fn(&mut Machine, &str);
    const TAKE: fn(&mut Machine) -> Vec<Self>;
}

impl CollectedChange for LockEvent {
    const KIND: Kind = Kind::Locks;
    const WATCH: fn(&mut Machine, &str) = Machine::watch;
    const UNWATCH: fn(&mut Machine, &str) = Machine::unwatch;
    const TAKE: fn(&mut Machine) -> Vec<Self> = Machine::take_changes;
}

impl CollectedChange for PermitEvent {
    const KIND: Kind = Kind::Permits;
    const WATCH: fn(&mut Machine, &str) = Machine::watch_permits;
    const UNWATCH: fn(&mut Machine, &str) = Machine::unwatch_permits;
    const TAKE: fn(&mut Machine) -> Vec<Self> = Machine::take_permit_changes;
}

/// The watches on either locks or semaphores.
#[derive(Debug)]
pub(crate) struct Watchers<E> {
    log: Mutex<ChangeLog<Arc<Notify>, E>>,
    /// The origin for the times in the log.
    started_at: Instant,
    last_cleanup_at: Mutex<Duration>,
}

impl<E> Default for Watchers<E> {
    fn default() -> Self {
        Watchers { log: Mutex::default(), started_at: Instant::now(), last_cleanup_at: Mutex::default() }
    }
}

impl<E: CollectedChange> Watchers<E> {
    fn begin(&self) {
        self.log.lock().begin(rand::random());
    }

    fn end(&self) {
        let told = self.log.lock().end();
        for notifier in &told {
            notifier.notify_waiters();
        }
    }

    fn collect(&self, machine: &mut Machine) {
        let changes = E::TAKE(machine);
        if changes.is_empty() {
            return;
        }
        let told = self.log.lock().append(changes);
        for notifier in &told {
            notifier.notify_waiters();
        }
        self.forget_ended(machine);
    }

    /// Stops collecting changes that no client is watching. A prefix can be without a place if its connection closed
    /// while its first page was being read, so this also looks for idle ones.
    fn forget_ended(&self, machine: &mut Machine) {
        let mut log = self.log.lock();
        let mut forgot = self.last_cleanup_at.lock();
        let now = self.started_at.elapsed();
        let mut ended = log.take_unwatched();
        if now.saturating_sub(*forgot) > FORGET_INTERVAL {
            *forgot = now;
            ended.extend(log.forget_idle(now));
        }
        for prefix in &ended {
            E::UNWATCH(machine, prefix);
        }
    }

    fn begin_watch(&self, machine: &mut Machine, prefix: &str) -> Result<WatchPosition, Refusal> {
        // The log must receive earlier changes before the position is taken, because the page already reflects them.
        self.collect(machine);
        self.forget_ended(machine);
        let position = self.log.lock().watch(prefix, self.started_at.elapsed(), Arc::default);
        let position =
            position.ok_or_else(|| Refusal::Busy(format!("{PREFIXES}{PREFIXES_MAX} prefixes at the same time")))?;
        E::WATCH(machine, prefix);
        Ok(position)
    }

    /// Waits until the fetch has something to report, or times out.
    async fn until_changed(&self, fetch: &FetchChanges) {
        // Randomise the limit, so that watches that began together do not renew their fetches in bursts.
        let limit_ms = rand::random_range(WATCH_WAIT_MAX_MS / 2..=WATCH_WAIT_MAX_MS);
        let wait = Duration::from_millis(fetch.wait_ms.min(limit_ms).into());
        let changed = {
            let mut log = self.log.lock();
            // Start listening before the log is unlocked, so that no change is missed.
            log.notifier_if_current(&fetch.prefix, fetch.position, self.started_at.elapsed())
                .map(Notify::notified_owned)
        };
        if let Some(changed) = changed
            && !wait.is_zero()
        {
            drop(tokio::time::timeout(wait, changed).await);
        }
    }

    /// Returns the next changes, if any.
    fn fetch(&self, fetch: &FetchChanges) -> E::Answer {
        self.log.lock().fetch(&fetch.prefix, fetch.position, self.started_at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error_spec::assert_listed;

    #[test]
    fn the_limit_on_prefixes_has_the_specified_text() {
        let watchers = Watchers::<LockEvent>::default();
        watchers.begin();
        for number in 0..PREFIXES_MAX {
            watchers.log.lock().watch(&number.to_string(), Duration::MAX, Arc::default).expect("there is room");
        }
        assert_listed("limit", watchers.begin_watch(&mut Machine::default(), "a"));
    }
}
