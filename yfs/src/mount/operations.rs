//! Runs operations in a mount's current session, and enforces their timeouts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use tokio::time::{sleep, timeout};

use super::file_locks::Range;
use super::handles::HandleId;
use super::held::{INTERRUPTED, TIMED_OUT};
use super::keeper::Mount;
use super::session::Session;
use crate::model::inode::Ino;
use crate::model::limits::OPERATION_TIMEOUT;
use crate::model::ranges::{Kind, Owner};

/// Delay before retrying an interrupted operation.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// A request that arrives this soon after a timeout has probably been queued in the kernel, which serializes writes to
/// the same file and operations on the same name, and retries failed lookups.
const QUEUED_WITHIN: Duration = Duration::from_millis(200);
/// Timeout for such a request while the outage lasts.
const QUEUED_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a waiting operation checks whether the mount is stopping.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum grace period while a slow link is making progress. At 256 kbit/s, this is enough to send a full log to three
/// members.
const SLOW_LINK_GRACE: Duration = Duration::from_secs(3600);
/// Minimum grace period for writing back a locked file's pages. The kernel starts a write-back even if the application
/// is idle, and does not retry it.
const LOCKED_PAGES_GRACE: Duration = Duration::from_secs(24 * 3600);

impl Mount {
    /// Runs an operation, whose waits are limited to a total of [`OPERATION_TIMEOUT`], or the grace period.
    pub(crate) async fn run<T, F>(&self, operation: impl Fn(Arc<Session>) -> F) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        self.run_with_grace(Duration::ZERO, operation).await
    }

    /// Like [`Mount::run`], on behalf of a thread. Fails if its process is barred; see `handles.rs`.
    pub(super) async fn run_for<T, F>(&self, thread: u32, operation: impl Fn(Arc<Session>) -> F) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        let checked = |session| {
            let operation = operation(session);
            async move {
                self.handles.check_not_barred(thread, None)?;
                operation.await
            }
        };
        self.run(checked).await
    }

    /// The minimum grace period for a write-back of this file's pages.
    pub(super) fn write_back_grace(&self, ino: Ino) -> Duration {
        if self.lock_owners.lock().owners_of(ino).0.is_empty() { Duration::ZERO } else { LOCKED_PAGES_GRACE }
    }

    /// Like [`Mount::run`], with a grace period of at least `least`.
    pub(super) async fn run_with_grace<T, F>(
        &self,
        least: Duration,
        operation: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        tokio::select! {
            // An operation that does not wait needs no timer.
            biased;
            result = self.run_without_timeout(least, operation) => result,
            () = self.time_out(least) => Err(self.on_timeout()),
        }
    }

    /// Resolves when an operation that starts now has waited too long.
    async fn time_out(&self, least: Duration) {
        let began = Instant::now();
        let was_queued =
            least.is_zero() && self.last_timeout_at.lock().is_some_and(|time| time.elapsed() < QUEUED_WITHIN);
        sleep(QUEUED_TIMEOUT).await;
        while !((was_queued || self.should_stop_waiting()) && self.has_outage()) {
            // Without a grace period, this expires slightly before the timeouts of the operation's own steps.
            let limit = self.grace_period(least).max(OPERATION_TIMEOUT - QUEUED_WITHIN);
            let Some(left) = limit.checked_sub(began.elapsed()) else {
                return tracing::warn!(
                    "a file operation failed with EIO because it timed out waiting for a lock or the store; check \
                     'yfs status' and 'lockctl status'"
                );
            };
            sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    /// Records that an operation has timed out, and returns its error.
    pub(super) fn on_timeout(&self) -> Errno {
        *self.last_timeout_at.lock() = Some(Instant::now());
        Errno::IO
    }

    /// Ends the grace period because the mount is about to stop. Operations that are waiting out an outage fail.
    pub(crate) fn end_grace(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.losses.on_stopping();
    }

    /// Whether it is pointless to wait for the next session.
    fn should_stop_waiting(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed) || self.has_other_store.load(Ordering::Relaxed)
    }

    fn grace_period(&self, least: Duration) -> Duration {
        let grace = least.max(self.settings.outage_grace);
        if self.should_stop_waiting() {
            Duration::ZERO
        } else if self.store.link.is_recent() || self.other_links.is_recent() {
            grace.max(SLOW_LINK_GRACE)
        } else {
            grace
        }
    }

    fn has_outage(&self) -> bool {
        let has_lease = self.current_session().is_some_and(|session| !session.is_suspended.load(Ordering::Relaxed));
        !has_lease || !self.store.silent_for().is_zero()
    }

    /// Runs an operation that may wait for other applications, and retries it if it fails with [`INTERRUPTED`]. Its
    /// steps have a grace period of at least `least`.
    pub(crate) async fn run_without_timeout<T, F>(
        &self,
        least: Duration,
        operation: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        loop {
            let result = match self.session().await {
                Ok(session) => operation(session).await,
                Err(error) => Err(error),
            };
            match result {
                Err(TIMED_OUT) if self.grace_period(least).is_zero() => return Err(Errno::IO),
                Err(INTERRUPTED | TIMED_OUT) => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    /// Writes back mapped pages if the range's owner may be releasing a write lock (K7).
    pub(super) async fn write_back_before_unlock(&self, ino: Ino, range: Range) -> Result<(), Errno> {
        let is_needed = {
            let mut owners = self.lock_owners.lock();
            // No other mount can get an `fcntl` lock on a claimed file, so this can wait until the claim ends.
            let stays_here = range.kind == Kind::Range && owners.is_claimed(ino);
            owners.has_write_lock(ino, range) && !stays_here
        };
        if is_needed { self.write_back_mappings().await } else { Ok(()) }
    }

    /// Moves changes from mappings into the log, except for claimed files, which no other mount can write. Fails if the
    /// mount loses changes in the meantime. The caller must not hold any inodes.
    async fn write_back_mappings(&self) -> Result<(), Errno> {
        if self.pages.is_empty() {
            return Ok(());
        }
        let mut files = self.handles.writable_files();
        files.retain(|ino| self.pages.may_have_pages(*ino) && !self.lock_owners.lock().is_claimed(*ino));
        if files.is_empty() {
            return Ok(());
        }

        let losses = self.losses.count();
        for ino in files {
            self.pages.begin_drop(ino);
        }
        self.pages.finish_drops().await;
        if self.losses.count() == losses { Ok(()) } else { Err(Errno::IO) }
    }

    /// Unlocks a range of a file. Does nothing if the owner has no locks, which is the usual case, because the kernel
    /// calls this on every close.
    pub(crate) async fn unlock_range(&self, ino: Ino, range: Range) -> Result<(), Errno> {
        let owner = self.lock_owners.lock().owner(ino, range);
        self.unlock(ino, owner.as_slice(), range.start, range.end).await?;
        self.update_lock_list(ino, range);
        if range.kind == Kind::File {
            self.handles.on_flock_unlocked(range.handle);
        }
        Ok(())
    }

    /// Applications never retry an unlock, so this waits until the servers are back or the mount stops.
    async fn unlock(&self, ino: Ino, owners: &[Owner], start: u64, end: u64) -> Result<(), Errno> {
        if owners.is_empty() {
            return Ok(());
        }
        loop {
            match self.current_session() {
                Some(session) => match session.unlock(ino, owners, start, end).await {
                    Err(INTERRUPTED) => sleep(RETRY_DELAY).await,
                    result => return result,
                },
                None if self.should_stop_waiting() => return Ok(()),
                None => drop(timeout(POLL_INTERVAL, self.session()).await),
            }
        }
    }

    /// Called when a thread closes a descriptor, which releases its process's `fcntl` locks on the file.
    pub(super) async fn close(&self, thread: u32, ino: Ino, range: Range) -> Result<(), Errno> {
        let written_back = self.write_back_before_unlock(ino, range).await;
        // Without a write lock, `close` needs no session.
        let latest = self.latest_session.lock().clone();
        let stored = if latest.is_some_and(|session| session.is_writer(ino, range)) {
            self.run(|session| async move { session.before_unlock(ino, range).await }).await
        } else {
            Ok(())
        };
        self.unlock_range(ino, range).await?;
        self.handles.lift_bar(ino, range.handle, range.owner, thread);
        self.handles
            .on_close(ino, range.owner)
            .and(written_back)
            .and(stored)
            .and(self.handles.check_close(range.handle))
    }

    /// Called when a handle's last descriptor has been closed.
    pub(crate) async fn release(&self, ino: Ino, handle: HandleId) -> Result<(), Errno> {
        self.handles.release(handle);
        self.lock_list.lock().release(ino, handle);
        if let Some(session) = self.current_session() {
            session.listings.lock().remove(&handle);
            session.tidy_closed(ino);
        }
        let had_write_lock = self.lock_owners.lock().handle_has_write_lock(ino, handle);
        let owners = self.lock_owners.lock().release(ino, handle);
        let _release = had_write_lock.then(|| self.releases.begin(ino));
        let written_back = if had_write_lock { self.write_back_mappings().await } else { Ok(()) };
        // The inode must stay in use until its locks are removed, because it may have been unlinked.
        let unlocked = self.unlock(ino, &owners, 0, u64::MAX).await;
        self.open_files.close(ino);
        unlocked.and(written_back)
    }

    fn current_session(&self) -> Option<Arc<Session>> {
        self.current.borrow().clone()
    }

    /// Returns the current session, waiting for a new one if the last has ended.
    async fn session(&self) -> Result<Arc<Session>, Errno> {
        if let Some(session) = self.current_session() {
            return Ok(session);
        }
        let mut current = self.current.subscribe();
        let opened = timeout(OPERATION_TIMEOUT, current.wait_for(Option::is_some)).await;
        opened.ok().and_then(Result::ok).and_then(|session| session.clone()).ok_or(TIMED_OUT)
    }
}
