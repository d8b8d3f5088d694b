//! Keeps the extents of a member complete: copies those that it lacks, and removes those that no
//! file refers to (Y11).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rsm::{Handle, Kind};
use wire::{Endpoint, Tls};

use super::deletions::{ASKED_MAX, Deletions};
use super::extents::ExtentDir;
use super::state::image::Image;
use super::state::machine::{Head, Store};
use crate::client::copies::Copies;
use crate::client::primary::StoreClient;
use crate::model::change::{Command, ExtentId};

/// Shortest pause between two comparisons with the state.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause is at least this many times as long as the comparison.
const PAUSE_FACTOR: u32 = 30;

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
    /// The directory has had all extents that files referred to after this op.
    complete_op: AtomicU64,
}

impl Copier {
    pub(super) fn new(handle: Handle, dir: Arc<ExtentDir>, members: Vec<Endpoint>, tls: Option<Tls>) -> Self {
        let all = Copies::new(&members, tls.clone());
        let primary = StoreClient::new(members, tls).expect("a cluster has members");
        Copier {
            handle,
            dir,
            all,
            primary,
            missing: Mutex::default(),
            is_full: AtomicBool::new(false),
            complete_op: AtomicU64::new(0),
        }
    }

    pub(super) fn missing(&self) -> Option<u64> {
        *self.missing.lock()
    }

    pub(super) fn complete_op(&self) -> u64 {
        self.complete_op.load(Ordering::Relaxed)
    }

    fn on_copied(&self) {
        if let Some(missing) = &mut *self.missing.lock() {
            *missing -= 1;
        }
    }

    pub(super) async fn run(self: Arc<Self>, mut deletions: Deletions) {
        let (mut done, mut is_registered) = (None, false);
        loop {
            let (status, mut pause) = (self.handle.status(), INTERVAL);
            let now = Some((status.last.op, status.executed_op, self.dir.losses()));
            let slot = status.view.as_ref().and_then(|view| view.slot(self.handle.member()));
            let members = status.view.iter().flat_map(|view| &view.slots).filter_map(|slot| slot.address.parse().ok());
            let members: Vec<Endpoint> = members.collect();
            if !members.is_empty() {
                self.all.set_members(&members);
                self.primary.set_members(members);
            }
            // Removing comes first, because the copies may need the space.
            self.remove(deletions.take_agreed().await).await;
            if status.serving && done != now {
                let look = |store: &mut Store| (store.head().clone(), store.image().clone());
                let is_done = if slot.is_some_and(|slot| slot.kind == Kind::Witness) {
                    is_registered = is_registered || self.register().await;
                    is_registered && self.ask_for_unused(&mut deletions, &mut pause).await
                } else if let Some((head, image)) = self.handle.visit(look).await {
                    self.compare(head, image, &mut deletions, &mut pause).await
                } else {
                    false
                };
                done = now.filter(|_| is_done);
                if is_done {
                    self.complete_op.store(status.executed_op, Ordering::Relaxed);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn register(&self) -> bool {
        let command = Command::Extents { member: self.handle.member().0, copy: self.dir.id() };
        let warn = |error: &_| tracing::warn!("the directory for extents cannot be registered: {error}");
        self.primary.execute(&command).await.inspect_err(warn).is_ok()
    }

    /// Finds the unused extents of a witness, which has no state. It copies none.
    async fn ask_for_unused(&self, deletions: &mut Deletions, pause: &mut Duration) -> bool {
        *self.missing.lock() = Some(0);
        for some in self.dir.present().chunks(ASKED_MAX) {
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
            tracing::warn!(%error, "an unused extent cannot be removed");
        }
    }

    /// Finds unused extents and copies missing ones. Returns whether the directory has all extents
    /// that files refer to.
    async fn compare(&self, head: Head, image: Image, deletions: &mut Deletions, pause: &mut Duration) -> bool {
        if head.copies.get(&self.handle.member().0) != Some(&self.dir.id()) {
            self.register().await;
            return false;
        }
        let dir = Arc::clone(&self.dir);
        let compare = move || {
            let (began, mut unused) = (Instant::now(), dir.present());
            unused.retain(|extent| !head.needs(&image, *extent));
            let missing: Vec<ExtentId> = image
                .extents()
                .take_while(|extent| !head.is_in_bucket(*extent))
                .filter(|extent| !dir.has(*extent))
                .collect();
            (unused, missing, began.elapsed())
        };
        let Ok((unused, missing, time)) = tokio::task::spawn_blocking(compare).await else { return false };
        *pause = INTERVAL.max(time * PAUSE_FACTOR);
        deletions.propose(unused);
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
