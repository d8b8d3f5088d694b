//! Dials a server.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::{Duration, Instant};

use futures::FutureExt;
use lock_protocol::FETCHES_MAX;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use wire::{Endpoint, Expected, Hello, Role, Tls};

use crate::core::addresses::Peer;
use crate::shell::connection::line::{CALL_DEADLINE, Line, Service};

/// Timeout for each round trip of a dial that no other server can replace, or that delays no other
/// dial.
pub(crate) const SLOW_DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A task that is aborted when this value is dropped.
#[derive(Debug)]
pub(crate) struct AbortOnDrop(pub(super) JoinHandle<()>);

impl AbortOnDrop {
    pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        AbortOnDrop(tokio::spawn(work))
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An open connection for requests. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Connected {
    pub(crate) server: Server,
    pub(crate) peer: Peer,
    /// The id of the server's cluster, or 0 if it has none yet.
    pub(crate) cluster: u128,
    pub(super) line: Line,
    /// Reads from the line, unless the owner does so itself.
    pub(super) reader: Option<AbortOnDrop>,
}

impl Connected {
    /// Wraps the result of a dial to this address. `early_nonce` is set if the dial sent [`Line::first_frame`].
    pub(super) fn new(
        endpoint: &Endpoint,
        (connection, cluster, member): (wire::Connection, u128, u64),
        early_nonce: Option<u128>,
    ) -> Self {
        let peer = Peer { endpoint: endpoint.clone(), member, allows_spares: connection.allows_spares() };
        let line = Line::new(connection);
        if let Some(nonce) = early_nonce {
            line.expect_early_answer(nonce);
        }
        Connected::with_reader(peer, cluster, line)
    }

    /// The same connection after [`Line::cancel_all`].
    pub(super) fn without_calls(self) -> Self {
        Connected::with_reader(self.peer.clone(), self.cluster, self.line.cancel_all())
    }

    fn with_reader(peer: Peer, cluster: u128, line: Line) -> Self {
        let fetches = Arc::new(Semaphore::new(FETCHES_MAX));
        let server = Server { endpoint: peer.endpoint.clone(), service: line.clone().into(), fetch_permits: fetches };
        let read = line.clone();
        // Without submissions, the only possible event is the connection closing.
        let reader = AbortOnDrop::spawn(poll_fn(move |context| read.poll_event(context).map(drop)));
        Connected { server, peer, cluster, line, reader: Some(reader) }
    }

    /// Waits until the reader has seen the connection close.
    pub(super) fn poll_closed(&mut self, context: &mut task::Context<'_>) -> Poll<()> {
        self.reader.as_mut().map_or(Poll::Pending, |reader| reader.0.poll_unpin(context).map(drop))
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.line.close();
    }
}

/// A connected server.
#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) endpoint: Endpoint,
    pub(crate) service: Service,
    /// Permits for the calls that wait on this server for changes.
    pub(crate) fetch_permits: Arc<Semaphore>,
}

pub(crate) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + CALL_DEADLINE;
    context
}

/// Describes why a call failed.
pub(crate) fn describe_rpc_error(error: RpcError) -> String {
    match error {
        RpcError::Server(error) => error.detail,
        RpcError::DeadlineExceeded => "the request timed out".to_owned(),
        _ => "the connection was lost".to_owned(),
    }
}

/// Opens a connection. `timeout` applies to each round trip.
pub(crate) async fn dial_service(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Result<Connected, wire::DialError> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    Ok(Connected::new(endpoint, wire::dial(tls, endpoint, &hello, timeout).await?, None))
}
