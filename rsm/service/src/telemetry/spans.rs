//! Sends spans of requests and views to an OpenTelemetry collector.
//!
//! Spans wait in a queue of limited length, which a thread of its own empties. If the collector is
//! slow or down, they are dropped. A span that is not sampled costs one comparison.
//!
//! The variables of OpenTelemetry apply, for example `OTEL_TRACES_SAMPLER` and `OTEL_BSP_*`. If
//! they name no sampler, all spans are sampled. The usual default follows the caller, but a client
//! without a collector marks its requests as not sampled.
//! A wrong value is logged, and does not stop the server. Only the setting `otlp-endpoint` decides
//! whether and where spans are sent. `OTEL_SDK_DISABLED`, `OTEL_TRACES_EXPORTER` and
//! `OTEL_EXPORTER_OTLP_ENDPOINT` have no effect.
//!
//! | span of `lock-server` | covers |
//! |---|---|
//! | `RPC` | one call of a client, as a child of the client's span if the client sends one |
//! | `submit` | the part of a call about locks, with `session`, `requests` and `view` |
//! | `notify` | one call to a client, with `session` |
//! | `replica` | one view |
//!
//! Log events at level `info` within a span are attached to it. The service name is that of the program,
//! `service.instance.id` is the member, and `plumeria.cluster` is the cluster name.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Compression, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Layer;
use tracing_subscriber::registry::Registry;
use wire::input::{self, quoted};

use crate::{Collector, Program};

/// Longest time for one request to the collector.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses before a request is repeated. Under normal load, the spans that arrive meanwhile fit into
/// the queue.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
/// Longest wait for the last spans when the member stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Variables whose value must be a number. OpenTelemetry silently uses its default for a wrong
/// value.
const NUMBERS: [&str; 7] = [
    "OTEL_BSP_SCHEDULE_DELAY",
    "OTEL_BSP_MAX_QUEUE_SIZE",
    "OTEL_BSP_MAX_EXPORT_BATCH_SIZE",
    "OTEL_BSP_EXPORT_TIMEOUT",
    "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_SPAN_EVENT_COUNT_LIMIT",
    "OTEL_SPAN_LINK_COUNT_LIMIT",
];
/// Longest queue of spans. Its memory, about 400 bytes for each span, is allocated at the start.
const QUEUE_MAX_SPANS: usize = 1 << 20;
const COMPRESSION: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "OTEL_EXPORTER_OTLP_COMPRESSION"];

/// Receives the spans of this process.
pub(crate) type SpanLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Sends spans until it is dropped.
#[derive(Debug)]
pub(crate) struct Spans(SdkTracerProvider);

impl Spans {
    /// Prepares the sending of this member's spans to the collector.
    ///
    /// # Errors
    /// One line says which variable is wrong.
    pub(crate) fn new(
        program: &Program,
        collector: &Collector,
        member: u64,
        cluster: &str,
    ) -> Result<(Spans, SpanLayer), String> {
        let sampler = sampler(|name| input::variable(name).map(|value| value.to_string_lossy().into_owned()))?;
        check_queue_size()?;
        let builder = SpanExporter::builder().with_http();
        let builder = builder.with_http_client(Client::new(collector.clone())).with_endpoint(collector.to_string());
        // If one of these variables is set, gzip is used, whatever the value. Each collector
        // accepts gzip, and the library refuses 'none' and an empty variable.
        let builder = match COMPRESSION.iter().any(|name| std::env::var_os(name).is_some()) {
            true => builder.with_compression(Compression::Gzip),
            false => builder,
        };
        let exporter = builder.build().map_err(|error| error.to_string())?;
        let attributes = [
            KeyValue::new("service.instance.id", member.to_string()),
            KeyValue::new("plumeria.cluster", cluster.to_owned()),
        ];
        let resource = Resource::builder().with_service_name(program.name).with_attributes(attributes).build();
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource);
        let provider = provider.with_sampler(sampler).build();
        // "rsm" also selects this crate, because names are compared only by their beginnings.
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

/// Returns the sampler that the variables describe.
fn sampler(variable: impl Fn(&str) -> Option<String>) -> Result<Sampler, String> {
    let ratio = || sampling_ratio(variable("OTEL_TRACES_SAMPLER_ARG"));
    let Some(name) = variable("OTEL_TRACES_SAMPLER") else {
        // The default sampler has no ratio, but a wrong one is still reported.
        ratio()?;
        return Ok(Sampler::AlwaysOn);
    };

    let by_parent = |sampler| Sampler::ParentBased(Box::new(sampler));
    match &*name {
        "always_on" => Ok(Sampler::AlwaysOn),
        "always_off" => Ok(Sampler::AlwaysOff),
        "traceidratio" => ratio().map(Sampler::TraceIdRatioBased),
        "parentbased_always_on" => Ok(by_parent(Sampler::AlwaysOn)),
        "parentbased_always_off" => Ok(by_parent(Sampler::AlwaysOff)),
        "parentbased_traceidratio" => ratio().map(Sampler::TraceIdRatioBased).map(by_parent),
        _ => Err(format!(
            "the variable OTEL_TRACES_SAMPLER: {} is not supported; write always_on, always_off or traceidratio, each \
             also after parentbased_",
            quoted(&name)
        )),
    }
}

/// Parses the share of the traces that are sampled. The default is all of them.
fn sampling_ratio(text: Option<String>) -> Result<f64, String> {
    let Some(text) = text else { return Ok(1.0) };
    match text.parse::<f64>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok(ratio),
        _ => Err(format!("the variable OTEL_TRACES_SAMPLER_ARG: {} is not a number from 0 to 1", quoted(&text))),
    }
}

/// Refuses a size of the queue with which OpenTelemetry would drop all spans or abort the process.
fn check_queue_size() -> Result<(), String> {
    const NAME: &str = "OTEL_BSP_MAX_QUEUE_SIZE";
    match std::env::var(NAME).ok().and_then(|text| text.parse::<usize>().ok()) {
        None | Some(1..=QUEUE_MAX_SPANS) => Ok(()),
        Some(size) => Err(format!("the variable {NAME}: {size} is not a number from 1 to {QUEUE_MAX_SPANS}")),
    }
}

/// Logs the variables with a wrong number.
pub(crate) fn warn_about_numbers() {
    for name in NUMBERS {
        if let Some(value) = input::variable(name)
            && value.to_str().is_none_or(|text| text.parse::<u32>().is_err())
        {
            let value = quoted(&value.to_string_lossy());
            tracing::warn!("the variable {name}: {value} is not a whole number; using the default");
        }
    }
}

/// Sends requests to the collector, on the exporter's own thread.
struct Client {
    collector: Collector,
    agent: ureq::Agent,
    /// The last request failed.
    fails: AtomicBool,
}

impl Client {
    fn new(collector: Collector) -> Client {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).max_redirects(0);
        let agent = config.timeout_global(Some(REQUEST_TIMEOUT)).build().new_agent();
        Client { collector, agent, fails: AtomicBool::new(false) }
    }

    /// Sends a request to the collector, and repeats it up to three times if the collector is busy
    /// or cannot be reached. Returns the HTTP status of the last answer.
    fn post(&self, request: &Request<Vec<u8>>) -> Result<u16, ureq::Error> {
        let send = || self.agent.run(request.clone()).map(|response| response.status().as_u16());
        let mut status = send();
        for pause in RETRY_PAUSES {
            if !matches!(status, Err(_) | Ok(429 | 502 | 503 | 504)) {
                break;
            }
            std::thread::sleep(pause);
            status = send();
        }
        status
    }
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
        match (fails, self.fails.swap(fails, Ordering::Relaxed)) {
            (true, false) => {
                let answer = status.as_ref().map_or_else(ToString::to_string, |status| format!("HTTP status {status}"));
                tracing::warn!(collector = %self.collector, answer, "the collector accepts no spans; they are dropped");
            }
            (false, true) => tracing::info!(collector = %self.collector, "the collector accepts spans again"),
            _ => {}
        }
        Ok(Response::builder().status(status?).body(Bytes::new())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_sampler_is_refused_and_a_missing_one_samples_everything() {
        let sampler = |name: &str, argument: &str| {
            let variable = |variable: &str| match variable {
                "OTEL_TRACES_SAMPLER" => Some(name.to_owned()).filter(|name| !name.is_empty()),
                _ => Some(argument.to_owned()).filter(|argument| !argument.is_empty()),
            };
            sampler(variable).map(|sampler| format!("{sampler:?}"))
        };
        assert_eq!(sampler("", "0.5").as_deref(), Ok("AlwaysOn"));
        assert_eq!(sampler("traceidratio", "0.5").as_deref(), Ok("TraceIdRatioBased(0.5)"));
        assert_eq!(sampler("traceidratio", "").as_deref(), Ok("TraceIdRatioBased(1.0)"));
        for (name, argument, expected) in [
            ("traceidratio", "1%", "OTEL_TRACES_SAMPLER_ARG: '1%' is not a number from 0 to 1"),
            ("parentbased_traceidratio", "50", "OTEL_TRACES_SAMPLER_ARG: '50' is not a number from 0 to 1"),
            ("", "1%", "OTEL_TRACES_SAMPLER_ARG: '1%' is not a number from 0 to 1"),
            ("on", "", "OTEL_TRACES_SAMPLER: 'on' is not supported"),
        ] {
            let line = sampler(name, argument).expect_err("refused");
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
    }
}
