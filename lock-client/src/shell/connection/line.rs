//! The socket to one server, and the unanswered calls on it.
//!
//! This replaces tarpc's client channel, which lets only its own task write. Here, any thread can write. One task, the
//! *reader*, polls [`Line::poll_event`], and also writes whatever other threads have left in the buffer.
//!
//! The write buffer needs no limit, because the clerk and [`Calls`](super::calls::Calls) limit their calls.
//!
//! On the *short path*, a user writes its request to the line itself.
//!
//! A user never reads its own response, because it would own the socket while waiting, and the responses to renewals
//! arrive there too.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::{SinkExt, StreamExt};
use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Extended, TicketUse};
use lock_protocol::{Command, LockServiceClient, LockServiceRequest, LockServiceResponse};
use lock_protocol::{OpenWith, Opened, Refusal, RequestNumber, SessionId, Submission};
use tarpc::client::RpcError;
use tarpc::client::stub::Stub;
use tarpc::context::Context as CallContext;
use tarpc::{ClientMessage, Request, Response, ServerError};
use tokio::sync::oneshot;

use crate::core::clerk::ClerkEvent;
use crate::core::outbox::BatchId;
use crate::shell::sync::unpoisoned;

/// The deadline that is sent to the server. It must never expire, because each call has its own timeout.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(3600);
const FIRST_ID: u64 = 0;

/// The lock service's calls, made over a line.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    base: LockServiceClient<Line>,
    line: Line,
}

impl Service {
    /// Makes a call that is not part of the tarpc service.
    pub(crate) async fn auxiliary(
        &self,
        context: CallContext,
        call: AuxiliaryCall,
    ) -> Result<Result<AuxiliaryAnswer, Refusal>, RpcError> {
        match self.line.round_trip(context, Extended::Auxiliary(call)).await? {
            Extended::Auxiliary(answer) => Ok(answer),
            Extended::Base(_) => Err(unexpected_answer()),
        }
    }

    /// Takes the nonce of the open request that was sent with the hello, and the future for its answer.
    pub(super) fn take_early_open(&self) -> Option<(u128, impl Answer<Opened> + use<>)> {
        let (nonce, answer) = self.line.with_open(|open| open.early_open.take())??;
        let answer = async {
            match answer.await.map_err(|_| RpcError::Shutdown)?? {
                Extended::Base(LockServiceResponse::OpenWith(answer)) => Ok(answer),
                _ => Err(unexpected_answer()),
            }
        };
        Some((nonce, answer))
    }
}

impl From<Line> for Service {
    fn from(line: Line) -> Self {
        Service { base: line.clone().into(), line }
    }
}

impl Deref for Service {
    type Target = LockServiceClient<Line>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

/// The future for a call that the server can reject.
pub(crate) trait Answer<R>: Future<Output = Result<Result<R, Refusal>, RpcError>> {}

impl<R, F: Future<Output = Result<Result<R, Refusal>, RpcError>>> Answer<R> for F {}

/// Clones share the socket. No application waker runs while the mutex is held.
#[derive(Clone)]
pub(crate) struct Line(Arc<Mutex<Option<OpenLine>>>);

type AnyRequest = Extended<LockServiceRequest, AuxiliaryCall>;
type AnyResponse = Extended<LockServiceResponse, Result<AuxiliaryAnswer, Refusal>>;

struct OpenLine {
    transport: wire::Transport<Response<AnyResponse>, ClientMessage<AnyRequest>>,
    reader: Waker,
    /// Submissions belong to no trace, because they carry requests from many users.
    untraced_context: CallContext,
    next_id: u64,
    calls: BTreeMap<u64, Caller>,
    /// The releases in the write buffer (C2).
    unwritten: Vec<(SessionId, RequestNumber)>,
    /// See [`Service::take_early_open`].
    early_open: Option<(u128, oneshot::Receiver<Result<AnyResponse, ServerError>>)>,
}

enum Caller {
    Clerk(SessionId, BatchId),
    Future(oneshot::Sender<Result<AnyResponse, ServerError>>),
}

impl Line {
    pub(super) fn new(connection: wire::Connection) -> Self {
        let transport = wire::transport(connection);
        let reader = Waker::noop().clone();
        let mut untraced = CallContext::current();
        untraced.trace_context = Default::default();
        let open = OpenLine {
            transport,
            reader,
            untraced_context: untraced,
            next_id: FIRST_ID,
            calls: BTreeMap::new(),
            unwritten: Vec::new(),
            early_open: None,
        };
        Line(Arc::new(Mutex::new(Some(open))))
    }

    /// Encodes an open request as the first call on a line that does not exist yet.
    pub(super) fn first_frame(context: CallContext, open: &OpenWith) -> Vec<u8> {
        let message: AnyRequest = Extended::Base(LockServiceRequest::OpenWith { open: open.clone() });
        let mut frame = Default::default();
        let request = ClientMessage::Request(Request { context, id: FIRST_ID, message });
        wire::add_frame(&mut frame, &request).expect("the builder limits the texts of an open");
        frame.to_vec()
    }

    /// Registers the call encoded by [`Line::first_frame`]. This must precede any other use of the line.
    pub(super) fn expect_early_answer(&self, nonce: u128) {
        let (future, answer) = oneshot::channel();
        self.with_open(|open| {
            open.calls.insert(FIRST_ID, Caller::Future(future));
            open.next_id = FIRST_ID + 1;
            open.early_open = Some((nonce, answer));
        });
    }

    /// Adds a submission to the write buffer. Its answer arrives as an event.
    pub(crate) fn submit(&self, batch: BatchId, submission: Submission) {
        self.submit_with(batch, submission, Vec::new());
    }

    /// Like [`Line::submit`]. `tickets` turns requests into transfers and claims.
    pub(super) fn submit_with(&self, batch: BatchId, submission: Submission, tickets: Vec<(RequestNumber, TicketUse)>) {
        self.with_open(|open| {
            let session = submission.session;
            let requests = submission.requests.iter();
            let releases =
                requests.filter(|it| matches!(it.command, Command::Release { .. } | Command::ReleasePermit { .. }));
            open.unwritten.extend(releases.map(|release| (session, release.number)));
            open.untraced_context.deadline = Instant::now() + CALL_DEADLINE;
            let request = if tickets.is_empty() {
                Extended::Base(LockServiceRequest::Submit { submission })
            } else {
                Extended::Auxiliary(AuxiliaryCall::Submit(submission, tickets))
            };
            // This fails only if a frame is too large, and the outbox limits the size of each batch.
            drop(open.start(open.untraced_context, request, Caller::Clerk(session, batch)));
        });
    }

    /// Writes the buffer without blocking. Returns `None` if the reader must be woken to write the rest.
    pub(crate) fn write(&self) -> Option<ClerkEvent> {
        self.with_open(|open| open.write().ok()?.then(|| ClerkEvent::Written(std::mem::take(&mut open.unwritten))))?
    }

    /// Writes and reads. The last event is [`ClerkEvent::Disconnected`].
    pub(super) fn poll_event(&self, context: &Context<'_>) -> Poll<ClerkEvent> {
        self.poll_open(context).map(|event| {
            event.unwrap_or_else(|error| {
                tracing::debug!(%error, "the connection to the server broke");
                self.close();
                ClerkEvent::Disconnected("the connection was lost".to_owned())
            })
        })
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<io::Result<ClerkEvent>> {
        let mut line = unpoisoned(self.0.lock());
        let open = line.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        open.reader.clone_from(context.waker());
        if open.write()? && !open.unwritten.is_empty() {
            return Poll::Ready(Ok(ClerkEvent::Written(std::mem::take(&mut open.unwritten))));
        }
        let read = ready!(open.transport.poll_next_unpin(&mut Context::from_waker(&open.reader)));
        let Response { request_id, message } = read.ok_or(io::ErrorKind::UnexpectedEof)??;
        let caller = open.calls.remove(&request_id);
        drop(line);
        match (caller, message) {
            (Some(Caller::Clerk(session, batch)), message) => {
                let answer = match message {
                    Ok(Extended::Base(LockServiceResponse::Submit(answer))) => answer,
                    Ok(Extended::Auxiliary(Ok(AuxiliaryAnswer::Outcomes(outcomes)))) => Ok(outcomes),
                    Ok(Extended::Auxiliary(Err(refusal))) => Err(refusal),
                    other => return Poll::Ready(Err(io::Error::other(format!("{other:?}")))),
                };
                return Poll::Ready(Ok(ClerkEvent::Submitted { session, batch, answer }));
            }
            (Some(Caller::Future(future)), message) => drop(future.send(message)),
            (None, _) => {}
        }
        // The future may be the reader's own. It gets its turn first, so that answers stay in order.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Cancels all calls, and moves the socket to a new line. Clones of this line see it as closed, so a caller that
    /// still has one moves on to the next primary.
    pub(super) fn cancel_all(&self) -> Line {
        let mut open = unpoisoned(self.0.lock()).take();
        if let Some(open) = &mut open {
            // The next connection resends these releases, and reports them.
            open.unwritten.clear();
            for id in std::mem::take(&mut open.calls).into_keys() {
                open.cancel(id);
            }
        }
        Line(Arc::new(Mutex::new(open)))
    }

    /// Closes the socket. All calls fail.
    pub(super) fn close(&self) {
        let open = unpoisoned(self.0.lock()).take();
        drop(open);
    }

    fn with_open<T>(&self, use_it: impl FnOnce(&mut OpenLine) -> T) -> Option<T> {
        unpoisoned(self.0.lock()).as_mut().map(use_it)
    }
}

impl OpenLine {
    fn start(&mut self, context: CallContext, message: AnyRequest, caller: Caller) -> io::Result<u64> {
        let id = self.next_id;
        self.next_id += 1;
        self.transport.start_send_unpin(ClientMessage::Request(Request { context, id, message }))?;
        self.calls.insert(id, caller);
        Ok(id)
    }

    fn cancel(&mut self, request_id: u64) {
        drop(self.transport.start_send_unpin(ClientMessage::Cancel { trace_context: Default::default(), request_id }));
    }

    /// Returns whether the buffer is empty. If not, the socket wakes the reader when it has room.
    fn write(&mut self) -> io::Result<bool> {
        Ok(self.transport.poll_flush_unpin(&mut Context::from_waker(&self.reader))?.is_ready())
    }
}

impl Stub for Line {
    type Req = LockServiceRequest;
    type Resp = LockServiceResponse;

    async fn call(&self, context: CallContext, request: Self::Req) -> Result<Self::Resp, RpcError> {
        match self.round_trip(context, Extended::Base(request)).await? {
            Extended::Base(response) => Ok(response),
            Extended::Auxiliary(_) => Err(unexpected_answer()),
        }
    }
}

fn unexpected_answer() -> RpcError {
    ServerError::new(
        io::ErrorKind::InvalidData,
        "the member sent an unexpected response; this is a bug, so please report it".to_owned(),
    )
    .into()
}

impl Line {
    async fn round_trip(&self, context: CallContext, request: AnyRequest) -> Result<AnyResponse, RpcError> {
        let (future, answer) = oneshot::channel();
        let started = self
            .with_open(|open| open.start(context, request, Caller::Future(future)).map(|id| (id, open.reader.clone())));
        let (id, reader) = started.ok_or(RpcError::Shutdown)?.map_err(|error| RpcError::Send(error.into()))?;
        let _call = Call { line: self, id };
        reader.wake();
        Ok(answer.await.map_err(|_| RpcError::Shutdown)??)
    }
}

/// Dropping it cancels the call if it is unanswered. The server reads the cancellation before any later call (C7).
struct Call<'a> {
    line: &'a Line,
    id: u64,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let _caller = self.line.with_open(|open| {
            open.calls.remove(&self.id).inspect(|_| {
                open.cancel(self.id);
                open.reader.wake_by_ref();
            })
        });
    }
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Line")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::poll_fn;

    use lock_protocol::{FencingToken, LockName};
    use test_cluster::wait::with_deadline;
    use tokio::net::{TcpStream, UnixStream};

    use super::*;
    use crate::core::outbox::Outbox;

    #[tokio::test]
    async fn l32_a_kept_connection_drops_the_answers_to_its_cancelled_calls() {
        let listener = wire::Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let address = listener.address().expect("it has one");
        let pair = async || tokio::try_join!(TcpStream::connect(address), listener.accept()).expect("a connection");
        let (mut from_line, line) = pair().await;
        let (mut to_server, server) = pair().await;
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut from_line, &mut to_server).await });
        let mut server: wire::Transport<ClientMessage<AnyRequest>, Response<AnyResponse>> = wire::transport(server);

        let old = Line::new(line);
        let mut outbox = Outbox::new();
        let name = LockName::new("l").expect("a name");
        outbox.send(Command::Release { name, token: FencingToken(1), requeue: None });
        let batch = outbox.take().expect("a request");
        old.submit(batch.id, Submission { session: SessionId(1), floor: batch.floor, requests: batch.requests });
        let kept = old.cancel_all();
        assert!(Service::from(old).attach(CallContext::current(), Vec::new()).await.is_err());

        let answers = [LockServiceResponse::Submit(Ok(Vec::new())), LockServiceResponse::Attach(Ok(Vec::new()))];
        let answer_all = async {
            assert_matches!(server.next().await, Some(Ok(ClientMessage::Request(_))));
            assert_matches!(server.next().await, Some(Ok(ClientMessage::Cancel { request_id: 0, .. })));
            assert_matches!(server.next().await, Some(Ok(ClientMessage::Request(_))));
            for (request_id, answer) in (0..).zip(answers) {
                server.send(Response { request_id, message: Ok(Extended::Base(answer)) }).await.expect("written");
            }
        };
        let service = Service::from(kept.clone());
        let attach = async { tokio::join!(service.attach(CallContext::current(), Vec::new()), answer_all).0 };
        tokio::select! {
            event = poll_fn(|context| kept.poll_event(context)) => panic!("{event:?}"),
            answer = with_deadline("the answer", attach) => assert_eq!(answer.expect("an answer"), Ok(Vec::new())),
        }
    }

    #[tokio::test]
    async fn c2_the_reader_finishes_a_users_partial_write_before_reporting_the_releases() {
        // Unlike TCP, a full local socket stays full until the other side reads.
        let directory = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let path = directory.path().join("socket");
        let listener = wire::Listener::bind(&wire::Endpoint::Unix(path.clone())).await.expect("a socket");
        let pair = async || tokio::try_join!(UnixStream::connect(&path), listener.accept()).expect("a connection");
        let (mut from_line, line) = pair().await;
        let (mut to_server, server) = pair().await;
        let line = Line::new(line);
        let mut outbox = Outbox::new();
        let mut sent = Vec::new();
        let mut release = |count| {
            for _ in 0..count {
                let name = LockName::new(format!("{:0250}", sent.len())).expect("a name");
                outbox.send(Command::Release { name, token: FencingToken(1), requeue: None });
                let batch = outbox.take().expect("a request");
                outbox.on_answered(batch.id);
                sent.extend(batch.requests.clone());
                line.submit(
                    batch.id,
                    Submission { session: SessionId(1), floor: batch.floor, requests: batch.requests },
                );
            }
        };
        let next_event = |line: Line| tokio::spawn(poll_fn(move |context| line.poll_event(context)));
        // The runtime learns that the socket has room.
        release(1);
        with_deadline("the first write", next_event(line.clone())).await.expect("no panic");
        let mut reported = 1;
        while let Some(ClerkEvent::Written(releases)) = line.write() {
            reported += releases.len();
            release(1000);
        }
        let reader = next_event(line.clone());
        tokio::task::yield_now().await;
        // Another user finds the rest in the buffer. The socket must still wake the reader.
        release(1);
        assert!(line.write().is_none() && !reader.is_finished());

        tokio::spawn(async move { tokio::io::copy(&mut from_line, &mut to_server).await });
        let mut received = wire::messages::<ClientMessage<LockServiceRequest>>(server);
        for request in &sent {
            let Some(Ok(ClientMessage::Request(call))) = with_deadline("a frame", received.next()).await else {
                panic!("no call")
            };
            let LockServiceRequest::Submit { submission } = call.message else { panic!("no submission") };
            assert_eq!(submission.requests, std::slice::from_ref(request));
        }
        let Ok(ClerkEvent::Written(releases)) = with_deadline("the report", reader).await else { panic!("no report") };
        assert!(releases.iter().map(|(_, number)| number).eq(sent[reported..].iter().map(|request| &request.number)));
    }
}
