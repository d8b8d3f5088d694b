//! The queue from which the other language takes the changes of the session, for its log (C9).

use crate::engine::{Listener, Queue};

use super::{Event, EventKind};

/// Most events that wait. A language that does not take them loses the oldest ones.
const EVENTS_MAX: usize = 256;

/// Clones refer to the same queue. A forked child must not use it.
#[derive(Clone, Debug)]
pub struct Events(Queue<Event>);

impl Default for Events {
    fn default() -> Self {
        Events(Queue::new(EVENTS_MAX))
    }
}

impl Events {
    /// Waits for the next event. Returns `None` when the client is closed or dropped and the queue is
    /// empty. Dropping the future loses no event.
    pub fn next(&self) -> impl Future<Output = Option<Event>> + use<> {
        self.0.next()
    }

    /// Takes the next event if there is one.
    pub fn try_next(&self) -> Option<Event> {
        self.0.try_next()
    }

    pub(super) fn listener(&self) -> Listener {
        let queue = self.0.clone();
        Box::new(move |event| {
            let is_last = event.kind == EventKind::Closed;
            queue.push(event);
            if is_last {
                queue.end();
            }
        })
    }

    pub(super) fn end(&self) {
        self.0.end();
    }
}
