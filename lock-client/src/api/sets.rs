//! Acquiring several locks atomically.

use std::borrow::Borrow;
use std::sync::Arc;

use lock_protocol::{LockName, LockSet, Mode};

use crate::api::client::LockClient;
use crate::error::AcquireError;
use crate::shell::locks::acquire::TableEntryGuard;
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::SetLocks;
use crate::shell::locks::sets;

impl LockClient {
    /// Atomically acquires up to [`crate::LOCK_SET_MAX`] locks, and returns their guards sorted by
    /// name.
    ///
    /// The client holds none of the locks while it waits, so callers can list them in any order without
    /// deadlocking. A lock listed twice is acquired once, in the stronger mode. Dropping the future
    /// cancels the whole request.
    ///
    /// A deadlock is still possible if one process holds a lock and acquires a second with
    /// [`LockClient::acquire`], while another requests both as a set. If any process acquires two locks
    /// as a set, all of them should.
    ///
    /// If all the locks are cached and free, the client does not contact the server. Otherwise, it
    /// first flushes and releases those it has cached, and the server then grants the whole set at
    /// once, with the same fencing token.
    ///
    /// ```no_run
    /// # async fn f(client: lock_client::LockClient) -> Result<(), lock_client::AcquireError> {
    /// use lock_client::Mode::{Exclusive, Shared};
    /// let locks = [("accounts/7", Exclusive), ("accounts/3", Exclusive), ("rates", Shared)];
    /// let guards = client.acquire_all(locks).await?;
    /// assert_eq!(guards[0].name().as_str(), "accounts/3");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`AcquireError`].
    pub async fn acquire_all<N: AsRef<str>>(
        &self,
        locks: impl IntoIterator<Item = impl Borrow<(N, Mode)>>,
    ) -> Result<Vec<LockGuard>, AcquireError> {
        let (_wanted, locals) = self.locals(locks)?;
        let acquire = sets::acquire_all(&self.parts().locks, locals, self.cache_mode);
        self.shared().run_unless_forked(AcquireError::SessionLost, acquire).await
    }

    /// The first part of the result must be dropped after the second.
    pub(crate) fn locals<N: AsRef<str>>(
        &self,
        locks: impl IntoIterator<Item = impl Borrow<(N, Mode)>>,
    ) -> Result<(Vec<TableEntryGuard<'_>>, SetLocks), AcquireError> {
        let named = locks.into_iter().map(|lock| {
            let (name, mode) = lock.borrow();
            Ok((LockName::new(name)?, *mode))
        });
        let set = LockSet::new(named.collect::<Result<Vec<_>, AcquireError>>()?)?;
        let wanted = set.iter().map(|(name, _)| self.wanted(name.as_str())).collect::<Result<Vec<_>, _>>()?;
        let locals =
            wanted.iter().zip(set.iter()).map(|(wanted, (_, mode))| (Arc::clone(wanted.local()), mode)).collect();
        Ok((wanted, locals))
    }
}
