//! Tests that run `lockctl`'s commands as real processes.

use test_cluster::fake;

mod any;
mod command_line;
mod completions;
mod containers;
mod deployment;
mod encodings;
mod forwarding;
mod history;
mod http;
mod job;
mod lingering;
mod member;
mod nesting;
mod not_run;
mod once;
mod one_address;
mod operating;
mod outages;
mod permissions;
mod program;
mod reservations;
mod restore;
mod run;
mod semaphores;
mod server;
mod service;
mod shell;
mod snapshot;
mod terminal;
mod tls;
mod transfer;
mod unknown_outcomes;
mod watch;
mod why;
