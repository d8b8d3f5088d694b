//! Keeps a member's extents complete, by copying missing ones and removing those that no file refers to (Y11).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rsm::{Handle, Kind, View};
use wire::{Endpoint, Tls};

use super::deletions::{Deletions, EXTENTS_PER_QUERY_MAX};
use super::extents::ExtentDir;
use super::state::image::Image;
use super::state::machine::{Head, Store};
use crate::client::copies::Copies;
use crate::client::primary::StoreClient;
use crate::model::change::{Command, ExtentId};

/// Minimum pause between comparisons with the state.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the comparison.
const PAUSE_FACTOR: u32 = 30;

/// The copier task, and the status that it reports.
pub(super) struct Copier {
    handle: Handle,
    dir: Arc<ExtentDir>,
    copies: Copies,
    primary: StoreClient,
    /// Number of extents that the member should have but is missing. `None` before the first comparison.
    missing_extents: Mutex<Option<u64>>,
    /// Whether the last comparison stopped early because the disk is full.
    is_full: AtomicBool,
    /// The directory has had every extent that files referred to as of this op.
    complete_op: AtomicU64,
}

impl Copier {
    pub(super) fn new(handle: Handle, dir: Arc<ExtentDir>, members: Vec<Endpoint>, tls: Option<Tls>) -> Self {
        let all = Copies::new(&members, tls.clone());
        let primary = StoreClient::new(members, tls).expect("a cluster has members");
        Copier {
            handle,
            dir,
            copies: all,
            primary,
            missing_extents: Mutex::default(),
            is_full: AtomicBool::new(false),
            complete_op: AtomicU64::new(0),
        }
    }

    pub(super) fn missing_extents(&self) -> Option<u64> {
        *self.missing_extents.lock()
    }

    pub(super) fn complete_op(&self) -> u64 {
        self.complete_op.load(Ordering::Relaxed)
    }

    fn on_copied(&self) {
        if let Some(missing) = &mut *self.missing_extents.lock() {
            *missing -= 1;
        }
    }

    /// Deletes the extents that the replicas agree are unneeded, and compares the directory with the state whenever
    /// either may have changed. Never returns.
    pub(super) async fn run(self: Arc<Self>, mut deletions: Deletions) {
        // The inputs to the last comparison, if it left the directory complete.
        let mut complete_for = None;
        let mut is_witness_registered = false;
        loop {
            let status = self.handle.status();
            // A complete directory stays complete until there is a new op or it loses an extent.
            let inputs = (status.last.op, status.executed_op, self.dir.loss_count());
            let mut is_witness = false;
            if let Some(view) = &status.view {
                is_witness = view.slot(self.handle.member()).is_some_and(|slot| slot.kind == Kind::Witness);
                self.follow_members(view);
            }

            // Remove extents first, because the copies may need the space.
            self.remove(deletions.take_agreed().await).await;

            let mut pause = INTERVAL;
            if status.serving && complete_for != Some(inputs) {
                let is_complete = if is_witness {
                    self.compare_as_witness(&mut is_witness_registered, &mut deletions, &mut pause).await
                } else {
                    self.compare(&mut deletions, &mut pause).await
                };
                if is_complete {
                    complete_for = Some(inputs);
                    self.complete_op.store(status.executed_op, Ordering::Relaxed);
                } else {
                    complete_for = None;
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Directs future requests to this view's members.
    fn follow_members(&self, view: &View) {
        let members: Vec<Endpoint> = view.slots.iter().filter_map(|slot| slot.address.parse().ok()).collect();
        if !members.is_empty() {
            self.copies.set_members(&members);
            self.primary.set_members(members);
        }
    }

    /// Registers this member's directory in the store, so that its copies count (Y6). Returns whether that succeeded.
    async fn register(&self) -> bool {
        let command = Command::Extents { member: self.handle.member().0, copy: self.dir.id() };
        let warn = |error: &_| {
            tracing::warn!("cannot register this member's copy of the file data with the primary ({error}); retrying")
        };
        self.primary.execute(&command).await.inspect_err(warn).is_ok()
    }

    /// Finds the unused extents on a witness, which has no state and so asks a replica. It copies no extents. Returns
    /// whether all requests were answered, and extends `pause` in proportion to the work.
    async fn compare_as_witness(
        &self,
        is_registered: &mut bool,
        deletions: &mut Deletions,
        pause: &mut Duration,
    ) -> bool {
        if !*is_registered {
            *is_registered = self.register().await;
            if !*is_registered {
                return false;
            }
        }

        *self.missing_extents.lock() = Some(0);
        for some in self.dir.present().chunks(EXTENTS_PER_QUERY_MAX) {
            let began = Instant::now();
            let Ok(unused) = self.primary.unneeded(some).await else { return false };
            *pause += began.elapsed().min(INTERVAL) * PAUSE_FACTOR;
            deletions.propose(unused);
        }
        true
    }

    async fn remove(&self, unused: Vec<ExtentId>) {
        let dir = Arc::clone(&self.dir);
        let remove = move || unused.into_iter().try_for_each(|extent| dir.remove(extent));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(%error, "cannot delete unused file data; check this member's disk and its permissions");
        }
    }

    /// Proposes unused extents for deletion, and copies missing ones. Returns whether the directory has all extents
    /// that files refer to, and extends `pause` in proportion to the work.
    async fn compare(&self, deletions: &mut Deletions, pause: &mut Duration) -> bool {
        let look = |store: &mut Store| (store.head().clone(), store.image().clone());
        let Some((head, image)) = self.handle.visit(look).await else { return false };
        let is_registered = head.copies.get(&self.handle.member().0) == Some(&self.dir.id());
        if !is_registered {
            self.register().await;
            return false;
        }

        let dir = Arc::clone(&self.dir);
        let compare = move || {
            let began = Instant::now();
            let (unused, missing) = unused_and_missing(&dir, &head, &image);
            (unused, missing, began.elapsed())
        };
        let Ok((unused, missing, time)) = tokio::task::spawn_blocking(compare).await else { return false };
        *pause = INTERVAL.max(time * PAUSE_FACTOR);
        deletions.propose(unused);
        *self.missing_extents.lock() = Some(missing.len() as u64);
        self.copy_missing(&missing).await
    }

    /// Copies extents from other members. Returns whether the directory has all of them afterwards. Stops if the disk
    /// is full or a write fails.
    async fn copy_missing(&self, missing: &[ExtentId]) -> bool {
        for extent in missing {
            if let Err(error) = self.dir.check_room() {
                let was_full = self.is_full.swap(true, Ordering::Relaxed);
                if !was_full {
                    tracing::warn!("cannot copy file data to this member: {error} (copying will resume automatically)");
                }
                return false;
            }

            // If this member is lagging, its files may refer to extents that the others have already removed.
            let Some(data) = self.copies.get(*extent, 0, u32::MAX).await else { continue };
            let dir = Arc::clone(&self.dir);
            let extent = *extent;
            match tokio::task::spawn_blocking(move || dir.put(extent, &data)).await {
                Ok(Ok(())) => self.on_copied(),
                Ok(Err(error)) => {
                    tracing::warn!(
                        %extent,
                        %error,
                        "cannot write file data to this member's disk; check the disk (the write will be retried \
                         automatically)"
                    );
                    return false;
                }
                Err(_) => return false,
            }
        }
        self.is_full.store(false, Ordering::Relaxed);
        missing.iter().all(|extent| self.dir.has(*extent))
    }
}

/// Returns the extents in the directory that the state does not need, and those that are missing from the directory.
fn unused_and_missing(dir: &ExtentDir, head: &Head, image: &Image) -> (Vec<ExtentId>, Vec<ExtentId>) {
    let mut unused = dir.present();
    unused.retain(|extent| !head.needs(image, *extent));

    // Extents are sorted by mount, and all mounts after a certain point use the bucket.
    let on_members = image.extents().take_while(|extent| !head.is_in_bucket(*extent));
    let missing = on_members.filter(|extent| !dir.has(*extent)).collect();
    (unused, missing)
}
