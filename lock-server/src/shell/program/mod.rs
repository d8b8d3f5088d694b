//! The `lock-server` binary: its names and its subcommands.

pub(crate) mod command_line;
pub(crate) mod dev;
pub(crate) mod help_files;
pub(crate) mod open_port;
pub(crate) mod restore;
pub(crate) mod setup;
pub(crate) mod show;
pub(crate) mod web_page;
mod writable;

use rsm_service::Program;

/// The names by which users know this binary. Other binaries need them to start lock servers.
pub const PROGRAM: Program = Program {
    name: "lock-server",
    crates: &["lock_server", "lock_protocol"],
    variables: "LOCK_SERVER",
    metrics: "plumeria",
    cluster: "plumeria",
    contents: "locks",
    log_mib: 64,
};
