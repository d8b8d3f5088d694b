//! The command-line definition and its help text, and the other sources of settings.

pub(crate) mod arguments;
pub(crate) mod deployment;
mod file;
mod help;
pub(crate) mod history;
pub(crate) mod locking;
pub(crate) mod operating;
pub(crate) mod reservations;
mod run_help;
pub(crate) mod serve;
pub(crate) mod several_names;
pub(crate) mod usage;
pub(crate) mod values;
pub(crate) mod variables;
