//! How an HTTP request waits for locks, and how it responds if they are not granted in time.

use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use lock_client::{JOB_WAIT, LockClient, Mode, QueryError, wait_before_run};
use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};
use wire::readable;

use super::{Service, TICK};
use crate::cluster::CallerGuard;
use crate::listed::{ListedLock, ListedPermit, NamedHolder};
use crate::requests::Acquire;
use crate::sessions::{GrantKind, HeldLock, Item, Refusal, RequestResult, Sent, SessionKey, WaitId, Wanted};

/// How long even a request without `wait` waits, unless a holder says that it is using the lock. This is enough for
/// another client to release a lock that it has merely cached.
pub(crate) const TRY_WAIT: Duration = Duration::from_millis(250);
/// Maximum additional time for the cluster to grant the locks or report them as in use.
pub(super) const REPORT_WAIT: Duration = Duration::from_secs(5);
/// If we have waited longer than this for a report, the previous one no longer counts.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Number of waiters at which the cluster truncates a lock's list.
const WAITERS_LISTED_MAX: usize = 1000;

/// The result of a request for locks.
#[derive(Debug)]
pub(crate) enum AcquireResult {
    Held(Vec<HeldLock>),
    InUse(Holders),
}

/// The current holders of what a request wants.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum Holders {
    OfLocks(Vec<NamedHolder>),
    OfPermits(Vec<ListedPermit>),
}

/// What is known about a request that has not been granted yet.
struct Report {
    answer: Result<Holders, Refusal>,
    /// False if the grant may be on its way.
    is_final: bool,
}

impl Service {
    /// Acquires locks for a session, or reports their holders. `sent` is the position of this request among those of
    /// its session, which can arrive out of order.
    ///
    /// A background task does the acquiring, and this request waits for it. Once the wait has timed out, the request
    /// asks the cluster for the holders every [`TICK`], until there is a grant or a final report, or [`REPORT_WAIT`]
    /// has passed.
    pub(crate) async fn acquire(
        &self,
        key: SessionKey,
        sent: Sent,
        request: &Acquire,
    ) -> Result<AcquireResult, Refusal> {
        if let Some(holders) = self.holders_that_fail_try(key, sent, request).await? {
            return Ok(AcquireResult::InUse(holders));
        }

        let mut caller = WaitingCaller { service: self, request, id: None, caller_guard: None };
        let mut next_report = Instant::now() + time_until_period(request) + request.wait.unwrap_or(TRY_WAIT);
        let end = next_report + job_wait(request) + REPORT_WAIT;
        let mut report = Report { answer: Err(unanswered()), is_final: false };
        let mut has_reported = false;
        loop {
            let id = match self
                .decide(|sessions, now| sessions.request_locks(now, key, sent, &request.wanted, caller.id))?
            {
                RequestResult::Held(locks) => return Ok(AcquireResult::Held(locks)),
                RequestResult::Waits(id) => id,
            };
            caller.id = Some(id);
            // `request_locks` has just found no grant, so the latest report is the answer.
            if report.is_final || Instant::now() >= end {
                return report.answer.map(AcquireResult::InUse);
            }

            let task = self.acquiring.lock().get(&id).map(|task| (task.finished.subscribe(), task.callers.enter()));
            let (mut task_end, present) = task.ok_or(Refusal::Gone)?;
            caller.caller_guard = Some(present);
            let ask_cluster = async {
                tokio::select! {
                    () = tokio::time::sleep_until(next_report) => {}
                    () = self.until_try_has_failed(key, request), if !has_reported => {}
                }
                timeout_at(end, self.report(key, &request.wanted)).await
            };
            tokio::select! {
                // Nothing is ever sent on this channel. It closes when the task has a result or is cancelled.
                _ = task_end.changed() => {}
                answer = ask_cluster => {
                    has_reported = true;
                    report = match answer {
                        Ok(report) => report,
                        // The cluster was silent from `next_report` to `end`. That is an outage, which must not be
                        // reported as "in use" (C6 in docs/clients/contract.md).
                        Err(_) if end - next_report > SILENCE_MAX => {
                            Report { answer: Err(unanswered()), is_final: true }
                        }
                        // The query started too close to `end` to prove an outage, so keep the previous report.
                        Err(_) => report,
                    };
                    next_report = end.min(Instant::now() + TICK);
                }
            }
        }
    }

    /// Checks the holders before a try-acquire joins the queue, where it would revoke the lock and delay shared
    /// acquires (L45). Returns the holders if one of them is using a lock.
    async fn holders_that_fail_try(
        &self,
        key: SessionKey,
        sent: Sent,
        request: &Acquire,
    ) -> Result<Option<Holders>, Refusal> {
        let (Some(locks), Some(Ok(client))) = (tried_locks(request), self.link(key).map(|link| link.current())) else {
            return Ok(None);
        };
        let is_new = self.decide(|sessions, now| sessions.is_new(now, key, sent, &request.wanted))?;
        if !is_new || !client.is_used_elsewhere(&locks).await {
            return Ok(None);
        }
        // If the holder has left in the meantime, or the cluster is slow, the try-acquire continues as usual.
        Ok(match timeout(TRY_WAIT, self.report(key, &request.wanted)).await {
            Ok(Report { answer: Ok(Holders::OfLocks(holders)), is_final }) if is_final || !holders.is_empty() => {
                Some(Holders::OfLocks(holders))
            }
            _ => None,
        })
    }

    /// Resolves when a try-acquire no longer needs to wait in the queue, because a holder is using one of its locks.
    async fn until_try_has_failed(&self, key: SessionKey, request: &Acquire) {
        let (Some(locks), Some(link)) = (tried_locks(request), self.link(key)) else {
            return std::future::pending().await;
        };
        link.client().await.until_used_elsewhere(&locks).await;
    }

    /// A lock only counts as in use once the cluster has put the session in its queue.
    async fn report(&self, key: SessionKey, wanted: &Wanted) -> Report {
        let client = match self.link(key).map(|link| link.current()) {
            Some(Ok(client)) => client,
            Some(Err(refusal)) => {
                return match self.cluster.session() {
                    Ok(_) => Report { is_final: matches!(refusal, Refusal::Limit(_)), answer: Err(refusal) },
                    Err(reason) => Report { answer: Err(Refusal::Unavailable(reason)), is_final: true },
                };
            }
            None => return Report { answer: Err(Refusal::Gone), is_final: true },
        };
        let report = match &wanted.kind {
            GrantKind::Lock { .. } => self.report_locks(&client, &wanted.items).await,
            GrantKind::Permit(_) => report_permits(&client, &wanted.items[0]).await,
            // The attempt gives up by itself if the lock stays in use.
            GrantKind::Run { .. } | GrantKind::Claim { .. } => std::future::pending().await,
        };
        report.unwrap_or_else(|error| match error {
            QueryError::Denied(_) => Report { answer: Ok(Holders::OfLocks(Vec::new())), is_final: true },
            error => Report { answer: Err(error.into()), is_final: false },
        })
    }

    /// Reads the holders of the wanted locks. The report is final if the session is in a queue and a lock has a holder.
    async fn report_locks(&self, client: &LockClient, items: &[Item]) -> Result<Report, QueryError> {
        // The cluster lists locks by prefix, sorted by name. The first page (`None`) with one entry is enough, because
        // the wanted name comes before all longer names that start with it.
        let pages = try_join_all(items.iter().map(|item| client.values_page(item.name().as_str(), None, 1))).await?;

        let mut is_queued = false;
        let mut holders = Vec::new();
        for (item, (page, _)) in items.iter().zip(pages) {
            for lock in page.into_iter().filter(|lock| lock.name == *item.name()) {
                // If the list is truncated, the session may be in the part that is missing.
                let is_truncated = lock.waiters.len() >= WAITERS_LISTED_MAX;
                is_queued =
                    is_queued || is_truncated || lock.waiters.iter().any(|waiter| waiter.session == client.session());
                // A caller of this service never caches an unused lock, so its hold is listed as "in use".
                holders.extend(ListedLock::new(lock, |session| self.cluster.is_caller(session)).into_holders());
            }
        }
        Ok(Report { is_final: is_queued && !holders.is_empty(), answer: Ok(Holders::OfLocks(holders)) })
    }
}

/// Returns the locks of a request that has no `wait`, or `None` for any other request.
fn tried_locks(request: &Acquire) -> Option<Vec<(&str, Mode)>> {
    let (None, GrantKind::Lock { mode, .. }) = (request.wait, &request.wanted.kind) else { return None };
    Some(request.wanted.items.iter().map(|item| (item.name().as_str(), *mode)).collect())
}

async fn report_permits(client: &LockClient, item: &Item) -> Result<Report, QueryError> {
    let semaphore = client.inspect_semaphore(item.name().as_str()).await?;
    let is_final = semaphore.waiters.iter().any(|waiter| waiter.session == client.session());
    Ok(Report { answer: Ok(Holders::OfPermits(semaphore.holders.into_iter().map(Into::into).collect())), is_final })
}

/// How much longer an early request for a run has to wait for its period. Zero for all other requests.
fn time_until_period(request: &Acquire) -> Duration {
    let GrantKind::Run { period, .. } = request.wanted.kind else { return Duration::ZERO };
    wait_before_run(period, SystemTime::now()).unwrap_or_default()
}

/// How long a request for a run may wait for a holder that is not itself a run. Zero for all other requests.
fn job_wait(request: &Acquire) -> Duration {
    if matches!(request.wanted.kind, GrantKind::Run { .. }) { JOB_WAIT } else { Duration::ZERO }
}

fn unanswered() -> Refusal {
    Refusal::Unavailable(format!("the cluster did not respond within {}; retry the request", readable(REPORT_WAIT)))
}

/// A waiting caller. It stops waiting when its connection closes.
struct WaitingCaller<'a> {
    service: &'a Service,
    request: &'a Acquire,
    id: Option<WaitId>,
    caller_guard: Option<CallerGuard>,
}

impl WaitingCaller<'_> {
    /// Whether the session stays in the queue for a while afterwards, so that a retry keeps its place.
    ///
    /// A caller with `wait` may repeat its request to wait longer, and must not move to the back of the queue. A run of
    /// a scheduled job keeps its place once its period has started, because its grant can use up the period. If that
    /// response is lost, a retry must still find the grant.
    fn keeps_place(&self) -> bool {
        let is_run = matches!(self.request.wanted.kind, GrantKind::Run { .. });
        self.request.wait.is_some() || (is_run && time_until_period(self.request).is_zero())
    }
}

impl Drop for WaitingCaller<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.service.decide(|sessions, now| sessions.leave(now, id, self.keeps_place()));
        }
    }
}
