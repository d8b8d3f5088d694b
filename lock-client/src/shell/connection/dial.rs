//! Dials a server.

use std::future::poll_fn;
use std::time::{Duration, Instant};

use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::task::JoinHandle;
use wire::{Endpoint, Expected, Greetings, Hello, Role, Tls};

use crate::core::clerk::Pause;
use crate::shell::connection::line::{CALL_DEADLINE, Line, Service};

/// Timeout for each round trip of a dial that no other server can replace, or that delays no other
/// dial.
pub(crate) const SLOW_DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest timeout for a round trip of a dial.
pub(crate) const DIAL_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// A task that ends when this value is dropped.
#[derive(Debug)]
pub(crate) struct Task(pub(super) JoinHandle<()>);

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

/// An open connection for requests. Its drop closes it.
#[derive(Debug)]
pub(crate) struct Connected {
    pub(crate) server: Server,
    /// Id of the server's cluster, or 0 if it has none yet.
    pub(crate) cluster: u128,
    pub(super) line: Line,
    /// Reads the line, unless the owner does that.
    pub(super) reader: Option<Task>,
    /// When the server first refused a session during the current search.
    pub(super) refused_at: Option<Instant>,
}

impl Connected {
    /// The server has refused a session. Returns whether the search may use the connection again. After `limit` it
    /// dials again, because the address may lead to another host by then.
    pub(super) fn on_refused(&mut self, limit: Duration) -> bool {
        self.refused_at.get_or_insert_with(Instant::now).elapsed() < limit
    }

    /// Starts a task that reads the line.
    pub(super) fn read_in_task(&mut self) {
        let line = self.line.clone();
        // Without submissions, the only event is the end.
        self.reader = Some(Task::spawn(poll_fn(move |context| line.poll_event(context).map(drop))));
    }

    /// Whether that task has not seen the end of the connection.
    pub(super) fn is_read(&self) -> bool {
        self.reader.as_ref().is_some_and(|reader| !reader.0.is_finished())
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
    /// [`wire::REVISION`] of its version.
    pub(crate) revision: u32,
}

pub(crate) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + CALL_DEADLINE;
    context
}

/// The reason why a call has failed.
pub(crate) fn broke(error: RpcError) -> String {
    format!("the connection broke: {error}")
}

/// Opens a connection, or continues an earlier dial from `greetings`. `timeout` applies to each round trip.
pub(crate) async fn dial_service(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
    greetings: Option<&Greetings>,
) -> Result<Connected, wire::DialError> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    let (connection, cluster, _) = wire::dial_resuming(tls, endpoint, &hello, timeout, greetings).await?;
    let (revision, line) = (connection.revision(), Line::new(connection));
    let server = Server { endpoint: endpoint.clone(), service: line.clone().into(), revision };
    let mut connected = Connected { server, cluster, line, reader: None, refused_at: None };
    connected.read_in_task();
    Ok(connected)
}

/// Sleeps for a random time. A timer of zero would wait for the runtime's next millisecond.
pub(crate) async fn pause_for(Pause { least, most }: Pause) {
    if !most.is_zero() {
        tokio::time::sleep(rand::random_range(least..=most)).await;
    }
}
