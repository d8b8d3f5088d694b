//! Deletes extents from the bucket once they are no longer needed (Y11, Y12). Only the primary does this.
//!
//! It deletes an extent soon after it becomes unused. It also lists the whole bucket, because a mount can crash between
//! a request to the bucket and the corresponding record, and an earlier primary may have stopped before finishing its
//! deletions.
//!
//! The primary also keeps a *note* with a recent op in the bucket, which reveals any copy of the store that uses the
//! same objects; see `sole_writer.rs`.
//!
//! An extent is an immutable sequence of a file's blocks, stored on the members or in an object storage bucket.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use rsm::Handle;
use tokio::time::sleep;

use super::deletions::{self, Deletions};
use super::sole_writer::Writer;
use super::state::machine::{Head, Store};
use crate::client::bucket::Bucket;
use crate::client::credentials::Credentials;
use crate::model::change::{BucketUse, ExtentId, MountId};

const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between checks of the member's role. A new primary writes its note immediately.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Maximum interval between listings.
const LISTING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a listing is at least this many times as long as the listing.
const PAUSE_FACTOR: u32 = 30;
/// Number of extents to compare against one state.
const CHUNK: usize = 1000;

/// The primary's sweeping state.
struct Sweeper {
    bucket: Option<Arc<Bucket>>,
    deletions: Deletions,
    writer: Writer,
    /// The last mount, and each mount's last extent, at the time when the note in the bucket was written.
    progress_at_last_note: Option<(u64, Vec<(MountId, u64)>)>,
    last_listing: Option<LastListing>,
}

/// The last listing.
struct LastListing {
    ended_at: Instant,
    duration: Duration,
    /// The mounts that existed before it.
    mounts: BTreeSet<MountId>,
    /// The id of the last mount that joined before it.
    last_mount: u64,
}

impl LastListing {
    /// Whether the next listing is due. It is brought forward if a mount has ended, since it may have left unused
    /// objects.
    fn is_outdated(&self, head: &Head) -> bool {
        let joined_since = (self.last_mount + 1..=head.last_mount).map(MountId);
        let mut mounts = self.mounts.iter().copied().chain(joined_since);
        let has_ended_mount = mounts.any(|mount| !head.mounts.contains_key(&mount));
        let interval =
            if has_ended_mount { LISTING_INTERVAL.min(self.duration * PAUSE_FACTOR) } else { LISTING_INTERVAL };
        self.ended_at.elapsed() >= interval
    }
}

pub(super) async fn run(handle: Handle, deletions: Deletions, credentials: Option<Credentials>) {
    let mut sweeper =
        Sweeper { bucket: None, deletions, writer: Writer::new(), progress_at_last_note: None, last_listing: None };
    loop {
        let began = Instant::now();
        let was_leading = is_leading(&handle);
        while began.elapsed() < INTERVAL && is_leading(&handle) == was_leading {
            sleep(POLL_INTERVAL).await;
        }
        if let Err(line) = sweeper.sweep(&handle, credentials.as_ref()).await {
            tracing::warn!("postponing the cleanup of unused data: {line}");
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn is_leading(handle: &Handle) -> bool {
    let status = handle.status();
    status.is_primary && status.serving
}

impl Sweeper {
    /// Makes one pass, if this member is the primary of a store with a bucket. It proposes unused extents for deletion,
    /// deletes those that the replicas agree on, and lists the bucket when that is due.
    async fn sweep(&mut self, handle: &Handle, credentials: Option<&Credentials>) -> Result<(), String> {
        // The state lists the extents that have become unused. Only the primary needs that list, but every member
        // drains it here, because it would otherwise keep growing.
        let look = |store: &mut Store| (store.take_dropped(), store.head().clone());
        // `head` is the small part of the state, with the mounts and settings. `None` means that the member has
        // stopped.
        let Some((dropped, head)) = handle.visit(look).await else { return Ok(()) };
        if !is_leading(handle) {
            self.reset();
            return Ok(());
        }
        // `upgraded` holds the file system's id, and exists in every store with a bucket. `used` holds the bucket's
        // address, and says which extents belong in it.
        let (Some(upgraded), Some(used)) = (&head.upgraded, head.bucket()) else {
            self.reset();
            return Ok(());
        };

        // An operator can change the bucket's endpoint, which requires a new client.
        let bucket = match self.bucket.take() {
            Some(bucket) if bucket.address == used.address => bucket,
            _ => Arc::new(Bucket::new(&used.address, upgraded.id, credentials)?),
        };
        self.bucket = Some(Arc::clone(&bucket));

        // Extents that predate the bucket are on the members, which delete them on their own.
        self.deletions.propose(dropped.into_iter().filter(|extent| used.contains(*extent)));
        self.renew_note_and_delete(handle, &bucket, &head).await?;

        // A running backup pins all extents, so a listing would find none to delete.
        let is_listing_due = self.last_listing.as_ref().is_none_or(|listed| listed.is_outdated(&head));
        if is_listing_due && !head.is_pinned() {
            self.list_unneeded(handle, &bucket, used, &head).await?;
        }
        Ok(())
    }

    /// Forgets all progress, so that the member starts with a note and a listing the next time it has to sweep.
    fn reset(&mut self) {
        self.deletions.clear();
        self.bucket = None;
        self.progress_at_last_note = None;
        self.last_listing = None;
    }

    /// Deletes the extents that the replicas agree on (Y11), unless another store is using the bucket (Y12). That check
    /// renews the note, so it also runs whenever the mounts may have stored more extents.
    async fn renew_note_and_delete(&mut self, handle: &Handle, bucket: &Bucket, head: &Head) -> Result<(), String> {
        let agreed = self.deletions.take_agreed().await;
        let written = Some(write_progress(head));
        if self.progress_at_last_note == written && agreed.is_empty() {
            return Ok(());
        }

        // Unless everything succeeds, the next pass writes the note again.
        self.progress_at_last_note = None;
        let delete = async {
            let is_noted = self.writer.confirm(handle, bucket).await?;
            bucket.delete(&agreed).await.map(|()| is_noted)
        };
        let deleted = delete.await;
        match deleted {
            Ok(is_noted) => {
                if is_noted {
                    self.progress_at_last_note = written;
                }
                Ok(())
            }
            Err(line) => {
                self.deletions.propose(agreed);
                Err(line)
            }
        }
    }

    /// Lists the whole bucket, and proposes deleting the extents that this member does not need.
    async fn list_unneeded(
        &mut self,
        handle: &Handle,
        bucket: &Bucket,
        used: &BucketUse,
        head: &Head,
    ) -> Result<(), String> {
        let began = Instant::now();
        let mut chunks = pin!(bucket.list().chunks(CHUNK));
        while let Some(chunk) = chunks.next().await {
            let mut extents: Vec<ExtentId> = chunk.into_iter().collect::<Result<_, _>>()?;
            extents.retain(|extent| used.contains(*extent));
            self.deletions.propose(deletions::unneeded(handle, extents).await.unwrap_or_default());
            // All extents count as needed during a backup, so repeat the listing afterwards.
            if handle.visit(|store: &mut Store| store.head().is_pinned()).await != Some(false) {
                return Ok(());
            }
        }

        let mounts = head.mounts.keys().copied().collect();
        self.last_listing = Some(LastListing {
            ended_at: Instant::now(),
            duration: began.elapsed(),
            mounts,
            last_mount: head.last_mount,
        });
        Ok(())
    }
}

/// A value that changes whenever the mounts may have stored more extents.
fn write_progress(head: &Head) -> (u64, Vec<(MountId, u64)>) {
    (head.last_mount, head.mounts.iter().map(|(id, mount)| (*id, mount.last_extent)).collect())
}
