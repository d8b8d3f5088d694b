//! Passes the calls of one connection to a tarpc service, and sends its answers.
//!
//! It does the work of tarpc's `BaseChannel`, without that type's two channels and timer wheel for each
//! connection. With thousands of connections, these are rarely in the CPU's cache.
//!
//! # Invariants
//!
//! - A call is *under way* from its arrival until its answer is passed to the transport, its cancel arrives,
//!   or its deadline passes. Their ids differ. At most [`LongPolls::max`] long polls and [`CALLS_MAX`] other calls
//!   are under way.
//! - Only a call that is under way gets an answer, and at most one.
//! - Calls go on while the client does not read, because they can hold resources of the whole member.

mod responder;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use futures::future::{AbortHandle, Abortable, poll_fn};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Sink, SinkExt, Stream, StreamExt};
use tarpc::{ClientMessage, Request, Response, ServerError};
use tokio::time::Sleep;

pub use self::responder::{Arrival, Responder};
use self::responder::{CallKey, Responses};
use super::{CALLS_MAX, LongPolls};

/// Serves calls until the client has closed the connection and no call is under way.
///
/// `start` begins a call. The call answers through the [`Responder`] that it takes from its `Arrival`, or through the
/// future that `start` may return. A cancel drops that future. The future's result has the answer and a value `Kept`,
/// such as a permit. That value is dropped when the transport takes the answer. A result of `None` sends no answer.
pub(super) async fn dispatch<T, In, Out, Kept, F>(
    mut transport: T,
    long_polls: LongPolls<In>,
    start: impl Fn(Request<In>, Arrival<'_, Out>) -> Option<F>,
) -> io::Result<()>
where
    T: Stream<Item = io::Result<ClientMessage<In>>> + Sink<Response<Out>, Error = io::Error> + Unpin,
    F: Future<Output = Option<(Response<Out>, Kept)>>,
{
    let mut calls = Calls::new(long_polls.max);
    let mut is_open = true;
    let mut needs_flush = false;
    poll_fn(|context| {
        // Each round sends the answers that are ready, and then reads one message.
        loop {
            calls.run(context);
            needs_flush |= calls.send_answers(&mut transport, context)?;
            if !is_open {
                break;
            }

            // Reading goes on at the limit, because the next message can be a cancel. But a further call gets a
            // refusal. So read only if the transport has room for that refusal, behind the answers that wait.
            if calls.is_full() {
                let can_refuse = calls.answers.is_empty() && transport.poll_ready_unpin(context)?.is_ready();
                if !can_refuse {
                    break;
                }
            }

            let Poll::Ready(message) = transport.poll_next_unpin(context)? else { break };
            match message {
                // Like tarpc, ignore a call with the id of another one.
                Some(ClientMessage::Request(request)) if calls.under_way.contains_key(&request.id) => {}
                Some(ClientMessage::Request(request)) => {
                    let class = if (long_polls.includes)(&request.message) { Class::LongPoll } else { Class::Other };
                    if *calls.room(class) == 0 {
                        transport.start_send_unpin(throttled(request.id))?;
                        needs_flush = true;
                    } else {
                        calls.add(request.id, class, request.context.deadline, |arrival| start(request, arrival));
                    }
                }
                Some(ClientMessage::Cancel { request_id, .. }) => calls.cancel(request_id),
                // `ClientMessage` is non-exhaustive.
                Some(_) => {}
                None => is_open = false,
            }
        }

        // All answers of these rounds share one flush.
        if needs_flush {
            ready!(transport.poll_flush_unpin(context))?;
            needs_flush = false;
            // The flush has made room, and the transport does not report that again.
            let waits_for_room = !calls.answers.is_empty() || calls.is_full();
            if waits_for_room {
                context.waker().wake_by_ref();
            }
        }

        let is_done = !is_open && calls.under_way.is_empty();
        if is_done { Poll::Ready(Ok(())) } else { Poll::Pending }
    })
    .await
}

fn throttled<Out>(request_id: u64) -> Response<Out> {
    let error = ServerError::new(io::ErrorKind::WouldBlock, "server throttled the request.".into());
    Response { request_id, message: Err(error) }
}

/// The calls of a connection that are under way.
struct Calls<F, Out, Kept> {
    /// By id.
    under_way: BTreeMap<u64, UnderWay>,
    /// How many further calls of each class may begin.
    room_for_long_polls: usize,
    room_for_others: usize,
    running: FuturesUnordered<Abortable<F>>,
    responses: Arc<Responses<Out>>,
    /// Number of calls that have arrived.
    arrivals: u64,
    /// Results that wait for room in the transport.
    answers: VecDeque<(Response<Out>, Option<Kept>)>,
    /// Ends at the earliest deadline, or before it. It does not move when a call ends.
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy)]
enum Class {
    LongPoll,
    Other,
}

struct UnderWay {
    class: Class,
    /// Number of the arrival. Unlike the id, a later call never has it.
    number: u64,
    deadline: Instant,
    /// `None` if the call has no future.
    handle: Option<AbortHandle>,
}

impl<F: Future<Output = Option<(Response<Out>, Kept)>>, Out, Kept> Calls<F, Out, Kept> {
    fn new(long_polls_max: usize) -> Self {
        Calls {
            under_way: BTreeMap::new(),
            room_for_long_polls: long_polls_max,
            room_for_others: CALLS_MAX,
            running: FuturesUnordered::new(),
            responses: Arc::default(),
            arrivals: 0,
            answers: VecDeque::new(),
            timer: None,
        }
    }

    /// Whether the next call may have to be refused.
    fn is_full(&self) -> bool {
        self.room_for_long_polls == 0 || self.room_for_others == 0
    }

    fn room(&mut self, class: Class) -> &mut usize {
        match class {
            Class::LongPoll => &mut self.room_for_long_polls,
            Class::Other => &mut self.room_for_others,
        }
    }

    fn add(&mut self, id: u64, class: Class, deadline: Instant, start: impl FnOnce(Arrival<'_, Out>) -> Option<F>) {
        self.arrivals += 1;
        let handle = start(Arrival::new(&self.responses, CallKey { id, number: self.arrivals })).map(|work| {
            let (handle, registration) = AbortHandle::new_pair();
            self.running.push(Abortable::new(work, registration));
            handle
        });
        self.under_way.insert(id, UnderWay { class, number: self.arrivals, deadline, handle });
        *self.room(class) -= 1;
        if self.timer.as_ref().is_none_or(|timer| deadline < timer.deadline().into_std()) {
            self.timer = Some(timer(deadline));
        }
    }

    fn remove(&mut self, id: u64) -> Option<UnderWay> {
        let call = self.under_way.remove(&id)?;
        *self.room(call.class) += 1;
        Some(call)
    }

    fn cancel(&mut self, id: u64) {
        if let Some(call) = self.remove(id) {
            if let Some(handle) = call.handle {
                handle.abort();
            }
            self.answers.retain(|(answer, _)| answer.request_id != id);
        }
    }

    /// Polls the calls that can continue, collects their answers, and then cancels the late ones.
    fn run(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(result)) = self.running.poll_next_unpin(context) {
            // A future has no answer if it was cancelled, or if its call answers through a `Responder`.
            if let Ok(Some((answer, kept))) = result {
                self.answers.push_back((answer, Some(kept)));
            }
        }
        self.responses.take(context, |CallKey { id, number }, answer| {
            // A `Responder` can answer after its call was cancelled.
            if self.under_way.get(&id).is_some_and(|call| call.number == number) {
                self.answers.push_back((Response { request_id: id, message: Ok(answer) }, None));
            }
        });
        self.cancel_late_calls(context);
    }

    /// If the timer has ended, cancels the calls whose deadlines have passed, and sets it to the next deadline.
    fn cancel_late_calls(&mut self, context: &mut Context<'_>) {
        // A new timer wakes this task only after it was polled, so the loop polls it, too.
        while let Some(current) = &mut self.timer {
            if current.poll_unpin(context).is_pending() {
                return;
            }
            let passed = current.deadline().into_std();
            let late = self.under_way.iter().filter(|(_, call)| call.deadline <= passed).map(|(id, _)| *id);
            for id in late.collect::<Vec<_>>() {
                self.cancel(id);
            }
            self.timer = self.under_way.values().map(|call| call.deadline).min().map(timer);
        }
    }

    /// Passes answers to the transport while that has room. Returns whether the transport needs a flush for them.
    fn send_answers(
        &mut self,
        transport: &mut (impl Sink<Response<Out>, Error = io::Error> + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<bool> {
        let mut needs_flush = false;
        while !self.answers.is_empty() && transport.poll_ready_unpin(context)?.is_ready() {
            if let Some(answer) = self.next_answer() {
                transport.start_send_unpin(answer)?;
            }
            needs_flush = true;
        }
        Ok(needs_flush)
    }

    /// Takes the oldest answer and ends its call. Returns `None` if that call is not under way.
    fn next_answer(&mut self) -> Option<Response<Out>> {
        let (answer, _kept) = self.answers.pop_front()?;
        self.remove(answer.request_id)?;
        Some(answer)
    }
}

fn timer(deadline: Instant) -> Pin<Box<Sleep>> {
    Box::pin(tokio::time::sleep_until(deadline.into()))
}

#[cfg(test)]
mod tests;
