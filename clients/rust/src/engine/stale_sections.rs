//! A client's critical sections exclude each other, even after their lease has expired or their session has ended
//! (C11).
//!
//! A new section looks for stale critical sections before its request, and again after its grant. It holds nothing
//! while it waits for them, so acquires that are allowed to pass a stale critical section can overtake it.

use std::pin::Pin;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lock_client::library::{OccupiedLock, Pass, RunningSection, after_losses, occupied_lock, occupied_locks};
use lock_client::{LockName, Mode};

use super::{Error, ErrorKind, EventKind, Mutex, Session, Sessions, Wait};

const IN_USE: &str = "it is in use by a critical section in this client that lost the lock but is still running";
const STUCK: &str = "gave up waiting for a critical section in this client that lost the lock but is still running; \
    make that code stop when the lock is lost and retry outside it, or set a timeout to wait longer";
const GOES_BACK: &str = "a critical section that lost the lock is still running, and may overlap with the next \
    holder; make it stop when the lock is lost";

/// What a lock is acquired for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// A manual guard. It passes a stale critical section, because it may be acquired inside that section.
    Guard,
    /// A critical section, which waits for stale critical sections.
    Section,
    /// A critical section that is known to be inside a stale critical section for one of its locks. It passes that
    /// section.
    NestedSection,
    /// A critical section that may be inside such a section. It waits like a `Section`, but without a timeout it fails
    /// after one lease instead of risking a deadlock.
    MaybeNestedSection,
}

impl Purpose {
    /// The purpose of a critical section.
    pub fn section(is_nested: bool) -> Self {
        if is_nested { Purpose::NestedSection } else { Purpose::Section }
    }

    /// Whether the acquisition may begin while a stale critical section is running.
    pub(super) fn bypasses_stale_sections(self) -> bool {
        matches!(self, Purpose::Guard | Purpose::NestedSection)
    }
}

/// Locks from ended sessions under which critical sections are still running.
#[derive(Default)]
pub(super) struct FormerLocks {
    locks: Mutex<Vec<OccupiedLock>>,
    /// False if `locks` is empty, so that acquiring a cached lock needs no mutex.
    has_any: AtomicBool,
}

impl FormerLocks {
    /// Must be called before the next session can open.
    pub(super) fn add(&self, ended: &Session) {
        let mut locks = self.locks.lock();
        locks.extend(occupied_locks(&ended.client));
        self.has_any.store(!locks.is_empty(), Ordering::Release);
    }

    #[inline]
    fn named(&self, name: &LockName) -> Vec<OccupiedLock> {
        if !self.has_any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut locks = self.locks.lock();
        locks.retain(OccupiedLock::has_sections);
        self.has_any.store(!locks.is_empty(), Ordering::Release);
        locks.iter().filter(|lock| lock.name() == name).cloned().collect()
    }
}

impl Sessions {
    /// The locks with this name, from any session, under which critical sections are running.
    pub(crate) fn with_running_sections(&self, name: &LockName) -> impl Iterator<Item = OccupiedLock> + use<> {
        let current = self.with_open(|session| occupied_lock(&session.client, name.as_str()));
        self.former_locks.named(name).into_iter().chain(current)
    }

    /// Whether a critical section with an invalid guard is running under this lock. Only then does
    /// [`Purpose::NestedSection`] matter.
    pub fn has_stale_section(&self, name: &LockName) -> bool {
        self.with_running_sections(name).any(|lock| lock.has_invalid_section())
    }

    /// The quick check for a critical section under a cached lock. If it fails, the section must take the slow path.
    #[inline]
    pub(crate) fn is_clear(&self, name: &LockName, section: &RunningSection) -> bool {
        !section.is_lost() && !section.follows_stale_section() && self.former_locks.named(name).is_empty()
    }

    /// Returns one of these locks that has a conflicting stale critical section, together with the requested mode.
    pub(super) fn find_stale_conflict(&self, locks: &[(LockName, Mode)]) -> Option<(OccupiedLock, Mode)> {
        locks
            .iter()
            .find_map(|(name, mode)| Some((self.with_running_sections(name).find(|lock| lock.excludes(*mode))?, *mode)))
    }

    /// Runs an acquire that passes stale critical sections. While it runs, the session does not keep any of these locks
    /// for such a section.
    pub(super) async fn bypass_stale_sections<T>(
        &self,
        session: &Session,
        locks: &[(LockName, Mode)],
        acquire: impl Future<Output = T>,
    ) -> T {
        let blocked = locks.iter().filter_map(|(name, _)| occupied_lock(&session.client, name.as_str()));
        let passes: Vec<_> = blocked.map(OccupiedLock::pass).collect();
        let warn = || {
            for name in passes.iter().filter_map(Pass::take_report) {
                self.warn(name, GOES_BACK);
            }
        };
        if passes.is_empty() { acquire.await } else { after_losses(&session.client, warn, acquire).await }
    }

    /// Runs an acquire. If a stale critical section may be waiting for it, and no timeout would break that deadlock,
    /// the acquire fails as soon as it finds such a section after waiting for one `lease`.
    pub(super) async fn unless_stuck<T>(
        &self,
        locks: &[(LockName, Mode)],
        purpose: Purpose,
        wait: Wait,
        lease: Duration,
        mut acquire: Pin<&mut impl Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        if purpose != Purpose::MaybeNestedSection || wait != Wait::Unlimited {
            return acquire.await;
        }
        loop {
            if let Some(result) = self.timer()?.within(lease, acquire.as_mut()).await {
                return result;
            }
            // Even a stale reader can block a new reader, if a writer is queued between them.
            if locks
                .iter()
                .flat_map(|(name, _)| self.with_running_sections(name))
                .any(|lock| lock.excludes(Mode::Exclusive))
            {
                return Err(Error::new(ErrorKind::Timeout, STUCK));
            }
        }
    }

    /// Like [`Sessions::find_stale_conflict`], but also logs the first such lock for each critical section.
    pub(super) fn warn_on_stale_conflict(
        &self,
        locks: &[(LockName, Mode)],
        warning: &Once,
    ) -> Option<(OccupiedLock, Mode)> {
        self.find_stale_conflict(locks).inspect(|(lock, _)| warning.call_once(|| self.warn(lock.name(), IN_USE)))
    }

    fn warn(&self, name: &LockName, message: &str) {
        // Closing the client also invalidates all guards.
        if self.check_not_closed().is_ok() {
            self.reporter.report(EventKind::Blocked, format_args!("'{name}': {message}"));
        }
    }

    /// Waits until no stale critical section conflicts with these locks.
    pub(super) async fn wait_for_stale_sections(
        &self,
        locks: &[(LockName, Mode)],
        wait: Wait,
        started: Instant,
        warning: &Once,
    ) -> Result<(), Error> {
        while let Some((lock, mode)) = self.warn_on_stale_conflict(locks, warning) {
            self.check_not_closed()?;
            // Boxing keeps the future small when no critical section is stale.
            let admitted = Box::pin(self.unless_closed(lock.admits(mode)));
            match wait {
                Wait::Try => return Err(Error::new(ErrorKind::Timeout, IN_USE)),
                Wait::Unlimited => admitted.await?,
                Wait::AtMost(limit) => {
                    let admitted = self.timer()?.within(limit.saturating_sub(started.elapsed()), admitted).await;
                    admitted.ok_or_else(|| Error::timeout(limit, IN_USE, false))??;
                }
            }
        }
        Ok(())
    }
}
