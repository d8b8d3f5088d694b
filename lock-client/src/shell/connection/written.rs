//! Reports when a release has been written to the socket (C2).

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{Sink, SinkExt, Stream, StreamExt};
use lock_protocol::{Command, LockServiceRequest, RequestNumber, SessionId};
use tarpc::{ClientMessage, Request};
use tokio::sync::mpsc;

/// The releases of one write.
pub(crate) type Releases = Vec<(SessionId, RequestNumber)>;

type Message = ClientMessage<LockServiceRequest>;

/// A transport that reports the releases in its messages after each flush.
pub(crate) struct Reporting<T> {
    transport: T,
    unflushed: Releases,
    /// It needs no limit, because only the clerk sends releases, and the clerk also empties it.
    written: mpsc::UnboundedSender<Releases>,
}

impl<T> Reporting<T> {
    pub(crate) fn new(transport: T) -> (Self, mpsc::UnboundedReceiver<Releases>) {
        let (written, receiver) = mpsc::unbounded_channel();
        (Reporting { transport, unflushed: Vec::new(), written }, receiver)
    }
}

impl<T: Sink<Message> + Unpin> Sink<Message> for Reporting<T> {
    type Error = T::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        self.transport.poll_ready_unpin(context)
    }

    fn start_send(mut self: Pin<&mut Self>, message: Message) -> Result<(), T::Error> {
        if let ClientMessage::Request(Request { message: LockServiceRequest::Submit { submission }, .. }) = &message {
            let is_release =
                |command: &Command| matches!(command, Command::Release { .. } | Command::ReleasePermit { .. });
            let releases = submission.requests.iter().filter(|request| is_release(&request.command));
            self.unflushed.extend(releases.map(|request| (submission.session, request.number)));
        }
        self.transport.start_send_unpin(message)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        ready!(self.transport.poll_flush_unpin(context))?;
        if !self.unflushed.is_empty() {
            let releases = std::mem::take(&mut self.unflushed);
            // An error means that the clerk has left the server.
            drop(self.written.send(releases));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), T::Error>> {
        self.transport.poll_close_unpin(context)
    }
}

impl<T: Stream + Unpin> Stream for Reporting<T> {
    type Item = T::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T::Item>> {
        self.transport.poll_next_unpin(context)
    }
}
