//! Dials a server.

use std::time::{Duration, Instant};

use lock_protocol::LockServiceClient;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use wire::{Endpoint, Expected, Greetings, Hello, Role, Tls};

use crate::core::clerk::Pause;
use crate::shell::connection::written::{Releases, Reporting};

/// Deadline that tarpc gets. It must never expire: each call has its own timeout.
const TARPC_DEADLINE: Duration = Duration::from_secs(3600);
/// Most calls that a server accepts on one connection. It counts a cancelled call until the
/// cancellation arrives. With this limit, tarpc sends the cancellation before a further call (C7).
const CALLS_MAX: usize = 256;
/// Timeout for each round trip of a dial that no other server can replace, or that delays no other
/// dial.
pub(crate) const SLOW_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest timeout for a round trip of a dial.
pub(crate) const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// The task of a connection. The task ends when the connection is closed, and dropping this value
/// closes the connection.
#[derive(Debug)]
pub(crate) struct Task(JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Task(tokio::spawn(work))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Keeps a connection for requests open.
#[derive(Debug)]
pub(crate) struct Ends {
    task: Task,
    /// [`wire::REVISION`] of the server.
    pub(crate) revision: u32,
    /// Id of the server's cluster, or 0 if it has none yet.
    pub(crate) cluster: u128,
    /// Receives the releases that were written. The clerk takes it.
    pub(crate) written: Option<mpsc::UnboundedReceiver<Releases>>,
}

impl Ends {
    /// Resolves when the connection is closed.
    pub(crate) async fn ended(mut self) {
        // An error means that the task panicked or was aborted, so it has ended too.
        drop((&mut self.task.0).await);
    }
}

/// A connected server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) endpoint: Endpoint,
    pub(crate) service: LockServiceClient,
    /// [`wire::REVISION`] of its version.
    pub(crate) revision: u32,
}

pub(crate) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + TARPC_DEADLINE;
    context
}

/// The reason why a call has failed.
pub(crate) fn broke(error: RpcError) -> String {
    format!("the connection broke: {error}")
}

/// Opens a connection for requests. `timeout` applies to each round trip.
pub(crate) async fn dial_service(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Result<(LockServiceClient, Ends), wire::DialError> {
    resume_service(endpoint, tls, timeout, None).await
}

/// Like [`dial_service`], but continues an earlier dial from `greetings`.
pub(crate) async fn resume_service(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
    greetings: Option<&Greetings>,
) -> Result<(LockServiceClient, Ends), wire::DialError> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    let (connection, cluster, _) = wire::dial_resuming(tls, endpoint, &hello, timeout, greetings).await?;
    let revision = connection.revision();
    let (transport, written) = Reporting::new(wire::transport(connection));
    let mut config = tarpc::client::Config::default();
    config.max_in_flight_requests = CALLS_MAX;
    let new = LockServiceClient::new(config, transport);
    let dispatch = new.dispatch;
    let task = Task::spawn(async move {
        if let Err(error) = dispatch.await {
            tracing::debug!(%error, "the connection to the server broke");
        }
    });
    Ok((new.client, Ends { task, revision, cluster, written: Some(written) }))
}

/// Sleeps for a random time. A timer of zero would wait for the runtime's next millisecond.
pub(crate) async fn pause_for(Pause { least, most }: Pause) {
    if !most.is_zero() {
        tokio::time::sleep(rand::random_range(least..=most)).await;
    }
}
