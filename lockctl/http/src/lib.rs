//! The lock service's HTTP API and web page, which `lockctl serve` runs.
//!
//! A request passes through these files:
//!
//! | file | job |
//! |---|---|
//! | `server`, `secrets`, `https` | the start and the stop, the limits of connections, the token and the certificate |
//! | `handlers` | from a request to its response |
//! | `routes`, `protection`, `requests` | which path it has, whether it is allowed, and what it asks for |
//! | `numbers` | the forms of a number, and the refusal of an id or token that may have been rounded |
//! | `sessions` | the sessions of callers with their locks and guarantees, without I/O |
//! | `service`, `cluster` | the clock and the tasks around `sessions`, and one cluster session for each |
//! | `changes` | whether a change has failed, or its outcome is unknown |
//! | `events`, `feed`, `overview` | changes of locks, and the state of the cluster |
//! | `survey` | the service's copy of all locks and of the jobs, in which the web page searches |
//! | `scope` | the prefixes that the service may list |
//! | `history` | questions about the members' history |
//! | `listed`, `jobs`, `blockers`, `answers` | locks, jobs and chains of waits in JSON, responses and errors |
//! | `probes` | health, readiness and metrics |
//!
//! Next to `src/` are the web page in `page/`, the API description in `openapi.json`, and example clients in
//! `examples/`. The user documentation is `docs/clients/http.md`. Tests that need a running service are in
//! `lockctl/tests/commands/http`.
//!
//! # Limits of this implementation
//!
//! Sessions live in the service's memory, and do not outlive it. Reservations live only in the cluster.
#![forbid(unsafe_code)]

mod answers;
mod blockers;
mod changes;
mod cluster;
mod events;
mod feed;
mod handlers;
mod history;
mod https;
mod jobs;
mod listed;
mod numbers;
mod overview;
mod probes;
mod protection;
mod requests;
mod routes;
mod scope;
mod secrets;
mod server;
mod service;
mod sessions;
mod survey;
mod time_span;

use std::time::Duration;

use lock_client::history::{History, HistoryError, HistoryFilter, HistoryQuery};
use lock_client::{About, LockClient, Operator};

pub use crate::numbers::id_or_token;
pub use crate::overview::{MemberState, Overview};
pub use crate::server::{Server, Settings, StartError};
pub use crate::service::REQUEST_LEASE_MAX;
pub use crate::time_span::time_span;

/// How the service reaches the cluster and the operator. Implemented by the binary that starts the service.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Opens the session whose connection all callers share. The error is a one-line message for the operator.
    fn connect(&self) -> impl Future<Output = Result<LockClient, String>> + Send;

    /// Returns that session's lease, which is also the minimum lease of a caller's cluster session.
    fn lease(&self) -> Duration;

    /// Asks the members for their state.
    fn overview(&mut self) -> impl Future<Output = Overview> + Send;

    /// Asks one member for its version and its cluster's name. Returns `None` if it does not respond.
    fn about(&self, _address: &str) -> impl Future<Output = Option<About>> + Send {
        std::future::ready(None)
    }

    /// Connects without a session, so that the service can still list a cluster that accepts no more sessions. Returns
    /// `None` on failure.
    fn operator(&self) -> impl Future<Output = Option<Operator>> + Send {
        std::future::ready(None)
    }

    /// Asks the members for their history; see [`lock_client::history::read`].
    fn history(&self, _query: &HistoryQuery) -> impl Future<Output = Result<History, HistoryError>> + Send {
        std::future::ready(Err(HistoryError::Unsupported("this service does not support history queries".to_owned())))
    }

    /// See [`lock_client::history::read_filtered`]. The default implementation filters the result of
    /// [`Backend::history`].
    fn filtered_history(
        &self,
        query: &HistoryQuery,
        filter: &HistoryFilter,
    ) -> impl Future<Output = Result<History, HistoryError>> + Send {
        async {
            let mut history = self.history(query).await?;
            history.records.retain(|record| filter.admits(record));
            Ok(history)
        }
    }

    /// Asks the primary for [`lock_client::Level::listable_prefixes`]. Returns `None` if they are unknown.
    fn listable_prefixes(&self) -> impl Future<Output = Option<Vec<String>>> + Send {
        std::future::ready(None)
    }

    /// Logs a line for the operator. Must not block.
    fn say(&self, line: &str);
}
