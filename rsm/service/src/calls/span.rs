//! A call's tracing span. It has the same target, name and fields as tarpc's, so the same filters select both.

use std::time::{Duration, Instant, SystemTime};

use opentelemetry::trace::{SpanContext, TraceContextExt, TraceState};
use tarpc::{Request, RequestName};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt;

/// Spans clamp deadlines to this long from now, because a client can send a year that cannot be formatted.
const DEADLINE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns a child of the client's span.
pub(super) fn call_span(request: &Request<impl RequestName>) -> Span {
    let client = request.context.trace_context;
    let time_left = || request.context.deadline.saturating_duration_since(Instant::now()).min(DEADLINE_MAX);
    let span = tracing::info_span!(
        target: "tarpc::server",
        "RPC",
        otel.kind = "server",
        rpc.method = request.message.name(),
        rpc.trace_id = %client.trace_id,
        rpc.deadline = %humantime::format_rfc3339(SystemTime::now() + time_left()),
    );
    if !span.is_disabled() {
        let trace = client.trace_id.into();
        let id = client.span_id.into();
        let flags = client.sampling_decision.into();
        let parent = SpanContext::new(trace, id, flags, true, TraceState::NONE);
        // An error means that no collector is receiving the span.
        drop(span.set_parent(opentelemetry::Context::new().with_remote_span_context(parent)));
        tracing::debug!(target: "tarpc::server", parent: &span, id = request.id, "a call has arrived");
    }
    span
}
