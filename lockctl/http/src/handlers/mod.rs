//! Turns an HTTP request into its response.

mod callers;
mod observers;
mod reservations;

use std::sync::Arc;
use std::time::Duration;

use daemon::http::Caller;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header;
use hyper::{HeaderMap, Request, StatusCode};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use wire::readable;

use crate::answers::{HttpAnswer, Problem, bad_request, file};
use crate::feed::Feed;
use crate::history::HistoryReader;
use crate::probes::Probes;
use crate::protection::{Headers, Protection};
use crate::requests::{self, Input};
use crate::routes::{self, NoRoute, Probe, Route};
use crate::scope::Scope;
use crate::secrets::Secrets;
use crate::service::Service;
use crate::sessions::{Sent, SessionKey};
use crate::survey::Survey;

/// Maximum size of a request body.
const BODY_MAX_BYTES: usize = 16 << 10;
/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The header that carries the session id.
const SESSION: &str = "lock-session";
/// The header that carries a request's sequence number.
const SEQUENCE: &str = "lock-sequence";

/// Handles requests.
pub(crate) struct Api {
    pub(crate) service: Arc<Service>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) scope: Arc<Scope>,
    pub(crate) history: HistoryReader,
    pub(crate) probes: Probes,
    /// One permit per event stream.
    pub(crate) observers: Arc<Semaphore>,
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) protection: Protection,
}

impl Api {
    pub(crate) async fn answer(self: Arc<Self>, request: Request<Incoming>) -> HttpAnswer {
        let answer = self.try_answer(request).await.unwrap_or_else(Problem::into);
        self.probes.count(answer.status());
        answer
    }

    /// Handles a request on the address that only serves health checks and metrics.
    pub(crate) fn answer_probe(&self, request: &Request<Incoming>) -> HttpAnswer {
        match routes::find(request.method().as_str(), request.uri().path()) {
            Ok(Route::Probe(probe)) => self.probes.answer(probe, &self.service, &self.secrets),
            _ => Problem::new(StatusCode::NOT_FOUND, "this address only supports GET /healthz, /readyz and /metrics")
                .into(),
        }
    }

    /// Finds the route, checks that the request is allowed, reads its body, and calls the route's handler.
    async fn try_answer(&self, request: Request<Incoming>) -> Result<HttpAnswer, Problem> {
        let (head, body) = request.into_parts();
        let route = routes::find(head.method.as_str(), head.uri.path()).map_err(no_route)?;

        // These routes reveal no locks, and browsers and supervisors request them without the token.
        let is_public = matches!(route, Route::Page(_) | Route::Probe(Probe::Health | Probe::Readiness));
        if !is_public {
            let needs_token = matches!(route, Route::Operator(_));
            self.protection.check(access_headers(&head.headers), needs_token, || self.secrets.token())?;
        }

        let body = read(body).await?;
        let input = Input { query: head.uri.query().unwrap_or_default(), body: &body };
        let caller = head.extensions.get::<Caller>().expect("the listener adds it to each request");
        // A caller that has disconnected has given up on this request, and may have sent later ones.
        if !head.method.is_safe() && caller.has_closed() {
            return Err(bad_request(
                "the request was not executed, because the client closed the connection".to_owned(),
            ));
        }

        match route {
            Route::OpenSession => self.open_session(input),
            Route::OfSession(route) => {
                let (key, sent) = session(&head.headers, self.service.time_of(caller.accepted_at()))?;
                self.handle_session_request(route, key, sent, input).await
            }
            // Boxed, so that the size of these futures does not add to that of session requests.
            Route::Read(route) => Box::pin(self.read(route, input)).await,
            Route::Reservation(route) => Box::pin(self.reservation(route, input)).await,
            Route::Operator(route) => Box::pin(self.handle_operator_request(route, input)).await,
            Route::Probe(probe) => Ok(self.probes.answer(probe, &self.service, &self.secrets)),
            Route::Page(content) => Ok(file(content)),
        }
    }
}

fn no_route(missing: NoRoute) -> Problem {
    match missing {
        NoRoute::Path => Problem::new(StatusCode::NOT_FOUND, "unknown path; see /openapi.json for a list of endpoints"),
        NoRoute::Method(known) => {
            let known = known.join(", ");
            let reason = format!("this path only supports {known}");
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, reason).with_header(header::ALLOW, &known)
        }
    }
}

/// Returns the headers that decide whether a request is allowed.
fn access_headers(headers: &HeaderMap) -> Headers<'_> {
    // A value that is not valid text becomes "?", which never matches an expected value.
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    Headers { host: text(header::HOST), origin: text(header::ORIGIN), authorization: text(header::AUTHORIZATION) }
}

fn session(headers: &HeaderMap, connected_at: Duration) -> Result<(SessionKey, Sent), Problem> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let id = text(SESSION).ok_or_else(|| {
        bad_request("the Lock-Session header is missing; open a session with POST /v1/session".to_owned())
    })?;
    let sequence = text(SEQUENCE).map(requests::sequence).transpose().map_err(bad_request)?;
    Ok((id.parse().map_err(bad_request)?, Sent { sequence, connected_at }))
}

async fn read(body: Incoming) -> Result<Bytes, Problem> {
    let read = timeout(BODY_TIMEOUT, Limited::new(body, BODY_MAX_BYTES).collect()).await;
    let too_slow = |_| {
        Problem::new(
            StatusCode::REQUEST_TIMEOUT,
            format!("the request body did not arrive within {}", readable(BODY_TIMEOUT)),
        )
    };
    let too_large = |_| {
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the request body must be at most {} KiB", BODY_MAX_BYTES >> 10),
        )
    };
    read.map_err(too_slow)?.map(|body| body.to_bytes()).map_err(too_large)
}
