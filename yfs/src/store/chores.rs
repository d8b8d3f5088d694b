//! Regular work of a member on its state.

use std::sync::Arc;
use std::time::Duration;

use rsm::Handle;
use tokio::time::sleep;

use super::readers::Readers;
use super::server::submit;
use super::state::machine::Store;
use crate::model::change::Command;

const INTERVAL: Duration = Duration::from_secs(1);
/// Intervals between two checkpoints of a member that has little to do.
const CHECKPOINT_INTERVALS: u64 = 5;

/// Writes checkpoints, and ends readers that have gone.
pub(super) async fn tend(handle: Handle, readers: Arc<Readers>) {
    for round in 1_u64.. {
        sleep(INTERVAL).await;
        readers.expire();
        let is_due = round.is_multiple_of(CHECKPOINT_INTERVALS);
        handle
            .visit(move |store: &mut Store| if is_due { store.checkpoint() } else { store.finish_checkpoint(false) })
            .await;
    }
}

/// Removes the remains of large files in small steps, while this member is the primary.
pub(super) async fn reap(handle: Handle) {
    let has_remains = |store: &mut Store| store.head().upgraded.as_ref().is_some_and(|it| !it.dying.is_empty());
    loop {
        let is_due = handle.status().is_primary && handle.visit(has_remains).await == Some(true);
        if !is_due || submit(&handle, &Command::Reap).await.is_err() {
            sleep(INTERVAL).await;
        }
    }
}
