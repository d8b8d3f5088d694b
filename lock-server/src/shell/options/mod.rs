//! The lock server's command line and settings.

pub(crate) mod flags;
pub(crate) mod history;
pub(crate) mod metrics_names;
pub(crate) mod preferred;
pub(crate) mod settings;
pub(crate) mod table;
