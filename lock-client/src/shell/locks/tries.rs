//! A try-acquire, or *try*: an acquire that gives up once its lock is known to be in use (L18).
//!
//! The try first asks the primary, which asks the holders (L45). After a "no", it joins the queue, which revokes a
//! cached lock, and asks again while it waits there. A timer ends the try if the holder does not answer.
//!
//! For a try that succeeds, the first question is only a delay, so a session whose tries keep succeeding skips it.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures::future::{Either, select};
use lock_protocol::LockSet;
use tokio::sync::RwLockReadGuard;

use crate::core::cache::CachedLock;
use crate::error::AcquireError;
use crate::shell::locks::acquire::{
    Acquire, LocalLocks, ROUND_TRIP_MAX, has_local_user, outage_reason, timeout_reason, was_in_use,
};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::maintenance::Locks;
use crate::shell::locks::pending_tries;
use crate::shell::locks::refusals::REFUSAL_PAUSE;
use crate::shell::shared::Shared;
use crate::shell::sync::until;

/// How long [`crate::LockClient::try_acquire`] waits in the queue if no holder reports that it is using the lock. This
/// is enough for another client to hand over a lock it has merely cached. One round trip to the server is added, to
/// allow for that client's release.
pub const TRY_WAIT: Duration = Duration::from_millis(100);
/// How long a try-acquire waits for the server's report, including any search for a new primary. The limit grows if the
/// cluster is slow; see [`Shared::timeout`].
const REPORT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long the first question may delay the acquire. Only the acquire can reveal a hung primary, and a silent holder
/// must not double the time that a try-acquire takes.
const FIRST_QUESTION_WAIT_MAX: Duration = Duration::from_millis(10);
/// The initial pause between a queued try-acquire's questions. It doubles after each "no".
const QUESTION_PAUSE: Duration = Duration::from_millis(1);

/// A session skips the first question after this many successful try-acquires in a row.
const SUCCESSES_TO_SKIP: u64 = 8;

impl Acquire<'_> {
    /// Returns `None` if the lock is in use.
    pub(crate) async fn attempt(self) -> Result<Option<LockGuard>, AcquireError> {
        if let Some(guard) = self.cached() {
            return Ok(Some(guard));
        }
        let guard = attempt(self.locks, &self.as_set(), self.wait()).await?;
        Ok(guard.inspect(LockGuard::fail_conflicting_tries))
    }

    /// Like [`Acquire::attempt`], but does not wait for a local user that holds the lock or gets it first.
    pub(crate) async fn attempt_fast(self) -> Result<Option<LockGuard>, AcquireError> {
        if let Some(guard) = self.cached() {
            return Ok(Some(guard));
        }
        let set = self.as_set();
        let guard = pending_tries::unless_won_locally(self.locks, &set, attempt(self.locks, &set, self.wait())).await?;
        Ok(guard.inspect(LockGuard::fail_conflicting_tries))
    }

    /// Waits in the queue until the lock has been in use for `holder_wait`, but does not wait for a local run of this
    /// job. The guard does not count as a win yet, because the job may already be done.
    pub(crate) async fn attempt_for_job(self, holder_wait: Duration) -> Result<Option<LockGuard>, AcquireError> {
        if let Some(guard) = self.cached() {
            return Ok(Some(guard));
        }
        let set = self.as_set();
        let acquire = async {
            wait_for_first_questions(&set).await;
            unless_in_use(self.locks, &set, self.wait(), pending(), holder_wait).await
        };
        pending_tries::unless_run_locally(self.locks, &set, acquire).await
    }

    /// Waits until the lock is reported as in use, and then asks once whether another session is really using it.
    pub(crate) async fn is_queued_behind_user(self) -> bool {
        let set = self.as_set();
        until_reported_in_use(self.locks, &set).await;
        is_used_elsewhere(&self.locks.shared, &set).await
    }
}

/// Runs an acquire of these locks as a try-acquire. Returns `None` if one of them is in use.
pub(super) async fn attempt<T>(
    locks: &Locks,
    locals: &LocalLocks,
    acquire: impl Future<Output = Result<T, AcquireError>>,
) -> Result<Option<T>, AcquireError> {
    let shared = &*locks.shared;
    let tried = async {
        let mut first = Box::pin(is_used_elsewhere(shared, locals));
        let first_answer = if !expects_success(locks)
            && let Some(_begun) = begin_first_question(locals)
        {
            shared.within(FIRST_QUESTION_WAIT_MAX, &mut first).await
        } else {
            wait_for_first_questions(locals).await;
            Some(false)
        };
        if first_answer == Some(true) {
            return Ok(None);
        }

        // A late answer to the first question still counts.
        let answer = Box::pin(async {
            if first_answer.is_some() || !first.await {
                until_used_elsewhere(locks, locals).await;
            }
        });
        unless_in_use(locks, locals, acquire, answer, TRY_WAIT).await
    };
    let outcome = shared.run_unless_forked(AcquireError::SessionLost, tried).await?;
    count_try(locks, outcome.is_some());
    if outcome.is_none() && must_pause(locks, locals) {
        shared.within(REFUSAL_PAUSE, shared.until_ended()).await;
    }
    Ok(outcome)
}

/// Records a refusal. A set counts as its first lock.
fn must_pause(locks: &Locks, locals: &LocalLocks) -> bool {
    let (first, _) = &locals[0];
    locks.refusals.lock().must_pause(first.name(), Instant::now())
}

/// Runs an acquire until `known_in_use` resolves, or until one of the locks has been in use for `holder_wait`.
async fn unless_in_use<T>(
    locks: &Locks,
    locals: &LocalLocks,
    acquire: impl Future<Output = Result<T, AcquireError>>,
    known_in_use: impl Future<Output = ()> + Unpin,
    holder_wait: Duration,
) -> Result<Option<T>, AcquireError> {
    let shared = &*locks.shared;
    let asked = Instant::now();
    let timer = pin!(stays_in_use(locks, locals, holder_wait));
    match select(pin!(acquire), select(known_in_use, timer)).await {
        Either::Left((acquired, _)) => acquired.map(Some),
        Either::Right((Either::Right((false, _)), _)) if !has_local_user(shared, locals) => {
            Err(AcquireError::Timeout { waited: asked.elapsed(), reason: timeout_reason(shared, false) })
        }
        Either::Right(_) => Ok(None),
    }
}

fn expects_success(locks: &Locks) -> bool {
    locks.successful_tries.load(Relaxed) >= SUCCESSES_TO_SKIP
}

/// Asks the first question for a try-acquire whose caller acquires the locks itself. After a "no", the try-acquire
/// counts as successful unless [`until_used_elsewhere`] resolves.
pub(crate) async fn ask_before_acquire(locks: &Locks, locals: &LocalLocks) -> bool {
    let question = locks.shared.within(FIRST_QUESTION_WAIT_MAX, is_used_elsewhere(&locks.shared, locals));
    let is_in_use = !expects_success(locks) && question.await == Some(true);
    count_try(locks, !is_in_use);
    is_in_use
}

fn count_try(locks: &Locks, has_succeeded: bool) {
    if has_succeeded {
        locks.successful_tries.fetch_add(1, Relaxed);
    } else {
        locks.successful_tries.store(0, Relaxed);
    }
}

/// Returns `None` if the client already holds or wants one of the locks, because a question would then save no request.
fn begin_first_question(locals: &LocalLocks) -> Option<Vec<RwLockReadGuard<'_, ()>>> {
    let mut questions = Vec::new();
    for (local, _) in locals {
        let question = local.first_questions.begin()?;
        if !local.inspect(CachedLock::is_unused_locally) {
            return None;
        }
        questions.push(question);
    }
    Some(questions)
}

pub(super) async fn wait_for_first_questions(locals: &LocalLocks) {
    for (local, _) in locals {
        local.first_questions.wait().await;
    }
}

/// Resolves when the primary reports that another session is using one of the locks. It asks only while their acquire
/// is waiting.
pub(crate) async fn until_used_elsewhere(locks: &Locks, locals: &LocalLocks) {
    let mut pause = QUESTION_PAUSE;
    loop {
        until_reported_in_use(locks, locals).await;
        if is_used_elsewhere(&locks.shared, locals).await {
            count_try(locks, false);
            return;
        }
        locks.shared.sleep(pause).await;
        pause = TRY_WAIT.min(2 * pause);
    }
}

async fn is_used_elsewhere(shared: &Shared, locals: &LocalLocks) -> bool {
    // The connection can outlive the session, whose acquire has to report the end.
    if shared.ending_error().is_some() {
        return false;
    }
    let set = LockSet::new(locals.iter().map(|(local, mode)| (local.name().clone(), *mode)));
    shared.calls.is_in_use(shared.session_id(), set.expect("one lock, or the locks of a set")).await
}

/// Returns true once one of the locks has been in use for `holder_wait`, or false if that is still unknown after
/// [`REPORT_WAIT_MAX`].
async fn stays_in_use(locks: &Locks, locals: &LocalLocks, holder_wait: Duration) -> bool {
    let shared = &*locks.shared;
    let deadline = Instant::now() + shared.timeout(REPORT_WAIT_MAX);
    let time_left = || deadline.saturating_duration_since(Instant::now());
    while !time_left().is_zero() {
        let asked = Instant::now();
        if !is_reported_in_use(locks, locals, time_left()).await {
            return false;
        }
        let had_primary = outage_reason(shared).is_none();
        let round_trip_max = shared.timeout(ROUND_TRIP_MAX);
        shared.sleep(holder_wait + asked.elapsed().min(round_trip_max)).await;
        // The user may have finished in the meantime, so that the lock depends on another answer.
        if !is_reported_in_use(locks, locals, time_left().max(round_trip_max)).await {
            return false;
        }

        // Without a primary, no grant could have arrived during the wait, so wait again.
        let was_reachable = had_primary && outage_reason(shared).is_none();
        if was_reachable || has_local_user(shared, locals) {
            return true;
        }
    }
    false
}

async fn is_reported_in_use(locks: &Locks, locals: &LocalLocks, limit: Duration) -> bool {
    locks.shared.within(limit, until_reported_in_use(locks, locals)).await.is_some()
}

/// Waits until one of the locks is known to be in use or to have earlier waiters.
async fn until_reported_in_use(locks: &Locks, locals: &LocalLocks) {
    let since_ns = locks.shared.lease.clock.boot_ns();
    until(&locks.context.stepped, || was_in_use(locals, since_ns)).await;
}
