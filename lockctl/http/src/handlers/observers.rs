//! Handlers for observer and operator requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::StatusCode;
use lock_client::{FencingToken, ForceRelease, Listed, Listing, Operator, QueryError, Resource, SemaphoreEntry};
use serde_json::json;

use super::Api;
use crate::answers::{self, HttpAnswer, Problem, bad_request, ok};
use crate::changes::Change;
use crate::cluster::UNEXPECTED_RESPONSE;
use crate::listed::{self, ListedLock, ListedSemaphore};
use crate::requests::{Input, NameFilter, Page};
use crate::routes::{OperatorRoute, ReadRoute};
use crate::{blockers, events, jobs};

impl Api {
    pub(super) async fn read(&self, route: ReadRoute, input: Input<'_>) -> Result<HttpAnswer, Problem> {
        let cluster = &self.service.cluster;
        match route {
            ReadRoute::Locks => self.locks(input.page().map_err(bad_request)?).await,
            ReadRoute::Semaphores => semaphores(input.page().map_err(bad_request)?, &cluster.reader()?).await,
            ReadRoute::Marks => marks(input.page().map_err(bad_request)?, &cluster.reader()?).await,
            ReadRoute::Jobs => list_jobs(input.page().map_err(bad_request)?, &cluster.reader()?).await,
            ReadRoute::History => ok(&self.history.read(input.history().map_err(bad_request)?).await?),
            ReadRoute::Status => {
                let (status, prefixes) = tokio::join!(self.feed.status(), self.scope.prefixes());
                ok(&status.into_answer(self.secrets.warnings(), &prefixes))
            }
            ReadRoute::Events => {
                let followed = input.events().map_err(bad_request)?;
                let too_many =
                    |_| Problem::new(StatusCode::TOO_MANY_REQUESTS, "too many event streams are open; retry later");
                let permit = Arc::clone(&self.observers).try_acquire_owned().map_err(too_many)?;
                Ok(answers::events(events::follow(Arc::clone(cluster), followed, permit)))
            }
            ReadRoute::Why => {
                let resource = input.resource().map_err(bad_request)?;
                let reader = cluster.reader()?;
                let prefixes = self.scope.prefixes_if_in_scope(resource.name().as_str()).await?;
                let chain = blockers::chain(&reader, &reader.wait_graph_among(&prefixes).await?, &resource).await?;
                ok(&self.with_reservations(chain).await)
            }
            ReadRoute::Deadlocks => {
                input.no_parameters().map_err(bad_request)?;
                let reader = cluster.reader()?;
                ok(&blockers::deadlocks(&reader, &reader.deadlocks_among(&self.scope.prefixes().await).await?).await)
            }
            ReadRoute::Search => ok(&self.survey.search(input.search().map_err(bad_request)?).await?),
            ReadRoute::Changes => ok(&self.survey.changes(&input.resource().map_err(bad_request)?).await?),
        }
    }

    pub(super) async fn handle_operator_request(
        &self,
        route: OperatorRoute,
        input: Input<'_>,
    ) -> Result<HttpAnswer, Problem> {
        let cluster = &self.service.cluster;
        match route {
            OperatorRoute::ForceRelease => {
                let (resource, token) = input.force().map_err(bad_request)?;
                let force = ForceRelease { name: resource.name().clone(), token, now: false };
                let ended = match resource {
                    Resource::Lock(_) => {
                        Change::FORCE_LOCK.send(cluster, |it| async move { it.force_release(force).await }).await?
                    }
                    Resource::Semaphore(_) => {
                        Change::FORCE_PERMIT.send(cluster, |it| async move { it.force_permit(force).await }).await?
                    }
                };
                if ended.is_empty() {
                    // We also end up here if the request took effect before a failover, and was then retried.
                    let kind = resource.kind();
                    let name = resource.name();
                    let reason = format!(
                        "the {kind} '{name}' is not held with token {token}, or has just been released; see GET \
                         /v1/{kind}s for the current holders"
                    );
                    Err(Problem::new(StatusCode::NOT_FOUND, reason))
                } else {
                    ok(&json!({ "ended": ended }))
                }
            }
            OperatorRoute::DeleteMark => {
                let name = input.name().map_err(bad_request)?;
                let job = name.as_str();
                let deleted = Change::DELETE_MARK.send(cluster, |it| async move { it.delete_mark(job).await }).await?;
                self.survey.forget_marks().await;
                let missing = || {
                    Problem::new(
                        StatusCode::NOT_FOUND,
                        format!("the job '{name}' has no mark (record of a run) to delete; see GET /v1/marks"),
                    )
                };
                ok(&json!({ "deleted": deleted.ok_or_else(missing)? }))
            }
        }
    }

    async fn locks(&self, Page { names, after, limit }: Page) -> Result<HttpAnswer, Problem> {
        let cluster = &self.service.cluster;
        // Names are sorted, so the name itself comes before all longer names that start with it.
        let is_exact = matches!(names, NameFilter::Exact(_));
        let (mut locks, more) =
            cluster.reader()?.values_page(names.prefix(), after, if is_exact { 1 } else { limit }).await?;
        locks.retain(|lock| names.admits(&lock.name));
        let (parked, forced) = match locks.first() {
            Some(lock) if is_exact => {
                let reader = cluster.reader()?;
                tokio::try_join!(reader.parked(lock), blockers::forced_holders(&reader, &lock.name))?
            }
            _ => (None, BTreeMap::new()),
        };
        let list = |lock| ListedLock::new(lock, |session| cluster.is_caller(session)).with_forced(&forced);
        let locks: Vec<_> = locks.into_iter().map(list).collect();
        let mut answer = json!({ "locks": locks, "more": more && !is_exact });
        if let Some(parked) = parked {
            answer["locks"][0]["parked"] = json!(parked);
        }
        ok(&answer)
    }
}

/// Lists at most `limit` semaphores with all their permits. The cluster's pages hold a fixed number of permits, so one
/// semaphore can span several pages.
async fn semaphores(Page { names, after, limit }: Page, reader: &Operator) -> Result<HttpAnswer, Problem> {
    // Permits are ordered by name and token, so the highest token skips all permits with that name.
    let mut after = after.map(|name| (name, FencingToken(u64::MAX)));
    let mut found: Vec<SemaphoreEntry> = Vec::new();
    let more = 'pages: loop {
        let listing = Listing::Permits { prefix: names.prefix().to_owned(), after: after.take(), watch: false };
        let Listed::Permits { permits, more, .. } = reader.list(listing).await? else {
            return Err(unexpected_response());
        };
        after = if more { permits.last().map(|last| (last.name.clone(), last.token)) } else { None };
        for permit in permits {
            let begins_semaphore = found.last().is_none_or(|last| last.name != permit.name);
            if begins_semaphore {
                // After the exact name, only longer names follow.
                if !names.admits(&permit.name) {
                    break 'pages false;
                }
                if found.len() == limit {
                    break 'pages true;
                }
                found.push(listed::unused(permit.name.clone()));
            }
            if let Some(semaphore) = found.last_mut() {
                listed::apply(semaphore, permit, false);
            }
        }
        if after.is_none() {
            break false;
        }
    };
    ok(&json!({ "semaphores": found.into_iter().map(ListedSemaphore::from).collect::<Vec<_>>(), "more": more }))
}

async fn marks(Page { names, after, limit }: Page, reader: &Operator) -> Result<HttpAnswer, Problem> {
    let listing = Listing::Marks { prefix: names.prefix().to_owned(), after };
    let Listed::Marks { mut marks, more } = reader.list(listing).await? else { return Err(unexpected_response()) };
    marks.retain(|mark| names.admits(&mark.name));
    let more = marks.len() > limit || more && matches!(names, NameFilter::Prefix(_));
    marks.truncate(limit);
    ok(&json!({ "marks": marks, "more": more }))
}

async fn list_jobs(Page { names, after, limit }: Page, reader: &Operator) -> Result<HttpAnswer, Problem> {
    let mut page = reader.jobs_page(names.prefix(), after).await?;
    let now_ms = jobs::now_ms();
    page.entries.retain(|job| names.admits(&job.run.name));
    let more = page.entries.len() > limit || page.more && matches!(names, NameFilter::Prefix(_));
    let listed: Vec<_> = page.entries.iter().take(limit).map(|job| jobs::job_json(job, now_ms)).collect();
    ok(&json!({ "jobs": listed, "more": more }))
}

pub(super) fn unexpected_response() -> Problem {
    QueryError::Refused(UNEXPECTED_RESPONSE.to_owned()).into()
}
