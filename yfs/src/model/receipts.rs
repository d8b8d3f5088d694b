//! Transports that report a message's progress on a slow link.
//!
//! Kernel and proxy buffers hide a request's progress from its sender, so a member sends *receipts* while a request is
//! arriving slowly. A receipt is a response to a nonexistent call, which tarpc ignores in all versions of yfs. A client
//! can observe the progress of a slow response directly.
//!
//! Smaller requests alone would not be enough, because a link can slow down while large ones are in flight.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::{Sink, SinkExt, Stream, StreamExt, TryStreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::tokio_util::codec::{Framed, LengthDelimitedCodec};
use tarpc::{ClientMessage, Response, ServerError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use wire::{Connection, MAX_FRAME_BYTES, Postcard};

use super::service::{StoreServiceRequest, StoreServiceResponse};

/// A message is slow if it takes this long to arrive. This is also the minimum interval between receipts.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// The call id that receipts use. tarpc numbers real calls from 0.
const RECEIPT: u64 = u64::MAX;

type Call = ClientMessage<StoreServiceRequest>;
type Answer = Response<StoreServiceResponse>;

/// A member's transport, which sends receipts.
pub(crate) fn member_transport(connection: Connection) -> ProgressTransport<Call, Answer> {
    let message = || Err(ServerError::new(io::ErrorKind::WouldBlock, String::new()));
    ProgressTransport::new(connection, move || Some(Response { request_id: RECEIPT, message: message() }))
}

/// A client's transport, which calls `on_progress` whenever part of a slow request or response has arrived.
pub(crate) fn client_transport(
    connection: Connection,
    on_progress: impl Fn() + Clone + Send + 'static,
) -> impl Stream<Item = io::Result<Answer>> + Sink<Call, Error = io::Error> {
    let on_receipt = on_progress.clone();
    let on_slow = move || {
        on_progress();
        None
    };
    ProgressTransport::<Answer, Call>::new(connection, on_slow).inspect_ok(move |answer| {
        if answer.request_id == RECEIPT {
            on_receipt();
        }
    })
}

/// A transport that detects slowly arriving messages.
pub(crate) struct ProgressTransport<In, Out> {
    transport: tarpc::serde_transport::Transport<CountingConnection, In, Out, Postcard<In, Out>>,
    /// When the incomplete message started to arrive, or when its progress was last reported.
    partial_since: Option<Instant>,
    /// Called on each progress report. It may return a message to send to the peer.
    on_slow: Box<dyn Fn() -> Option<Out> + Send>,
}

impl<In: DeserializeOwned, Out: Serialize> ProgressTransport<In, Out> {
    fn new(connection: Connection, on_slow: impl Fn() -> Option<Out> + Send + 'static) -> Self {
        let framing = LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME_BYTES).new_codec();
        let framed = Framed::new(CountingConnection { connection, reads: 0 }, framing);
        let transport = tarpc::serde_transport::new(framed, Postcard::default());
        ProgressTransport { transport, partial_since: None, on_slow: Box::new(on_slow) }
    }
}

impl<In: DeserializeOwned, Out: Serialize> Stream for ProgressTransport<In, Out> {
    type Item = io::Result<In>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let reads_before = self.transport.get_ref().reads;
        let message = self.transport.poll_next_unpin(context);
        if self.transport.get_ref().reads > reads_before {
            if self.partial_since.take_if(|since| since.elapsed() >= SLOW_AFTER).is_some()
                && let Some(receipt) = (self.on_slow)()
                && matches!(self.transport.poll_ready_unpin(context), Poll::Ready(Ok(())))
            {
                // The next read will notice a broken connection, and the next receipt or response will finish the
                // flush.
                drop(self.transport.start_send_unpin(receipt));
                drop(self.transport.poll_flush_unpin(context));
            }
            self.partial_since = message.is_pending().then(|| self.partial_since.unwrap_or_else(Instant::now));
        }
        message
    }
}

impl<In, Out: Serialize> Sink<Out> for ProgressTransport<In, Out> {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_ready_unpin(context)
    }

    fn start_send(mut self: Pin<&mut Self>, message: Out) -> io::Result<()> {
        self.transport.start_send_unpin(message)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_flush_unpin(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_close_unpin(context)
    }
}

struct CountingConnection {
    connection: Connection,
    /// Number of reads that have returned data.
    reads: u64,
}

impl AsyncRead for CountingConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.connection).poll_read(context, buffer);
        self.reads += u64::from(buffer.filled().len() > before);
        read
    }
}

impl AsyncWrite for CountingConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
