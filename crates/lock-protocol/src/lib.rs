//! The protocol between Plumeria's clients and servers: names, ids, commands, answers, notices and
//! the tarpc service.
//!
//! # Overview
//!
//! A client opens a **session** ([`Open`]) and renews its lease ([`KeepAlive`]). When the session ends, the client
//! loses everything it holds. Each [`Command`] in a session has a [`RequestNumber`], which stays the same when the
//! client resends the command, so a command whose answer was lost is executed only once and the retry gets the same
//! answer. The client's **floor** is its lowest unanswered request number, and the server forgets the answers below it.
//!
//! The server answers [`Command::Acquire`] immediately, with [`Outcome::Granted`] or [`Outcome::Queued`]. When a queued
//! acquire is granted, the server sends a [`Notice::Granted`] on the connection that the session is attached to
//! ([`SessionProof`]). Notices can get lost, so the client also checks its waits with each renewal ([`SessionWaits`]).
//! A session keeps a granted lock until the server sends a [`Notice::Revoke`] or the client gives the lock back.
//!
//! [`Command::AcquireAll`] acquires a **lock set** in one step. A waiting set holds none of its locks and has the same
//! position in all of their queues, so two sets never wait for each other.
//!
//! A session opened with [`OpenWith`] can belong to a **recovery group**. If such a session dies,
//! its exclusive locks are retained until a live session of the group has repaired its unfinished
//! work. The server assigns that work with a [`Notice::Recover`], and the live session answers with
//! a [`RecoveryReport`].
//!
//! The holder of a lock can attach a [`LockValue`] to it ([`Publish`]). Clients can watch all locks with a common
//! prefix; see [`ReadLocks`] and [`FetchChanges`].
//!
//! A **semaphore** grants **permits** up to a limit ([`Command::AcquirePermit`]). A **mark** records
//! that a job has run in a period ([`SetMark`]).
//!
//! A holder can **park** its lock for whichever process receives its [`Ticket`]; see [`TicketUse`].
//!
//! Each grant has a [`FencingToken`], and later grants of the same lock have higher ones, even after a failover, a
//! restart or a restore. A resource that rejects tokens lower than the highest it has seen is safe from a holder that
//! was paused beyond its lease. (Burrows, "The Chubby lock service for loosely-coupled distributed systems", OSDI 2006,
//! section 2.4, calls the token a sequencer.)
//!
//! # Rules
//!
//! These rules govern time, sessions, grants and caches, and comments and test names cite them by number. A *tick* is
//! the op that advances service time and renews leases.
//!
//! - **L1, clock.** The primary collects the pending keep-alives before it reads the clock for a tick, and the tick
//!   advances time before it renews leases. (`lock-server/src/core/primary/ticker.rs`)
//! - **L2, lease start.** The client measures a lease from the moment it sent the keep-alive that was answered.
//!   (`lock-client/src/core/session.rs`)
//! - **L3, nonce.** A resent open carries the same nonce and returns the same session.
//!   (`lock-server/src/core/machine/apply.rs`)
//! - **L4, service time.** The primary ticks while any session exists or a restored cluster is in its waiting period,
//!   and one tick uses up at most two tick intervals of a lease. (`lock-server/src/core/machine/time.rs`)
//! - **L5, outage.** Only one tick is uncommitted at a time, so an outage adds at most two tick
//!   caps to service time. (`lock-server/src/core/primary/ticker.rs`)
//! - **L6, late reader.** The server reads all requests that have arrived before it closes a tick, and never rejects
//!   keep-alives for being busy. (`lock-server/src/shell/tick.rs`)
//! - **L7, death.** A session is dead once service time reaches its deadline, and no keep-alive
//!   revives it. (`lock-server/src/core/machine/sessions.rs`)
//! - **L8, failover.** A view change does not restart any lease. While clients are reconnecting, service time runs at
//!   no less than an eighth of its normal speed. (`lock-server/src/core/primary/returns.rs`)
//! - **L9, lease margin.** The client treats a lease as expired one safety margin early, and counts a forward jump in
//!   real time as elapsed time. (`lock-client/src/core/session.rs`)
//! - **L10, suspension.** A guard without a grace period is lost when the lease runs out, and a session that requires
//!   recovery only closes if it reports its locks as flushed. A running critical section keeps its grant.
//!   (`lock-client/src/core/session_events.rs`)
//! - **L11, checked waits.** The client lists its waits on each new connection, and whenever a renewal reports a new
//!   version of them. It repeats any queued acquire that is missing from the list, so a lost notice does no harm.
//!   (`lock-client/src/core/wait_check.rs`)
//! - **L12, unwanted grant.** A cancel that arrives after the grant releases it, and the client releases any revoked
//!   grant that it does not know about. (`lock-server/src/core/machine/requests.rs`)
//! - **L13, one request.** A session has at most one outstanding request per lock. The exceptions are a cancel, the
//!   release of a grant that the client does not know about, and a single-lock acquire sent after a plain release of
//!   that lock. That acquire can overtake the release, so the client never uses a grant reported by `AlreadyHeld`.
//!   (`lock-client/src/core/cache/mod.rs`)
//! - **L14, fair turns.** After a revoke, the client only serves local callers that are already waiting, and at most 16
//!   of them. (`lock-client/src/core/cache/mod.rs`)
//! - **L15, upgrade.** An upgrade either succeeds immediately or changes nothing, so no session waits for an exclusive
//!   lock while holding it in shared mode. (`lock-server/src/core/machine/table.rs`)
//! - **L16, second path.** A keep-alive response repeats the session's revokes, and the client reattaches the session
//!   if they did not also arrive as notices. A revoke that the response omits no longer applies.
//!   (`lock-client/src/core/exchange.rs`)
//! - **L17, flush first.** The client gives back a used lock only after the owner's revoke hook has
//!   succeeded. (`lock-client/src/core/cache/mod.rs`)
//! - **L18, try.** A try reports "in use" only if the client itself still needs the lock, the
//!   server has queued the client, or the server has found the lock in use (L45).
//!   (`lock-client/src/shell/locks/tries.rs`)
//! - **L19, lock sets.** A lock set has the same position in all its queues, holds nothing while it waits, and is
//!   granted in one op. (`lock-server/src/core/machine/sets.rs`)
//! - **L20, request window.** The server executes a request number at most once, and only if it
//!   lies between the floor and the end of the window. (`lock-server/src/core/machine/window.rs`)
//! - **L21, fencing.** A guard is only known to be valid at the moment it is checked, so the resource must reject lower
//!   fencing tokens. (`lock-client/src/api/fenced.rs`)
//! - **L22, command under a lock.** `lockctl run` kills the command before the lease expires, and releases the lock
//!   after the command's processes have exited. (`lockctl/src/run/core/countdown.rs`)
//! - **L23, force.** A forcibly released lock is blocked until the old holder confirms or its lease would have expired,
//!   unless the operator skips the wait. (`lock-server/src/core/machine/force.rs`)
//! - **L24, restore.** A restored cluster only issues higher fencing tokens, and opens no sessions until all of the old
//!   cluster's leases have expired. (`lock-server/src/core/restore/mod.rs`)
//! - **L25, recovery.** At any op, at most one session is entitled to recover a dead one, and the dead session's
//!   exclusive locks are retained until the recovery is done. (`lock-server/src/core/machine/recovery.rs`)
//! - **L26, watch.** A watcher receives every change after the state it read, exactly once and in op order, or else is
//!   told to read the state again. (`lock-server/src/core/primary/change_log.rs`)
//! - **L27, value.** A value belongs to one grant. The client releases such a grant after its last
//!   use instead of caching it. (`lock-client/src/core/cache/mod.rs`)
//! - **L28, promise.** The client only gives up a grant that is in use once its guards are dropped, or the last
//!   deadline they reported has passed in boot time. (`lock-client/src/core/cache/guarantee.rs`)
//! - **L29, fork.** A session belongs to the process that opened it. In a forked child, its guards are invalid, its
//!   calls fail immediately, and its destructors do nothing. (`lock-client/src/fork.rs`)
//! - **L30, attach.** A session presents its nonce on each connection before sending requests there, and its notices go
//!   to the connection where it did so most recently. Requests may only accompany that proof on the connection that
//!   opened the session. (`lock-server/src/shell/edge/sessions.rs`)
//! - **L31, shared connection.** An answer renews or ends only the session that it refers to.
//!   (`lock-client/src/core/clerk/mod.rs`)
//! - **L32, spread.** A client that loses its primary waits a random fraction of the time announced by that primary,
//!   and adds the announced time to its timeouts. A late answer does not trigger another renewal or close a connection,
//!   but no connection can postpone a dial beyond a fixed time. (`lock-client/src/core/clerk/mod.rs`,
//!   `lock-client/src/core/pace.rs`, `lock-client/src/core/search/mod.rs`)
//! - **L33, permit.** A semaphore only grants a permit to its first waiter, and only if the total weight of all holders
//!   then stays within that request's limit. (`lock-server/src/core/machine/semaphores.rs`)
//! - **L34, end of a permit.** The client releases a permit if and only if its user has dropped it, whether or not it
//!   was granted. (`lock-client/src/core/permits.rs`)
//! - **L35, mark.** Only the exclusive holder of a lock can set its mark, and only for a period that begins at or after
//!   the end of the stored one. After a schedule change, the period only has to begin later than both the stored run
//!   and that run's period. (`lock-server/src/core/machine/marks.rs`)
//! - **L36, new ops.** No member receives an op that it does not understand, because members exchange no messages with
//!   an outdated one. A view begins by raising the state to level 10, without changing its kind of tokens.
//!   (`lock-server/src/core/machine/level.rs`)
//! - **L37, quota.** An op that carries a quota acquires nothing that would put its owner over it. Quotas never reject
//!   a retry or a release. (`lock-server/src/core/machine/owners.rs`)
//! - **L38, eviction.** A session that an operator ends is no longer renewed, and keeps its locks and permits until it
//!   expires, unless the operator skips the wait. (`lock-server/src/core/machine/eviction.rs`)
//! - **L39, outcome.** A run lasts as long as its grant, and its client can report one outcome during that time.
//!   (`lock-server/src/core/machine/runs.rs`)
//! - **L40, transfer.** Until its deadline or a forced release, a parked lock goes only to the first claim with its
//!   secret, and that grant has a new token. (`lock-server/src/core/machine/parking.rs`)
//! - **L41, term.** A reservation lasts for every duration that its holder has requested, unless its identity frees it
//!   by id or an operator ends it. A repeated request keeps the id, and a waiting request does not renew a reservation
//!   that its holder has freed in the meantime. (`lock-server/src/core/machine/reservations/calls.rs`)
//! - **L42, promise of a reservation.** An operator can only end or replace a reservation once its guaranteed validity
//!   has run out, unless the operator skips the wait. (`lock-server/src/core/machine/reservations/mod.rs`)
//! - **L43, borrowing.** A reserved lock is only granted to its reservation and to borrowers with the same identity and
//!   holder, each time with a new token. (`lock-server/src/core/machine/reservations/borrowing.rs`)
//! - **L44, restored reservations.** A restore keeps the reservations in its source, with new tokens. No reservation
//!   can be taken or extended during the waiting period, which outlasts every guaranteed validity in that source.
//!   (`lock-server/src/core/machine/reservations/restore.rs`)
//! - **L45, question.** `is_in_use` returns true only if, at some moment during the call, one of the locks was reserved
//!   or an application held a conflicting guard under a live lease. A try that begins after a release therefore never
//!   fails because of the released acquisition. (`lock-server/src/core/primary/questions.rs`,
//!   `lock-client/src/core/cache/questions.rs`)
//!
//! # Limits
//!
//! - New enum variants are only appended, and both sides must speak the same [`wire::VERSION`].
//! - Some names on the wire use older terms: [`Query::Kept`] and `force_kept` refer to retained locks, and
//!   `withheld_ms` is how long a lock is blocked.
#![forbid(unsafe_code)]

mod auxiliary;
mod backup;
mod command;
mod condition;
mod connection;
mod force;
pub mod history;
mod ids;
mod job;
mod listing;
mod lock_set;
mod mark;
mod members;
mod notice;
mod permit;
pub mod phrases;
mod query;
mod question;
mod range;
mod recovery;
pub mod reservation;
mod service;
mod session;
mod ticket;
mod transfer;
mod usage;
mod value;
mod waits;
mod watch;

pub use auxiliary::{AuxiliaryAnswer, AuxiliaryCall, Extended, Level};
pub use backup::{
    BACKUP_PART_MAX_BYTES, BackupAnswer, BackupError, BackupHeader, BackupRequest, BackupWriter, read_backup,
};
pub use command::{Command, Outcome, REQUEST_WINDOW, Request, Requeued, SUBMISSION_MAX_REQUESTS, Submission};
pub use condition::Condition;
pub use connection::{Load, NOTICE_WAIT_MAX_MS, RenewedSessions, SESSIONS_IN_CALL_MAX, SessionNotices, SessionProof};
pub use force::{ForceRelease, ForcedGrant};
pub use ids::{FencingToken, LockName, Mode, NameError, RequestNumber, SessionId};
pub use job::{
    BeginRun, Begun, DeletedMarks, EndRun, Job, RunOutcome, SCHEDULE_MAX_BYTES, Schedule, TIME_ZONE_MAX_BYTES,
};
pub use listing::{Listed, Listing, Party, Resource, SessionEntry, Share, WaitQueue, WaitsPosition};
pub use lock_set::{LOCK_SET_MAX, LockSet, LockSetError};
pub use mark::{Mark, Marked, PERIOD_LEAD_MAX, PERIOD_MAX, Period, PeriodError, SetMark};
pub use members::{About, MemberChange};
pub use notice::{NOTICES_MAX, Notice};
pub use permit::{PermitChange, PermitChanges, PermitEntry, PermitEvent, PermitSize, PermitSizeError};
pub use query::{Activity, Holder, LockEntry, PAGE_MAX_ENTRIES, Query, QueryAnswer, RetainedLocks, Waiter};
pub use question::{Mail, QUESTIONS_MAX, Question};
#[doc(hidden)]
pub use range::out_of_range;
pub use recovery::{
    DeadSession, GroupName, PendingRecovery, RECOVERIES_MAX, RECOVERY_TIMEOUT, Recoverer, RecoveryAnswer,
    RecoveryGroup, RecoveryReport, RecoveryStep, RecoveryToken,
};
pub use service::{LockService, LockServiceClient, LockServiceRequest, LockServiceResponse, Refusal};
pub use session::{
    ClientIdentity, KeepAlive, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, Open, OpenWith, Opened, Renewed, SessionEnd,
    SessionOptions, lease_margin, tick_interval,
};
pub use ticket::{Ticket, TicketError, TicketSecret};
pub use transfer::{ParkedLock, TRANSFER_MAX, TicketUse};
pub use usage::{
    Amounts, Evicted, IDENTITY_MAX_BYTES, IdentityUse, Nesting, OwnedSession, Page, Quota, ResourceUse, Usage,
};
pub use value::{LockValue, Publish, Published, ValueError};
pub use waits::*;
pub use watch::{
    Changes, FETCHES_MAX, FetchChanges, LockChange, LockEvent, LocksPage, ReadLocks, WATCH_WAIT_MAX_MS, WatchPosition,
    WatchedHolder, WatchedLock,
};
pub use wire::status::{MemberStatus, Role, ViewMember, ViewSummary};
