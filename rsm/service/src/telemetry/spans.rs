//! Sends spans for requests and views to an OpenTelemetry collector.
//!
//! Spans wait in a bounded queue that a dedicated thread drains, and are dropped if the collector is slow or down. A
//! span that is not sampled costs one comparison.
//!
//! The [OpenTelemetry variables](super::variables) apply, for example `OTEL_SERVICE_NAME`, `OTEL_TRACES_SAMPLER` and
//! `OTEL_BSP_*`. If they specify no sampler, all spans are sampled, because the usual default follows the caller, and a
//! client without a collector marks its requests as not sampled. Only the `otlp-endpoint` setting decides where spans
//! are sent. A variable that has no effect, such as `OTEL_EXPORTER_OTLP_ENDPOINT`, is logged.
//!
//! | span of `lock-server` | covers |
//! |---|---|
//! | `RPC` | one call of a client, as a child of the client's span if the client sends one |
//! | `submit` | the part of a call about locks, with `session`, `requests` and `view` |
//! | `notify` | one call to a client, with `session` |
//! | `replica` | one view |
//!
//! Log events at level `info` within a span are attached to it. By default, the service name is the application's name,
//! `service.instance.id` is the member, and `plumeria.cluster` is the cluster name.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Compression, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{BatchSpanProcessor, SdkTracerProvider};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Layer;
use tracing_subscriber::registry::Registry;

use super::variables::Variables;
use crate::{Collector, Program};

/// Timeout for one request to the collector.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delays before retrying a request. Under normal load, the spans that arrive in the meantime fit in the queue.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
/// Longest pause that a collector can request with `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// How long to wait for the last spans to be sent when the member stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
const COMPRESSION: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "OTEL_EXPORTER_OTLP_COMPRESSION"];

/// Receives the spans of this process.
pub(crate) type SpanLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Sends spans until it is dropped.
#[derive(Debug)]
pub(crate) struct Spans(SdkTracerProvider);

impl Spans {
    /// Sets up the export of this member's spans to the collector.
    ///
    /// # Errors
    /// Returns a one-line message that says which variable is invalid.
    pub(crate) fn new(
        program: &Program,
        collector: &Collector,
        member: u64,
        cluster: &str,
        variables: &Variables,
    ) -> Result<(Spans, SpanLayer), String> {
        let builder = SpanExporter::builder().with_http();
        let builder = builder.with_http_client(Client::new(collector.clone())).with_endpoint(collector.to_string());
        // If any of these variables is set, use gzip whatever its value. Every collector accepts gzip, and the library
        // rejects 'none' and empty values.
        let builder = if COMPRESSION.iter().any(|name| std::env::var_os(name).is_some()) {
            builder.with_compression(Compression::Gzip)
        } else {
            builder
        };
        let exporter = builder.build().map_err(|error| error.to_string())?;
        let attributes = [
            KeyValue::new("service.instance.id", member.to_string()),
            KeyValue::new("plumeria.cluster", cluster.to_owned()),
        ];
        // Each source overrides the earlier ones.
        let mut resource = Resource::builder_empty()
            .with_service_name(program.name)
            .with_attributes(attributes)
            .with_detectors(&[Box::new(TelemetryResourceDetector), Box::new(EnvResourceDetector::new())]);
        if let Some(name) = &variables.service_name {
            resource = resource.with_service_name(name.clone());
        }
        let batches = BatchSpanProcessor::builder(exporter).with_batch_config(variables.batch_config()).build();
        let provider = SdkTracerProvider::builder().with_span_processor(batches).with_resource(resource.build());
        let provider = provider.with_sampler(variables.sampler.clone()).build();
        // "rsm" also selects this crate, because names are matched by prefix.
        let targets = Targets::new().with_targets([
            (program.crates[0], LevelFilter::DEBUG),
            ("rsm", LevelFilter::DEBUG),
            ("tarpc", LevelFilter::INFO),
        ]);
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer(program.name)).with_filter(targets);
        Ok((Spans(provider), layer.boxed()))
    }
}

impl Drop for Spans {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(SHUTDOWN_TIMEOUT) {
            tracing::debug!(%error, "the last spans may be lost");
        }
    }
}

/// Sends requests to the collector, on the exporter's own thread.
struct Client {
    collector: Collector,
    agent: ureq::Agent,
    /// The last request failed.
    is_failing: AtomicBool,
}

impl Client {
    fn new(collector: Collector) -> Client {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).max_redirects(0);
        let agent = config.timeout_global(Some(REQUEST_TIMEOUT)).build().new_agent();
        Client { collector, agent, is_failing: AtomicBool::new(false) }
    }

    /// Sends a request to the collector, retrying up to three times if it is busy or unreachable. Returns the HTTP
    /// status of the last response.
    fn post(&self, request: &Request<Vec<u8>>) -> Result<u16, ureq::Error> {
        let mut response = self.agent.run(request.clone());
        for usual_pause in RETRY_PAUSES {
            let pause = match &response {
                Ok(busy) if matches!(busy.status().as_u16(), 429 | 502 | 503 | 504) => {
                    retry_after(busy.headers()).unwrap_or(usual_pause)
                }
                Ok(_) => break,
                Err(_) => usual_pause,
            };
            std::thread::sleep(pause);
            response = self.agent.run(request.clone());
        }
        response.map(|response| response.status().as_u16())
    }
}

/// The pause that a collector requests, either in seconds or as a date.
fn retry_after(headers: &ureq::http::HeaderMap) -> Option<Duration> {
    let text = headers.get("retry-after")?.to_str().ok()?;
    let pause = match text.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok()?,
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.collector).finish()
    }
}

#[async_trait::async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let status = self.post(&request.map(|body| body.to_vec()));
        let fails = !status.as_ref().is_ok_and(|status| (200..300).contains(status));
        match (fails, self.is_failing.swap(fails, Ordering::Relaxed)) {
            (true, false) => {
                let answer = status.as_ref().map_or_else(ToString::to_string, |status| format!("HTTP status {status}"));
                tracing::warn!(collector = %self.collector, error = answer, "cannot export trace spans; dropping them \
                     until the collector accepts them again");
            }
            (false, true) => tracing::info!(collector = %self.collector, "the collector is accepting spans again"),
            _ => {}
        }
        Ok(Response::builder().status(status?).body(Bytes::new())?)
    }
}
