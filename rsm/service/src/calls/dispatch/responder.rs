//! Lets another task answer a call, so that the call needs no future and no channel of its own.

use std::sync::Arc;
use std::task::Context;

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// Identifies a call of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallKey {
    /// The client's id for it, which a later call can have too.
    pub(super) id: u64,
    /// Number of its arrival.
    pub(super) number: u64,
}

/// A call that has just arrived.
#[derive(Debug)]
pub struct Arrival<'a, Out> {
    responses: &'a Arc<Responses<Out>>,
    call: CallKey,
}

/// The right to answer one call. Without an answer, the call ends at its deadline.
#[derive(Debug)]
pub struct Responder<Out> {
    responses: Arc<Responses<Out>>,
    call: CallKey,
}

/// The answers that a connection's task has not seen yet.
#[derive(Debug)]
pub(super) struct Responses<Out> {
    answers: Mutex<Vec<(CallKey, Out)>>,
    connection: AtomicWaker,
}

impl<'a, Out> Arrival<'a, Out> {
    pub(super) fn new(responses: &'a Arc<Responses<Out>>, call: CallKey) -> Self {
        Arrival { responses, call }
    }

    /// Takes the right to answer. A future of this call must then not return an answer.
    pub fn responder(self) -> Responder<Out> {
        Responder { responses: Arc::clone(self.responses), call: self.call }
    }
}

impl<Out> Responder<Out> {
    /// Passes the answer to the connection, which drops it if the call was cancelled.
    pub fn send(self, answer: Out) {
        self.responses.answers.lock().push((self.call, answer));
        self.responses.connection.wake();
    }
}

impl<Out> Responses<Out> {
    /// Takes the answers. The next one wakes this task.
    pub(super) fn take(&self, context: &Context<'_>, mut each: impl FnMut(CallKey, Out)) {
        self.connection.register(context.waker());
        self.answers.lock().drain(..).for_each(|(call, answer)| each(call, answer));
    }
}

impl<Out> Default for Responses<Out> {
    fn default() -> Self {
        Responses { answers: Mutex::default(), connection: AtomicWaker::new() }
    }
}
