//! The queue from which the host language reads session events for its log (C9).

use crate::engine::{Listener, Queue};

use super::{Event, EventKind};

/// Maximum number of queued events. If the host language does not read them, the oldest are dropped.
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
    /// Waits for the next event. Returns `None` once the client is closed or dropped and the queue is empty. Dropping
    /// the future does not lose an event.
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
