//! Outgoing messages to one other member.
//!
//! The thread that sends a message (the replica thread) also writes it to the connection, which saves an acquire two
//! thread switches. If the message is large, or the connection cannot take it immediately, it is queued for the link's
//! task.
//!
//! **Messages keep their order on a connection.** The sending thread writes only if no message is queued or partly
//! written.
//!
//! The *link* is the task that connects to the other member. An *incarnation* is the id of a member's store, so it
//! changes if the store is replaced.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use wire::Connection;

use crate::core::limits::MESSAGE_MAX_BYTES;
use crate::shell::inbox::size_bytes;
use crate::shell::net::clocks::PeerClock;
use crate::{Envelope, Incarnation, Message};

/// An empty frame. After it, each frame is a cluster's id, a message and two times (see `clocks.rs`). There
/// are no answers.
pub(crate) const MESSAGES_FOLLOW: [u8; 4] = [0; 4];
/// Maximum number of waiting messages. More are dropped.
const WAITING_MAX_MESSAGES: usize = 1024;
/// Largest message that the sending thread writes itself. Larger ones would delay it.
const INLINE_WRITE_MAX_BYTES: usize = 16 << 10;

/// Outgoing messages to one other member.
#[derive(Default)]
pub(crate) struct Outbox(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: VecDeque<Envelope>,
    /// Exists while the link has a connection.
    stream: Option<MessageStream>,
    /// The link's task, while it is waiting.
    task: Option<Waker>,
    /// This member is stopping.
    has_ended: bool,
}

/// A connection for one-way messages.
struct MessageStream {
    connection: Connection,
    /// This member's incarnation in the hello.
    incarnation: Incarnation,
    /// The receiver's clock.
    clock: Arc<PeerClock>,
    /// Frames that have not been completely written.
    frames: BytesMut,
    problem: Option<io::Error>,
}

/// Why a stream of messages ended.
pub(crate) enum StreamEnd {
    /// The connection broke, or the other side closed it.
    Broken(io::Error),
    /// A message belongs to a later incarnation of this member than the connection.
    OtherIncarnation,
    /// This member is stopping.
    Stopping,
}

impl Outbox {
    /// Sends a message, or drops it if too many are queued.
    pub(crate) fn send(&self, envelope: Envelope) {
        let mut state = self.0.lock();
        let State { waiting, stream, task, .. } = &mut *state;
        let is_written = match stream {
            Some(stream) if waiting.is_empty() && stream.can_write_inline(&envelope) => stream.write_inline(&envelope),
            _ if waiting.len() >= WAITING_MAX_MESSAGES => return,
            _ => {
                waiting.push_back(envelope);
                false
            }
        };

        // The link's task writes what is left.
        let task = if is_written { None } else { task.take() };
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Tells the link that this member is stopping. The link finishes once it has sent the queued messages.
    pub(crate) fn end(&self) {
        let mut state = self.0.lock();
        state.has_ended = true;
        if let Some(task) = state.task.take() {
            task.wake();
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.lock().has_ended
    }

    /// Drops the waiting messages.
    pub(crate) fn clear(&self) {
        self.0.lock().waiting.clear();
    }

    /// Drops heartbeats that were queued while there was no connection. A member that has just started would treat
    /// their commit point as current, and report too early that it has caught up.
    pub(crate) fn drop_heartbeats(&self) {
        self.0.lock().waiting.retain(|envelope| !matches!(envelope.message, Message::Heartbeat { .. }));
    }

    /// The waiting messages, for tests without a connection.
    #[cfg(test)]
    pub(crate) fn take_all(&self) -> Vec<Message> {
        self.0.lock().waiting.drain(..).map(|envelope| envelope.message).collect()
    }

    /// Sends all messages on this connection until it closes.
    pub(crate) async fn stream(
        &self,
        connection: Connection,
        incarnation: Incarnation,
        clock: Arc<PeerClock>,
    ) -> StreamEnd {
        self.0.lock().stream =
            Some(MessageStream { connection, incarnation, clock, frames: MESSAGES_FOLLOW[..].into(), problem: None });
        let end = std::future::poll_fn(|cx| self.0.lock().poll_stream(cx)).await;
        self.disconnect();
        end
    }

    /// Closes the connection of [`Outbox::stream`], even if that call was cancelled.
    pub(crate) fn disconnect(&self) {
        self.0.lock().stream = None;
    }
}

impl State {
    /// As many of the first queued messages as fit in [`MESSAGE_MAX_BYTES`], but at least one if any are queued.
    fn take_batch(&mut self) -> impl Iterator<Item = Envelope> {
        let mut bytes = 0;
        let fits = |envelope: &&Envelope| {
            let is_first = bytes == 0;
            bytes += size_bytes(&envelope.message);
            is_first || bytes <= MESSAGE_MAX_BYTES
        };
        let count = self.waiting.iter().take_while(fits).count();
        self.waiting.drain(..count)
    }

    /// Writes queued messages until none are left or the connection is full. Ready when the stream has ended, which
    /// also closes its connection.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<StreamEnd> {
        // Only the last lines put the stream back, so every earlier return drops it.
        let Some(mut stream) = self.stream.take() else { return Poll::Ready(StreamEnd::Stopping) };
        loop {
            // The next batch waits until the previous one is written, so that the frame buffer stays small.
            let written = stream.poll_write(cx);
            if written.is_pending() || stream.problem.is_some() {
                break;
            }

            for envelope in self.take_batch() {
                // A new incarnation of this member needs a new connection, because frames do not identify their sender,
                // so the receiver would attribute them to the incarnation in this connection's hello. The rest of the
                // batch is dropped, which the protocol tolerates like any other message loss.
                if envelope.incarnation != stream.incarnation {
                    return Poll::Ready(StreamEnd::OtherIncarnation);
                }
                stream.add(&envelope);
            }
            if stream.frames.is_empty() && self.waiting.is_empty() {
                if self.has_ended {
                    return Poll::Ready(StreamEnd::Stopping);
                }
                break;
            }
        }

        if let Poll::Ready(problem) = stream.poll_end(cx) {
            return Poll::Ready(StreamEnd::Broken(problem));
        }
        self.task = Some(cx.waker().clone());
        self.stream = Some(stream);
        Poll::Pending
    }
}

impl MessageStream {
    /// Whether the sending thread may write this message.
    fn can_write_inline(&self, envelope: &Envelope) -> bool {
        self.frames.is_empty()
            && self.incarnation == envelope.incarnation
            && size_bytes(&envelope.message) <= INLINE_WRITE_MAX_BYTES
    }

    /// Returns whether everything was written. If not, the link's task has to take over.
    fn write_inline(&mut self, envelope: &Envelope) -> bool {
        self.add(envelope);
        self.poll_write(&mut Context::from_waker(Waker::noop())).is_ready() && self.problem.is_none()
    }

    fn add(&mut self, envelope: &Envelope) {
        if let Err(error) =
            wire::add_frame(&mut self.frames, &(envelope.cluster, &envelope.message, self.clock.readings()))
        {
            tracing::warn!(%error, "dropped a message to another member, because it is too large; please report this");
        }
    }

    /// Writes all frames. Ready when they are written, or when there is a problem.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.problem.is_none() {
            self.problem = ready!(self.poll_write_all(cx)).err();
        }
        Poll::Ready(())
    }

    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut connection = Pin::new(&mut self.connection);
        while !self.frames.is_empty() {
            match ready!(connection.as_mut().poll_write(cx, &self.frames))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.frames.advance(written),
            }
        }
        connection.poll_flush(cx)
    }

    /// Ready when the connection has closed. The other side never sends anything.
    fn poll_end(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if let Some(problem) = self.problem.take() {
            return Poll::Ready(problem);
        }
        let mut byte = [0];
        let read = ready!(Pin::new(&mut self.connection).poll_read(cx, &mut ReadBuf::new(&mut byte)));
        Poll::Ready(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()))
    }
}
