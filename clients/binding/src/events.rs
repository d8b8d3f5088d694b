//! The queue from which the other language takes the changes of the session, for its log (C9).

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use plumeria::engine::Listener;
use tokio::sync::Notify;

use crate::v2::{Event, EventKind, Mutex};

/// Most events that wait. A language that does not take them loses the oldest ones.
const EVENTS_MAX: usize = 256;

/// Clones refer to the same queue. A forked child must not use it.
#[derive(Clone, Debug, Default)]
pub struct Events(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    events: VecDeque<Event>,
    has_ended: bool,
}

impl Events {
    /// Waits for the next event. Returns `None` when the client is closed or dropped and the queue is
    /// empty. Dropping the future loses no event.
    pub fn next(&self) -> impl Future<Output = Option<Event>> + use<> {
        let shared = Arc::clone(&self.0);
        async move {
            loop {
                let mut changed = pin!(shared.changed.notified());
                changed.as_mut().enable();
                {
                    let mut queue = shared.queue.lock();
                    if queue.has_ended || !queue.events.is_empty() {
                        return queue.events.pop_front();
                    }
                }
                changed.await;
            }
        }
    }

    /// Takes the next event if there is one.
    pub fn try_next(&self) -> Option<Event> {
        self.0.queue.lock().events.pop_front()
    }

    pub(crate) fn listener(&self) -> Listener {
        let events = self.clone();
        Box::new(move |event| {
            events.change(|queue| {
                queue.has_ended |= event.kind == EventKind::Closed;
                if queue.events.len() == EVENTS_MAX {
                    queue.events.pop_front();
                }
                queue.events.push_back(event);
            });
        })
    }

    pub(crate) fn end(&self) {
        self.change(|queue| queue.has_ended = true);
    }

    fn change(&self, change: impl FnOnce(&mut Queue)) {
        change(&mut self.0.queue.lock());
        self.0.changed.notify_waiters();
    }
}
