//! The commands of `lockctl` as processes.

use test_cluster::fake;

mod command_line;
mod completions;
mod http;
mod member;
mod program;
mod run;
mod server;
mod service;
mod shell;
mod snapshot;
mod terminal;
mod tls;
mod watch;
