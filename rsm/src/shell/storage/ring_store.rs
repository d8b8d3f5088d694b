//! The store for `ring` mode. The control record is in files, while the log and snapshots are in this host's shared
//! memory, with a copy on the mirror (S14).
//!
//! When a member starts, it uses the first of these that is available:
//!
//! 1. *Its own memory*, if it is complete: it belongs to this incarnation, has a memory number, the host has not
//!    restarted since, and no flushed entry is missing or in doubt. It must also be the [`CurrentMemory`]. Such a
//!    memory has everything that the member acknowledged.
//! 2. *The mirror's copy*, if the mirror record refers to that memory. It becomes a new memory of the same incarnation,
//!    and `crate::core::ring` explains why it has everything. If the mirror is silent, the store opens with an empty
//!    memory, and [`RingStore::finish`] follows after the wait.
//! 3. *An empty store* for a new incarnation. If the member has found a complete memory that is not the current one, it
//!    refuses to start instead, because the current one may still exist.
//!
//! A [`IncarnationState`] is what the data directory stores: the incarnation, its mirror record and its control record.
//!
//! A memory gets its number last, so a half-filled one is never used. The data directory records that number just
//! beforehand, and after a crash in between, the member copies from its mirror again.
//!
//! To install a snapshot, the control record is written first. After a crash between the two writes,
//! the control record is newer than the log, which does no harm.

use std::path::{Path, PathBuf};
use std::time::Duration;

use nvm_log::{Backend, Options, Outcome, Store, StoreContents};
use wire::{Endpoint, Tls};

use crate::core::ring::current_memory::CurrentMemory;
use crate::core::ring::mirror_wait::MIRROR_TIMEOUT;
use crate::shell::node::StartError;
use crate::shell::storage::epoch_store::begin_anew;
use crate::shell::storage::format;
use crate::shell::storage::memory_file;
use crate::shell::storage::mirror_copy::{FetchResult, Fetcher, ReceivedCopy};
use crate::shell::storage::skipped_reader::SkippedReader;
use crate::shell::storage::stable_control::{IncarnationState, StableControl};
use crate::shell::storage::store::{self, RecordStore, report, start_error, to_log_identity};
use crate::{
    Control, Durability, Entry, Identity, MemberId, MemoryId, Mirror, SnapshotImage, StoredState, View, Viewstamp,
};

/// The store for `ring` mode.
#[derive(Debug)]
pub(crate) struct RingStore {
    control: StableControl,
    memory: Store,
    id: MemoryId,
    location: StoreLocation,
    skipped: SkippedReader,
}

/// Where a member's store is, and how its memories are formatted.
#[derive(Debug)]
struct StoreLocation {
    member: MemberId,
    dir: PathBuf,
    memory_dir: PathBuf,
    options: Options,
}

/// The directories of a member's store, and the other members' addresses.
pub(crate) struct RingOptions<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) memory_dir: &'a Path,
    pub(crate) log_bytes: u64,
    /// Addresses from the configuration. The view may have others.
    pub(crate) peers: &'a [(MemberId, Endpoint)],
    pub(crate) tls: Option<&'a Tls>,
}

impl RingStore {
    /// The log's capacity in bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.memory.log_bytes()
    }

    /// The memory of the log, and its mirror.
    pub(crate) fn memory_and_mirror(&self) -> (MemoryId, Option<Mirror>) {
        (self.id, self.control.mirror())
    }

    /// Takes the reader for the entries that were skipped when the store was opened.
    pub(crate) fn take_skipped(&mut self) -> SkippedReader {
        std::mem::take(&mut self.skipped)
    }

    /// Opens the store as described in the module documentation. If this returns a [`Fetcher`], the member must wait
    /// for its mirror.
    pub(crate) fn open(
        ring_options: &RingOptions<'_>,
        member: MemberId,
    ) -> Result<(RingStore, StoredState, Option<Fetcher>), StartError> {
        let RingOptions { dir, memory_dir, log_bytes, .. } = *ring_options;
        let options =
            Options { backend: Backend::Shm, ring_bytes: log_bytes, skip_covered: true, ..Options::default() };
        let (mut control, found) = StableControl::open(dir, Durability::Ring, member)?;
        let place = StoreLocation { member, dir: dir.to_owned(), memory_dir: memory_dir.to_owned(), options };
        let Some(life) = found else {
            // The data directory has no incarnation that could continue.
            let (store, stored) = RingStore::new_incarnation(control, place, None)?;
            return Ok((store, stored, None));
        };

        let current = memory_file::read(dir);
        let Some((memory, id, opened)) = complete_memory(memory_dir, &place.options) else {
            return RingStore::open_from_mirror(ring_options, control, place, life, false);
        };
        // An earlier memory of this incarnation may lack entries that the member has acknowledged since (S14).
        let is_outdated = current.excludes(life.incarnation, id);
        let is_foreign = opened.identity != to_log_identity(Identity { member, incarnation: life.incarnation });
        if is_outdated || is_foreign {
            tracing::info!(dir = %memory_dir.display(), "ignoring an outdated log in shared memory; this member \
                 will recover automatically from the other members");
            drop((memory, opened)); // A new memory may be formatted in the same directory.
            return RingStore::open_from_mirror(ring_options, control, place, life, is_outdated);
        }

        // The member continues with its own memory, which versions before 0.1.7 did not record in the data directory.
        if current != CurrentMemory::Named(life.incarnation, id) {
            memory_file::write(dir, life.incarnation, id).map_err(store_error_in(dir))?;
        }
        report(memory_dir, &opened);
        let skipped = SkippedReader::open(memory_dir, &opened).map_err(store_error_in(memory_dir))?;
        let stored = store::stored_state(opened, member)
            .map_err(|refusal| start_error(refusal, memory_dir.to_owned(), member))?;
        let stored = StoredState { control: life.control.clone(), ..stored };
        control.begin(life).map_err(store_error_in(dir))?;
        Ok((RingStore { control, memory, id, location: place, skipped }, stored, None))
    }

    /// Opens the store of a member without a usable memory: cases 2 and 3 of the module documentation.
    fn open_from_mirror(
        ring_options: &RingOptions<'_>,
        mut control: StableControl,
        place: StoreLocation,
        life: IncarnationState,
        has_outdated_memory: bool,
    ) -> Result<(RingStore, StoredState, Option<Fetcher>), StartError> {
        let identity = Identity { member: place.member, incarnation: life.incarnation };
        let mut fetcher = fetcher(ring_options, identity, &life);
        // With an outdated memory, startup fails unless the copy arrives here, so the mirror is given time to start.
        // Otherwise, the member asks once, and can wait for a silent mirror while it runs.
        let timeout = if has_outdated_memory { Duration::from_micros(MIRROR_TIMEOUT) } else { Duration::ZERO };
        let fetched = match &mut fetcher {
            Some(fetcher) => fetcher.fetch_within(timeout),
            None => FetchResult::Refused, // The member has no mirror.
        };

        match fetched {
            FetchResult::Copy(copied) => {
                control.begin(life).map_err(store_error_in(ring_options.dir))?;
                let (store, stored) = RingStore::empty(control, place)?.finish(Some(copied), None)?;
                Ok((store, stored, None))
            }
            // The current memory may still exist in another directory, so the member keeps its incarnation.
            FetchResult::Silent | FetchResult::Refused if has_outdated_memory => Err(outdated_error(ring_options)),
            FetchResult::Silent => {
                control.begin(life).map_err(store_error_in(ring_options.dir))?;
                let store = RingStore::empty(control, place)?;
                let stored = store.state_with(ReceivedCopy::default());
                Ok((store, stored, fetcher))
            }
            FetchResult::Refused => {
                let (store, stored) = RingStore::new_incarnation(control, place, Some(life))?;
                Ok((store, stored, None))
            }
        }
    }

    /// Fills the empty memory with the mirror's copy. Without a usable copy, starts a new incarnation that knows
    /// `last_view`.
    pub(crate) fn finish(
        mut self,
        copied: Option<ReceivedCopy>,
        last_view: Option<&View>,
    ) -> Result<(RingStore, StoredState), StartError> {
        use nvm_log::Error::{Full, NoSpace, TooLarge};
        let mut life = self.control.state().clone();
        if let Some(copied) = copied {
            // The view must be durable before its entries are.
            life.control = life.control.at_view(copied.view.as_ref());
            self.control.begin(life.clone()).map_err(store_error_in(&self.location.dir))?;
            match fill(&mut self.memory, &copied) {
                Ok(()) => {
                    let stored = self.state_with(copied);
                    return Ok((self.make_current()?, stored));
                }
                Err(error @ (Full { .. } | NoSpace { .. } | TooLarge { .. })) => {
                    let dir = self.location.memory_dir.display();
                    tracing::warn!(
                        %dir,
                        %error,
                        "the mirror's copy of the log does not fit, so this member will recover from the other \
                         members instead; use the same log-mib on all members, and check the free space in memory-dir"
                    );
                }
                Err(error) => return Err(store_error_in(&self.location.memory_dir)(error)),
            }
        }
        drop(self.memory);
        life.control = life.control.at_view(last_view);
        RingStore::new_incarnation(self.control, self.location, Some(life))
    }

    /// Starts a new incarnation. The control record is written first, so after a crash in between, the memory belongs
    /// to another incarnation and is not used.
    fn new_incarnation(
        mut control: StableControl,
        place: StoreLocation,
        before: Option<IncarnationState>,
    ) -> Result<(RingStore, StoredState), StartError> {
        let stored = begin_anew(&mut control, &place.dir, place.member, before)?;
        Ok((RingStore::empty(control, place)?.make_current()?, stored))
    }

    /// Creates a new memory, whose number is not stored yet.
    fn empty(control: StableControl, place: StoreLocation) -> Result<RingStore, StartError> {
        let identity = to_log_identity(Identity { member: place.member, incarnation: control.state().incarnation });
        let dir = &place.memory_dir;
        let memory = Store::remove(dir)
            .and_then(|()| Store::format(dir, &place.options, identity))
            .map_err(store_error_in(dir))?;
        Ok(RingStore { control, memory, id: MemoryId(rand::random()), location: place, skipped: SkippedReader::Done })
    }

    /// Makes a filled memory the current one.
    fn make_current(mut self) -> Result<RingStore, StartError> {
        memory_file::write(&self.location.dir, self.control.state().incarnation, self.id)
            .map_err(store_error_in(&self.location.dir))?;
        let numbered = self.memory.set_control(&format::memory_blob(self.id)).and_then(|()| self.memory.flush());
        numbered.map_err(store_error_in(&self.location.memory_dir))?;
        Ok(self)
    }

    fn state_with(&self, ReceivedCopy { snapshot, entries, .. }: ReceivedCopy) -> StoredState {
        let IncarnationState { incarnation, control, .. } = self.control.state().clone();
        let identity = Identity { member: self.location.member, incarnation };
        StoredState { identity, control, snapshot, skipped: None, entries, dead_bytes: 0 }
    }
}

fn store_error_in(dir: &Path) -> impl FnOnce(nvm_log::Error) -> StartError {
    move |error| StartError::Store { dir: dir.to_owned(), error }
}

/// `None` if the member has no mirror.
fn fetcher(ring_options: &RingOptions<'_>, identity: Identity, life: &IncarnationState) -> Option<Fetcher> {
    let mirror = life.mirror?;
    let slot = life.control.config.as_ref().and_then(|config| config.last.slot(mirror.member));
    let listed = slot.and_then(|slot| slot.address.parse().ok());
    let configured = ring_options.peers.iter().filter(|(member, _)| *member == mirror.member);
    let mut endpoints: Vec<_> = listed.into_iter().chain(configured.map(|(_, endpoint)| endpoint.clone())).collect();
    endpoints.dedup();
    Some(Fetcher::new((identity, life.control.cluster()), mirror, endpoints, ring_options.tls.cloned()))
}

/// The log in shared memory, if it is complete.
fn complete_memory(dir: &Path, options: &Options) -> Option<(Store, MemoryId, StoreContents)> {
    let reject = |why: String| {
        tracing::info!(dir = %dir.display(), "no usable log in shared memory ({why}); this member will recover \
             automatically from the other members");
        None
    };
    match Store::open(dir, options) {
        Ok((store, mut opened)) => {
            let Some(Ok(id)) = opened.control.take().map(|blob| format::memory_of(&blob)) else {
                return reject("the log was never initialized".into());
            };
            match opened.outcome {
                Outcome::Clean | Outcome::Torn { .. } | Outcome::Fresh => Some((store, id, opened)),
                Outcome::Uncertain { .. } | Outcome::Corrupt { .. } => reject("the log is damaged".into()),
            }
        }
        Err(error) => {
            // The remedy after the semicolon does not apply, because the member recovers by itself.
            let text = error.to_string();
            reject(text.split_once("; ").map_or(text.as_str(), |(cause, _)| cause).to_owned())
        }
    }
}

/// Stores the mirror's copy in an empty memory.
fn fill(memory: &mut Store, copied: &ReceivedCopy) -> Result<(), nvm_log::Error> {
    if let Some(image) = &copied.snapshot {
        store::install_with(memory, image, false, &[])?;
    }
    copied.entries.iter().try_for_each(|entry| RecordStore::append(memory, entry))?;
    memory.flush()
}

fn outdated_error(ring_options: &RingOptions<'_>) -> StartError {
    let problem = format!(
        "the in-memory log in {} does not match this data directory, and no mirror has sent a copy. Start with the \
         same memory-dir and data-dir as last time, or remove the log's directory if the cluster is available. If \
         you only upgraded from a version before 0.1.7, remove the file '{}' instead",
        ring_options.memory_dir.display(),
        memory_file::FILE,
    );
    StartError::Content { dir: ring_options.dir.to_owned(), problem }
}

impl RecordStore for RingStore {
    fn append(&mut self, entry: &Entry) -> Result<(), nvm_log::Error> {
        RecordStore::append(&mut self.memory, entry)
    }

    fn truncate_after(&mut self, op: u64) -> Result<(), nvm_log::Error> {
        RecordStore::truncate_after(&mut self.memory, op)
    }

    fn set_control(&mut self, control: &Control) -> Result<(), nvm_log::Error> {
        self.control.set(control)
    }

    fn set_mirror(&mut self, mirror: Option<Mirror>) -> Result<(), nvm_log::Error> {
        self.control.set_mirror(mirror)?;
        self.control.flush()
    }

    fn require_revision(&mut self, revision: u32) -> Result<(), nvm_log::Error> {
        self.control.require_revision(revision)
    }

    fn write_snapshot_part(&mut self, at: Viewstamp, offset: u64, part: &[u8]) -> Result<(), nvm_log::Error> {
        RecordStore::write_snapshot_part(&mut self.memory, at, offset, part)
    }

    fn write_snapshot(&mut self, image: &SnapshotImage) -> Result<(), nvm_log::Error> {
        RecordStore::write_snapshot(&mut self.memory, image)
    }

    fn reserve_snapshot(&mut self, bytes: u64) -> Result<(), nvm_log::Error> {
        RecordStore::reserve_snapshot(&mut self.memory, bytes)
    }

    fn install(&mut self, image: &SnapshotImage, keep_suffix: bool, control: &Control) -> Result<(), nvm_log::Error> {
        self.control.set(control)?;
        self.control.flush()?;
        store::install_with(&mut self.memory, image, keep_suffix, &format::memory_blob(self.id))
    }

    fn release_prefix(&mut self, op: u64) -> Result<(), nvm_log::Error> {
        RecordStore::release_prefix(&mut self.memory, op)
    }

    fn flush(&mut self) -> Result<(), nvm_log::Error> {
        RecordStore::flush(&mut self.memory)?;
        self.control.flush()
    }

    fn statistics(&self) -> nvm_log::Statistics {
        RecordStore::statistics(&self.memory)
    }

    fn close(self) -> Result<(), nvm_log::Error> {
        RecordStore::close(self.memory)?;
        self.control.close()
    }
}
