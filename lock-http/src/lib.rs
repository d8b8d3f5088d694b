//! The HTTP API of the lock service, and its web page. `lockctl serve` starts it.
//!
//! A request passes through these files:
//!
//! | file | job |
//! |---|---|
//! | `server`, `https` | the start, the limits of connections, and the certificate |
//! | `handlers` | from a request to its response |
//! | `routes`, `protection`, `requests` | which path it has, whether it is allowed, and what it asks for |
//! | `sessions` | the sessions of callers with their locks and promises, without I/O |
//! | `service`, `cluster` | the clock and the tasks around `sessions`, and the session with the cluster |
//! | `feed`, `listed`, `overview` | events, lists of locks and the state of the cluster |
//! | `answers` | responses and errors |
//!
//! Beside `src/` are the web page in `page/`, the description `openapi.json`, and programs that use
//! the API in `examples/`. `docs/http.md` is the manual. The tests that need a running service are in
//! `lockctl/tests/commands/http`.
//!
//! # Limits of this implementation
//!
//! All callers share one session with the cluster. If it is lost, all of them lose their locks.
#![forbid(unsafe_code)]

mod answers;
mod cluster;
mod feed;
mod handlers;
mod https;
mod listed;
mod overview;
mod protection;
mod requests;
mod routes;
mod server;
mod service;
mod sessions;

use std::time::Duration;

use lock_client::LockClient;

pub use crate::overview::{MemberState, Overview};
pub use crate::server::{Server, Settings, StartError};

/// How the service reaches the cluster and the operator. The program that starts it provides this.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Opens a session with the cluster. The error is a line for the operator.
    fn connect(&self) -> impl Future<Output = Result<LockClient, String>> + Send;

    /// Returns the lease of these sessions.
    fn lease(&self) -> Duration;

    /// Asks the members for their state.
    fn overview(&mut self) -> impl Future<Output = Overview> + Send;

    /// Writes a line for the operator. It must not block.
    fn say(&self, line: &str);
}
