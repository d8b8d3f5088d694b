//! Dispatches one connection's calls to a tarpc service, and sends back its responses.
//!
//! This does the job of tarpc's `BaseChannel` without its two channels and timer wheel per connection, which are rarely
//! in the CPU cache when there are thousands of connections.
//!
//! # Invariants
//!
//! - A call is *under way* from its arrival until its response is handed to the transport, it is cancelled, or its
//!   deadline passes. Such calls have distinct ids. At most [`LongPolls::max`] long polls and [`CALLS_MAX`] other calls
//!   are under way.
//! - Only a call that is under way gets a response, and at most one.
//! - Calls keep running even if the client stops reading, because they can hold member-wide resources.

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
/// `start` begins a call. The call responds either through the [`Responder`] that it takes from its `Arrival`, or
/// through the future that `start` may return, which is dropped if the call is cancelled. The future yields the
/// response and a `Kept` value, such as a permit, which is dropped when the transport accepts the response. If it
/// yields `None`, no response is sent.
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
        // Each round sends the responses that are ready, and then reads one message.
        loop {
            calls.run(context);
            needs_flush |= calls.send_answers(&mut transport, context)?;
            if !is_open {
                break;
            }

            // Keep reading at the limit, because the next message may be a cancellation. Another call would have to be
            // rejected, though, so read only if the transport has room for that rejection behind the queued responses.
            if calls.is_full() {
                let can_refuse = calls.answers.is_empty() && transport.poll_ready_unpin(context)?.is_ready();
                if !can_refuse {
                    break;
                }
            }

            let Poll::Ready(message) = transport.poll_next_unpin(context)? else { break };
            match message {
                // Like tarpc, ignore a call whose id is already in use.
                Some(ClientMessage::Request(request)) if calls.in_flight.contains_key(&request.id) => {}
                Some(ClientMessage::Request(request)) => {
                    let class = if (long_polls.includes)(&request.message) { Class::LongPoll } else { Class::Other };
                    if *calls.free_slots(class) == 0 {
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

        // All responses from these rounds share one flush.
        if needs_flush {
            ready!(transport.poll_flush_unpin(context))?;
            needs_flush = false;
            // The flush has made room, and the transport will not signal that again.
            let waits_for_room = !calls.answers.is_empty() || calls.is_full();
            if waits_for_room {
                context.waker().wake_by_ref();
            }
        }

        let is_done = !is_open && calls.in_flight.is_empty();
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
    /// Keyed by call id.
    in_flight: BTreeMap<u64, InFlightCall>,
    /// How many more calls of each class may start.
    room_for_long_polls: usize,
    room_for_others: usize,
    running: FuturesUnordered<Abortable<F>>,
    responses: Arc<Responses<Out>>,
    /// Number of calls that have arrived.
    arrival_count: u64,
    /// Results that are waiting for room in the transport.
    answers: VecDeque<(Response<Out>, Option<Kept>)>,
    /// Fires at or before the earliest deadline. It is not reset when a call finishes.
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy)]
enum Class {
    LongPoll,
    Other,
}

struct InFlightCall {
    class: Class,
    /// Arrival number. Unlike the id, it is never reused by a later call.
    number: u64,
    deadline: Instant,
    /// `None` if the call has no future.
    handle: Option<AbortHandle>,
}

impl<F: Future<Output = Option<(Response<Out>, Kept)>>, Out, Kept> Calls<F, Out, Kept> {
    fn new(long_polls_max: usize) -> Self {
        Calls {
            in_flight: BTreeMap::new(),
            room_for_long_polls: long_polls_max,
            room_for_others: CALLS_MAX,
            running: FuturesUnordered::new(),
            responses: Arc::default(),
            arrival_count: 0,
            answers: VecDeque::new(),
            timer: None,
        }
    }

    /// Whether the next call may have to be rejected.
    fn is_full(&self) -> bool {
        self.room_for_long_polls == 0 || self.room_for_others == 0
    }

    fn free_slots(&mut self, class: Class) -> &mut usize {
        match class {
            Class::LongPoll => &mut self.room_for_long_polls,
            Class::Other => &mut self.room_for_others,
        }
    }

    fn add(&mut self, id: u64, class: Class, deadline: Instant, start: impl FnOnce(Arrival<'_, Out>) -> Option<F>) {
        self.arrival_count += 1;
        let handle = start(Arrival::new(&self.responses, CallKey { id, number: self.arrival_count })).map(|work| {
            let (handle, registration) = AbortHandle::new_pair();
            self.running.push(Abortable::new(work, registration));
            handle
        });
        self.in_flight.insert(id, InFlightCall { class, number: self.arrival_count, deadline, handle });
        *self.free_slots(class) -= 1;
        if self.timer.as_ref().is_none_or(|timer| deadline < timer.deadline().into_std()) {
            self.timer = Some(timer(deadline));
        }
    }

    fn remove(&mut self, id: u64) -> Option<InFlightCall> {
        let call = self.in_flight.remove(&id)?;
        *self.free_slots(call.class) += 1;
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

    /// Polls the calls that can make progress, collects their responses, and then cancels the overdue ones.
    fn run(&mut self, context: &mut Context<'_>) {
        while let Poll::Ready(Some(result)) = self.running.poll_next_unpin(context) {
            // A future yields no response if it was cancelled, or if its call responds through a `Responder`.
            if let Ok(Some((answer, kept))) = result {
                self.answers.push_back((answer, Some(kept)));
            }
        }
        self.responses.take(context, |CallKey { id, number }, answer| {
            // A `Responder` can respond after its call was cancelled.
            if self.in_flight.get(&id).is_some_and(|call| call.number == number) {
                self.answers.push_back((Response { request_id: id, message: Ok(answer) }, None));
            }
        });
        self.cancel_overdue_calls(context);
    }

    /// If the timer has fired, cancels the calls whose deadlines have passed and resets it to the next deadline.
    fn cancel_overdue_calls(&mut self, context: &mut Context<'_>) {
        // A new timer wakes this task only after it has been polled, so the loop polls it too.
        while let Some(current) = &mut self.timer {
            if current.poll_unpin(context).is_pending() {
                return;
            }
            let passed = current.deadline().into_std();
            let late = self.in_flight.iter().filter(|(_, call)| call.deadline <= passed).map(|(id, _)| *id);
            for id in late.collect::<Vec<_>>() {
                self.cancel(id);
            }
            self.timer = self.in_flight.values().map(|call| call.deadline).min().map(timer);
        }
    }

    /// Hands responses to the transport while it has room. Returns whether the transport needs to be flushed.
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

    /// Takes the oldest response and completes its call. Returns `None` if that call is not under way.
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
