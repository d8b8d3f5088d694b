//! A synchronous client, whose calls block the calling thread.
//!
//! ```no_run
//! use lock_client::{Mode, blocking::LockClient};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let servers = ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"];
//!     let client = LockClient::builder(servers).connect_blocking()?;
//!     let guard = client.acquire("orders/42", Mode::Exclusive)?;
//!     println!("{} is locked with token {}", guard.name(), guard.token());
//!     Ok(())
//! }
//! ```
//!
//! No async runtime is required. If you call it on a runtime's thread, it blocks that thread's other
//! tasks.

mod executor;
mod semaphores;

use std::borrow::Borrow;
use std::time::Duration;

use lock_protocol::{LockName, MemberStatus, Mode, SessionId, Ticket};

use crate::api::connect::Builder;
use crate::core::cache::uses::CacheMode;
use crate::core::watch::WatchEvent;
use crate::error::{
    AcquireError, ClaimError, CloseError, ConnectError, FlushError, PublishError, QueryError, TransferError,
};
use crate::shell::hooks::releaser::Revocation;
use crate::shell::locks::guard::{LockGuard, UpgradeError};
use crate::shell::state::SessionState;
#[doc(hidden)]
pub use executor::{block_on, block_until, thread_waker};
pub use semaphores::{Semaphore, SemaphoreWatch};

/// A session with the lock service; see [`crate::LockClient`].
#[derive(Clone, Debug)]
pub struct LockClient {
    client: crate::LockClient,
}

impl LockClient {
    /// Returns a client builder; see [`crate::LockClient::builder`].
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        crate::LockClient::builder(endpoints)
    }

    /// Opens a session. Equivalent to [`Builder::connect_blocking`].
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn connect(builder: Builder) -> Result<Self, ConnectError> {
        block_on(builder.connect()).map(|client| LockClient { client })
    }

    /// Returns an async client that shares this session.
    pub fn as_async(&self) -> &crate::LockClient {
        &self.client
    }

    /// See [`crate::LockClient::with_cache_mode`].
    #[must_use]
    pub fn with_cache_mode(&self, cache_mode: CacheMode) -> Self {
        LockClient { client: self.client.with_cache_mode(cache_mode) }
    }

    /// Returns a handle to a lock; see [`crate::LockClient::lock`].
    ///
    /// # Errors
    /// The name is not a valid lock name.
    pub fn lock(&self, name: impl AsRef<str>) -> Result<Lock, AcquireError> {
        self.client.lock(name).map(|lock| Lock { lock })
    }

    /// Acquires a lock, waiting indefinitely.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<LockGuard, AcquireError> {
        block_on(self.client.acquire(name, mode))
    }

    /// Acquires the lock if it is free; see [`crate::LockClient::try_acquire`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn try_acquire(&self, name: impl AsRef<str>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        block_on(self.client.try_acquire(name, mode))
    }

    /// See [`crate::LockClient::try_acquire_fast`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn try_acquire_fast(&self, name: impl AsRef<str>, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        block_on(self.client.try_acquire_fast(name, mode))
    }

    /// See [`crate::LockClient::acquire_cached`].
    pub fn acquire_cached(&self, name: impl AsRef<str>, mode: Mode) -> Option<LockGuard> {
        self.client.acquire_cached(name, mode)
    }

    /// See [`crate::LockClient::acquire_if_cached`].
    pub fn acquire_if_cached(&self, name: impl AsRef<str>, mode: Mode) -> Option<LockGuard> {
        self.client.acquire_if_cached(name, mode)
    }

    /// Acquires a lock, waiting at most `timeout`.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_timeout(
        &self,
        name: impl AsRef<str>,
        mode: Mode,
        timeout: Duration,
    ) -> Result<LockGuard, AcquireError> {
        block_on(self.client.acquire_timeout(name, mode, timeout))
    }

    /// Acquires all of these locks or none; see [`crate::LockClient::acquire_all`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_all<N: AsRef<str>>(
        &self,
        locks: impl IntoIterator<Item = impl Borrow<(N, Mode)>>,
    ) -> Result<Vec<LockGuard>, AcquireError> {
        block_on(self.client.acquire_all(locks))
    }

    /// Like [`LockClient::acquire_all`], but waits at most `timeout`.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_all_timeout<N: AsRef<str>>(
        &self,
        locks: impl IntoIterator<Item = impl Borrow<(N, Mode)>>,
        timeout: Duration,
    ) -> Result<Vec<LockGuard>, AcquireError> {
        block_on(self.client.acquire_all_timeout(locks, timeout))
    }

    /// See [`crate::LockClient::try_acquire_all`].
    pub fn try_acquire_all<N: AsRef<str>>(
        &self,
        locks: impl IntoIterator<Item = impl Borrow<(N, Mode)>>,
    ) -> Result<Option<Vec<LockGuard>>, AcquireError> {
        block_on(self.client.try_acquire_all(locks))
    }

    /// See [`crate::LockClient::claim`].
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub fn claim(&self, ticket: &Ticket) -> Result<LockGuard, ClaimError> {
        block_on(self.client.claim(ticket))
    }

    /// See [`crate::LockClient::claim_timeout`].
    ///
    /// # Errors
    /// See [`ClaimError`].
    pub fn claim_timeout(&self, ticket: &Ticket, timeout: Duration) -> Result<LockGuard, ClaimError> {
        block_on(self.client.claim_timeout(ticket, timeout))
    }

    /// Sets the revoke hook; see [`crate::LockClient::on_revoke`].
    ///
    /// The hook may block. Because blocking hooks run one at a time on a single thread, a hook must not
    /// acquire any lock. The client cannot cancel it, so the hook must limit each write to
    /// [`Revocation::valid_for`].
    pub fn on_revoke(&self, hook: impl Fn(Revocation) -> Result<(), FlushError> + Send + Sync + 'static) {
        self.client.on_revoke(move |revocation| std::future::ready(hook(revocation)));
    }

    /// See [`crate::LockClient::on_suspend`].
    pub fn on_suspend(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.client.on_suspend(hook);
    }

    /// See [`crate::LockClient::on_resume`].
    pub fn on_resume(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.client.on_resume(hook);
    }

    /// See [`crate::LockClient::on_lost`].
    pub fn on_lost(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.client.on_lost(hook);
    }

    /// Flushes all locks and ends the session; see [`crate::LockClient::close`].
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn close(&self) -> Result<(), CloseError> {
        block_on(self.client.close())
    }

    /// See [`crate::LockClient::begin_close`].
    pub fn begin_close(&self) {
        self.client.begin_close();
    }

    /// See [`crate::LockClient::close_unused`].
    pub fn close_unused(&self) -> Result<(), CloseError> {
        block_on(self.client.close_unused())
    }

    /// Abandons the session as a crash would; see [`crate::LockClient::abandon`].
    pub fn abandon(&self) {
        self.client.abandon();
    }

    /// See [`crate::LockClient::abandon_now`].
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn abandon_now(&self) -> Result<(), CloseError> {
        block_on(self.client.abandon_now())
    }

    /// See [`crate::LockClient::state`].
    pub fn state(&self) -> SessionState {
        self.client.state()
    }

    /// Returns the session ID.
    pub fn session(&self) -> SessionId {
        self.client.session()
    }

    /// Returns the lease granted by the server.
    pub fn lease(&self) -> Duration {
        self.client.lease()
    }

    /// See [`crate::LockClient::is_inherited`].
    pub fn is_inherited(&self) -> bool {
        self.client.is_inherited()
    }

    /// Watches all locks whose names begin with `prefix`; see [`crate::LockClient::watch`].
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        Watch { watch: self.client.watch(prefix) }
    }

    /// Watches the lock with exactly this name; see [`crate::LockClient::watch_exact`].
    ///
    /// # Errors
    /// The name is not a valid lock name.
    pub fn watch_exact(&self, name: impl AsRef<str>) -> Result<Watch, QueryError> {
        self.client.watch_exact(name).map(|watch| Watch { watch })
    }

    /// See [`crate::LockClient::member_status`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub fn member_status(&self, endpoint: &str) -> Result<MemberStatus, QueryError> {
        block_on(self.client.member_status(endpoint))
    }
}

/// A watch on one lock, or on all locks with a given prefix; see [`crate::Watch`].
///
/// This is an endless iterator that blocks until the next event.
#[derive(Debug)]
pub struct Watch {
    watch: crate::Watch,
}

impl Iterator for Watch {
    type Item = Result<WatchEvent, QueryError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.watch.next()))
    }
}

/// Publishes a value with the lock; see [`LockGuard::publish`].
///
/// # Errors
/// See [`PublishError`].
pub fn publish(guard: &LockGuard, value: impl AsRef<str>) -> Result<(), PublishError> {
    block_on(guard.publish(value))
}

/// See [`LockGuard::transfer`].
///
/// # Errors
/// See [`TransferError`].
pub fn transfer(guard: LockGuard, within: Duration) -> Result<Ticket, TransferError> {
    block_on(guard.transfer(within))
}

/// See [`LockGuard::upgrade`].
///
/// # Errors
/// See [`UpgradeError`].
pub fn upgrade(guard: LockGuard) -> Result<LockGuard, UpgradeError> {
    block_on(guard.upgrade())
}

/// Blocks until the guard is invalid; see [`LockGuard::lost`].
pub fn lost(guard: &LockGuard) {
    block_on(guard.lost());
}

/// A handle to a lock; see [`crate::Lock`].
#[derive(Clone, Debug)]
pub struct Lock {
    lock: crate::Lock,
}

impl Lock {
    /// Acquires the lock, waiting indefinitely.
    ///
    /// # Errors
    /// See [`AcquireError`].
    #[inline]
    pub fn acquire(&self, mode: Mode) -> Result<LockGuard, AcquireError> {
        match self.lock.acquire_if_cached(mode) {
            Some(guard) => Ok(guard),
            None => block_on(self.lock.acquire(mode)),
        }
    }

    /// Acquires the lock, waiting at most `timeout`.
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn acquire_timeout(&self, mode: Mode, timeout: Duration) -> Result<LockGuard, AcquireError> {
        block_on(self.lock.acquire_timeout(mode, timeout))
    }

    /// Acquires the lock if it is free; see [`crate::LockClient::try_acquire`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn try_acquire(&self, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        block_on(self.lock.try_acquire(mode))
    }

    /// See [`crate::LockClient::try_acquire_fast`].
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub fn try_acquire_fast(&self, mode: Mode) -> Result<Option<LockGuard>, AcquireError> {
        block_on(self.lock.try_acquire_fast(mode))
    }

    /// See [`crate::LockClient::acquire_cached`].
    #[inline]
    pub fn acquire_cached(&self, mode: Mode) -> Option<LockGuard> {
        self.lock.acquire_cached(mode)
    }

    /// See [`crate::LockClient::acquire_if_cached`].
    #[inline]
    pub fn acquire_if_cached(&self, mode: Mode) -> Option<LockGuard> {
        self.lock.acquire_if_cached(mode)
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &LockName {
        self.lock.name()
    }

    /// See [`crate::LockClient::is_inherited`].
    pub fn is_inherited(&self) -> bool {
        self.lock.is_inherited()
    }
}

impl Builder {
    /// Opens a session, blocking until it is ready.
    ///
    /// # Errors
    /// See [`ConnectError`], which includes the response from each server tried.
    pub fn connect_blocking(self) -> Result<LockClient, ConnectError> {
        LockClient::connect(self)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// Names of the items in lines that begin with `begin`.
    fn declared<'a>(lines: impl Iterator<Item = &'a str>, begin: &str) -> BTreeSet<&'a str> {
        lines.filter_map(|line| line.strip_prefix(begin)?.split(['(', '<']).next()).collect()
    }

    /// Public functions in all `impl` blocks of a type.
    fn methods<'a>(text: &'a str, of: &str) -> BTreeSet<&'a str> {
        let begin = format!("\nimpl {of} {{");
        let blocks = text.split(&begin).skip(1).filter_map(|rest| rest.split("\n}").next());
        let lines: Vec<&str> = blocks.flat_map(str::lines).collect();
        let declared = |begin| declared(lines.iter().copied(), begin);
        &declared("    pub fn ") | &declared("    pub async fn ")
    }

    #[test]
    fn the_blocking_client_has_every_function_of_the_async_client() {
        let here = concat!(include_str!("mod.rs"), include_str!("semaphores.rs"));
        let parts = [
            include_str!("../claim.rs"),
            include_str!("../hooks.rs"),
            include_str!("../operator/of_client.rs"),
            include_str!("../sets.rs"),
            include_str!("../watch.rs"),
        ];
        let jobs = [include_str!("../once.rs"), include_str!("../semaphores.rs")];
        let client = include_str!("../client.rs").to_owned() + &parts.concat() + &jobs.concat();
        for (of, only_here) in [("LockClient", &["as_async", "connect"][..]), ("Lock", &[]), ("Semaphore", &[])] {
            let mut expected = methods(&client, of);
            assert!(expected.len() > 3, "{expected:?}");
            expected.extend(only_here);
            // An `Operator` has only async functions.
            expected.remove("operator");
            assert_eq!(methods(here, of), expected);
        }
        let guard = concat!(include_str!("../../shell/locks/guard.rs"), include_str!("../../shell/locks/transfer.rs"));
        let of_guards = declared(guard.lines(), "    pub async fn ");
        assert_eq!(declared(here.lines(), "pub fn "), of_guards);
    }
}
