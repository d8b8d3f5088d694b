//! Reports of a member about itself: log, spans, metrics and health.

pub(crate) mod collector;
pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod spans;
pub(crate) mod variables;
