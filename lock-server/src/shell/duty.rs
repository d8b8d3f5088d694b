//! The thread of the revoker or of the retryer.
//!
//! Waking a thread takes longer than beginning one call to a client. So while the thread sleeps, the
//! sender of a small event handles it. The thread handles large events, repeats calls, and does all
//! work that waits for the replica thread.
//!
//! **Events of one sender keep their order.** Only the owner of the mutex takes events from the
//! queue, and a sender handles its event only if it has the mutex and the queue is empty.
//!
//! **The thread never sleeps past its work.** A sender wakes it if the event made work due earlier.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::shell::outlet::{AtOnce, Inlet, Outlet};

/// Most notices in an event that its sender handles.
pub(crate) const SMALL_MAX_NOTICES: usize = 4;
/// The longest sleep.
const IDLE: Duration = Duration::from_secs(1);
/// Most events that are taken before the next action.
const EVENTS_AT_ONCE: usize = 256;

/// The revoker or the retryer. Times count from the start of the thread.
pub(crate) trait Duty: Send + 'static {
    type Event: Send + 'static;

    /// Whether the sender may handle this event.
    fn is_small(event: &Self::Event) -> bool;
    fn on_event(&mut self, now: Duration, event: Self::Event);
    /// The queue was full, and events were lost.
    fn on_lost(&mut self, now: Duration);
    /// Begins the calls that a small event has made due. It never waits.
    fn begin_calls(&mut self, now: Duration);
    /// Does the next thing that is due, and may wait for it. Returns `false` if nothing was due.
    fn act(&mut self, now: Duration) -> bool;
    /// When to call [`Duty::act`] even if there is no event.
    fn due(&self) -> Option<Duration>;
}

/// A duty with its queue.
pub(crate) struct DutyThread<D: Duty> {
    state: Mutex<State<D>>,
    outlet: Outlet<D::Event>,
    inlet: Inlet<D::Event>,
    start: Instant,
}

struct State<D> {
    duty: D,
    /// End of the thread's sleep.
    wakes_at: Duration,
}

impl<D: Duty> DutyThread<D> {
    /// `outlet` and `inlet` are the ends of the same queue.
    pub(crate) fn new(duty: D, outlet: Outlet<D::Event>, inlet: Inlet<D::Event>) -> Arc<Self> {
        let state = Mutex::new(State { duty, wakes_at: Duration::ZERO });
        let thread = Arc::new(DutyThread { state, outlet, inlet, start: Instant::now() });
        thread.inlet.set_receiver(Arc::downgrade(&thread) as Weak<dyn AtOnce<D::Event>>);
        thread
    }

    /// Runs until told to end.
    pub(crate) fn run(&self) {
        loop {
            let wakes_at = self.round();
            if self.inlet.is_ending() {
                return;
            }
            self.inlet.wait(wakes_at.saturating_sub(self.start.elapsed()));
        }
    }

    /// Handles the waiting events and all that is due. Returns the time of the next round.
    fn round(&self) -> Duration {
        let State { duty, wakes_at } = &mut *self.state.lock();
        let now = self.start.elapsed();
        self.inlet.take(EVENTS_AT_ONCE).into_iter().for_each(|event| duty.on_event(now, event));
        if self.inlet.has_lost() {
            duty.on_lost(now);
        }
        while !self.inlet.is_ending() && duty.act(now) {}
        *wakes_at = duty.due().unwrap_or(Duration::MAX).min(now + IDLE);
        *wakes_at
    }
}

impl<D: Duty> AtOnce<D::Event> for DutyThread<D> {
    fn at_once(&self, event: D::Event) -> Option<D::Event> {
        let Some(mut state) = self.state.try_lock() else { return Some(event) };
        let now = self.start.elapsed();
        // After `wakes_at`, any number of repeated calls may be due.
        if !D::is_small(&event) || !self.inlet.is_empty() || now >= state.wakes_at {
            return Some(event);
        }
        state.duty.on_event(now, event);
        state.duty.begin_calls(now);
        if state.duty.due().is_some_and(|due| due < state.wakes_at) {
            drop(state);
            self.outlet.wake();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::outlet::outlet;

    /// Its events are words. Only "large" is not small, and "urgent" makes work due.
    #[derive(Default)]
    struct Words(Vec<&'static str>);

    impl Duty for Words {
        type Event = &'static str;

        fn is_small(event: &Self::Event) -> bool {
            *event != "large"
        }
        fn on_event(&mut self, _: Duration, event: Self::Event) {
            self.0.push(event);
        }
        fn on_lost(&mut self, _: Duration) {}
        fn begin_calls(&mut self, _: Duration) {}
        fn act(&mut self, _: Duration) -> bool {
            false
        }
        fn due(&self) -> Option<Duration> {
            self.0.contains(&"urgent").then_some(Duration::ZERO)
        }
    }

    fn asleep() -> Arc<DutyThread<Words>> {
        let (outlet, inlet) = outlet();
        let thread = DutyThread::new(Words::default(), outlet, inlet);
        thread.state.lock().wakes_at = Duration::MAX;
        thread
    }

    #[test]
    fn the_sender_handles_a_small_event_unless_an_earlier_one_waits() {
        let thread = asleep();
        ["first", "large", "last"].into_iter().for_each(|word| thread.outlet.give(word));
        assert_eq!(thread.state.lock().duty.0, ["first"]);
        thread.round();
        assert_eq!(thread.state.lock().duty.0, ["first", "large", "last"]);
    }

    #[test]
    fn the_sender_wakes_the_thread_only_for_earlier_work() {
        let thread = asleep();
        thread.outlet.give("first");
        assert!(thread.inlet.is_empty());
        thread.outlet.give("urgent");
        assert!(!thread.inlet.is_empty());
    }

    #[test]
    fn the_sender_does_not_wait_for_a_thread_at_work() {
        let thread = asleep();
        let _at_work = thread.state.lock();
        thread.outlet.give("first");
        assert_eq!(thread.inlet.take(9), ["first"]);
    }
}
