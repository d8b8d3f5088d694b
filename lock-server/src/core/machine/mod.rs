//! The replicated state machine of the lock service: sessions, locks and service time.
//!
//! All members execute the same ops in the same order on a [`Machine`], but only the primary talks to clients. The
//! machine has no clocks, threads, sockets or randomness, and time only enters through `Tick` ops. It returns
//! [`Effect`]s, which say what clients have to be told. Losing an effect only costs time.
//!
//! ```text
//!   op bytes ─▶ Machine::apply ─▶ reply bytes
//!                 │  Sessions   leases in service time, outcomes of past requests
//!                 │  Table      name ─▶ holders, queue
//!                 └─▶ effects (primary only): revokes, grants, locks taken by force
//! ```
//!
//! **Time.** Only a tick op advances service time. It also carries the keep-alives that arrived before the clock was
//! read. `apply` first adds the elapsed time, then expires the sessions that have reached their deadline, and then
//! renews the others. A keep-alive therefore never revives a session, and service time never runs ahead of real time.
//!
//! **Sessions.** A session is dead as of the op that closes it, or that advances service time to its deadline. From
//! then on its requests are answered with `SessionGone` and it is granted nothing, even while its waiters are still
//! queued. Sweep ops clean up after it in bounded steps.
//!
//! **Requests.** A request is executed at most once, and its outcome is remembered until the client's floor passes it.
//! The outcome of an acquire is derived from the lock instead, because "queued" may since have become "granted".
//!
//! **Locks.** A conflicting acquire joins the end of the lock's queue, and the op that frees the lock also grants it to
//! the head of the queue. Shared acquires wait behind an exclusive one. A grant's fencing token is the number of the op
//! that made it (see `tokens.rs`). A shared holder can upgrade to exclusive if no other session holds the lock or is
//! waiting for it. Otherwise the upgrade is rejected immediately, because two holders waiting for each other to release
//! would deadlock.
//!
//! **Force.** An operator can forcibly release a lock by its fencing token. The lock stays blocked until its holder
//! confirms with a release, or until the holder's lease plus one cap has passed. Every keep-alive response reports the
//! forced release until the holder confirms it.
//!
//! **Retained locks.** The exclusive locks of an expired or abandoned session can stay held, either for a lock delay or
//! until a live session in its recovery group reports the recovery as done.
//!
//! **Parked locks.** Between a transfer and its claim, a session without a client holds the lock.
//!
//! **Reservations.** Such a session can also hold a lock or permit for a named holder, until the reservation expires.
//!
//! **Values.** The holder of a lock can publish a string with it, which lasts as long as the grant.
//!
//! **Semaphores** have their own table, because a session can hold several permits of one semaphore and wait for more.
//! **Marks** record the latest period in which a job has run.
//!
//! **Owners.** Each session and mark belongs to a client identity. An op can carry a quota for that identity.
//!
//! **Restore from a backup.** No session is opened until service time has advanced by the old cluster's longest lease.
//!
//! # Invariants
//!
//! Tests check each of these after every op in long random runs.
//!
//! - A lock has one exclusive holder or any number of shared ones. A lock with no holders or waiters is not in the
//!   table.
//! - The head of a queue either conflicts with a holder, is waiting for other locks in its lock set, or belongs to a
//!   dead session.
//! - A session either holds a lock, waits for it once, or does neither.
//! - A lock's fencing tokens increase from grant to grant. Shared waiters granted by the same op get the same token, so
//!   a grant is identified by session, name and token, never by the token alone.
//! - The same ops produce the same state, replies and running hash, and a snapshot contains all of the state. Any map
//!   that is iterated is ordered, and there are no hash maps.
//!
//! # Limits of this implementation
//!
//! - One op grants a whole group of shared waiters, however large, and examines all lock sets that a change unblocks.
//!   It also grants all permits that fit.
//! - Shared grants made by one op share a token, and one op forcibly releases all of them.
//! - [`Limits`] are fixed when the machine is created, and no op changes them.
//! - The limit on lock entries is cluster-wide, so a client without a quota that uses them all keeps others from
//!   acquiring new locks.

mod apply;
mod changes;
mod effects;
mod eviction;
mod force;
mod history;
mod leases;
pub mod level;
mod limits;
mod listings;
mod lock;
mod long_ticks;
mod marks;
mod op;
mod owners;
mod parking;
mod permits;
mod queries;
mod queue;
mod recovery;
mod requests;
mod reservations;
mod restored;
mod retained;
mod runs;
mod schedule_change;
mod semaphores;
mod sessions;
mod sets;
mod snapshot;
mod statistics;
mod steps;
mod sweep;
mod table;
mod time;
mod tokens;
mod tries;
mod values;
mod versioned;
mod waits;
mod window;

#[cfg(test)]
mod tests;

pub use apply::Machine;
pub use effects::{Effect, Revoke};
pub use force::FORCED_MAX;
pub use limits::Limits;
pub use op::{FormatError, Op, Reply};
pub(crate) use owners::quota_reached;
pub(crate) use permits::PermitStatistics;
pub use retained::RetainedCounts;
pub(crate) use runs::JobFault;
pub(crate) use semaphores::PermitCounts;
pub use statistics::{DURATION_BOUNDS_US, Durations, Statistics};
pub use sweep::SWEEP_MAX_STEPS;
pub use waits::WaitsReader;
pub(crate) use waits::version_of;
