//! The protocol between Plumeria's clients and servers: names, ids, commands, answers, notices and
//! the tarpc service.
//!
//! # Overview
//!
//! A client opens a **session** ([`Open`]) and renews its lease ([`KeepAlive`]). Everything that
//! the client holds ends with the session. Each [`Command`] of a session has a [`RequestNumber`],
//! which stays the same when the client sends the command again. So a command whose answer was lost
//! is executed once, and the repetition gets the same answer. The client's **floor** is the lowest
//! number that still lacks an answer. The server forgets the answers below it.
//!
//! The server answers [`Command::Acquire`] at once, with [`Outcome::Granted`] or
//! [`Outcome::Queued`]. When a queued acquire is granted, the server sends a [`Notice::Granted`] on
//! the connection that has attached the session ([`SessionProof`]). A notice can get lost, so the
//! client also checks its waits with each renewal ([`SessionWaits`]). A session keeps a granted
//! lock until the server sends a [`Notice::Revoke`] or the client gives the lock back.
//!
//! [`Command::AcquireAll`] acquires a **lock set** in one step. The set holds none of its locks
//! while it waits, and it has the same place in all queues. So two sets never wait for each other.
//!
//! A session opened with [`OpenWith`] can belong to a **recovery group**. If such a session dies,
//! its exclusive locks are retained until a live session of the group has repaired its unfinished
//! work. The server assigns that work with a [`Notice::Recover`], and the live session answers with
//! a [`RecoveryReport`].
//!
//! The holder of a lock can publish a [`LockValue`] with it ([`Publish`]). Clients can watch all
//! locks with a common prefix; see [`ReadLocks`] and [`FetchChanges`].
//!
//! A **semaphore** grants **permits** up to a limit ([`Command::AcquirePermit`]). A **mark** records
//! that a job has run in a period ([`SetMark`]).
//!
//! A holder can **park** its lock for the process that gets its [`Ticket`]; see [`TicketUse`].
//!
//! Each grant has a [`FencingToken`]. A later grant of the same lock has a greater one, also after
//! a failover, a restart or a restore. A resource that refuses tokens smaller than the greatest it
//! has seen is safe from a holder that was paused beyond its lease. (Burrows, "The Chubby lock
//! service for loosely-coupled distributed systems", OSDI 2006, section 2.4, calls the token a
//! sequencer.)
//!
//! # Rules
//!
//! These rules hold for time, sessions, grants and caches. Comments and test names cite them by
//! number. A *tick* is the op that advances service time and renews leases.
//!
//! - **L1, clock.** The primary takes the waiting keep-alives before it reads the clock for a tick,
//!   and the tick adds the time before it renews leases. (`lock-server/src/core/primary/ticker.rs`)
//! - **L2, lease start.** The client counts a lease from the time at which it sent the keep-alive
//!   that was answered. (`lock-client/src/core/session.rs`)
//! - **L3, nonce.** An open that is sent again has the same nonce and returns the same session.
//!   (`lock-server/src/core/machine/apply.rs`)
//! - **L4, service time.** The primary ticks while a session exists or a restored cluster waits, and one
//!   tick takes at most two tick intervals from a lease. (`lock-server/src/core/machine/time.rs`)
//! - **L5, outage.** Only one tick is uncommitted at a time, so an outage adds at most two tick
//!   caps to service time. (`lock-server/src/core/primary/ticker.rs`)
//! - **L6, late reader.** The server reads the requests that have arrived before it closes a tick,
//!   and it does not refuse keep-alives because it is busy. (`lock-server/src/shell/tick.rs`)
//! - **L7, death.** A session is dead once service time reaches its deadline, and no keep-alive
//!   revives it. (`lock-server/src/core/machine/sessions.rs`)
//! - **L8, failover.** A view change starts no lease anew. While clients return, service time
//!   runs at no less than an eighth of its speed. (`lock-server/src/core/primary/returns.rs`)
//! - **L9, lease margin.** The client treats a lease as over a margin early, and counts a forward
//!   step of real time as elapsed time. (`lock-client/src/core/session.rs`)
//! - **L10, suspension.** A guard without an outage grace is lost when the lease runs out, and a session that
//!   requires recovery closes only if it reports its locks as flushed. A running block keeps its grant.
//!   (`lock-client/src/core/session_events.rs`)
//! - **L11, checked waits.** The client lists its waits on each new connection and when a renewal reports
//!   a new version of them. It repeats the queued acquires that the list lacks, so a lost notice does no
//!   harm. (`lock-client/src/core/wait_check.rs`)
//! - **L12, unwanted grant.** A cancel that arrives after the grant ends the grant, and the client
//!   releases a revoked grant that it does not know.
//!   (`lock-server/src/core/machine/requests.rs`)
//! - **L13, one request.** A session has at most one unanswered request for each lock, apart from a
//!   cancel, the release of a grant that the client does not know, and the acquire of a single lock
//!   behind its plain release. That acquire can overtake the release, so the client never uses a grant
//!   that `AlreadyHeld` reports. (`lock-client/src/core/cache/mod.rs`)
//! - **L14, fair turns.** After a revoke the client serves only local users that already wait, at
//!   most 16 of them. (`lock-client/src/core/cache/mod.rs`)
//! - **L15, upgrade.** An upgrade succeeds at once or changes nothing, so no session waits for an
//!   exclusive lock while it holds the lock shared. (`lock-server/src/core/machine/table.rs`)
//! - **L16, second path.** The answer to a keep-alive repeats the session's revokes, and the client
//!   attaches the session again if no notice delivered them. A revoke that it omits has ended.
//!   (`lock-client/src/core/exchange.rs`)
//! - **L17, flush first.** The client gives back a used lock only after the owner's revoke hook has
//!   succeeded. (`lock-client/src/core/cache/mod.rs`)
//! - **L18, try.** A try reports "in use" only if the client itself still needs the lock, the
//!   server has queued the client, or the server has found the lock in use (L45).
//!   (`lock-client/src/shell/locks/tries.rs`)
//! - **L19, lock sets.** A lock set has one place in all its queues, holds nothing while it waits,
//!   and is granted in one op. (`lock-server/src/core/machine/sets.rs`)
//! - **L20, request window.** The server executes a request number at most once, and only if it
//!   lies between the floor and the end of the window. (`lock-server/src/core/machine/window.rs`)
//! - **L21, fencing.** A guard is known to be valid only when it is checked, so the resource must
//!   refuse smaller fencing tokens. (`lock-client/src/api/fenced.rs`)
//! - **L22, command under a lock.** `lockctl run` kills the command before the lease ends and
//!   releases the lock after the command's processes have ended.
//!   (`lockctl/src/run/core/countdown.rs`)
//! - **L23, force.** A lock taken by force is blocked until the old holder confirms or its
//!   lease would have ended, unless the operator skips the wait. (`lock-server/src/core/machine/force.rs`)
//! - **L24, restore.** A restored cluster grants only greater fencing tokens, and it opens no
//!   session until every lease of the old cluster has ended.
//!   (`lock-server/src/core/restore/mod.rs`)
//! - **L25, recovery.** At any op at most one session has the right to recover a dead one, and the
//!   dead session's exclusive locks are retained until that is done.
//!   (`lock-server/src/core/machine/recovery.rs`)
//! - **L26, watch.** A watcher receives every change after the state that it read, in the order of
//!   the ops and once, or it is told to read the state again.
//!   (`lock-server/src/core/primary/change_log.rs`)
//! - **L27, value.** A value belongs to one grant. The client releases such a grant after its last
//!   use instead of caching it. (`lock-client/src/core/cache/mod.rs`)
//! - **L28, promise.** The client gives up a grant in use only when its guards are dropped, or the
//!   last deadline that they reported has passed in boot time. (`lock-client/src/core/cache/guarantee.rs`)
//! - **L29, fork.** A session belongs to the process that opened it. In a forked child its guards are
//!   invalid, its calls fail at once, and its drops do nothing. (`lock-client/src/fork.rs`)
//! - **L30, attach.** A session proves its nonce on each connection before it sends a request there, and its
//!   notices go to the connection that did so last. Only on the connection that has opened the session may
//!   requests accompany that proof. (`lock-server/src/shell/edge/sessions.rs`)
//! - **L31, shared connection.** An answer renews or ends only the session that it names.
//!   (`lock-client/src/core/clerk/mod.rs`)
//! - **L32, spread.** A client that loses its primary waits for a random part of the time that this primary
//!   has announced, and adds that time to its timeouts. A late answer causes no further renewal and closes no
//!   connection, but no connection postpones a dial beyond a fixed time. (`lock-client/src/core/clerk/mod.rs`,
//!   `lock-client/src/core/pace.rs`, `lock-client/src/core/search/mod.rs`)
//! - **L33, permit.** A semaphore grants only its first waiter, and only if the weights of all
//!   holders then stay within that request's limit. (`lock-server/src/core/machine/semaphores.rs`)
//! - **L34, end of a permit.** The client releases a permit only when its user has dropped it, and
//!   then always, whether it was granted or not. (`lock-client/src/core/permits.rs`)
//! - **L35, mark.** Only the exclusive holder of a lock sets its mark, and only for a period that
//!   begins at or after the end of the stored one. After a change of the schedule, it is enough that the
//!   period begins after the stored run and its period began. (`lock-server/src/core/machine/marks.rs`)
//! - **L36, new ops.** No member receives an op that it does not know, because members exchange no messages with an
//!   outdated one. A view begins by raising the state to level 10, and keeps its kind of tokens.
//!   (`lock-server/src/core/machine/level.rs`)
//! - **L37, quota.** An op that names a quota takes nothing that would bring its owner above it. No quota
//!   refuses a repetition or a release. (`lock-server/src/core/machine/owners.rs`)
//! - **L38, eviction.** A session that an operator ends gets no renewal, and keeps its locks and permits until
//!   it expires, unless the operator skips the wait. (`lock-server/src/core/machine/eviction.rs`)
//! - **L39, outcome.** A run goes on while its grant does. Its client can report one outcome in that time.
//!   (`lock-server/src/core/machine/runs.rs`)
//! - **L40, transfer.** Until its deadline or a forced release, a parked lock goes only to the first claim with its
//!   secret, and that grant has a new token. (`lock-server/src/core/machine/parking.rs`)
//! - **L41, term.** A reservation lasts for each term that its holder has asked for, unless its identity frees it by
//!   its id or an operator ends it. A repeated take keeps the id, and a waiting take does not renew a reservation that
//!   its holder has freed meanwhile. (`lock-server/src/core/machine/reservations/calls.rs`)
//! - **L42, promise of a reservation.** An operator ends or replaces a reservation only after its promises, unless the
//!   operator skips the wait. (`lock-server/src/core/machine/reservations/mod.rs`)
//! - **L43, borrowing.** A reserved lock goes only to its reservation and to the borrowers with that identity and
//!   holder, each time with a new token. (`lock-server/src/core/machine/reservations/borrowing.rs`)
//! - **L44, restored reservations.** A restore keeps the reservations of its source with new tokens. No take or
//!   extension succeeds during its wait, which covers the promises in that source.
//!   (`lock-server/src/core/machine/reservations/restore.rs`)
//! - **L45, question.** `is_in_use` returns true only if, at some moment during the call, one of the locks was reserved
//!   or an application held a conflicting guard under a live lease. So a try that begins after a release never fails
//!   because of that use. (`lock-server/src/core/primary/questions.rs`, `lock-client/src/core/cache/questions.rs`)
//!
//! # Limits
//!
//! - Enums only grow at the end, and both sides must speak the same [`wire::VERSION`].
//! - Some names on the wire use older terms. [`Query::Kept`] and `force_kept` concern retained
//!   locks. A `withheld_ms` is the time for which a lock is blocked.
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
