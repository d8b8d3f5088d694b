//! Distributed locks, semaphores and leader election, backed by the Plumeria lock service.
//!
//! ```no_run
//! # async fn example() -> Result<(), plumeria::Error> {
//! let client = plumeria::Client::new()?;
//! client.with_lock("orders/42", async |guard| println!("my fencing token is {}", guard.token())).await?;
//! # Ok(()) }
//! ```
//!
//! [`Client::new`] reads the members' addresses from `LOCK_ENDPOINTS`. The async client works with any
//! executor, and [`blocking::Client`] does not need one.
//!
//! | goal | API |
//! |---|---|
//! | Run a critical section that reports a lost lock | [`Client::with_lock`] |
//! | Get a manual guard that releases the lock on drop | [`Client::lock`], [`Client::try_lock`] |
//! | Share a lock, or set a timeout or maximum hold time | the same methods with a [`Lock`] |
//! | Survive an outage | [`Lock::outage_grace`], [`Guard::confirm`] |
//! | Acquire several locks atomically | the same methods with a [`LockSet`] |
//! | Acquire a permit | the same methods with a [`Semaphore`] |
//! | Pass a lock to another process | [`Guard::park`], [`Lock::ticket`] |
//! | Run a job once per period | [`Client::run_once`] |
//! | Share the leader's address | [`Guard::publish`], [`Client::value`], [`Client::watch`] |
//! | Measure wait and hold times | [`Builder::listener`] |
//! | Start a test cluster | [`testing::Cluster`] |
//!
//! The client opens a session on first use, replaces it if it is lost, and renews the lease on a
//! background thread. Session changes are logged through [`tracing`] under the `plumeria` target.
//!
//! Locks are not reentrant. After `fork()`, the child must create its own client.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod binding;
pub mod blocking;
mod builder;
mod client;
#[doc(hidden)]
pub mod engine;
mod guard;
mod hook;
pub mod listener;
mod nesting;
mod once;
mod request;
pub mod sql;
pub mod testing;
mod watch;

pub use builder::Builder;
pub use client::Client;
pub use engine::{Error, ErrorKind, Loss, State};
pub use guard::{Async, Form, Guard, GuardSet};
pub use lock_client::{
    Holder, LockChange, LockName, LockValue, Mark, Mode, Period, PermitEntry, PermitSize, Revocation, SemaphoreEntry,
    Waiter, WatchedHolder, WatchedLock,
};
pub use once::{Job, Outcome};
pub use request::{Claim, Lock, LockSet, Request, Semaphore, Warning};
pub use watch::{Update, Watch};
