//! A synchronous client, which blocks the calling thread and needs no async runtime.
//!
//! ```no_run
//! # fn main() -> Result<(), plumeria::Error> {
//! let client = plumeria::blocking::Client::new()?;
//! client.with_lock("orders/42", |guard| println!("I hold {} with fencing token {}", guard.name(), guard.token()))?;
//! # Ok(()) }
//! ```
//!
//! See each method's async counterpart for its description and errors.

use std::time::{Duration, Instant};

use lock_client::blocking::{block_on, block_until};

use crate::engine::{Purpose, Wait};
use crate::guard::Guards;
use crate::{Builder, Claim, Error, Form, Job, Outcome, Request, State, Update, WatchedLock, nesting};

/// Marks the guards of the blocking [`Client`].
#[derive(Debug)]
pub enum Blocking {}

impl Form for Blocking {
    const BLOCKS: bool = true;
}

/// A guard whose methods block.
pub type Guard = crate::Guard<Blocking>;

/// A lock set's guards, with blocking methods.
pub type GuardSet = crate::GuardSet<Blocking>;

/// See [`crate::Client`]. Clones are cheap, and share the session.
#[derive(Clone, Debug)]
pub struct Client(crate::Client);

impl Client {
    /// See [`crate::Client::new`].
    pub fn new() -> Result<Self, Error> {
        Client::builder().build_blocking()
    }

    /// Returns a client builder. Finish with [`Builder::build_blocking`].
    pub fn builder() -> Builder {
        crate::Client::builder()
    }

    /// Returns an async client that shares this session.
    pub fn as_async(&self) -> &crate::Client {
        &self.0
    }

    /// See [`crate::Client::connect`].
    pub fn connect(&self) -> Result<(), Error> {
        block_on(self.0.connect())
    }

    /// See [`crate::Client::lock`].
    pub fn lock<R: Request>(&self, request: R) -> Result<R::Guard<Blocking>, Error> {
        let plan = request.plan();
        match self.0.acquire_cached(&plan) {
            Some(guard) => Ok(Guards::of_one(guard)),
            None => block_on(self.0.acquire(plan, Purpose::Guard, Wait::of(plan.options.timeout))).map(Guards::of_all),
        }
    }

    /// See [`crate::Client::try_lock`].
    pub fn try_lock<R: Request>(&self, request: R) -> Result<Option<R::Guard<Blocking>>, Error> {
        block_on(self.0.try_acquire(request.plan()))
    }

    /// See [`crate::Client::claim`].
    pub fn claim(&self, ticket: impl AsRef<str>) -> Result<Guard, Error> {
        self.lock(Claim::new(ticket))
    }

    /// See [`crate::Client::cancel_ticket`].
    pub fn cancel_ticket(&self, ticket: impl AsRef<str>) -> Result<bool, Error> {
        block_on(self.0.cancel_ticket(ticket))
    }

    /// See [`crate::Client::with_lock`].
    pub fn with_lock<R: Request, T>(
        &self,
        request: R,
        block: impl FnOnce(&R::Guard<Blocking>) -> T,
    ) -> Result<T, Error> {
        let plan = request.plan();
        let sessions = self.0.sessions()?;
        let guards: R::Guard<Blocking> =
            match self.0.acquire_cached(&plan).and_then(|guard| guard.for_section(sessions)) {
                Some(guard) => Guards::of_one(guard),
                None => {
                    Guards::of_all(block_on(self.0.acquire(plan, Purpose::Section, Wait::of(plan.options.timeout)))?)
                }
            };
        // With this order, a critical section that panics ends only after its guards are dropped.
        let _running = sessions.enter_section()?;
        let guards = guards;
        let result = nesting::run(guards.guards(), || block(&guards));
        if !plan.options.grace.is_zero() {
            block_on(guards.confirm_end())?;
        }
        guards.release_blocking().map(|()| result)
    }

    /// See [`crate::Client::run_once`].
    pub fn run_once<T, E: From<Error>>(
        &self,
        job: &Job,
        work: impl FnOnce(&Guard) -> Result<T, E>,
    ) -> Result<Outcome<T>, E> {
        let guard: Guard = match block_on(self.0.begin_run(job))? {
            Ok(guard) => guard,
            Err(skipped) => return Ok(skipped),
        };
        let result = nesting::run(guard.guards(), || work(&guard));
        block_on(guard.end_run(result.is_ok()))?;
        let value = result?;
        guard.release()?;
        Ok(Outcome::Ran(value))
    }

    /// See [`crate::Client::inspect`].
    pub fn inspect(&self, name: impl AsRef<str>) -> Result<WatchedLock, Error> {
        block_on(self.0.inspect(name))
    }

    /// See [`crate::Client::inspect_semaphore`].
    pub fn inspect_semaphore(&self, name: impl AsRef<str>) -> Result<crate::SemaphoreEntry, Error> {
        block_on(self.0.inspect_semaphore(name))
    }

    /// See [`crate::Client::value`].
    pub fn value(&self, name: impl AsRef<str>) -> Result<Option<String>, Error> {
        block_on(self.0.value(name))
    }

    /// See [`crate::Client::watch`].
    pub fn watch(&self, name: impl Into<String>) -> Result<Watch, Error> {
        self.0.watch(name).map(Watch)
    }

    /// See [`crate::Client::watch_prefix`].
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> Result<Watch, Error> {
        self.0.watch_prefix(prefix).map(Watch)
    }

    /// See [`crate::Client::state`].
    pub fn state(&self) -> State {
        self.0.state()
    }

    /// See [`crate::Client::close`].
    pub fn close(&self) -> Result<(), Error> {
        block_on(self.0.close())
    }
}

impl From<crate::Client> for Client {
    fn from(client: crate::Client) -> Self {
        Client(client)
    }
}

impl Guard {
    /// Waits while the guard is suspended. Returns an error if it is lost.
    pub fn confirm(&self) -> Result<(), Error> {
        block_on(self.confirm_all())
    }

    /// Waits until the guard is lost, and returns the cause.
    pub fn lost(&self) -> Error {
        block_on(self.until_lost())
    }

    /// Like `lost`, but returns `None` if the guard is not lost within `timeout`. Use it to sleep between rounds of
    /// work.
    pub fn lost_within(&self, timeout: Duration) -> Option<Error> {
        block_within(timeout, self.until_lost())
    }

    /// Publishes a value of up to 1 KiB with the lock, until this acquisition ends.
    pub fn publish(&self, value: impl AsRef<str>) -> Result<(), Error> {
        block_on(self.publish_value(value.as_ref()))
    }

    /// Consumes the guard and parks the lock for up to `within`. Returns a ticket for [`Client::claim`].
    pub fn transfer(self, within: Duration) -> Result<String, Error> {
        self.park(within)
    }

    /// Like `transfer`, but for a critical section's borrowed guard.
    pub fn park(&self, within: Duration) -> Result<String, Error> {
        block_on(self.park_lock(within))
    }

    /// Like dropping the guard, but returns an error if it was invalid.
    pub fn release(self) -> Result<(), Error> {
        self.release_blocking()
    }
}

impl GuardSet {
    /// Waits while the guards are suspended. Returns an error if one of them is lost.
    pub fn confirm(&self) -> Result<(), Error> {
        block_on(self.confirm_all())
    }

    /// Waits until one of the guards is lost, and returns the cause.
    pub fn lost(&self) -> Error {
        block_on(self.until_lost())
    }

    /// Like `lost`, but returns `None` if no guard is lost within `timeout`.
    pub fn lost_within(&self, timeout: Duration) -> Option<Error> {
        block_within(timeout, self.until_lost())
    }

    /// Like dropping the guards, but returns an error if any was invalid.
    pub fn release(self) -> Result<(), Error> {
        self.release_blocking()
    }
}

/// See [`crate::Watch`].
#[derive(Debug)]
pub struct Watch(crate::Watch);

impl Watch {
    /// See [`crate::Watch::next`].
    #[allow(clippy::should_implement_trait, reason = "a watch has no end, and it has the name of its async twin")]
    pub fn next(&mut self) -> Result<Update, Error> {
        block_on(self.0.next())
    }

    /// Like [`Watch::next`], but returns `None` if no update arrives within `timeout`.
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Update>, Error> {
        block_within(timeout, self.0.next()).transpose()
    }

    /// See [`crate::Watch::next_value`].
    pub fn next_value(&mut self) -> Result<Option<String>, Error> {
        block_on(self.0.next_value())
    }
}

/// Returns `None` if the future has not finished within `timeout`.
fn block_within<T>(timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
    block_until(Instant::now().checked_add(timeout), future)
}
