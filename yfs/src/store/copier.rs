//! Keeps the extents of a member complete: copies those that it lacks, and removes those that no
//! file refers to.
//!
//! If no file refers to an extent, the record that will refer to it may still be on its way to the
//! store. So the extent is removed only if its mount has ended, or if the store has already
//! executed a record with a later extent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rsm::Handle;
use wire::{Endpoint, Tls};

use super::extents::ExtentDir;
use super::state::image::Image;
use super::state::machine::{Head, Store};
use crate::client::copies::Copies;
use crate::client::primary::StoreClient;
use crate::model::change::{Command, ExtentId};

/// Pause between two comparisons with the state.
const INTERVAL: Duration = Duration::from_secs(1);

/// The task and what it reports.
pub(super) struct Copier {
    handle: Handle,
    dir: Arc<ExtentDir>,
    all: Copies,
    primary: StoreClient,
    /// Extents that the member should have and lacks. `None` before the first comparison.
    missing: Mutex<Option<u64>>,
    /// The last comparison has ended early because the disk is full.
    is_full: AtomicBool,
}

impl Copier {
    pub(super) fn new(handle: Handle, dir: Arc<ExtentDir>, members: Vec<Endpoint>, tls: Option<Tls>) -> Self {
        let all = Copies::new(&members, tls.clone());
        let primary = StoreClient::new(members, tls).expect("a cluster has members");
        Copier { handle, dir, all, primary, missing: Mutex::default(), is_full: AtomicBool::new(false) }
    }

    pub(super) fn missing(&self) -> Option<u64> {
        *self.missing.lock()
    }

    fn on_copied(&self) {
        if let Some(missing) = &mut *self.missing.lock() {
            *missing -= 1;
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut done_op = None;
        loop {
            let status = self.handle.status();
            if status.serving && done_op != Some(status.executed_op) {
                let look = |store: &mut Store| (store.head().clone(), store.image().clone());
                if let Some((head, image)) = self.handle.visit(look).await
                    && self.compare(&head, &image).await
                {
                    done_op = Some(status.executed_op);
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Removes unused extents and copies missing ones. Returns whether the directory has all extents
    /// that files refer to.
    async fn compare(&self, head: &Head, image: &Image) -> bool {
        let (member, copy) = (self.handle.member().0, self.dir.id());
        if head.copies.get(&member) != Some(&copy) {
            if let Err(error) = self.primary.execute(&Command::Extents { member, copy }).await {
                tracing::warn!("the directory for extents cannot be registered: {error}");
            }
            return false;
        }
        // Removing comes first, because the copies may need the space.
        let (dir, head, all) = (Arc::clone(&self.dir), head.clone(), image.clone());
        let remove = move || {
            let is_needed = |extent: &ExtentId| {
                let may_come = head.mounts.get(&extent.mount).is_some_and(|mount| extent.number > mount.last_extent);
                all.has_extent(*extent) || may_come || extent.mount.0 > head.last_mount
            };
            let mut unused = dir.present().into_iter().filter(|extent| !is_needed(extent));
            unused.try_for_each(|extent| dir.remove(extent))
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(%error, "an unused extent cannot be removed");
        }
        let (dir, all) = (Arc::clone(&self.dir), image.clone());
        let compare = move || all.extents().filter(|extent| !dir.has(*extent)).collect::<Vec<ExtentId>>();
        let Ok(missing) = tokio::task::spawn_blocking(compare).await else { return false };
        *self.missing.lock() = Some(missing.len() as u64);
        for extent in &missing {
            if let Err(error) = self.dir.check_room() {
                if !self.is_full.swap(true, Ordering::Relaxed) {
                    tracing::warn!("this member copies no extents until there is space: {error}");
                }
                return false;
            }
            // If this member lags behind, its files may refer to extents that the others have already removed.
            let Some(data) = self.all.get(*extent, 0, u32::MAX).await else { continue };
            let (dir, extent) = (Arc::clone(&self.dir), *extent);
            match tokio::task::spawn_blocking(move || dir.put(extent, &data)).await {
                Ok(Ok(())) => self.on_copied(),
                Ok(Err(error)) => {
                    tracing::warn!(?extent, %error, "an extent cannot be copied");
                    return false;
                }
                Err(_) => return false,
            }
        }
        self.is_full.store(false, Ordering::Relaxed);
        missing.iter().all(|extent| self.dir.has(*extent))
    }
}
