//! The thread that runs the revoker or the retryer.

use std::time::{Duration, Instant};

use crate::shell::outlet::Inlet;

/// Maximum time to sleep.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Maximum number of events handled before the next action.
const EVENT_BATCH_MAX: usize = 256;

/// The revoker or the retryer. Times are measured from the start of the thread.
pub(crate) trait Duty {
    type Event;

    fn on_event(&mut self, now: Duration, event: Self::Event);
    /// Called when the queue was full and events were lost.
    fn on_lost(&mut self, now: Duration);
    /// Does the next thing that is due, and may wait for it. Returns `false` if nothing was due.
    fn act(&mut self, now: Duration) -> bool;
    /// When to call [`Duty::act`] even if there is no event.
    fn due(&self) -> Option<Duration>;
}

/// Handles queued events and whatever is due, until the queue is closed.
pub(crate) fn run<D: Duty>(mut duty: D, inlet: &Inlet<D::Event>) {
    let start = Instant::now();
    loop {
        let now = start.elapsed();
        for event in inlet.take(EVENT_BATCH_MAX) {
            duty.on_event(now, event);
        }
        if inlet.has_lost_events() {
            duty.on_lost(now);
        }

        while !inlet.is_ending() {
            let has_acted = duty.act(now);
            if !has_acted {
                break;
            }
        }
        if inlet.is_ending() {
            return;
        }

        let until_due = duty.due().map_or(SLEEP_MAX, |due| due.saturating_sub(start.elapsed()));
        inlet.wait(until_due.min(SLEEP_MAX));
    }
}
