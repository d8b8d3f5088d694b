//! Deletes the extents in the bucket that are not needed any more (Y11, Y12). Only the primary does this.
//!
//! It deletes an extent soon after its last use. It also lists the whole bucket, because a mount can
//! crash between a request to the bucket and its record, and because an earlier primary may have ended
//! before its deletions.
//!
//! The primary also keeps a *note* with a recent op in the bucket. It reveals a copy of the store that uses the same
//! objects: see `sole_writer.rs`.
//!
//! An *extent* is an immutable sequence of a file's blocks. It is stored on the members, or in the *bucket* of an
//! object store.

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
    bucket: Option<Arc<Bucket>>,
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
    /// The mounts before it.
    mounts: BTreeSet<MountId>,
    /// Number of the last mount that had joined before it.
    last_mount: u64,
}

impl Listed {
    /// Whether the next listing is due. It comes early if a mount has ended, which may have left unused objects.
    fn is_outdated(&self, head: &Head) -> bool {
        let joined_since = (self.last_mount + 1..=head.last_mount).map(MountId);
        let mut mounts = self.mounts.iter().copied().chain(joined_since);
        let has_ended_mount = mounts.any(|mount| !head.mounts.contains_key(&mount));
        let interval = if has_ended_mount { LISTING_INTERVAL.min(self.took * PAUSE_FACTOR) } else { LISTING_INTERVAL };
        self.ended.elapsed() >= interval
    }
}

pub(super) async fn run(handle: Handle, deletions: Deletions, credentials: Option<Credentials>) {
    let mut sweeper = Sweeper { bucket: None, deletions, writer: Writer::new(), noted: None, listed: None };
    loop {
        let began = Instant::now();
        let was_leading = is_leading(&handle);
        while began.elapsed() < INTERVAL && is_leading(&handle) == was_leading {
            sleep(LOOK).await;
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
    /// deletes those that the replicas agree on, and lists the bucket if that is due.
    async fn sweep(&mut self, handle: &Handle, credentials: Option<&Credentials>) -> Result<(), String> {
        // The state lists the extents that have lost their last use. Only the primary needs that list, but each member
        // empties it here, because it would otherwise grow.
        let look = |store: &mut Store| (store.take_dropped(), store.head().clone());
        // `head` is the small part of the state, with the mounts and settings. `None` means that the member has ended.
        let Some((dropped, head)) = handle.visit(look).await else { return Ok(()) };
        if !is_leading(handle) {
            self.reset();
            return Ok(());
        }
        // `upgraded` has the id of the file system, and exists in each store with a bucket. `used` has the address of
        // the bucket, and says which extents belong into it.
        let (Some(upgraded), Some(used)) = (&head.upgraded, head.bucket()) else {
            self.reset();
            return Ok(());
        };

        // An operator can change the endpoint of the bucket, which needs a new client.
        let bucket = match self.bucket.take() {
            Some(bucket) if bucket.address == used.address => bucket,
            _ => Arc::new(Bucket::new(&used.address, upgraded.id, credentials)?),
        };
        self.bucket = Some(Arc::clone(&bucket));

        // Extents from before the use of the bucket are on the members, which delete them themselves.
        self.deletions.propose(dropped.into_iter().filter(|extent| used.has(*extent)));
        self.renew_note_and_delete(handle, &bucket, &head).await?;

        // A running backup pins all extents, so a listing would find none to delete.
        let is_listing_due = self.listed.as_ref().is_none_or(|listed| listed.is_outdated(&head));
        if is_listing_due && !head.is_pinned() {
            self.list_unneeded(handle, &bucket, used, &head).await?;
        }
        Ok(())
    }

    /// Forgets all work, so that the member begins with a note and a listing when it has to sweep again.
    fn reset(&mut self) {
        self.deletions.clear();
        self.bucket = None;
        self.noted = None;
        self.listed = None;
    }

    /// Deletes the extents that the replicas agree on (Y11), unless another store uses the bucket (Y12). That check
    /// renews the note, so it also runs if the mounts may have stored further extents.
    async fn renew_note_and_delete(&mut self, handle: &Handle, bucket: &Bucket, head: &Head) -> Result<(), String> {
        let agreed = self.deletions.take_agreed().await;
        let written = Some(written(head));
        if self.noted == written && agreed.is_empty() {
            return Ok(());
        }

        // Unless everything succeeds, the next pass writes the note again.
        self.noted = None;
        let delete = async {
            let is_noted = self.writer.confirm(handle, bucket).await?;
            bucket.delete(&agreed).await.map(|()| is_noted)
        };
        let deleted = delete.await;
        match deleted {
            Ok(is_noted) => {
                if is_noted {
                    self.noted = written;
                }
                Ok(())
            }
            Err(line) => {
                self.deletions.propose(agreed);
                Err(line)
            }
        }
    }

    /// Lists the whole bucket, and proposes the extents for deletion that this member does not need.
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
            extents.retain(|extent| used.has(*extent));
            self.deletions.propose(deletions::unneeded(handle, extents).await.unwrap_or_default());
            // All extents count as needed during a backup, so the listing is repeated after it.
            if handle.visit(|store: &mut Store| store.head().is_pinned()).await != Some(false) {
                return Ok(());
            }
        }

        let mounts = head.mounts.keys().copied().collect();
        self.listed =
            Some(Listed { ended: Instant::now(), took: began.elapsed(), mounts, last_mount: head.last_mount });
        Ok(())
    }
}

/// A value that changes whenever the mounts may have stored further extents.
fn written(head: &Head) -> (u64, Vec<(MountId, u64)>) {
    (head.last_mount, head.mounts.iter().map(|(id, mount)| (*id, mount.last_extent)).collect())
}
