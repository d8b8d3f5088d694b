//! A client for the Plumeria lock service, providing distributed exclusive and shared locks.
//!
//! ```no_run
//! use lock_client::{LockClient, Mode};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let servers = ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"];
//!     let client = LockClient::builder(servers).connect().await?;
//!     let guard = client.acquire("orders/42", Mode::Exclusive).await?;
//!     println!("{} is locked with token {}", guard.name(), guard.token());
//!     Ok(())
//! }
//! ```
//!
//! Dropping the guard frees the lock for the next caller in this process. The client keeps the lock
//! **cached** until another client wants it, so reacquiring it needs no request and takes less than a
//! microsecond. If its locks usually move to other clients before being reused, the client stops
//! caching them. Dropping the client releases all locks.
//!
//! Acquisitions of a cached lock share one token, and if the process is killed, the lock remains held
//! until the lease expires. You can avoid both with [`LockClient::with_cache_mode`], as the `plumeria`
//! crate does by default.
//!
//! # Differences from the `plumeria` crate
//!
//! Most applications should use the `plumeria` crate. This one is for storage systems that cache data
//! under their locks, and it differs from the contract of the other libraries in several ways:
//!
//! - A [`LockClient`] is a single session. Once that session is lost, its calls fail, its watches end,
//!   and you must reconnect. [`across_sessions`] repeats a call in a new session, as the libraries do.
//! - It offers only manual guards. If a session resumes after its lease has run out, the client releases
//!   the locks whose guards became invalid.
//! - A new session rejects a different cluster, or lower tokens, only if it shares [`Builder::cluster`]
//!   with earlier sessions.
//! - Environment variables are ignored, and an out-of-range lease is clamped.
//! - [`LockClient::watch`] takes a prefix, and [`LockClient::try_acquire`] also waits briefly for a holder
//!   in the same process.
//! - [`LockGuard::transfer`] consumes its guard, so a rejected transfer releases the lock.
//!
//! # Timeouts
//!
//! ```no_run
//! # use lock_client::{AcquireError, LockClient, Mode};
//! # async fn example(client: LockClient) -> Result<(), AcquireError> {
//! use std::time::Duration;
//!
//! let guard = client.acquire_timeout("orders/42", Mode::Exclusive, Duration::from_secs(5)).await?;
//! drop(guard);
//!
//! match client.try_acquire("orders/42", Mode::Exclusive).await? {
//!     Some(guard) => println!("locked with token {}", guard.token()),
//!     None => println!("somebody is using it"),
//! }
//! # Ok(()) }
//! ```
//!
//! # Shared locks and lock sets
//!
//! ```no_run
//! # use lock_client::{AcquireError, LockClient, Mode};
//! # async fn example(client: LockClient) -> Result<(), AcquireError> {
//! // Any number of clients can read at the same time.
//! let rates = client.acquire("rates", Mode::Shared).await?;
//! drop(rates);
//!
//! // Acquires both locks or none. Programs that list them in another order cause no deadlock.
//! let accounts = [("accounts/7", Mode::Exclusive), ("accounts/3", Mode::Exclusive)];
//! let guards = client.acquire_all(accounts).await?;
//! assert_eq!(guards.len(), 2);
//! # Ok(()) }
//! ```
//!
//! # Flush cached data before another client gets the lock
//!
//! ```no_run
//! # use lock_client::{FlushError, LockClient};
//! # async fn write_out(file: &str) -> std::io::Result<()> { Ok(()) }
//! # fn example(client: LockClient) {
//! client.on_revoke(|revocation| async move {
//!     write_out(revocation.name.as_str()).await.map_err(FlushError::new)
//! });
//! # }
//! ```
//!
//! # Stop when the lock is lost
//!
//! A client that is cut off from the servers for longer than its lease loses its locks.
//!
//! ```no_run
//! # use lock_client::LockGuard;
//! # async fn write_page(token: u64) {}
//! # async fn example(guard: LockGuard) {
//! let work = async {
//!     while guard.is_valid() {
//!         write_page(guard.token().0).await;
//!     }
//! };
//! tokio::select! {
//!     () = work => {}
//!     () = guard.lost() => println!("the lock is lost"),
//! }
//! # }
//! ```
//!
//! A process can be paused between the check and the write. If two concurrent writers could do damage,
//! send [`LockGuard::token`] with every read and write, and have the resource reject lower tokens; see
//! [`FencedStore`].
//!
//! # Elect a leader
//!
//! A holder can publish a value with its lock, and other clients can watch both.
//!
//! ```no_run
//! # use lock_client::{LockClient, Mode};
//! # async fn example(client: LockClient) -> Result<(), Box<dyn std::error::Error>> {
//! let leader = client.acquire("leader", Mode::Exclusive).await?;
//! leader.publish("10.0.0.7:8080").await?;
//! # Ok(()) }
//! ```
//!
//! See [`LockClient::watch`] for how followers track the leader.
//!
//! # Semaphores and run-once jobs
//!
//! [`LockClient::semaphore`] limits how many holders can work at once. [`LockClient::run_once`] picks
//! one of several hosts to run a scheduled job in each period.
//!
//! # Close the client
//!
//! ```no_run
//! # use lock_client::{CloseError, LockClient};
//! # async fn example(client: LockClient) -> Result<(), CloseError> {
//! client.close().await?;
//! # Ok(()) }
//! ```
//!
//! `close` waits until all locks are flushed and released, and reports errors. Dropping the last handle
//! also releases the locks, but waits at most 50 ms; see [`LockClient`]. If work may still be running
//! under a lock, call [`LockClient::begin_close`] first.
//!
//! # Without async
//!
//! All futures run under any executor, so a thread can wait for them with [`blocking::block_on`].
//!
//! # How it works
//!
//! Like Frangipani's clerk (Thekkath, Mann, Lee, SOSP 1997), a client has a single **session** with the
//! servers, which holds all its locks. A dedicated thread renews the session's **lease**, so your
//! application's tasks cannot delay renewals. A second thread runs the hooks.
//!
//! - If the lease runs out, the session is *suspended* and all guards become invalid. If a later
//!   renewal succeeds, the session resumes with its cached locks, but only guards with a
//!   [grace period](LockGuard::set_outage_grace) become valid again.
//! - If the server terminates the session, it is *lost*: [`LockClient::on_lost`] is called, and all
//!   acquire calls fail. Your application must handle the loss and reconnect.
//! - The client trusts only servers in its own [cluster](Builder::cluster).
//! - If a member of a [recovery group](Builder::recovery_group) crashes, its exclusive locks are freed
//!   only after another member has repaired its unfinished work.
//!
//! # Limits
//!
//! - A forked child cannot use its parent's clients, and must reconnect; see [`LockClient`].
//! - Holding one lock while waiting for another can cause a deadlock. Acquire such locks with
//!   [`LockClient::acquire_all`], or always in the same order.
//! - To acquire a cached shared lock exclusively, a caller waits for the client to release and
//!   reacquire it. [`LockGuard::upgrade`] keeps the lock, but fails if others are using it.
//! - A client detects that its virtual machine was paused by comparing wall-clock time with the time
//!   since boot. [`LockGuard::is_valid`] performs this check, but acquiring a cached lock does not.
#![forbid(unsafe_code)]

mod api;
mod core;
#[doc(hidden)]
pub mod cores;
mod error;
mod fork;
pub mod library;
mod refusal_class;
mod shell;

pub use crate::api::across_sessions::{AttemptError, NoSession, OutageLimit, SessionSource, across_sessions};
pub use crate::api::backup::{BackupFailure, fetch_backup};
pub use crate::api::blocking;
pub use crate::api::client::{LOCKS_MAX, Lock, LockClient};
pub use crate::api::connect::Builder;
pub use crate::api::due::{Due, JOB_WAIT};
pub use crate::api::fenced::{FencedStore, StaleToken};
pub use crate::api::history;
pub use crate::api::hold::Hold;
pub use crate::api::members::{
    change_members, check_connection, member_about, member_activity, member_kept, member_status,
};
pub use crate::api::once::{Once, OnceError, Retry, Run, RunRequest};
pub use crate::api::operator::Operator;
pub use crate::api::releasing::Releasing;
pub use crate::api::semaphores::{Permit, PermitError, Semaphore};
pub use crate::api::wait::Wait;
pub use crate::api::watch::{SemaphoreWatch, Watch};
pub use crate::core::cache::acquisitions::CacheMode;
pub use crate::core::early_calls::{period_of_call, wait_before_run};
pub use crate::core::grace::{OUTAGE_GRACE_MAX, OUTAGE_GRACE_MIN};
pub use crate::core::permit_watch::{SemaphoreEntry, SemaphoreEvent};
pub use crate::core::wait_graph::{ChainStep, Deadlock, WaitGraph, WaitLink};
pub use crate::core::watch::{WatchEvent, WatchedState};
pub use crate::error::{
    AcquireError, Cause, ClaimError, CloseError, ConnectError, ConnectionFault, FlushError, PublishError, QueryError,
    RecoveryError, TransferError, Tried,
};
pub use crate::refusal_class::RefusalClass;
pub use crate::shell::connection::cluster::ClusterIdentity;
pub use crate::shell::hooks::releaser::Revocation;
pub use crate::shell::locks::guard::{LockGuard, UpgradeError};
pub use crate::shell::locks::tries::TRY_WAIT;
pub use crate::shell::locks::unused::Unused;
pub use crate::shell::state::{SessionState, StateChange};
pub use crate::shell::validity::Loss;
pub use lock_protocol::{
    About, Listed, Listing, Mark, PERIOD_LEAD_MAX, PERIOD_MAX, Party, Period, PeriodError, PermitChange, PermitEntry,
    PermitEvent, PermitSize, PermitSizeError, Resource, SessionEntry, Share, WaitQueue, WaitsPosition,
};
pub use lock_protocol::{
    Activity, BackupError, BackupHeader, ClientIdentity, DeadSession, FencingToken, ForceRelease, ForcedGrant,
    GroupName, Holder, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, LOCK_SET_MAX, LockChange, LockEntry, LockEvent, LockName,
    LockSetError, LockValue, MemberChange, MemberStatus, Mode, NameError, PendingRecovery, Query, QueryAnswer,
    Recoverer, RecoveryToken, Refusal, RetainedLocks, Role, SessionId, ValueError, ViewMember, ViewSummary, Waiter,
    WatchedHolder, WatchedLock, lease_margin, read_backup,
};
pub use lock_protocol::{
    Amounts, DeletedMarks, Evicted, IdentityUse, Job, Nesting, OwnedSession, Page, Quota, ResourceUse, RunOutcome,
    SCHEDULE_MAX_BYTES, Schedule, TIME_ZONE_MAX_BYTES, Usage,
};
pub use lock_protocol::{Condition, Level, ParkedLock, TRANSFER_MAX, Ticket, TicketError, out_of_range, reservation};
pub use wire::{Endpoint, EndpointError, Tls, TlsError, TlsFiles};
