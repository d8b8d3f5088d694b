//! Semaphores, run-once and their listings for programs without async.

use std::time::Duration;

use lock_protocol::{Job, LockName, Period};

use super::{LockClient, block_on};
use crate::api::once::{Once, OnceError, Retry, Run, RunRequest};
use crate::api::semaphores::{Permit, PermitError};
use crate::core::permit_watch::SemaphoreEvent;
use crate::error::QueryError;

impl LockClient {
    /// Returns a handle to a semaphore; see [`crate::LockClient::semaphore`].
    ///
    /// # Errors
    /// The name is not a valid lock name, or the limit is 0.
    pub fn semaphore(&self, name: impl AsRef<str>, limit: u32) -> Result<Semaphore, PermitError> {
        self.client.semaphore(name, limit).map(|semaphore| Semaphore { semaphore })
    }

    /// See [`crate::LockClient::run_once`].
    ///
    /// # Errors
    /// See [`OnceError`].
    pub fn run_once(&self, name: impl AsRef<str>, period: Period, retry: Retry) -> Result<Once, OnceError> {
        block_on(self.client.run_once(name, period, retry))
    }

    /// See [`crate::LockClient::run_once_with`].
    ///
    /// # Errors
    /// See [`OnceError`].
    pub fn run_once_with(&self, name: impl AsRef<str>, request: RunRequest) -> Result<Once, OnceError> {
        block_on(self.client.run_once_with(name, request))
    }

    /// See [`crate::LockClient::latest_run`].
    ///
    /// # Errors
    /// See [`QueryError`].
    pub fn latest_run(&self, name: impl AsRef<str>) -> Result<Option<Job>, QueryError> {
        block_on(self.client.latest_run(name))
    }

    /// See [`crate::LockClient::watch_semaphores`].
    pub fn watch_semaphores(&self, prefix: impl AsRef<str>) -> SemaphoreWatch {
        SemaphoreWatch { watch: self.client.watch_semaphores(prefix) }
    }
}

/// A handle to a semaphore; see [`crate::Semaphore`].
#[derive(Clone, Debug)]
pub struct Semaphore {
    semaphore: crate::Semaphore,
}

impl Semaphore {
    /// Returns the semaphore's name.
    pub fn name(&self) -> &LockName {
        self.semaphore.name()
    }

    /// Returns the maximum combined weight of all permits.
    pub fn limit(&self) -> u32 {
        self.semaphore.limit()
    }

    /// See [`crate::Semaphore::with_weight`].
    ///
    /// # Errors
    /// The weight is 0 or above the limit.
    pub fn with_weight(&self, weight: u32) -> Result<Semaphore, PermitError> {
        self.semaphore.with_weight(weight).map(|semaphore| Semaphore { semaphore })
    }

    /// See [`crate::Semaphore::acquire`].
    ///
    /// # Errors
    /// See [`PermitError`].
    pub fn acquire(&self) -> Result<Permit, PermitError> {
        block_on(self.semaphore.acquire())
    }

    /// See [`crate::Semaphore::try_acquire`].
    ///
    /// # Errors
    /// See [`PermitError`].
    pub fn try_acquire(&self) -> Result<Option<Permit>, PermitError> {
        block_on(self.semaphore.try_acquire())
    }

    /// See [`crate::Semaphore::acquire_timeout`].
    ///
    /// # Errors
    /// See [`PermitError`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Permit, PermitError> {
        block_on(self.semaphore.acquire_timeout(timeout))
    }
}

impl Permit {
    /// Like [`Permit::release`], but blocks the thread.
    ///
    /// # Errors
    /// See [`Permit::release`].
    pub fn release_blocking(self) -> Result<(), QueryError> {
        block_on(self.release())
    }

    /// Blocks the thread until the permit is invalid; see [`Permit::lost`].
    pub fn wait_lost(&self) {
        block_on(self.lost());
    }
}

impl Run {
    /// Like [`Run::succeeded`], but blocks the thread.
    ///
    /// # Errors
    /// See [`OnceError`].
    pub fn succeeded_blocking(&self) -> Result<(), OnceError> {
        block_on(self.succeeded())
    }
}

/// A watch on semaphores; see [`crate::SemaphoreWatch`].
///
/// This is an endless iterator that blocks until the next event.
#[derive(Debug)]
pub struct SemaphoreWatch {
    watch: crate::SemaphoreWatch,
}

impl Iterator for SemaphoreWatch {
    type Item = Result<SemaphoreEvent, QueryError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.watch.next()))
    }
}
