//! A bounded queue whose reader can be written in another language.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::Notify;

use super::Mutex;

/// Clones refer to the same queue. A forked child must not use it.
#[derive(Clone, Debug)]
pub struct Queue<T>(Arc<Shared<T>>);

#[derive(Debug)]
struct Shared<T> {
    /// Maximum number of queued items. If the reader does not keep up, the oldest are dropped.
    capacity: usize,
    state: Mutex<State<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<T> {
    items: VecDeque<T>,
    /// Whether `push` has reported a dropped item since the reader last took all items.
    has_reported: bool,
    has_ended: bool,
}

impl<T> State<T> {
    fn take_all(&mut self) -> Vec<T> {
        self.has_reported = false;
        self.items.drain(..).collect()
    }
}

impl<T> Queue<T> {
    /// Creates an empty queue.
    pub fn new(capacity: usize) -> Self {
        let state = Mutex::new(State { items: VecDeque::new(), has_reported: false, has_ended: false });
        Queue(Arc::new(Shared { capacity, state, changed: Notify::new() }))
    }

    /// Adds an item, unless the queue is closed. Returns true the first time it has to drop an item.
    pub fn push(&self, item: T) -> bool {
        let mut state = self.0.state.lock();
        if state.has_ended {
            return false;
        }
        let has_lost = state.items.len() == self.0.capacity && state.items.pop_front().is_some();
        state.items.push_back(item);
        let is_first_loss = has_lost && !std::mem::replace(&mut state.has_reported, true);
        drop(state);
        self.0.changed.notify_waiters();
        is_first_loss
    }

    /// Closes the queue. The reader still gets the items that are already queued.
    pub fn end(&self) {
        self.0.state.lock().has_ended = true;
        self.0.changed.notify_waiters();
    }

    /// Takes the next item if there is one.
    pub fn try_next(&self) -> Option<T> {
        self.0.state.lock().items.pop_front()
    }

    /// Waits for the next item. Returns `None` at the end of the queue. Dropping the future does not lose an item.
    pub fn next(&self) -> impl Future<Output = Option<T>> + use<T> {
        self.take(|state| state.items.pop_front())
    }

    /// Like [`Queue::next`], but returns all queued items.
    pub fn next_all(&self) -> impl Future<Output = Option<Vec<T>>> + use<T> {
        self.take(|state| Some(state.take_all()).filter(|items| !items.is_empty()))
    }

    /// Takes all queued items.
    pub fn take_all(&self) -> Vec<T> {
        self.0.state.lock().take_all()
    }

    /// Waits for an item, but leaves it in the queue. Returns `None` at the end of the queue.
    pub fn ready(&self) -> impl Future<Output = Option<()>> + use<T> {
        self.take(|state| state.items.front().map(|_| ()))
    }

    fn take<R>(&self, take: fn(&mut State<T>) -> Option<R>) -> impl Future<Output = Option<R>> + use<T, R> {
        let shared = Arc::clone(&self.0);
        async move {
            loop {
                let mut changed = pin!(shared.changed.notified());
                changed.as_mut().enable();
                {
                    let mut state = shared.state.lock();
                    if state.has_ended || !state.items.is_empty() {
                        return take(&mut state);
                    }
                }
                changed.await;
            }
        }
    }
}
