//! Locks, semaphores and leader election between processes and hosts, with the Plumeria lock service.
//!
//! ```no_run
//! # async fn example() -> Result<(), plumeria::Error> {
//! let client = plumeria::Client::new()?;
//! client.with_lock("orders/42", async |guard| println!("my fencing token is {}", guard.token())).await?;
//! # Ok(()) }
//! ```
//!
//! [`Client::new`] reads the addresses of the members from `LOCK_ENDPOINTS`. The futures run under any
//! executor, and [`blocking::Client`] needs none.
//!
//! | to get | call |
//! |---|---|
//! | a block that reports the loss of its lock | [`Client::with_lock`] |
//! | a manual guard, whose drop releases the lock | [`Client::lock`], [`Client::try_lock`] |
//! | a shared lock, a timeout, a maximum hold | the same methods with a [`Lock`] |
//! | work that survives an outage | [`Lock::outage_grace`], [`Guard::confirm`] |
//! | several locks in one step | the same methods with a [`LockSet`] |
//! | a permit | the same methods with a [`Semaphore`] |
//! | a lock that passes to another process | [`Guard::park`], [`Lock::ticket`] |
//! | one run of a job per period | [`Client::run_once`] |
//! | the leader's address | [`Guard::publish`], [`Client::value`], [`Client::watch`] |
//! | metrics of waits and holds | [`Builder::listener`] |
//! | a cluster for tests | [`testing::Cluster`] |
//!
//! The client opens its session at first use, and another one after a loss. A thread of the client renews
//! the lease. Changes of the session are logged with [`tracing`], under the target `plumeria`.
//!
//! Locks are not reentrant. A child of `fork()` must make a client of its own.
#![forbid(unsafe_code)]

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
pub use engine::{Error, ErrorKind, Loss, State, Update};
pub use guard::{Async, Form, Guard, GuardSet};
pub use lock_client::{
    Holder, LockChange, LockName, LockValue, Mark, Mode, Period, Revocation, Waiter, WatchedHolder, WatchedLock,
};
pub use once::{Job, Outcome};
pub use request::{Claim, Lock, LockSet, Request, Semaphore, Warning};
pub use watch::Watch;
