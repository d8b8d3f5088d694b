//! Acquiring locks and permits, across as many sessions as it takes.
//!
//! A new critical section waits for the client's stale sections of the same lock to end (C11). That would deadlock for
//! an acquire inside a stale section, so such an acquire *passes* the section instead. See [`Purpose`].

use std::pin::{Pin, pin};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use lock_client::library::{after_losses, end_grant};
use lock_client::{
    ClaimError, FencingToken, Hold, LockClient, LockGuard, LockName, Mode, Permit, PermitError, PermitSize,
    SemaphoreEntry, Ticket, WatchedLock,
};

use super::request::{check_max_hold, permit_error, wait_error};
use super::session::Session;
use super::{Awaited, Error, ErrorKind, Held, Loss, Purpose, Request, Sessions, Wait, WaitLimits};
use crate::listener::Kind;

/// How long a claim with a timeout of 0 waits for its answer.
const CLAIM_TRY_MAX: Duration = Duration::from_secs(5);

impl Sessions {
    /// Acquires a single lock if it is cached and free, with no outage grace period. Never waits.
    pub fn acquire_cached(&self, request: &Request, purpose: Purpose) -> Option<Held> {
        let ([(name, mode)], None) = (request.locks.as_slice(), request.max_hold) else { return None };
        let guard = self.with_open(|session| {
            session.client_for_cache_option(request.cache).acquire_if_cached(name.as_str(), *mode)
        })?;
        let held = Held::new(Hold::Lock(guard), Duration::ZERO, Arc::clone(&self.sections));

        // A stale critical section may be in the way, and only `acquire` can wait for it (C11).
        let may_begin = purpose == Purpose::Guard || held.keep_for_section(|section| self.is_clear(name, section));
        if !may_begin {
            return None;
        }
        self.observe_cached(&held);
        Some(held)
    }

    /// Ends a grant whose token the application reads after its acquisition has ended. Returns false if another
    /// acquisition is using the grant.
    pub fn end_grant(&self, name: &str, token: u64) -> bool {
        self.current().is_none_or(|session| end_grant(&session.client, name, FencingToken(token)))
    }

    /// Acquires the locks in name order. If the session is lost in the meantime, the wait continues in a new session.
    /// Dropping the future leaves the queue. With a ticket, a claim runs concurrently with the wait.
    ///
    /// # Errors
    /// Fails with the kind `Timeout` if the wait times out. A try-acquire fails with that kind only if a lock is in
    /// use.
    pub async fn acquire(
        &self,
        request: &Request,
        ticket: Option<&Ticket>,
        purpose: Purpose,
        mut limits: WaitLimits,
    ) -> Result<Vec<Held>, Error> {
        check_max_hold(request.max_hold).map_err(|error| request.with_lock_names(error))?;
        if let Some(ticket) = ticket {
            request.check_ticket(ticket)?;
            limits = limits.with_ticket();
        }

        // Warn about a stale critical section at most once across all attempts.
        let warning = Once::new();
        let attempt = |session: Arc<Session>| async {
            let lease = session.client.lease();
            let acquire = pin!(self.acquire_in_session(session, request, ticket, purpose, &limits, &warning));
            self.unless_stuck(&request.locks, purpose, limits.wait, lease, acquire).await
        };
        let call = pin!(self.call_within(limits, attempt));
        self.observe(&request.locks, Kind::Lock, call, Vec::as_slice)
            .await
            .map_err(|error| request.with_lock_names(error))
    }

    /// The part of [`Sessions::acquire`] that runs in one session. It retries until it gets a usable grant. All
    /// sessions of one call share `warning`, so that the call reports a stale critical section in its way only once.
    async fn acquire_in_session(
        &self,
        session: Arc<Session>,
        request: &Request,
        ticket: Option<&Ticket>,
        purpose: Purpose,
        limits: &WaitLimits,
        warning: &Once,
    ) -> Result<Vec<Held>, Error> {
        let WaitLimits { wait, started, grace, .. } = *limits;
        loop {
            let client = session.client_for_cache_option(request.cache);
            // With a ticket, a claim runs concurrently with the ordinary acquire. If the claim succeeds first, the
            // acquire is dropped at the end of this scope, and so leaves the queue.
            let (guards, is_claimed) = {
                // These futures send no request until they are awaited.
                let acquire = pin!(acquire_locks(client, &request.locks, wait, started));
                let acquire = pin!(claim_or(client, ticket, acquire));
                if !purpose.bypasses_stale_sections() {
                    self.wait_for_stale_sections(&request.locks, wait, started, warning).await?;

                    // Another of this client's critical sections can become stale during the wait and delay this
                    // acquire. `after_losses` adds no wait of its own. It calls the closure once the lease has run out,
                    // and again whenever the lease changes.
                    let warn_of_stale_section = || {
                        self.warn_on_stale_conflict(&request.locks, warning);
                    };
                    after_losses(&session.client, warn_of_stale_section, acquire).await?
                } else {
                    // A nested critical section or a manual guard may be inside a stale critical section. The session
                    // normally keeps the lock for that section, so a plain acquire could wait forever.
                    // `bypass_stale_sections` lifts that rule for the duration of the acquire.
                    self.bypass_stale_sections(&session, &request.locks, acquire).await?
                }
            };

            let mut acquisitions = Vec::with_capacity(guards.len());
            for guard in guards {
                let held = self.new_held(Hold::Lock(guard), &session, request.max_hold, grace)?;
                acquisitions.push(held.with_claimed(is_claimed));
            }

            let may_begin = self.admit_acquisitions(&acquisitions, request, purpose);
            if may_begin && !acquisitions.iter().any(has_missed_grace) {
                return Ok(acquisitions);
            }
            // Dropping `acquisitions` frees the locks. The application has not seen them, so the acquire can start
            // over.
        }
    }

    /// Registers new acquisitions as a running critical section, unless they are manual guards. Returns false if the
    /// section must not begin, because it has already lost a lock, or must wait for another stale critical section
    /// (C11).
    fn admit_acquisitions(&self, acquisitions: &[Held], request: &Request, purpose: Purpose) -> bool {
        if purpose == Purpose::Guard {
            return true;
        }
        for held in acquisitions {
            let is_kept = held.keep_for_section(|section| !section.is_lost());
            if !is_kept {
                return false;
            }
        }

        // Another critical section may have lost one of the locks since the check that preceded the request.
        purpose.bypasses_stale_sections() || self.find_stale_conflict(&request.locks).is_none()
    }

    /// Like [`Sessions::acquire`], for a manual guard on a single lock. The result is not a [`Held`], so it has no
    /// maximum hold time or grace period, and the client must not have a listener.
    pub(crate) async fn acquire_plain(
        &self,
        name: &str,
        mode: Mode,
        cache: Option<bool>,
        wait: Wait,
    ) -> Result<LockGuard, Error> {
        let locks = &[(LockName::new(name).map_err(Error::invalid)?, mode)];
        let limits = WaitLimits::new(wait, Duration::ZERO);
        let attempt = |session: Arc<Session>| async move {
            let acquire =
                pin!(self::acquire_locks(session.client_for_cache_option(cache), locks, wait, limits.started));
            Ok(self.bypass_stale_sections(&session, locks, acquire).await?.remove(0))
        };
        let call = pin!(self.call_within(limits, attempt));
        let guard = self.observe(locks, Kind::Lock, call, |_| &[]).await;
        let guard = self.with_holder(guard, Awaited::Locks(locks), wait).await;
        guard.inspect(|_| self.long_waits.lock().forget(locks)).map_err(|error| error.with_name_prefix(&locks[0].0))
    }

    /// Claims a parked lock. If the session is lost in the meantime, the claim is retried in a new session.
    ///
    /// # Errors
    /// See [`lock_client::ClaimError`].
    pub async fn claim(
        &self,
        ticket: &Ticket,
        cache: Option<bool>,
        max_hold: Option<Duration>,
        purpose: Purpose,
        limits: WaitLimits,
    ) -> Result<Held, Error> {
        check_max_hold(max_hold).map_err(|error| error.with_name_prefix(ticket.name()))?;
        let call = pin!(self.claim_unobserved(ticket, cache, max_hold, purpose, limits));
        self.observe(&[(ticket.name().clone(), Mode::Exclusive)], Kind::Lock, call, std::slice::from_ref).await
    }

    /// [`Sessions::claim`] without reporting to the listener.
    async fn claim_unobserved(
        &self,
        ticket: &Ticket,
        cache: Option<bool>,
        max_hold: Option<Duration>,
        purpose: Purpose,
        limits: WaitLimits,
    ) -> Result<Held, Error> {
        let WaitLimits { wait, started, grace, .. } = limits;
        let request = &Request { locks: vec![(ticket.name().clone(), Mode::Exclusive)], cache, max_hold };
        let warning = &Once::new();
        let attempt = |session: Arc<Session>| async move {
            if !purpose.bypasses_stale_sections() {
                let admitted = pin!(self.wait_for_stale_sections(&request.locks, wait, started, warning));
                self.unless_stuck(&request.locks, purpose, wait, session.client.lease(), admitted).await?;
            }
            let guard = claim_within(session.client_for_cache_option(cache), ticket, &limits).await?;
            Ok(self.new_held(Hold::Lock(guard), &session, max_hold, grace)?.with_claimed(true))
        };
        let held =
            self.call_within(limits.with_ticket(), attempt).await.map_err(|error| request.with_lock_names(error))?;
        if purpose == Purpose::Guard {
            return Ok(held);
        }

        // Unlike an acquire, a claim cannot start over if it has already lost the lock, because a ticket works only
        // once.
        let may_begin = held.keep_for_section(|section| !section.is_lost());
        if may_begin { Ok(held) } else { Err(held.loss()) }
    }

    /// Frees a parked lock. Returns false if the ticket is spent.
    ///
    /// # Errors
    /// Fails in the same cases as a claim with a timeout of 0.
    pub async fn cancel_ticket(&self, ticket: &Ticket) -> Result<bool, Error> {
        let limits = WaitLimits::new(Wait::Try, Duration::ZERO);
        let held = match self.claim_unobserved(ticket, Some(false), None, Purpose::Guard, limits).await {
            Err(error) if error.is_spent() => return Ok(false),
            held => held?,
        };
        // If the lock was lost, that has freed it too.
        held.release().ok();
        held.sent().await;
        Ok(true)
    }

    /// Acquires a permit, in the same way as [`Sessions::acquire`] acquires a lock.
    ///
    /// # Errors
    /// See [`Sessions::acquire`].
    pub async fn acquire_permit(
        &self,
        name: &LockName,
        size: PermitSize,
        max_hold: Option<Duration>,
        limits: WaitLimits,
    ) -> Result<Held, Error> {
        check_max_hold(max_hold).map_err(|error| error.with_name_prefix(name))?;
        let WaitLimits { wait, started, grace, .. } = limits;
        let attempt = |session: Arc<Session>| async move {
            loop {
                let permit = permit(&session.client, name, size, wait, started).await;
                let permit = permit.map_err(|error| permit_error(wait, error))?;
                let permit = permit.ok_or_else(|| Error::new(ErrorKind::Timeout, "no permit is free"))?;
                let held = self.new_held(Hold::Permit(Box::new(permit)), &session, max_hold, grace)?;
                if !has_missed_grace(&held) {
                    return Ok(held);
                }
            }
        };
        let call = pin!(self.call_within(limits, attempt));
        let names = [(name.clone(), Mode::Shared)];
        self.observe(&names, Kind::Permit, call, std::slice::from_ref)
            .await
            .map_err(|error| error.with_name_prefix(name))
    }

    /// Returns the holders and waiters of a lock, with their values.
    ///
    /// # Errors
    /// Fails if no primary responds, or if the access rules deny the query.
    pub async fn inspect(&self, name: &LockName) -> Result<WatchedLock, Error> {
        // A name sorts before all longer names that begin with it.
        let read =
            |session: Arc<Session>| async move { Ok(session.client.values_page(name.as_str(), None, 1).await?.0) };
        let first = self.call(read).await?.pop().filter(|lock| lock.name == *name);
        Ok(first.unwrap_or_else(|| WatchedLock::free(name.clone())))
    }

    /// Returns the holders and waiters of a semaphore.
    ///
    /// # Errors
    /// See [`Sessions::inspect`].
    pub async fn inspect_semaphore(&self, name: &LockName) -> Result<SemaphoreEntry, Error> {
        self.call(|session: Arc<Session>| async move { Ok(session.client.inspect_semaphore(name).await?) }).await
    }

    /// Creates the acquisition for a grant, and starts the timer for its maximum hold time.
    pub(super) fn new_held(
        &self,
        guard: Hold,
        session: &Session,
        max_hold: Option<Duration>,
        grace: Duration,
    ) -> Result<Held, Error> {
        let mut held = Held::new(guard, grace, Arc::clone(&self.sections));
        if let Some(max_hold) = max_hold {
            held.set_max_hold(max_hold, session.client.lease(), self.timer()?);
        }
        Ok(held)
    }
}

/// Whether the lease ran out after the grant but before the acquisition got its grace period. If so, the caller
/// acquires again.
fn has_missed_grace(held: &Held) -> bool {
    held.has_grace() && held.is_lost() && held.loss().loss() == Some(Loss::LeaseEnded)
}

/// Claims a parked lock in one session, within the time that the call has left.
async fn claim_within(client: &LockClient, ticket: &Ticket, limits: &WaitLimits) -> Result<LockGuard, Error> {
    let WaitLimits { wait, started, grace, .. } = *limits;
    let claimed = match wait {
        Wait::Unlimited => client.claim(ticket).await,
        Wait::AtMost(limit) => client.claim_timeout(ticket, limit.saturating_sub(started.elapsed())).await,
        // Even a try-acquire needs an answer from the cluster. An outage grace period extends the wait for it.
        Wait::Try => client.claim_timeout(ticket, CLAIM_TRY_MAX.max(grace.saturating_sub(started.elapsed()))).await,
    };
    match claimed {
        Ok(guard) => Ok(guard),
        Err(ClaimError::Acquire(error)) => Err(wait_error(wait, error)),
        Err(error) => Err(error.into()),
    }
}

/// Runs `acquire`, concurrently with a claim if there is a ticket. Returns the guards from whichever finishes first,
/// and whether that was the claim. Only `acquire` limits the wait.
async fn claim_or(
    client: &LockClient,
    ticket: Option<&Ticket>,
    acquire: Pin<&mut impl Future<Output = Result<Vec<LockGuard>, Error>>>,
) -> Result<(Vec<LockGuard>, bool), Error> {
    let Some(ticket) = ticket else { return Ok((acquire.await?, false)) };
    tokio::select! {
        biased;
        // Boxing keeps the future small for an acquire without a ticket.
        claimed = Box::pin(client.keep_claiming(ticket)) => Ok((vec![claimed?], true)),
        guards = acquire => Ok((guards?, false)),
    }
}

/// Acquires one lock or a set. A timeout is measured from `started`.
async fn acquire_locks(
    client: &LockClient,
    locks: &[(LockName, Mode)],
    wait: Wait,
    started: Instant,
) -> Result<Vec<LockGuard>, Error> {
    client.acquire_with(locks, wait.since(started)).await.map_err(|error| wait_error(wait, error))
}

async fn permit(
    client: &LockClient,
    name: &LockName,
    size: PermitSize,
    wait: Wait,
    started: Instant,
) -> Result<Option<Permit>, PermitError> {
    let semaphore = client.semaphore(name.as_str(), size.limit())?.with_weight(size.weight())?;
    match wait.since(started) {
        Wait::Try => semaphore.try_acquire().await,
        Wait::Unlimited => semaphore.acquire().await.map(Some),
        Wait::AtMost(limit) => semaphore.acquire_timeout(limit).await.map(Some),
    }
}
