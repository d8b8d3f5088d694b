//! Keeps old events out of the counters.
//!
//! After its start, a member executes its log again, and the ops that it has missed. It counts events only
//! from the moment at which it has caught up.

use std::time::Duration;

use rsm::Handle;

use crate::shell::application::LockApplication;
use crate::shell::history;

/// Pause between two looks at the member's progress.
const PAUSE: Duration = Duration::from_millis(10);

/// Ends the replay of a backup. A primary ends it before it serves, so it misses no event.
pub(crate) async fn count_after_replay(handle: Handle) {
    loop {
        let was_old = !handle.is_founder();
        let end = move |application: &mut LockApplication| application.end_replay(was_old);
        if (!was_old || handle.has_caught_up()) && handle.visit(end).await.is_some() {
            // In a rolling restart, this member can be the primary before its next regular sample.
            return history::sample(&handle).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
