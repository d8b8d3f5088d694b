//! The commands of `lockctl` as processes.

use test_cluster::fake;

mod any;
mod command_line;
mod completions;
mod containers;
mod deployment;
mod earlier_release;
mod encodings;
mod history;
mod http;
mod job;
mod member;
mod nesting;
mod not_run;
mod once;
mod one_address;
mod operating;
mod orphans;
mod outages;
mod program;
mod reservations;
mod restore;
mod run;
mod semaphores;
mod server;
mod service;
mod shell;
mod single_child;
mod snapshot;
mod subshells;
mod terminal;
mod tls;
mod transfer;
mod watch;
mod why;
