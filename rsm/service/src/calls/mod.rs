//! Serves the calls on one client connection, for applications whose clients use tarpc.
//!
//! One client cannot harm the others, because each connection has a limit on calls in flight and on calls with large
//! responses. This bounds the memory used by responses that a client does not read. The connection is closed if the
//! client reads nothing while a response is waiting, sends something that is not a call, or sends an oversized frame.
//! Only the length of such a frame is read.
//!
//! A call that has arrived is started even if the client disconnects before it is read. See [`Draining`].

mod dispatch;
mod draining;
mod span;

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, Sink, Stream};
use tarpc::context::Context;
use tarpc::{RequestName, ServerError};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use tracing::{Instrument, Span};
use wire::Connection;

use self::dispatch::dispatch;
pub use self::dispatch::{Arrival, Responder};
use self::draining::Draining;
use self::span::call_span;
use crate::{ConnectionCounters, TurnedAway};

/// Maximum number of calls in flight on one connection, not counting its [`LongPolls`]. The member rejects any more,
/// and stops reading from a client that does not read.
const CALLS_MAX: usize = 256;
/// Maximum number of calls in flight on one connection that have large responses, such as pages and parts of backups.
const LARGE_CALLS_MAX: usize = 8;
/// How long a client may go without reading any of a response before its connection is closed. A client that was merely
/// suspended reconnects.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls that just wait for an event, and use little memory while they do. They have their own limit, so that they
/// cannot crowd out other calls.
#[derive(Debug)]
pub struct LongPolls<In> {
    /// Whether a request is such a call.
    pub includes: fn(&In) -> bool,
    /// Maximum number of them in flight on one connection. It must not be 0.
    pub max: usize,
}

impl<In> LongPolls<In> {
    /// For a service without such calls.
    pub const NONE: Self = LongPolls { includes: |_| false, max: usize::MAX };
}

/// A permit that a call must take before it builds a large response.
#[derive(Clone, Debug)]
pub struct LargeResponsePermit {
    permits: Arc<Semaphore>,
    taken: Arc<OnceCell<OwnedSemaphorePermit>>,
}

impl LargeResponsePermit {
    /// Waits until the connection has fewer than eight large responses in flight.
    pub async fn take(&self) {
        // An error means that the semaphore is closed, which never happens.
        drop(self.taken.get_or_try_init(|| Arc::clone(&self.permits).acquire_owned()).await);
    }
}

/// Context of one call, in addition to its request.
#[derive(Clone, Debug)]
pub struct Call {
    /// The permit for building a large response.
    pub large: LargeResponsePermit,
    /// Can be upgraded only while the connection is open.
    pub connection: Weak<()>,
}

/// What a shortcut did with a request.
pub enum Shortcut<In> {
    /// The shortcut took the call's [`Responder`]. The call may have to wait first, and cancelling it ends that wait.
    Taken(Option<BoxFuture<'static, ()>>),
    /// The request is passed on to `answer`.
    NotTaken(In),
}

/// A no-op shortcut, for services that have none.
pub fn no_shortcut<In, Out>(request: In, _: Arrival<'_, Out>, _: &Span) -> Shortcut<In> {
    Shortcut::NotTaken(request)
}

/// Serves the calls of a tarpc service until the client closes the connection or violates the protocol.
///
/// - `to_transport` is usually [`wire::transport`].
/// - `present` is dropped when the client closes the connection. The connection ends only after all its calls do, so a
///   call that is waiting for an event must then return.
/// - `shortcut` sees each request first, along with its call's span.
/// - `answer` passes the remaining requests to [`tarpc::server::Serve::serve`].
pub async fn serve_calls<In, Out, Answer, Transport>(
    connection: Connection,
    to_transport: impl FnOnce(Connection) -> Transport,
    counters: &ConnectionCounters,
    present: watch::Sender<()>,
    long_polls: LongPolls<In>,
    shortcut: impl Fn(In, Arrival<'_, Out>, &Span) -> Shortcut<In>,
    answer: impl Fn(Context, In, Call) -> Answer,
) where
    In: RequestName,
    Answer: Future<Output = Result<Out, ServerError>>,
    Transport: Stream<Item = io::Result<tarpc::ClientMessage<In>>> + Unpin,
    Transport: Sink<tarpc::Response<Out>, Error = io::Error>,
{
    let peer = connection.peer();
    let new_call = call_factory();
    let start = |request: tarpc::Request<In>, arrival: Arrival<'_, Out>| {
        let request_id = request.id;
        let span = call_span(&request);
        let message = match shortcut(request.message, arrival, &span) {
            Shortcut::Taken(wait) => return wait.map(|wait| wait.map(|()| None).left_future()),
            Shortcut::NotTaken(message) => message,
        };
        let call = new_call();
        let large = call.large.clone();
        // Boxed, because it is large and would be copied several times.
        let work = Box::pin(answer(request.context, message, call)).instrument(span);
        Some(work.map(move |message| Some((tarpc::Response { request_id, message }, large))).right_future())
    };
    let transport = Draining::new(to_transport(connection.with_stall_limit(WRITE_STALL_TIMEOUT)), present);
    if let Err(error) = dispatch(transport, long_polls, start).await {
        report(counters, &peer, &error);
    }
}

/// Creates the context for each call on one connection. The connection counts as open until this is dropped.
fn call_factory() -> impl Fn() -> Call {
    let places = Arc::new(Semaphore::new(LARGE_CALLS_MAX));
    let open = Arc::new(());
    move || Call {
        large: LargeResponsePermit { permits: Arc::clone(&places), taken: Arc::default() },
        connection: Arc::downgrade(&open),
    }
}

fn report(counters: &ConnectionCounters, peer: &str, error: &io::Error) {
    if let Some(reason) = protocol_violation(error) {
        counters.turned_away(reason);
        tracing::info!(%peer, %error, "a client's connection was closed");
    }
}

/// How the client violated the protocol; `None` if the connection just broke.
fn protocol_violation(cause: &io::Error) -> Option<TurnedAway> {
    let cause = wire::innermost(cause);
    // An OS error has an error number, and means that the connection broke. Codec errors and write timeouts have none.
    if cause.raw_os_error().is_some() {
        return None;
    }
    match cause.kind() {
        io::ErrorKind::TimedOut => Some(TurnedAway::NotReading),
        // When a stream ends in the middle of a frame, the codec reports it with this text and no specific error kind.
        _ if cause.to_string() == "bytes remaining on stream" => None,
        io::ErrorKind::InvalidData | io::ErrorKind::Other => Some(TurnedAway::Malformed),
        _ => None,
    }
}
