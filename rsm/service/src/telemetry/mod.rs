//! What a member reports about itself: logs, spans, metrics and health.

pub(crate) mod collector;
pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod spans;
pub(crate) mod variables;
