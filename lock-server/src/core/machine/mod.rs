//! The replicated state machine of the lock service: sessions, locks and service time.
//!
//! All members execute the same ops in the same order on a [`Machine`]. Only the primary talks to
//! clients. The machine has no clock, thread, socket or random number. Time arrives with `Tick`
//! ops. The machine returns [`Effect`]s, which say what clients have to be told. A lost effect
//! costs only time.
//!
//! ```text
//!   op bytes ─▶ Machine::apply ─▶ reply bytes
//!                 │  Sessions   leases in service time, outcomes of past requests
//!                 │  Table      name ─▶ holders, queue
//!                 └─▶ effects (primary only): revokes, grants, locks taken by force
//! ```
//!
//! **Time.** Only a tick op advances service time. It also carries the keep-alives that arrived
//! before the clock was read. `apply` first adds the elapsed time, then ends the sessions whose
//! deadline has come, and then renews the others. So a keep-alive never revives a session, and
//! service time never runs ahead of real time.
//!
//! **Sessions.** A session is dead from the op that closes it, or that brings service time to its
//! deadline. From then on its requests are answered with `SessionGone`, and it is granted nothing,
//! even while its waiters are still in queues. Sweep ops clean up behind it in limited steps.
//!
//! **Requests.** A request is executed at most once. Its outcome is remembered until the client's
//! floor has passed it. The outcome of an acquire is derived from the lock, because "queued" can
//! have become "granted" since.
//!
//! **Locks.** An acquire that conflicts joins the end of the lock's queue. A change that frees the
//! lock grants it to the head of the queue in the same op. Shared acquires wait behind an exclusive
//! one. The fencing token of a grant is the number of the op that made it (see `tokens.rs`).
//! A shared holder can become exclusive if no other session holds the lock or waits for it. Otherwise the upgrade is
//! refused at once, because two holders that wait for each other to release would wait for ever.
//!
//! **Force.** An operator can take a lock by its fencing token. The lock stays blocked until its
//! holder confirms with a release, or until the holder's lease and a cap have passed. Each answer
//! to a keep-alive reports the forced release until the holder confirms it.
//!
//! **Retained locks.** The exclusive locks of a session that expired or was abandoned can stay
//! held: for a lock delay, or until a live session of its recovery group has reported the recovery
//! as done.
//!
//! **Parked locks.** Between a transfer and its claim, a session without a client holds the lock.
//!
//! **Reservations.** Such a session can also hold a lock or permit for a named holder, until its term ends.
//!
//! **Values.** The holder of a lock can publish a text with it. The text ends with the grant.
//!
//! **Semaphores** have a table of their own, because a session can hold several permits of one
//! semaphore and wait for more. **Marks** record the latest period in which a job has run.
//!
//! **Owners.** Each session and mark belongs to a client identity. An op can name a quota for it.
//!
//! **Restore from a backup.** No session is opened until service time has advanced by the longest
//! lease of the old cluster.
//!
//! # Invariants
//!
//! Tests check each of them after every op of long random runs.
//!
//! - A lock has one exclusive holder or any number of shared ones. A lock without holders and
//!   waiters is not in the table.
//! - The head of a queue conflicts with a holder, waits for other locks of its lock set, or its
//!   session is dead.
//! - A session holds a lock, or waits for it once, or neither.
//! - The fencing tokens of a lock rise from grant to grant. Shared waiters that one op grants get
//!   the same token. So a grant is identified by session, name and token, never by the token alone.
//! - The same ops give the same state, replies and running hash, and a snapshot contains all of the
//!   state. Maps that are iterated are ordered, and there is no hash map.
//!
//! # Limits of this implementation
//!
//! - One op grants a whole group of shared waiters, however large, and looks at all lock sets that
//!   a change frees. It also grants all permits that fit.
//! - Shared grants that were made by one op have one token, and one op ends all of them by force.
//! - [`Limits`] are fixed when the machine is made. No op changes them.
//! - The limit on lock entries is for the whole cluster. A client without a quota that uses all of
//!   them keeps others from taking new locks.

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
