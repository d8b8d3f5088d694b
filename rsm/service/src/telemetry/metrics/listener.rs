//! The HTTP server for `/metrics`, `/healthz` and `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use daemon::http::Limits;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use wire::Listener;

use super::report::{Families, Probe};

const LIMITS: Limits = Limits {
    // Enough for a few scrapers and probes.
    connections_max: 16,
    head_timeout: Duration::from_secs(5),
    // A Prometheus request is a few hundred bytes long.
    head_max_bytes: 8 << 10,
    write_stall_timeout: Duration::from_secs(5),
    // Connections that are constantly in use must not lock others out.
    lifetime: Some(Duration::from_secs(60)),
    half_close: true,
};

const PLAIN: &str = "text/plain; charset=utf-8";

/// Serves requests until the task is dropped, which also aborts any responses in progress.
pub(crate) async fn serve_requests<F: Families>(listener: Listener, probe: Arc<Probe<F>>) {
    daemon::http::serve(listener, LIMITS, None, move |request| answer(request, Arc::clone(&probe))).await;
}

async fn answer<F: Families>(request: Request<Incoming>, probe: Arc<Probe<F>>) -> Response<Full<Bytes>> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let mut refusal = response(StatusCode::METHOD_NOT_ALLOWED, PLAIN, "only GET and HEAD are supported\n".into());
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refusal;
    }
    let verdict = match request.uri().path() {
        "/metrics" => return response(StatusCode::OK, daemon::metrics::CONTENT_TYPE, probe.metrics().await),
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
