//! The watches of clients. The replica thread reads states and collects changes. Other threads
//! answer from the [`ChangeLog`].

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{
    FetchChanges, Listed, Listing, LockEvent, LocksPage, PermitEvent, ReadLocks, Refusal, WATCH_WAIT_MAX_MS,
    WatchPosition,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::core::machine::Machine;
use crate::core::primary::{ChangeLog, Fetched, Logged, PREFIXES_MAX};

/// Interval at which prefixes without a recent fetch are deleted.
const FORGET_INTERVAL: Duration = Duration::from_secs(5);

/// The watches of one member.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    pub(crate) locks: Watchers<LockEvent>,
    pub(crate) permits: Watchers<PermitEvent>,
}

impl Watches {
    /// This member begins to serve.
    pub(crate) fn begin(&self) {
        self.locks.begin();
        self.permits.begin();
    }

    /// This member stops serving.
    pub(crate) fn end(&self) {
        self.locks.end();
        self.permits.end();
    }

    /// Takes the changes of the last ops. To be called on the replica thread.
    pub(crate) fn collect(&self, machine: &mut Machine) {
        self.locks.collect(machine);
        self.permits.collect(machine);
    }

    /// Reads a page, and begins a watch if the client wants one. To be called on the replica thread.
    pub(crate) fn read(&self, machine: &mut Machine, read: &ReadLocks) -> Result<LocksPage, Refusal> {
        let position = read.watch.then(|| self.locks.begin_watch(machine, &read.prefix)).transpose()?;
        let (locks, more) = machine.watched_page(&read.prefix, read.after.as_ref(), read.limit);
        Ok(LocksPage { op: machine.applied(), locks, more, position })
    }

    /// Like [`Watches::read`], for a listing.
    pub(crate) fn list(&self, machine: &mut Machine, listing: &Listing) -> Result<Listed, Refusal> {
        let mut page = machine.list(listing);
        if let (Listing::Permits { prefix, watch: true, .. }, Listed::Permits { position, .. }) = (listing, &mut page) {
            *position = Some(self.permits.begin_watch(machine, prefix)?);
        }
        Ok(page)
    }
}

/// How the machine collects changes of this type.
pub(crate) trait Collected: Logged {
    const WATCH: fn(&mut Machine, &str);
    const UNWATCH: fn(&mut Machine, &str);
    const TAKE: fn(&mut Machine) -> Vec<Self>;
}

impl Collected for LockEvent {
    const WATCH: fn(&mut Machine, &str) = Machine::watch;
    const UNWATCH: fn(&mut Machine, &str) = Machine::unwatch;
    const TAKE: fn(&mut Machine) -> Vec<Self> = Machine::take_changes;
}

impl Collected for PermitEvent {
    const WATCH: fn(&mut Machine, &str) = Machine::watch_permits;
    const UNWATCH: fn(&mut Machine, &str) = Machine::unwatch_permits;
    const TAKE: fn(&mut Machine) -> Vec<Self> = Machine::take_permit_changes;
}

/// The watches of locks, or those of semaphores.
#[derive(Debug)]
pub(crate) struct Watchers<E> {
    log: Mutex<ChangeLog<Arc<Notify>, E>>,
    /// Start of the times in the log.
    started: Instant,
    forgot: Mutex<Duration>,
}

impl<E> Default for Watchers<E> {
    fn default() -> Self {
        Watchers { log: Mutex::default(), started: Instant::now(), forgot: Mutex::default() }
    }
}

impl<E: Collected> Watchers<E> {
    fn begin(&self) {
        self.log.lock().begin(RandomState::new().hash_one(()));
    }

    fn end(&self) {
        let told = self.log.lock().end();
        told.iter().for_each(|notifier| notifier.notify_waiters());
    }

    fn collect(&self, machine: &mut Machine) {
        let changes = E::TAKE(machine);
        if changes.is_empty() {
            return;
        }
        let told = self.log.lock().append(changes);
        told.iter().for_each(|notifier| notifier.notify_waiters());
        let now = self.started.elapsed();
        if now.saturating_sub(*self.forgot.lock()) > FORGET_INTERVAL {
            self.forget_idle(machine);
        }
    }

    fn forget_idle(&self, machine: &mut Machine) {
        let now = self.started.elapsed();
        *self.forgot.lock() = now;
        self.log.lock().forget_idle(now).iter().for_each(|prefix| E::UNWATCH(machine, prefix));
    }

    fn begin_watch(&self, machine: &mut Machine, prefix: &str) -> Result<WatchPosition, Refusal> {
        // The log must get earlier changes before the position is taken, because the page shows
        // them already.
        self.collect(machine);
        let watch = || self.log.lock().watch(prefix, self.started.elapsed(), Arc::default);
        let position = watch().or_else(|| {
            // Each fetch that waits has a reference to the notifier.
            let is_awaited = |notifier: &Arc<Notify>| Arc::strong_count(notifier) > 1;
            let forgotten = self.log.lock().forget_unattended(self.started.elapsed(), is_awaited);
            forgotten.iter().for_each(|prefix| E::UNWATCH(machine, prefix));
            watch()
        });
        let position =
            position.ok_or_else(|| Refusal::Busy(format!("clients watch {PREFIXES_MAX} prefixes at the same time")))?;
        E::WATCH(machine, prefix);
        Ok(position)
    }

    /// Returns the next changes. Waits if there are none yet, and returns an empty answer if none
    /// comes in time.
    pub(crate) async fn fetch(&self, fetch: FetchChanges) -> E::Answer {
        let FetchChanges { prefix, mut position, wait_ms } = fetch;
        let deadline = Instant::now() + Duration::from_millis(wait_ms.min(WATCH_WAIT_MAX_MS).into());
        let mut news = None;
        loop {
            let fetched = self.log.lock().fetch(&prefix, position, self.started.elapsed());
            match fetched {
                Fetched::Answer(changes) => return changes,
                Fetched::More(next) => {
                    position = next;
                    tokio::task::yield_now().await;
                }
                Fetched::Nothing(next, notifier) => {
                    position = next;
                    // Listens first and then looks again, so that it misses nothing in between.
                    let Some(listening) = news.take() else {
                        let mut listening = Box::pin(notifier.notified_owned());
                        listening.as_mut().enable();
                        news = Some(listening);
                        continue;
                    };
                    if tokio::time::timeout_at(deadline, listening).await.is_err() {
                        return E::next(Vec::new(), position);
                    }
                }
            }
        }
    }
}
