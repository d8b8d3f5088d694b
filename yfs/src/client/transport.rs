//! An HTTP transport for the S3 client, which times out on lack of progress.
//!
//! A request fails if no bytes are sent or received for a while, so a large request on a slow link can finish, while a
//! hung request is noticed early. An upload is also allowed the time that `uplink.rs` expects it to spend in buffers.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::uplink::Uplink;
use crate::model::limits::OPERATION_TIMEOUT;

/// Number of request bytes that count as one step of progress.
const STEP_BYTES: usize = 32 << 10;
/// Interval between checks of a silent upload, whose timeout depends on the other uploads.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

tokio::task_local! {
    /// How long the current future's requests may go without progress. The default is [`OPERATION_TIMEOUT`].
    pub(super) static IDLE_TIMEOUT: Duration;
}

#[derive(Debug)]
pub(super) struct Connector {
    /// Whether to load the system's certificates. A host that has none can still use plain HTTP.
    pub(super) needs_certificates: bool,
    pub(super) uplink: Arc<Uplink>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_plain = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        let builder = reqwest::Client::builder().user_agent("yfs").http1_only().https_only(!allows_plain);
        let builder = if self.needs_certificates { builder } else { builder.tls_certs_only([]) };
        let failed = |error| object_store::Error::Generic { store: "S3", source: Box::new(error) };
        Ok(HttpClient::new(Transport { client: builder.build().map_err(failed)?, uplink: Arc::clone(&self.uplink) }))
    }
}

/// Lets several S3 clients share connections.
#[derive(Debug)]
pub(super) struct Shared(pub(super) HttpClient);

impl HttpConnector for Shared {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

#[derive(Debug)]
struct Transport {
    client: reqwest::Client,
    uplink: Arc<Uplink>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = IDLE_TIMEOUT.try_with(|limit| *limit).unwrap_or(OPERATION_TIMEOUT);
        let progress = Arc::new(Notify::new());
        let is_upload = request.method() == reqwest::Method::PUT;
        let mut progressed = Instant::now();
        let mut exchange = Box::pin(self.exchange(request, &progress));
        loop {
            tokio::select! {
                biased;
                answer = &mut exchange => return answer,
                () = progress.notified() => progressed = Instant::now(),
                () = sleep(limit.saturating_sub(progressed.elapsed()).max(CHECK_INTERVAL)) => {
                    let silence = progressed.elapsed();
                    if !is_upload || silence >= limit + self.uplink.drain_time() {
                        let error = io::Error::other(format!("no progress for {}", wire::readable(silence)));
                        return Err(HttpError::new(HttpErrorKind::Timeout, error));
                    }
                }
            }
        }
    }
}

impl Transport {
    /// Sends a request and reads the whole response.
    async fn exchange(&self, request: HttpRequest, progress: &Arc<Notify>) -> Result<HttpResponse, HttpError> {
        let failed = |error: reqwest::Error| HttpError::new(HttpErrorKind::Request, error.without_url());
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let sent = Arc::clone(progress);
        let mut request = self.client.request(head.method, head.uri.to_string()).headers(head.headers);
        request = if body.len() <= STEP_BYTES {
            request.body(body)
        } else {
            // The connection pulls the next chunk when it has room for it.
            let steps = (0..body.len()).step_by(STEP_BYTES);
            let has_length = [(reqwest::header::CONTENT_LENGTH, body.len().into())].into_iter().collect();
            request.headers(has_length).body(reqwest::Body::wrap_stream(futures::stream::iter(steps.map(
                move |start| {
                    sent.notify_one();
                    Ok::<Bytes, !>(body.slice(start..body.len().min(start + STEP_BYTES)))
                },
            ))))
        };
        let mut response = request.send().await.map_err(failed)?;
        let mut pieces = Vec::new();
        progress.notify_one();
        while let Some(piece) = response.chunk().await.map_err(failed)? {
            progress.notify_one();
            pieces.push(piece);
        }
        let mut answer = HttpResponse::new(pieces.concat().into());
        *answer.status_mut() = response.status();
        *answer.headers_mut() = std::mem::take(response.headers_mut());
        Ok(answer)
    }
}
