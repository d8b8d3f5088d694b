//! Lock servers as processes, over loopback.
//!
//! This is a single test binary, because each additional one would take just as long to compile.

mod alerts;
mod blocked_output;
#[cfg(feature = "break-points")]
mod break_points;
mod clocks;
mod cluster;
mod command_line;
mod full_disk;
mod gone_client;
mod health;
mod host_names;
mod hostile;
mod lost_data;
mod members;
mod monitoring;
mod opentelemetry;
mod operations;
mod probes;
mod reservations;
mod restore;
mod retired_hosts;
mod service;
mod session_owner;
mod setup;
mod sharing;
mod spares;
mod teams;
mod tls;
mod transfers;
mod tries;
mod unlinked;
mod waits;
