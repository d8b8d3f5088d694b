//! The commands of `lockctl` as processes.

mod command_line;
mod completions;
#[path = "../../../lock-client/tests/fake/mod.rs"]
mod fake;
mod http;
mod member;
mod program;
mod run;
mod server;
mod service;
mod shell;
mod snapshot;
mod terminal;
