//! The parts of lockctl that decide or format, without I/O.

pub(crate) mod arguments;
pub(crate) mod caller;
pub(crate) mod cluster;
pub(crate) mod failure;
pub(crate) mod help;
pub(crate) mod lock_json;
pub(crate) mod schedule;
pub(crate) mod shell_text;
pub(crate) mod shell_tokens;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod usage;
pub(crate) mod values;
pub(crate) mod watch_lines;
