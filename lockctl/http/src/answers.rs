//! HTTP responses.

use futures::Stream;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use lock_client::{ClaimError, QueryError};
use serde::Serialize;
use serde_json::{Value, json};

use crate::protection::Rejection;
use crate::routes::File;
use crate::sessions::Refusal;

/// The response to a request.
pub(crate) type HttpAnswer = Response<UnsyncBoxBody<Bytes, !>>;

/// The page loads nothing from other hosts, runs only its own scripts, and cannot be embedded.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

fn answer(status: StatusCode, kind: &'static str, body: UnsyncBoxBody<Bytes, !>) -> HttpAnswer {
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    let headers = answer.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

fn full_body(text: impl Into<Bytes>) -> UnsyncBoxBody<Bytes, !> {
    Full::new(text.into()).boxed_unsync()
}

/// Responds with a JSON object.
pub(crate) fn json_answer(status: StatusCode, value: &impl Serialize) -> HttpAnswer {
    match serde_json::to_vec(value) {
        Ok(text) => answer(status, "application/json", full_body(text)),
        Err(error) => Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("internal error: cannot encode the response as JSON ({error}); please report this bug"),
        )
        .into(),
    }
}

/// Responds with one of the web page's files.
pub(crate) fn file(file: &'static File) -> HttpAnswer {
    answer(StatusCode::OK, file.content_type, full_body(file.text))
}

/// Streams server-sent events until the stream ends or the caller closes the connection.
pub(crate) fn events(events: impl Stream<Item = String> + Send + 'static) -> HttpAnswer {
    use futures::StreamExt;
    let frames = events.map(|event| Ok(Frame::data(Bytes::from(event))));
    let mut answer = answer(StatusCode::OK, "text/event-stream", StreamBody::new(frames).boxed_unsync());
    // Otherwise nginx holds events back until its buffer is full.
    answer.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    answer
}

/// Responds with plain text, for probes and for Prometheus.
pub(crate) fn text(status: StatusCode, text: String) -> HttpAnswer {
    answer(status, "text/plain; version=0.0.4; charset=utf-8", full_body(text))
}

/// Responds with a JSON object and status 200.
pub(crate) fn ok(value: &impl Serialize) -> Result<HttpAnswer, Problem> {
    Ok(json_answer(StatusCode::OK, value))
}

/// Rejects an invalid request.
pub(crate) fn bad_request(reason: String) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, reason)
}

/// Formats one server-sent event. The JSON contains no line breaks.
pub(crate) fn event(name: &str, data: &impl Serialize) -> String {
    let data = serde_json::to_string(data).unwrap_or_else(|error| json!({ "error": error.to_string() }).to_string());
    format!("event: {name}\ndata: {data}\n\n")
}

/// Why a request was rejected.
#[derive(Debug)]
pub(crate) struct Problem {
    status: StatusCode,
    body: Value,
    header: Option<Box<(HeaderName, HeaderValue)>>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Problem { status, body: json!({ "error": reason.into() }), header: None }
    }

    /// The error response for a change made without a session. A proxy can send a 503 too, so ours states explicitly
    /// that the change was not executed.
    pub(crate) fn from_change_refusal(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Unavailable(reason) => Problem::unavailable(reason, "not_executed"),
            refusal => refusal.into(),
        }
    }

    fn unavailable(reason: String, outcome: &str) -> Self {
        let body = json!({ "error": reason, "outcome": outcome });
        Problem { status: StatusCode::SERVICE_UNAVAILABLE, body, header: None }
    }

    pub(crate) fn with_header(self, name: HeaderName, value: &str) -> Self {
        Problem { header: HeaderValue::from_str(value).ok().map(|value| Box::new((name, value))), ..self }
    }
}

impl From<Problem> for HttpAnswer {
    fn from(problem: Problem) -> Self {
        let mut answer = answer(problem.status, "application/json", full_body(problem.body.to_string()));
        answer.headers_mut().extend(problem.header.map(|header| *header));
        answer
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            // Another service, or an earlier run of this one, may still hold the session's locks.
            Refusal::Gone => Problem::new(
                StatusCode::GONE,
                "the session has ended, or was not opened by this service; stop using its locks and open a new session \
                 (the locks may stay held until the old lease expires)",
            ),
            Refusal::Overtaken => Problem::new(
                StatusCode::BAD_REQUEST,
                "this request arrived out of order and was ignored, because a later request in the same session has \
                 already released the lock",
            ),
            Refusal::Conflict(reason) => Problem::new(StatusCode::BAD_REQUEST, reason),
            Refusal::Limit(reason) => Problem::new(StatusCode::TOO_MANY_REQUESTS, reason),
            Refusal::Denied(reason) => Problem::new(StatusCode::FORBIDDEN, reason),
            Refusal::Unavailable(reason) => Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason),
            Refusal::Unknown(reason) => Problem::unavailable(reason, "unknown"),
            Refusal::Stopping => Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the service is shutting down, so only sessions that already hold a lock can use it; retry once it \
                 has restarted",
            ),
            Refusal::Spent => Problem::new(StatusCode::CONFLICT, ClaimError::Spent.to_string()),
            Refusal::Concurrent => Problem::new(
                StatusCode::CONFLICT,
                "the transfer overlapped with another request in the same session; retry it with a new Lock-Sequence",
            ),
            Refusal::Skipped(skipped) => Problem { status: StatusCode::CONFLICT, body: json!(skipped), header: None },
        }
    }
}

impl From<QueryError> for Problem {
    fn from(error: QueryError) -> Self {
        Refusal::from(error).into()
    }
}

impl From<Rejection> for Problem {
    fn from(refused: Rejection) -> Self {
        match refused {
            Rejection::CrossSite(reason) => Problem::new(StatusCode::FORBIDDEN, reason),
            Rejection::TokenUnset => Problem::new(
                StatusCode::FORBIDDEN,
                "this operation is disabled because the service has no access token; restart the service with \
                 --token-file FILE",
            ),
            Rejection::NoToken => {
                let reason = "the access token is missing or wrong; send the header 'Authorization: Bearer TOKEN', \
                              where TOKEN is the contents of the service's --token-file";
                Problem::new(StatusCode::UNAUTHORIZED, reason).with_header(header::WWW_AUTHENTICATE, "Bearer")
            }
        }
    }
}
