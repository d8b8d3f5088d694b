//! Deletes the extents in the bucket that are not needed any more (Y11). Only the primary does this.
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

use super::state::machine::Store;
use crate::client::bucket::Bucket;
use crate::client::credentials::Credentials;
use crate::model::change::{ExtentId, MountId};

const INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Longest time between two listings.
const LISTING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a listing is at least this many times as long as the listing.
const PAUSE_FACTOR: u32 = 30;
/// Extents that are compared with one state.
const CHUNK: usize = 1000;

/// What a primary knows.
#[derive(Default)]
struct Sweeper {
    bucket: Option<Bucket>,
    dropped: Vec<ExtentId>,
    listed: Option<Listed>,
}

/// The last listing.
struct Listed {
    ended: Instant,
    took: Duration,
    /// The mounts before it, and the number of the last one.
    mounts: (BTreeSet<MountId>, u64),
}

pub(super) async fn run(handle: Handle, credentials: Option<Credentials>) {
    let mut sweeper = Sweeper::default();
    loop {
        sleep(INTERVAL).await;
        if let Err(line) = sweeper.sweep(&handle, credentials.as_ref()).await {
            tracing::warn!("unused data stays in the bucket for now: {line}");
            sleep(RETRY_PAUSE).await;
        }
    }
}

impl Sweeper {
    async fn sweep(&mut self, handle: &Handle, credentials: Option<&Credentials>) -> Result<(), String> {
        let look = |store: &mut Store| (store.take_dropped(), store.head().clone());
        let Some((dropped, head)) = handle.visit(look).await else { return Ok(()) };
        let (Some(upgraded), Some(used), true) = (&head.upgraded, head.bucket(), handle.status().is_primary) else {
            *self = Sweeper::default();
            return Ok(());
        };
        let bucket = match self.bucket.take().filter(|bucket| bucket.address == used.address) {
            Some(bucket) => bucket,
            None => Bucket::new(&used.address, upgraded.id, credentials)?,
        };
        let bucket = self.bucket.insert(bucket);
        self.dropped.extend(dropped.into_iter().filter(|extent| used.has(*extent)));
        while !self.dropped.is_empty() {
            let rest = self.dropped.len().saturating_sub(CHUNK);
            if delete_unneeded(handle, bucket, self.dropped[rest..].to_vec()).await?.is_none() {
                return Ok(());
            }
            self.dropped.truncate(rest);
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
                if delete_unneeded(handle, bucket, chunk.into_iter().collect::<Result<_, _>>()?).await?.is_none() {
                    return Ok(());
                }
            }
            self.listed =
                Some(Listed { ended: Instant::now(), took: began.elapsed(), mounts: (mounts, head.last_mount) });
        }
        Ok(())
    }
}

/// Returns `None` if the extents have to be compared again later.
async fn delete_unneeded(handle: &Handle, bucket: &Bucket, mut extents: Vec<ExtentId>) -> Result<Option<()>, String> {
    let look = |store: &mut Store| (store.head().clone(), store.image().clone());
    let Some((head, image)) = handle.visit(look).await.filter(|(head, _)| !head.is_pinned()) else { return Ok(None) };
    let filter = move || {
        extents.retain(|extent| head.is_in_bucket(*extent) && !head.needs(&image, *extent));
        extents
    };
    bucket.delete(&tokio::task::spawn_blocking(filter).await.map_err(|bug| bug.to_string())?).await.map(Some)
}
