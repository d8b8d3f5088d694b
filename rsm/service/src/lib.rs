//! Runs a replicated state machine as a server. This crate provides everything around the state machine that does not
//! depend on what it stores.
//!
//! An application supplies:
//!
//! - its names ([`Program`]), which appear in messages, help texts, environment variables and metrics,
//! - its settings table ([`settings!`]), if it needs more than the [`CommonSettings`],
//! - its state machine ([`rsm::Application`]),
//! - a handler for client connections ([`Clients`]), which can use [`serve_calls`],
//! - its own metrics, if it has any ([`Families`]).
//!
//! ```text
//!   flags, variables, file ──▶ Program::resolve ──▶ MemberSettings
//!                                                        │
//!   signals, service manager ◀──▶ Program::serve ──▶ Member::start
//!
//!                ┌── members ──▶ rsm ──▶ state machine
//!   one socket ──┤                ▲
//!                └── clients ──▶ Clients
//! ```
//!
//! `tests/counter/program.rs` is a complete example.
//!
//! # Limits
//!
//! - Without TLS, connections are neither encrypted nor authenticated. A member then listens only
//!   on loopback, unless the operator passes `--insecure-listen-anywhere`.
//! - The connection limit applies to the whole member, not to each client.
//! - Without network threads, members and clients share one runtime thread. Many client requests or TLS handshakes at
//!   once can then delay heartbeats.
#![forbid(unsafe_code)]

mod calls;
mod certificate_files;
pub mod certificates;
mod connections;
#[cfg(feature = "break-points")]
mod control;
mod credentials;
mod data_dir;
mod descendants;
mod expiry;
mod forwarding;
mod member;
mod network_threads;
mod options;
mod output;
mod ports;
mod private_files;
mod processes;
mod program;
mod reachability;
mod serve;
mod service_manager;
mod signals;
mod status;
mod store_files;
mod telemetry;

pub use daemon::families;
pub use daemon::metrics::{Family, Page};

pub use crate::calls::{Arrival, Call, LargeResponsePermit, LongPolls, Responder, Shortcut, no_shortcut, serve_calls};
pub use crate::certificate_files::CertsFlags;
pub use crate::certificate_files::client_name;
pub use crate::connections::{Clients, WELCOME_DELAY_MAX, connections_max};
pub use crate::data_dir::DataDir;
pub use crate::forwarding::forwarded_max;
pub use crate::member::{Member, MemberSettings, ServeError};
pub use crate::network_threads::NetworkThreads;
pub use crate::options::bootstrap::BootstrapPolicy;
pub use crate::options::common::{CommonSettings, LogMib};
pub use crate::options::member_list::MemberList;
pub use crate::options::settings::is_in_memory;
pub use crate::options::table::{Setting, SettingsSource, SettingsTable, path};
pub use crate::output::{EXIT_FAULT, EXIT_USAGE, print_to_stderr};
pub use crate::ports::{endpoints, free_ports};
pub use crate::private_files::make_new_files_private;
pub use crate::private_files::{create_private_directory, create_private_file};
pub use crate::processes::{Processes, own_directory, shell};
pub use crate::program::Program;
pub use crate::signals::StopSignals;
pub use crate::status::{MemberWatch, STUCK_AFTER};
pub use crate::telemetry::collector::Collector;
pub use crate::telemetry::logging::LogFormat;
pub use crate::telemetry::metrics::{ConnectionCounters, Families, Labelled, TurnedAway};
