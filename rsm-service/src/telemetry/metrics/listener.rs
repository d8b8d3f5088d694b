//! The HTTP server for `/metrics`, `/healthz` and `/readyz`.
//!
//! Why it cannot harm the member: there are at most [`CONNECTIONS_MAX`] connections, and more are
//! closed unanswered. A request has at most [`REQUEST_MAX_BYTES`] and has to arrive within
//! [`REQUEST_TIMEOUT`], which also limits how long a connection can be idle. A client has
//! [`UNREAD_MAX`] to take the next byte of an answer. A connection that is used all the time is
//! closed after [`CONNECTION_MAX`], so that it cannot keep out others.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use wire::{Connection, Listener};

use super::page;
use super::report::{Families, Probe};

/// Connections at the same time: some scrapers and probes.
const CONNECTIONS_MAX: usize = 16;
/// Time for a request to arrive, from the start of the connection or the end of the request before.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Time in which a client has to take at least one byte of its answer.
const UNREAD_MAX: Duration = Duration::from_secs(5);
/// Lifetime of a connection. A request that is under way then is still answered.
const CONNECTION_MAX: Duration = Duration::from_secs(60);
/// Size of a request's line and headers. A request of Prometheus has some hundred bytes.
const REQUEST_MAX_BYTES: usize = 8 << 10;
/// Pause after the system refused to accept a connection, for example because no file descriptor is
/// left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const PLAIN: &str = "text/plain; charset=utf-8";

/// Answers until the task is dropped, which also ends the answers under way.
pub(crate) async fn answer_all<F: Families>(listener: Listener, probe: Arc<Probe<F>>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let connection = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!(%error, "no connection for metrics can be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        if let Ok(place) = Arc::clone(&places).try_acquire_owned() {
            let probe = Arc::clone(&probe);
            connections.spawn(async move {
                serve(connection, &probe).await;
                drop(place);
            });
        }
    }
}

async fn serve<F: Families>(connection: Connection, probe: &Probe<F>) {
    let service = service_fn(async |request| Ok::<_, Infallible>(answer(&request, probe).await));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(REQUEST_MAX_BYTES).half_close(true);
    let stream = TokioIo::new(connection.with_stall_limit(UNREAD_MAX));
    let mut serving = pin!(http.serve_connection(stream, service));
    let result = tokio::select! {
        result = serving.as_mut() => result,
        () = tokio::time::sleep(CONNECTION_MAX) => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "a connection for metrics broke");
    }
}

async fn answer<F: Families>(request: &Request<Incoming>, probe: &Probe<F>) -> Response<Full<Bytes>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut refusal = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "only GET and HEAD are supported\n".into());
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }
    let verdict = match request.uri().path() {
        "/metrics" => return response(StatusCode::OK, page::CONTENT_TYPE, probe.metrics().await),
        "/healthz" => probe.health(),
        "/readyz" => probe.readiness(),
        _ => {
            let paths = "the paths are /metrics, /healthz and /readyz\n";
            return response(StatusCode::NOT_FOUND, PLAIN, paths.into());
        }
    };
    match verdict {
        Ok(line) => response(StatusCode::OK, PLAIN, line + "\n"),
        Err(line) => response(StatusCode::SERVICE_UNAVAILABLE, PLAIN, line + "\n"),
    }
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
