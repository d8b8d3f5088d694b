//! Deletes the extents in the bucket that are not needed any more (Y11, Y12). Only the primary does this.
//!
//! It deletes an extent soon after its last use. It also lists the whole bucket, because a mount can
//! crash between a request to the bucket and its record, and because an earlier primary may have ended
//! before its deletions.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::StreamExt;
use rsm::Handle;
use tokio::time::sleep;

use super::deletions::{self, Deletions};
use super::sole_writer::Writer;
use super::state::machine::{Head, Store};
use crate::client::bucket::Bucket;
use crate::client::credentials::Credentials;
use crate::model::change::{ExtentId, MountId};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause between two looks at the role of the member. A new primary writes its note at once.
const LOOK: Duration = Duration::from_millis(50);
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Longest time between two listings.
const LISTING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a listing is at least this many times as long as the listing.
const PAUSE_FACTOR: u32 = 30;
/// Extents that are compared with one state.
const CHUNK: usize = 1000;

/// What a primary knows.
struct Sweeper {
    bucket: Option<Bucket>,
    deletions: Deletions,
    writer: Writer,
    /// The last mount, and the last extent of each mount, when the note in the bucket was written.
    noted: Option<(u64, Vec<(MountId, u64)>)>,
    listed: Option<Listed>,
}

/// The last listing.
struct Listed {
    ended: Instant,
    took: Duration,
    /// The mounts before it, and the number of the last one.
    mounts: (BTreeSet<MountId>, u64),
}

pub(super) async fn run(handle: Handle, deletions: Deletions, credentials: Option<Credentials>) {
    let mut sweeper = Sweeper { bucket: None, deletions, writer: Writer::new(), noted: None, listed: None };
    loop {
        let (began, was_leading) = (Instant::now(), is_leading(&handle));
        while began.elapsed() < INTERVAL && is_leading(&handle) == was_leading {
            sleep(LOOK).await;
        }
        if let Err(line) = sweeper.sweep(&handle, credentials.as_ref()).await {
            tracing::warn!("unused data stays in the bucket for now: {line}");
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn is_leading(handle: &Handle) -> bool {
    let status = handle.status();
    status.is_primary && status.serving
}

impl Sweeper {
    async fn sweep(&mut self, handle: &Handle, credentials: Option<&Credentials>) -> Result<(), String> {
        let look = |store: &mut Store| (store.take_dropped(), store.head().clone());
        let Some((dropped, head)) = handle.visit(look).await else { return Ok(()) };
        let (Some(upgraded), Some(used), true) = (&head.upgraded, head.bucket(), is_leading(handle)) else {
            self.deletions.clear();
            (self.bucket, self.noted, self.listed) = (None, None, None);
            return Ok(());
        };
        let bucket = match self.bucket.take().filter(|bucket| bucket.address == used.address) {
            Some(bucket) => bucket,
            None => Bucket::new(&used.address, upgraded.id, credentials)?,
        };
        let bucket = self.bucket.insert(bucket);
        self.deletions.propose(dropped.into_iter().filter(|extent| used.has(*extent)));
        let (agreed, written) = (self.deletions.take_agreed().await, Some(written(&head)));
        if self.noted != written || !agreed.is_empty() {
            self.noted = None;
            let delete = async {
                let is_noted = self.writer.confirm(handle, bucket).await?;
                bucket.delete(&agreed).await.map(|()| is_noted)
            };
            let is_noted = delete.await.inspect_err(|_| self.deletions.propose(agreed))?;
            self.noted = written.filter(|_| is_noted);
        }
        let mounts: BTreeSet<MountId> = head.mounts.keys().copied().collect();
        let is_due = self.listed.as_ref().is_none_or(|Listed { ended, took, mounts: (before, last) }| {
            let mut since = before.iter().copied().chain((last + 1..=head.last_mount).map(MountId));
            let has_ended = since.any(|mount| !mounts.contains(&mount));
            ended.elapsed() >= if has_ended { LISTING_INTERVAL.min(*took * PAUSE_FACTOR) } else { LISTING_INTERVAL }
        });
        if is_due && !head.is_pinned() {
            let (began, mut chunks) = (Instant::now(), pin!(bucket.list().chunks(CHUNK)));
            while let Some(chunk) = chunks.next().await {
                let mut extents: Vec<ExtentId> = chunk.into_iter().collect::<Result<_, _>>()?;
                extents.retain(|extent| used.has(*extent));
                self.deletions.propose(deletions::unneeded(handle, extents).await.unwrap_or_default());
                // All extents count as needed during a backup, so the listing is repeated after it.
                if handle.visit(|store: &mut Store| store.head().is_pinned()).await != Some(false) {
                    return Ok(());
                }
            }
            self.listed =
                Some(Listed { ended: Instant::now(), took: began.elapsed(), mounts: (mounts, head.last_mount) });
        }
        Ok(())
    }
}

/// A value that changes whenever the mounts may have stored further extents.
fn written(head: &Head) -> (u64, Vec<(MountId, u64)>) {
    (head.last_mount, head.mounts.iter().map(|(id, mount)| (*id, mount.last_extent)).collect())
}
