//! The calls of one client connection, for programs whose clients use tarpc.
//!
//! Why one client cannot harm the others: the number of calls under way per connection is limited,
//! and so is the number of calls with large answers. So the memory for answers that a client does
//! not read is bounded. The connection is closed if the client reads nothing while an answer waits,
//! sends something that is not a call, or sends a frame that is too large. Only the length of such
//! a frame is read.
//!
//! A call that has arrived is started, also if the client has gone before it is read. See [`Draining`].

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

/// Most calls under way on one connection, apart from its [`LongPolls`]. The member refuses more, and stops reading
/// from a client that does not read.
const CALLS_MAX: usize = 256;
/// Most calls under way on one connection whose answers are large, for example pages and parts of
/// backups.
const LARGE_MAX: usize = 8;
/// Longest time in which a client may take no byte of an answer. After that, its connection is
/// closed. A client that was only suspended reconnects.
const UNREAD_MAX: Duration = Duration::from_secs(10);

/// Calls that only wait for an event and need little memory meanwhile. They have a limit of their own, so that they
/// cannot crowd out other calls.
#[derive(Debug)]
pub struct LongPolls<In> {
    /// Whether a request is such a call.
    pub includes: fn(&In) -> bool,
    /// Most of them that are under way on one connection. It must not be 0.
    pub max: usize,
}

impl<In> LongPolls<In> {
    /// For a service without such calls.
    pub const NONE: Self = LongPolls { includes: |_| false, max: usize::MAX };
}

/// Permission to make a large answer. A call must take it first.
#[derive(Clone, Debug)]
pub struct LargePlace {
    places: Arc<Semaphore>,
    taken: Arc<OnceCell<OwnedSemaphorePermit>>,
}

impl LargePlace {
    /// Waits until fewer than eight large answers of the connection are under way.
    pub async fn take(&self) {
        // An error means that the semaphore is closed, which never happens.
        drop(self.taken.get_or_try_init(|| Arc::clone(&self.places).acquire_owned()).await);
    }
}

/// Context of one call, in addition to its request.
#[derive(Clone, Debug)]
pub struct Call {
    /// Permission to make a large answer.
    pub large: LargePlace,
    /// Can be upgraded only while the connection is open.
    pub connection: Weak<()>,
}

/// What a shortcut did with a request.
pub enum Shortcut<In> {
    /// It has taken the call's [`Responder`]. The call may first have to wait, and a cancel ends that wait.
    Taken(Option<BoxFuture<'static, ()>>),
    /// The request is for `answer`.
    NotTaken(In),
}

/// The shortcut of a service that has none.
pub fn no_shortcut<In, Out>(request: In, _: Arrival<'_, Out>, _: &Span) -> Shortcut<In> {
    Shortcut::NotTaken(request)
}

/// Serves the calls of a tarpc service until the client closes the connection or violates the protocol.
///
/// - `to_transport` is usually [`wire::transport`].
/// - `present` is dropped when the client has closed the connection. The connection ends only after all its calls, so a
///   call that waits for an event must then end.
/// - `shortcut` gets each request first, with the span of its call.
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
    let new_call = call_maker();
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
    let transport = Draining::new(to_transport(connection.with_stall_limit(UNREAD_MAX)), present);
    if let Err(error) = dispatch(transport, long_polls, start).await {
        report(counters, &peer, &error);
    }
}

/// Makes the context for each call of one connection. The connection counts as open until this is dropped.
fn call_maker() -> impl Fn() -> Call {
    let places = Arc::new(Semaphore::new(LARGE_MAX));
    let open = Arc::new(());
    move || Call {
        large: LargePlace { places: Arc::clone(&places), taken: Arc::default() },
        connection: Arc::downgrade(&open),
    }
}

fn report(counters: &ConnectionCounters, peer: &str, error: &io::Error) {
    if let Some(reason) = fault_of(error) {
        counters.turned_away(reason);
        tracing::info!(%peer, %error, "a client's connection was closed");
    }
}

/// How the client violated the protocol; `None` if the connection just broke.
fn fault_of(cause: &io::Error) -> Option<TurnedAway> {
    let cause = wire::innermost(cause);
    // An error of the operating system has a number. It means that the connection broke. Errors of
    // the codec and of the write timeout have no number.
    if cause.raw_os_error().is_some() {
        return None;
    }
    match cause.kind() {
        io::ErrorKind::TimedOut => Some(TurnedAway::NotReading),
        // The frame codec reports a stream that ends within a frame with this text, and without a
        // kind of its own.
        _ if cause.to_string() == "bytes remaining on stream" => None,
        io::ErrorKind::InvalidData | io::ErrorKind::Other => Some(TurnedAway::Malformed),
        _ => None,
    }
}
