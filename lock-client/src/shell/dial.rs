//! Connections to a server: one for the client's requests, and one on which the server sends
//! notices.

use std::sync::Weak;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use lock_protocol::{LockCallback, LockServiceClient, Notice, SessionId};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tokio::task::JoinHandle;
use wire::{Connection, Endpoint, Expected, Hello, Role, Tls};

use crate::core::session_events;
use crate::shell::shared::Shared;

/// Deadline that tarpc gets. It must never expire: each call has its own timeout.
const TARPC_DEADLINE: Duration = Duration::from_secs(3600);
/// Timeout for each round trip of a dial that no other server can replace, or that delays no other
/// dial.
pub(crate) const SLOW_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Most calls with notices on one connection whose answers are not written yet.
const NOTICES_AT_ONCE: usize = 16;

/// A dial of the callback connection.
pub(crate) type CallbackDial = BoxFuture<'static, Result<Connection, wire::DialError>>;

/// The task of a connection. The task ends when the connection is closed, and dropping this value
/// closes the connection.
#[derive(Debug)]
pub(crate) struct Ends {
    pub(crate) task: JoinHandle<()>,
    /// [`wire::REVISION`] of the server.
    pub(crate) revision: u32,
    /// Cluster of the server, or 0 if it is not known.
    pub(crate) cluster: u128,
}

impl Ends {
    /// Resolves when the connection is closed.
    pub(crate) async fn ended(&mut self) {
        // An error means that the task panicked or was aborted, so it has ended too.
        drop((&mut self.task).await);
    }
}

impl Drop for Ends {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A connected server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) service: LockServiceClient,
    /// [`wire::REVISION`] of its release.
    pub(crate) revision: u32,
}

pub(crate) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + TARPC_DEADLINE;
    context
}

/// Opens a connection for requests. `timeout` applies to each round trip.
pub(crate) async fn dial_service(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Result<(LockServiceClient, Ends), wire::DialError> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    let (connection, cluster, _) = wire::dial_with(tls, endpoint, &hello, timeout).await?;
    let revision = connection.revision();
    let new = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection));
    let dispatch = new.dispatch;
    let task = tokio::spawn(async move {
        if let Err(error) = dispatch.await {
            tracing::debug!(%error, "the connection to the server broke");
        }
    });
    Ok((new.client, Ends { task, revision, cluster }))
}

/// Sleeps for this time. A timer of zero would wait for the runtime's next millisecond.
pub(crate) async fn pause_for(pause: Duration) {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

/// Opens a connection for notices. `timeout` applies to each round trip.
pub(crate) async fn dial_callback(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
    session: SessionId,
    nonce: u128,
) -> Result<Connection, wire::DialError> {
    let hello = Hello { role: Role::Callback, cluster: 0, sender: session.0, secret: nonce };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    let (connection, _, _) = wire::dial_with(tls, endpoint, &hello, timeout).await?;
    Ok(connection)
}

/// Passes the notices of a callback connection to the locks.
pub(crate) fn serve_callback(connection: Connection, shared: Weak<Shared>) -> Ends {
    let revision = connection.revision();
    let channel = BaseChannel::with_defaults(wire::transport(connection)).max_concurrent_requests(NOTICES_AT_ONCE);
    let serve = Callback { shared }.serve();
    // A handler waits for nothing, so it needs no task.
    let work = channel.execute(serve).for_each(|handler| handler);
    Ends { task: tokio::spawn(work), revision, cluster: 0 }
}

/// Receives the server's notices. The locks have processed them when a call returns.
#[derive(Clone, Debug)]
struct Callback {
    shared: Weak<Shared>,
}

impl LockCallback for Callback {
    async fn notify(self, _: Context, notices: Vec<Notice>) {
        if let Some(shared) = self.shared.upgrade() {
            shared.signals.callback_heard.notify_one();
            session_events::on_notices(&*shared, notices);
        }
    }
}
