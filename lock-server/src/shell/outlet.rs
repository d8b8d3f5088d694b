//! The queues to the revoker and the retryer. A sender never blocks: if the queue is full, the event is dropped and a
//! flag is set.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

/// Capacity of the queues to the revoker and the retryer, in events.
pub(crate) const EVENTS_MAX: usize = 16 << 10;
/// Maximum number of notices in one event, which limits a full queue to about 100 MB.
const EVENT_MAX_NOTICES: usize = 64;

/// The sending end of a bounded queue to a thread. Sending never blocks.
#[derive(Debug)]
pub(crate) struct Outlet<E> {
    /// `None` only wakes the thread.
    events: Sender<Option<E>>,
    shared: Arc<Shared>,
}

/// The receiving end of such a queue.
#[derive(Debug)]
pub(crate) struct Inlet<E> {
    events: Receiver<Option<E>>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    lost: AtomicBool,
    ending: AtomicBool,
    /// The receiving thread, set on its first wait.
    thread: OnceLock<Thread>,
}

/// Creates a queue.
pub(crate) fn outlet<E>() -> (Outlet<E>, Inlet<E>) {
    let (sender, events) = bounded(EVENTS_MAX);
    let shared = Arc::new(Shared { lost: false.into(), ending: false.into(), thread: OnceLock::new() });
    (Outlet { events: sender, shared: Arc::clone(&shared) }, Inlet { events, shared })
}

impl<E> Clone for Outlet<E> {
    fn clone(&self) -> Self {
        Outlet { events: self.events.clone(), shared: Arc::clone(&self.shared) }
    }
}

impl<E> Outlet<E> {
    /// Sends an event. If the queue is full, the event is lost and the thread is told so.
    pub(crate) fn send(&self, event: E) {
        if !self.enqueue(Some(event)) {
            self.shared.lost.store(true, Ordering::Release);
        }
    }

    /// Sends these items in events of limited size.
    pub(crate) fn send_chunked<T>(&self, all: Vec<T>, event: impl Fn(Vec<T>) -> E) {
        let mut all = all.into_iter();
        while all.len() > 0 {
            self.send(event(all.by_ref().take(EVENT_MAX_NOTICES).collect()));
        }
    }

    /// Number of events in the queue.
    pub(crate) fn waiting(&self) -> usize {
        self.events.len()
    }

    /// Tells the thread that events were lost.
    pub(crate) fn report_lost_events(&self) {
        self.shared.lost.store(true, Ordering::Release);
        self.wake();
    }

    /// Sends an event. If the queue is full, the event is lost and the thread is not told.
    pub(crate) fn send_best_effort(&self, event: E) {
        self.enqueue(Some(event));
    }

    /// Returns `false` if the queue is full.
    fn enqueue(&self, event: Option<E>) -> bool {
        let is_sent = self.events.try_send(event).is_ok();
        if let Some(thread) = self.shared.thread.get() {
            thread.unpark();
        }
        is_sent
    }

    /// Wakes the thread. If the queue is full, the thread is already awake.
    fn wake(&self) {
        self.enqueue(None);
    }

    /// Tells the thread to exit.
    pub(crate) fn end(&self) {
        self.shared.ending.store(true, Ordering::Release);
        self.wake();
    }
}

impl<E> Inlet<E> {
    /// Waits up to `limit` for the queue to become non-empty, but may return early. Only one thread may call this.
    pub(crate) fn wait(&self, limit: Duration) {
        self.shared.thread.get_or_init(std::thread::current);
        // A blocking receive would yield first, and on a busy machine all other threads would then run before this one.
        if self.events.is_empty() {
            std::thread::park_timeout(limit);
        }
    }

    /// Takes at most `limit` events.
    pub(crate) fn take(&self, limit: usize) -> Vec<E> {
        self.events.try_iter().take(limit).flatten().collect()
    }

    /// Whether events were lost since the last call.
    pub(crate) fn has_lost_events(&self) -> bool {
        self.shared.lost.swap(false, Ordering::AcqRel)
    }

    /// Whether the thread should exit.
    pub(crate) fn is_ending(&self) -> bool {
        self.shared.ending.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_events_and_tells_the_thread_that_some_were_lost() {
        let (outlet, inlet) = outlet();
        outlet.send_chunked((0..100).collect::<Vec<u8>>(), |some| some);
        assert_eq!(inlet.take(9).iter().map(Vec::len).collect::<Vec<_>>(), [64, 36]);
        assert!(!inlet.has_lost_events());
        outlet.send_chunked(vec![0; EVENT_MAX_NOTICES * EVENTS_MAX + 1], |some| some);
        assert_eq!(inlet.take(usize::MAX).concat().len(), EVENT_MAX_NOTICES * EVENTS_MAX);
        assert!(inlet.has_lost_events() && !inlet.has_lost_events());
        outlet.report_lost_events();
        assert!(inlet.take(9).is_empty() && inlet.has_lost_events(), "the thread wakes up without an event");
    }
}
