//! Lets another task respond to a call, so that the call needs no future or channel of its own.

use std::sync::Arc;
use std::task::Context;

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// Identifies a call within a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallKey {
    /// The id chosen by the client, which a later call may reuse.
    pub(super) id: u64,
    /// The call's arrival number.
    pub(super) number: u64,
}

/// A call that has just arrived.
#[derive(Debug)]
pub struct Arrival<'a, Out> {
    responses: &'a Arc<Responses<Out>>,
    call: CallKey,
}

/// A handle for responding to one call. If no response is sent, the call expires at its deadline.
#[derive(Debug)]
pub struct Responder<Out> {
    responses: Arc<Responses<Out>>,
    call: CallKey,
}

/// The responses that a connection's task has not seen yet.
#[derive(Debug)]
pub(super) struct Responses<Out> {
    answers: Mutex<Vec<(CallKey, Out)>>,
    connection: AtomicWaker,
}

impl<'a, Out> Arrival<'a, Out> {
    pub(super) fn new(responses: &'a Arc<Responses<Out>>, call: CallKey) -> Self {
        Arrival { responses, call }
    }

    /// Takes the handle for responding. The call's future must then not return a response.
    pub fn responder(self) -> Responder<Out> {
        Responder { responses: Arc::clone(self.responses), call: self.call }
    }
}

impl<Out> Responder<Out> {
    /// Passes the response to the connection, which drops it if the call was cancelled.
    pub fn send(self, answer: Out) {
        self.responses.answers.lock().push((self.call, answer));
        self.responses.connection.wake();
    }
}

impl<Out> Responses<Out> {
    /// Takes the pending responses, and arranges for the next one to wake this task.
    pub(super) fn take(&self, context: &Context<'_>, mut each: impl FnMut(CallKey, Out)) {
        self.connection.register(context.waker());
        for (call, answer) in self.answers.lock().drain(..) {
            each(call, answer);
        }
    }
}

impl<Out> Default for Responses<Out> {
    fn default() -> Self {
        Responses { answers: Mutex::default(), connection: AtomicWaker::new() }
    }
}
