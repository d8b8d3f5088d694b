//! Reads the last calls from a client that has disconnected.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{Sink, SinkExt, Stream, StreamExt};
use tokio::sync::watch;

/// A transport that reports a closed connection only after its last message.
///
/// A client may send a call, such as a lock release, and exit immediately. Writing an earlier response then fails, and
/// the member would otherwise close the connection without reading that call.
pub(super) struct Draining<T> {
    transport: T,
    /// The error from a write after the client disconnected. Later responses are discarded.
    write_error: Option<io::Error>,
    /// `None` once all messages have been read. No more reads follow, so a write must report the error.
    presence: Option<watch::Sender<()>>,
}

impl<T> Draining<T> {
    pub(super) fn new(transport: T, present: watch::Sender<()>) -> Self {
        Draining { transport, write_error: None, presence: Some(present) }
    }

    fn write(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(&mut T, &mut Context<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset};
        if self.write_error.is_none() {
            match ready!(write(&mut self.transport, context)) {
                Err(error)
                    if self.presence.is_some()
                        && matches!(wire::innermost(&error).kind(), BrokenPipe | ConnectionReset) =>
                {
                    self.write_error = Some(error);
                }
                result => return Poll::Ready(result),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: Stream<Item = io::Result<In>> + Unpin, In> Stream for Draining<T> {
    type Item = io::Result<In>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let message = ready!(self.transport.poll_next_unpin(context));
        if message.is_some() {
            return Poll::Ready(message);
        }
        // All messages have been read, so it is time to report an earlier write error.
        self.presence = None;
        Poll::Ready(self.write_error.take().map(Err))
    }
}

impl<T: Sink<Out, Error = io::Error> + Unpin, Out> Sink<Out> for Draining<T> {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, |transport, context| transport.poll_ready_unpin(context))
    }

    fn start_send(mut self: Pin<&mut Self>, message: Out) -> io::Result<()> {
        if self.write_error.is_some() { Ok(()) } else { self.transport.start_send_unpin(message) }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(context, |transport, context| transport.poll_flush_unpin(context))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_close_unpin(context)
    }
}
