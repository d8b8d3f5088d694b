//! Periodic maintenance of a member's state.

use std::sync::Arc;
use std::time::Duration;

use rsm::{Handle, MemberId, View};
use tokio::time::sleep;

use super::readers::Readers;
use super::server::submit;
use super::state::machine::{Head, Store};
use crate::model::change::Command;

const INTERVAL: Duration = Duration::from_secs(1);
/// Number of intervals between checkpoints on a mostly idle member.
const CHECKPOINT_INTERVALS: u64 = 5;

/// Writes checkpoints, and closes abandoned readers.
pub(super) async fn run_member_housekeeping(handle: Handle, readers: Arc<Readers>) {
    for round in 1..=u64::MAX {
        sleep(INTERVAL).await;
        readers.expire();
        let is_due = round.is_multiple_of(CHECKPOINT_INTERVALS);
        handle
            .visit(move |store: &mut Store| if is_due { store.checkpoint() } else { store.finish_checkpoint(false) })
            .await;
    }
}

/// Submits housekeeping commands while this member is the primary.
pub(super) async fn run_primary_housekeeping(handle: Handle, readers: Arc<Readers>) {
    loop {
        let head = if handle.status().is_primary {
            handle.visit(|store: &mut Store| store.head().clone()).await
        } else {
            None
        };
        // Read the view after the state, so that it lists any member that has just registered its directory.
        let due = head.zip(handle.status().view.as_ref()).and_then(|(head, view)| due_command(&head, view, &readers));
        match due {
            Some(command) if submit(&handle, &command).await.is_ok() => {}
            _ => sleep(INTERVAL).await,
        }
    }
}

fn due_command(head: &Head, view: &View, readers: &Readers) -> Option<Command> {
    let upgraded = head.upgraded.as_ref()?;
    let removed = head.copies.keys().find(|member| view.slot(MemberId(**member)).is_none());
    // The backup has finished, has died, or was reading from an earlier primary.
    let ended = upgraded.pins.iter().find(|reader| !readers.has(**reader));
    let retire = removed.map(|&member| Command::Retire { member });
    retire.or(ended.copied().map(Command::Unpin)).or((!upgraded.dying.is_empty()).then_some(Command::Reap))
}
