//! From an HTTP request to its response.

use std::sync::Arc;
use std::time::Duration;

use daemon::http::Caller;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header;
use hyper::{HeaderMap, Request, StatusCode};
use lock_client::{FencingToken, ForceRelease, LockName, QueryError};
use serde_json::json;
use tokio::time::timeout;

use crate::answers::{HttpAnswer, Problem, events, file, json_answer};
use crate::feed::Feed;
use crate::protection::{Headers, Protection};
use crate::requests::{self, ForceBody};
use crate::routes::{self, NoRoute, Route};
use crate::service::{Acquired, NOT_CONNECTED, Service};
use crate::sessions::{Sent, SessionKey};

/// Largest body of a request.
const BODY_MAX_BYTES: usize = 16 << 10;
/// Time for the body of a request to arrive.
const BODY_WAIT: Duration = Duration::from_secs(10);
/// Header with the id of a session.
const SESSION: &str = "lock-session";
/// Header with the sequence number of a request.
const SEQUENCE: &str = "lock-sequence";

/// Answers requests.
pub(crate) struct Api {
    pub(crate) service: Arc<Service>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) protection: Protection,
}

impl Api {
    pub(crate) async fn answer(self: Arc<Self>, request: Request<Incoming>) -> HttpAnswer {
        self.try_answer(request).await.unwrap_or_else(Problem::into)
    }

    async fn try_answer(&self, request: Request<Incoming>) -> Result<HttpAnswer, Problem> {
        let (head, body) = request.into_parts();
        let route = routes::find(head.method.as_str(), head.uri.path()).map_err(|missing| match missing {
            NoRoute::Path => Problem::new(StatusCode::NOT_FOUND, "there is no such path; docs/http.md lists all"),
            NoRoute::Method(known) => {
                let known = known.join(", ");
                let reason = format!("this path has only {known}");
                Problem::new(StatusCode::METHOD_NOT_ALLOWED, reason).with_header(header::ALLOW, &known)
            }
        })?;
        if let Route::Page(content) = route {
            return Ok(file(content));
        }
        self.protection.check(protecting(&head.headers), route == Route::ForceRelease)?;
        let caller = head.extensions.get::<Caller>().expect("the listener adds it to each request");
        // Such a caller has given up on this request, and may have sent later ones.
        if !head.method.is_safe() && caller.has_closed() {
            return Err(bad("the request was not executed, because its connection is closed".to_owned()));
        }
        let connected_at = self.service.time_of(caller.accepted_at());
        let query = head.uri.query().unwrap_or_default();
        let session = || session(&head.headers, connected_at);
        let service = &self.service;
        match route {
            Route::OpenSession => {
                let new = requests::new_session(&read(body).await?).map_err(bad)?;
                let lease_ms = new.lease.as_millis();
                let key = service.decide(|sessions, now| sessions.open(now, SessionKey(rand::random()), new))?;
                Ok(json_answer(StatusCode::CREATED, &json!({ "session": key.to_string(), "lease_ms": lease_ms })))
            }
            Route::RenewSession => {
                let (key, sent) = session()?;
                Ok(json_answer(StatusCode::OK, &service.decide(|sessions, now| sessions.renew(now, key, sent))?))
            }
            Route::CloseSession => {
                let (key, sent) = session()?;
                let lost = service.decide(|sessions, now| sessions.close(now, key, sent))?;
                Ok(json_answer(StatusCode::OK, &json!({ "lost": lost })))
            }
            Route::Acquire => {
                let ((key, sent), asked) = (session()?, requests::acquire(query).map_err(bad)?);
                match service.acquire(key, sent, &asked).await {
                    Acquired::Held(locks) => Ok(json_answer(StatusCode::OK, &json!({ "locks": locks }))),
                    Acquired::InUse(holders) => Ok(json_answer(StatusCode::CONFLICT, &json!({ "holders": holders }))),
                    Acquired::Refused(refusal) => Err(refusal.into()),
                    Acquired::Unavailable(reason) => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason)),
                }
            }
            Route::Release => {
                let ((key, sent), names) = (session()?, requests::release(query).map_err(bad)?);
                let lost = service.decide(|sessions, now| sessions.release(now, key, sent, &names))?;
                let status = if lost.is_empty() { StatusCode::OK } else { StatusCode::GONE };
                Ok(json_answer(status, &json!({ "lost": lost })))
            }
            Route::Locks => self.locks(query).await,
            Route::Status => Ok(json_answer(StatusCode::OK, &*self.feed.overview().await)),
            Route::Events => {
                let stream = self.feed.events(service, requests::prefix(query).map_err(bad)?);
                let too_many = || Problem::new(StatusCode::TOO_MANY_REQUESTS, "too many callers follow events");
                stream.map(events).ok_or_else(too_many)
            }
            Route::ForceRelease => self.force_release(&read(body).await?).await,
            Route::Page(_) => unreachable!("answered above"),
        }
    }

    async fn locks(&self, query: &str) -> Result<HttpAnswer, Problem> {
        let page = requests::page(query).map_err(bad)?;
        let client = self.service.cluster.client().ok_or_else(|| unanswered(&QueryError::Closed))?;
        let asked = client.values_page(&page.prefix, page.after, page.limit).await;
        let (entries, has_more) = asked.map_err(|error| unanswered(&error))?;
        let locks: Vec<_> = entries.into_iter().map(|lock| self.service.listed(lock, client.session())).collect();
        Ok(json_answer(StatusCode::OK, &json!({ "locks": locks, "more": has_more })))
    }

    async fn force_release(&self, body: &[u8]) -> Result<HttpAnswer, Problem> {
        let ForceBody { name, token } = requests::json(body).map_err(bad)?;
        let name = LockName::new(name).map_err(|error| bad(error.to_string()))?;
        let client = self.service.cluster.client().ok_or_else(|| unanswered(&QueryError::Closed))?;
        let force = ForceRelease { name, token: FencingToken(token), now: false };
        let ended = client.force_release(force).await.map_err(|error| unanswered(&error))?;
        match ended.is_empty() {
            true => Err(Problem::new(StatusCode::NOT_FOUND, "no session holds this lock with this token")),
            false => Ok(json_answer(StatusCode::OK, &json!({ "ended": ended }))),
        }
    }
}

fn bad(reason: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, reason)
}

fn unanswered(error: &QueryError) -> Problem {
    match error {
        QueryError::Denied(reason) => Problem::new(StatusCode::FORBIDDEN, reason.as_str()),
        QueryError::Closed => Problem::new(StatusCode::SERVICE_UNAVAILABLE, NOT_CONNECTED),
        error => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

fn protecting(headers: &HeaderMap) -> Headers<'_> {
    // A value that is not text becomes "?", which differs from every expected value.
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    Headers { host: text(header::HOST), origin: text(header::ORIGIN), authorization: text(header::AUTHORIZATION) }
}

fn session(headers: &HeaderMap, connected_at: Duration) -> Result<(SessionKey, Sent), Problem> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let id = text(SESSION).ok_or_else(|| bad("the header Lock-Session is missing".to_owned()))?;
    let sequence = text(SEQUENCE).map(requests::sequence).transpose().map_err(bad)?;
    Ok((id.parse().map_err(bad)?, Sent { sequence, connected_at }))
}

async fn read(body: Incoming) -> Result<Bytes, Problem> {
    let read = timeout(BODY_WAIT, Limited::new(body, BODY_MAX_BYTES).collect()).await;
    let too_slow =
        |_| Problem::new(StatusCode::REQUEST_TIMEOUT, format!("the body did not arrive within {BODY_WAIT:?}"));
    let too_large =
        |_| Problem::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body has at most {BODY_MAX_BYTES} bytes"));
    read.map_err(too_slow)?.map(|body| body.to_bytes()).map_err(too_large)
}
