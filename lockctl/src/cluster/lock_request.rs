//! Acquires the locks or the permit that a command line asks for, and holds them together.
//!
//! Multiple locks are acquired in one step (`acquire_all`). If a client held the first while waiting for the second,
//! two clients could deadlock.
//!
//! A request only fails with "in use" if the cluster says so. Past its time limit, it keeps waiting until the cluster
//! responds or is known to be down. Otherwise, a free lock would be reported as busy on a slow link.
//!
//! A request waits through an outage for as long as [`LockRequest::outage_limit`] allows. It only returns its grants
//! under a fresh lease, so that a command never starts with a lease that is about to expire.

use std::time::{Duration, Instant, SystemTime};

use futures::future::{FutureExt, select_all};
use lock_client::reservation::ReservationCall;
use lock_client::{
    AcquireError, CacheMode, ClaimError, Hold, LockClient, LockGuard, LockName, LockValue, Mode, OutageLimit, Permit,
    PermitError, PermitSize, PublishError, QueryError, TRANSFER_MAX, Ticket, Wait, across_sessions,
};

use crate::cluster::change::Change;
use crate::cluster::first_free::try_any;
use crate::cluster::held_locks::HeldLocks;
use crate::cluster::nesting;
use crate::cluster::session::{NotAcquired, Sessions};
use crate::cluster::waiting::WaitProgress;
use crate::options::arguments::Common;
use crate::options::locking::LockOptions;
use crate::output::failure::{Failure, exit};

/// The locks that a command line asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockRequest<'a> {
    /// In command-line order. Never empty.
    pub(crate) names: &'a [LockName],
    /// Whether any one of the locks is enough.
    pub(crate) takes_any: bool,
    pub(crate) mode: Mode,
    /// If set, there is a single name, which refers to a semaphore.
    pub(crate) permit: Option<PermitSize>,
    pub(crate) lease: Duration,
    pub(crate) outage_grace: Duration,
    pub(crate) limit: Wait,
    /// The end of the job's period. Waiting for a primary beyond this could prevent the next period's run.
    pub(crate) period_end: Option<SystemTime>,
    /// Published with each lock.
    pub(crate) value: Option<&'a LockValue>,
    /// If set, the single lock is borrowed from this holder's reservation.
    pub(crate) holder: Option<&'a str>,
    /// If set, the single lock is claimed with this ticket.
    pub(crate) ticket: Option<&'a Ticket>,
    /// Whether a spent ticket is an error. If not, the request falls back to waiting for the lock.
    pub(crate) must_claim: bool,
    /// If set, no message is printed for a lock that is in use. The wait is only shown on a terminal.
    pub(crate) is_quiet: bool,
}

impl<'a> LockRequest<'a> {
    pub(crate) fn new(names: &'a [LockName], how: &'a LockOptions) -> Result<Self, Failure> {
        let permit = how.permit().map_err(Failure::usage)?;
        if permit.is_some() && names.len() > 1 {
            return Err(Failure::usage(
                "--limit requires a single name, because a permit cannot be acquired together with other locks",
            ));
        }
        if how.holder.is_some() && names.len() > 1 {
            return Err(Failure::usage(
                "--as requires a single lock name; to use several reserved locks, nest one 'lockctl run' inside \
                 another",
            ));
        }
        Ok(LockRequest {
            names,
            takes_any: false,
            permit,
            mode: if how.shared { Mode::Shared } else { Mode::Exclusive },
            lease: how.lease,
            outage_grace: Duration::ZERO,
            limit: if how.try_only { Wait::Try } else { Wait::of(how.wait) },
            period_end: None,
            value: how.value.as_ref(),
            holder: how.holder.as_deref(),
            ticket: None,
            must_claim: false,
            is_quiet: false,
        })
    }

    /// How long a request that began at `started` waits for a primary (C6).
    fn outage_limit(&self, started: Instant) -> OutageLimit {
        let limit = match self.limit {
            _ if self.must_claim => OutageLimit::total(started, self.outage_grace.max(TRANSFER_MAX)),
            Wait::Unlimited if self.ticket.is_some() => OutageLimit::each(self.outage_grace.max(TRANSFER_MAX)),
            Wait::Unlimited => OutageLimit::each(self.outage_grace),
            Wait::AtMost(limit) => OutageLimit::total(started, limit),
            Wait::Try => OutageLimit::total(started, self.outage_grace),
        };
        self.period_end.map_or(limit, |end| limit.until(end))
    }
}

/// Acquires all locks or none. If `interrupted` resolves first, stops waiting and returns its failure.
pub(crate) async fn acquire(
    request: &LockRequest<'_>,
    common: &Common,
    interrupted: impl AsyncFnMut() -> Failure,
) -> Result<HeldLocks, Failure> {
    let attempt =
        async |client: &LockClient, waiting: &WaitProgress<'_>| acquire_holds(client, request, common, waiting).await;
    let (client, (holds, is_claimed), waited) = in_session(request, common, interrupted, attempt).await?;
    let has_outage_grace = !request.outage_grace.is_zero();
    let held = HeldLocks { client, holds, has_outage_grace, is_claimed, waited };
    let names: Vec<_> = request.names.iter().map(LockName::as_str).collect();
    tracing::debug!(?names, tokens = ?held.tokens(), ?waited, "acquired");
    Ok(held)
}

/// One attempt of [`acquire`]. Also returns whether the lock was claimed with a ticket.
pub(super) async fn acquire_holds(
    client: &LockClient,
    request: &LockRequest<'_>,
    common: &Common,
    waiting: &WaitProgress<'_>,
) -> Result<(Vec<Hold>, bool), NotAcquired> {
    // If an outer run holds the lock, the ticket is spent.
    let status = if request.must_claim { exit::LOST } else { exit::NOT_ACQUIRED };
    let never = |reason| NotAcquired::Failed(Failure::new(status, reason));
    nesting::enter(client, request, common).await.map_err(never)?;
    match (request.permit, request.names) {
        (Some(size), [name]) => {
            let mut permit = acquire_permit(client, name, size, request.limit, waiting).await?;
            permit.set_outage_grace(request.outage_grace);
            let is_fresh = wait_for_fresh_lease(client, permit.lost()).await;
            if is_fresh { Ok((vec![Hold::Permit(Box::new(permit))], false)) } else { Err(NotAcquired::GrantLost) }
        }
        _ => {
            let (guards, is_claimed) = acquire_locks(client, request, waiting).await?;
            Ok((guards.into_iter().map(Hold::Lock).collect(), is_claimed))
        }
    }
}

/// Makes the attempt in a new session, and retries whenever the session is lost. Returns the session, the result and
/// the time taken.
pub(super) async fn in_session<T>(
    request: &LockRequest<'_>,
    common: &Common,
    mut interrupted: impl AsyncFnMut() -> Failure,
    attempt: impl AsyncFn(&LockClient, &WaitProgress<'_>) -> Result<T, NotAcquired>,
) -> Result<(LockClient, T, Duration), Failure> {
    let waiting = &WaitProgress::new(request);
    let attempt = &attempt;
    let sessions = Sessions::new(common, request.lease, |cause: &str| waiting.show_outage(cause));
    let attempt = |client: LockClient| async move {
        let acquired = attempt(&client, waiting).await;
        waiting.clear();
        Ok((client, acquired?, waiting.elapsed()))
    };
    let result = tokio::select! {
        result = across_sessions(&sessions, request.outage_limit(waiting.since), attempt) => result,
        failure = interrupted() => Err(failure),
    };
    waiting.clear();
    if result.is_err() {
        sessions.close().await;
    }
    result
}

async fn acquire_permit(
    client: &LockClient,
    name: &LockName,
    size: PermitSize,
    limit: Wait,
    waiting: &WaitProgress<'_>,
) -> Result<Permit, NotAcquired> {
    let semaphore = client.semaphore(name.as_str(), size.limit())?.with_weight(size.weight())?;
    if limit == Wait::Try {
        return match semaphore.try_acquire().await {
            Ok(Some(permit)) => Ok(permit),
            Ok(None) => Err(waiting.in_use(client).await),
            Err(PermitError::Acquire(AcquireError::Timeout { reason, .. })) => Err(waiting.unanswered_error(reason)),
            Err(error) => Err(error.into()),
        };
    }
    tokio::select! {
        permit = semaphore.acquire() => Ok(permit?),
        failure = waiting.report_until(client, limit) => Err(failure),
    }
}

/// Acquires the request's locks, publishes its value, and waits for a fresh lease. Also returns whether they were
/// claimed with a ticket, which is how a lock is obtained after its previous holder has transferred it.
async fn acquire_locks(
    client: &LockClient,
    request: &LockRequest<'_>,
    waiting: &WaitProgress<'_>,
) -> Result<(Vec<LockGuard>, bool), NotAcquired> {
    borrow(client, request).await?;
    let (mut guards, is_claimed) = match request.ticket {
        Some(ticket) if request.must_claim => {
            // A claim only waits for the cluster, never for a holder. Its timeout is at least one lease, even if the
            // request has used up its time for waiting for a primary.
            let limit = request.outage_limit(waiting.since).left().max(client.lease());
            (vec![map_claim_result(ticket, client.claim_timeout(ticket, limit).await)?], true)
        }
        // The transfer may not have reached the cluster yet, so the claim is retried. The ticket may also be spent, so
        // an ordinary acquire runs concurrently (C13 in docs/clients/contract.md).
        Some(ticket) => tokio::select! {
            biased;
            guard = client.keep_claiming(ticket) => (vec![map_claim_result(ticket, guard)?], true),
            guards = acquire_in(client, request, waiting) => (guards?, false),
        },
        None => (acquire_in(client, request, waiting).await?, false),
    };

    // If the lease runs out during an outage, a guard waits up to `outage_grace` for a renewal before it counts as
    // lost.
    for guard in &mut guards {
        guard.set_outage_grace(request.outage_grace);
    }
    if let Some(value) = request.value {
        for guard in &guards {
            publish(guard, value).await?;
        }
    }

    let any_lost = select_all(guards.iter().map(|guard| guard.lost().boxed())).map(drop);
    if wait_for_fresh_lease(client, any_lost).await {
        return Ok((guards, is_claimed));
    }
    // The claim has spent the ticket, so another attempt cannot succeed.
    if request.must_claim {
        let failure = Failure::new(exit::LOST, "the lock was claimed, but lost before the command started");
        return Err(NotAcquired::Failed(failure));
    }
    Err(NotAcquired::GrantLost)
}

/// Lets the next acquire borrow the lock from a reservation, which keeps it for a named holder without a process.
pub(super) async fn borrow(client: &LockClient, request: &LockRequest<'_>) -> Result<(), NotAcquired> {
    if let Some(holder) = request.holder {
        let borrow = ReservationCall::Borrow { session: client.session(), holder: holder.to_owned() };
        client.operator().reservation_call(borrow).await?;
    }
    Ok(())
}

/// Waits until most of the lease remains. Returns false if the grant is `lost` first.
pub(super) async fn wait_for_fresh_lease(client: &LockClient, lost: impl Future<Output = ()>) -> bool {
    tokio::select! {
        biased;
        () = lost => false,
        () = client.until_lease_is_fresh() => true,
    }
}

async fn publish(guard: &LockGuard, value: &LockValue) -> Result<(), NotAcquired> {
    loop {
        match guard.publish(value.as_str()).await {
            Err(PublishError::Query(QueryError::NoPrimary { .. })) if !guard.is_lost() => {}
            Err(error) if !guard.is_lost() => return Err(NotAcquired::Failed(error.into())),
            // The caller's next step handles a lost guard.
            _ => return Ok(()),
        }
    }
}

/// Acquires the locks without a ticket, within the request's time limit. `waiting` times the wait and shows it to the
/// user. Once the limit has passed, its `report_until` returns the failure: either the locks are in use, or no primary
/// responds.
async fn acquire_in(
    client: &LockClient,
    request: &LockRequest<'_>,
    waiting: &WaitProgress<'_>,
) -> Result<Vec<LockGuard>, NotAcquired> {
    // Two kinds of request start with try-acquires: `--try` for one lock, and a request for any of several locks. If
    // the latter joined all queues at once, it would be granted every free lock, and briefly keep it from others.
    // `--try` for all of several locks joins the queues below, with a time limit of zero.
    let is_try = request.limit == Wait::Try;
    let tries_first = if request.names.len() == 1 { is_try } else { request.takes_any };
    if tries_first {
        // The locks are tried one by one, stopping at the time limit. This cannot miss a free lock, because the request
        // then joins all queues below, even if it is past its limit.
        let is_overdue = || matches!(request.limit, Wait::AtMost(limit) if waiting.elapsed() >= limit);
        // Only `--try` also tries the locks that have a holder. Such an attempt can join the lock's queue and leave it
        // again. A request that went on to wait would briefly be in no queue, so `lockctl unreserve` could miss it when
        // looking for waiting requests.
        let tries_held = is_try;
        match try_any(client, request.names, request.mode, tries_held, is_overdue).await {
            Ok(Some(guard)) => return Ok(vec![guard]),
            Err(AcquireError::Timeout { reason, .. }) if is_try => {
                return Err(waiting.unanswered_error(reason));
            }
            // A timeout means an outage. A request that may wait does so in the queues.
            Ok(None) | Err(AcquireError::Timeout { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        if is_try {
            return Err(waiting.in_use(client).await);
        }
    }
    let locks: Vec<_> = request.names.iter().map(|name| (name.as_str(), request.mode)).collect();
    tokio::select! {
        guards = acquire_all(client, request) => Ok(guards?),
        () = client.until_used_elsewhere(&locks), if is_try => Err(waiting.in_use(client).await),
        failure = waiting.report_until(client, request.limit) => Err(failure),
    }
}

/// A claim never waits for another holder, so a timeout means an outage.
fn map_claim_result(ticket: &Ticket, result: Result<LockGuard, ClaimError>) -> Result<LockGuard, NotAcquired> {
    result.map_err(|error| {
        let status = match error {
            ClaimError::Acquire(AcquireError::Timeout { .. }) => {
                return NotAcquired::Failed(Change::of_lock("claim", ticket.name()).unanswered(error));
            }
            ClaimError::Acquire(error) => return error.into(),
            ClaimError::Spent => exit::LOST,
            _ => exit::USAGE,
        };
        NotAcquired::Failed(Failure::new(status, format!("lock '{}' was not claimed: {error}", ticket.name())))
    })
}

async fn acquire_all(client: &LockClient, request: &LockRequest<'_>) -> Result<Vec<LockGuard>, AcquireError> {
    if request.takes_any && request.names.len() > 1 {
        // Dropping the other acquires removes them from their queues. A grant that has already arrived must not stay
        // cached, or make another client's try-acquire fail.
        let client = client.with_cache_mode(CacheMode::Never);
        let _unused: Vec<_> = request.names.iter().map(|name| client.mark_unused(name.as_str())).collect();
        let each = request.names.iter().map(|name| client.acquire(name.as_str(), request.mode).boxed_local());
        return Ok(vec![select_all(each).await.0?]);
    }
    let locks: Vec<_> = request.names.iter().map(|name| (name, request.mode)).collect();
    let mut guards = client.acquire_with(&locks, Wait::Unlimited).await?;
    guards.sort_by_key(|guard| request.names.iter().position(|name| name == guard.name()));
    Ok(guards)
}
