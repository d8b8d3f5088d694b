//! Keeps old events out of the counters.
//!
//! After starting, a member re-executes its log and the ops that it missed. It only counts events once it has caught
//! up.

use std::time::Duration;

use rsm::Handle;

use crate::shell::application::LockApplication;
use crate::shell::history;

/// Interval between checks of the member's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Ends a backup's replay. A primary ends it before it starts serving, so it misses no events.
pub(crate) async fn count_after_replay(handle: Handle) {
    loop {
        let was_old = !handle.is_founder();
        let end = move |application: &mut LockApplication| application.end_replay(was_old);
        if (!was_old || handle.has_caught_up()) && handle.visit(end).await.is_some() {
            // In a rolling restart, this member may become primary before its next regular sample.
            return history::sample(&handle).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
