//! A member's database, and the thread that writes its checkpoints.
//!
//! The first checkpoint, and any copy from another member, are written under temporary names, and renamed into place
//! once they are complete and durable (Y7).

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::database::{self, Checkpoint, Database, FILE, crash_process, unreadable_message};
use super::state::checkpoints::{Disk, HeadRow};
use super::state::keys;
use super::state::rows::{Base, Changes, Order};
use crate::model::service::Marker;

/// The database's name during its first checkpoint, and while it is being compacted.
const FIRST_CHECKPOINT_FILE: &str = "state.first";
/// Name of a copy of another member's database.
pub(super) const COPY_FILE: &str = "state.copy";

/// Interval between checks for a copy.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long after the last checkpoint the file releases its free space.
const TRIM_AFTER_IDLE: Duration = Duration::from_secs(2);
/// Number of empty transactions needed for that. redb frees pages one transaction later, and shrinks the file in steps.
const TRIM_TRANSACTIONS: u32 = 12;
/// A mostly empty file is rewritten if its objects take up at most this many bytes. Checkpoints wait in the meantime.
const COMPACTED_MAX_BYTES: u64 = 64 << 20;
/// Amount of free space, in bytes, that is not worth a rewrite.
const SLACK_BYTES: u64 = 4 << 20;
/// Maximum number of changed keys to track for a member that is copying the database. They take up about 250 MiB.
const TRACKED_KEYS_MAX: usize = 4_000_000;

/// The files of a member's database.
#[derive(Debug)]
pub(super) struct Files {
    dir: PathBuf,
    inner: Mutex<Inner>,
    /// A complete copy of another member's database. It stays locked while it becomes the member's own.
    copy: Mutex<Option<OpenDatabase>>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The file is opened on first use, once `rsm` has locked the directory.
    is_loaded: bool,
    own: Option<OpenDatabase>,
    /// The marker for which the member needs a copy.
    wanted_marker: Option<Marker>,
    followers: Vec<Weak<Follower>>,
    /// When the checkpoint that is being written was started.
    writing_since: Option<Instant>,
}

/// A database and its latest checkpoint.
#[derive(Clone, Debug)]
pub(super) struct OpenDatabase {
    database: Database,
    checkpoint: Arc<Checkpoint>,
    pub(super) marker: Marker,
}

/// The latest checkpoint, and the keys that have changed since a reader last looked, or `None` if the reader can no
/// longer follow.
pub(super) type Follower = Mutex<Option<(Arc<Checkpoint>, BTreeSet<Bytes>)>>;

impl OpenDatabase {
    pub(super) fn new(database: Database) -> io::Result<Self> {
        let checkpoint = database.read()?;
        let marker = HeadRow::read(&*checkpoint).map_err(io::Error::other)?.marker();
        Ok(OpenDatabase { database, checkpoint, marker })
    }
}

impl Files {
    pub(super) fn new(dir: &Path) -> Arc<Self> {
        Arc::new(Files { dir: dir.to_owned(), inner: Mutex::default(), copy: Mutex::default() })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Disk space used by the database.
    pub(super) fn size_bytes(&self) -> u64 {
        fs::metadata(self.path(FILE)).map_or(0, |found| found.blocks() * 512)
    }

    /// How long the current checkpoint has been running.
    pub(super) fn writing_for(&self) -> Duration {
        self.inner.lock().writing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The marker for which the member needs a copy.
    pub(super) fn wanted_marker(&self) -> Option<Marker> {
        self.inner.lock().wanted_marker
    }

    /// Forgets that a copy is needed. The replica asks again if it still needs one.
    pub(super) fn forget_wanted(&self) {
        self.inner.lock().wanted_marker = None;
    }

    /// Offers a complete copy to the replica, or withdraws it. Returns the previous copy if it was not used.
    pub(super) fn set_copy(&self, copy: Option<OpenDatabase>) -> Option<OpenDatabase> {
        std::mem::replace(&mut self.copy.lock(), copy)
    }

    /// Returns the latest checkpoint if it includes the marker, and tracks the changes made by later ones.
    pub(super) fn follow(&self, marker: Marker) -> Option<(Arc<Checkpoint>, Arc<Follower>)> {
        let mut inner = self.loaded();
        let checkpoint = Arc::clone(&inner.own.as_ref().filter(|own| own.marker.includes(marker))?.checkpoint);
        let follower = Arc::new(Mutex::new(Some((Arc::clone(&checkpoint), BTreeSet::new()))));
        inner.followers.push(Arc::downgrade(&follower));
        Some((checkpoint, follower))
    }

    fn loaded(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.inner.lock();
        if !std::mem::replace(&mut inner.is_loaded, true) {
            let path = self.path(FILE);
            let load = || {
                [FIRST_CHECKPOINT_FILE, COPY_FILE]
                    .into_iter()
                    .try_for_each(|name| database::remove(&self.path(name)))?;
                fs::exists(&path)?.then(|| OpenDatabase::new(Database::open(&path)?)).transpose()
            };
            inner.own = load().unwrap_or_else(|error| crash_process(&unreadable_message(&path, error)));
        }
        inner
    }

    /// Installs a complete database as the member's own.
    fn install(&self, mut new: OpenDatabase) -> io::Result<Arc<Checkpoint>> {
        let own = self.loaded().own.as_ref().map(|own| own.marker.id);
        if let Some(id) = own.filter(|id| *id != new.marker.id) {
            let kept = self.path(&format!("state.{id:032x}"));
            tracing::warn!(
                "this member's old database belongs to a different yfs file system; moving it to {} and using the \
                 store's current database instead",
                kept.display()
            );
            fs::rename(self.path(FILE), kept)?;
        }
        new.database.rename(FILE)?;
        let new = OpenDatabase::new(new.database)?;
        let checkpoint = Arc::clone(&new.checkpoint);
        let mut inner = self.inner.lock();
        for follower in inner.followers.drain(..).filter_map(|follower| follower.upgrade()) {
            *follower.lock() = None;
        }
        inner.own = Some(new);
        Ok(checkpoint)
    }

    fn write(&self, changes: &Changes, is_first: bool) -> io::Result<Arc<Checkpoint>> {
        let own = match &self.loaded().own {
            Some(own) if !is_first => Some(own.database.clone()),
            _ => None,
        };
        let Some(database) = own else {
            let database = Database::create(&self.path(FIRST_CHECKPOINT_FILE))?;
            database.write(changes)?;
            return self.install(OpenDatabase::new(database)?);
        };
        database.write(changes)?;
        let own = OpenDatabase::new(database)?;
        let checkpoint = Arc::clone(&own.checkpoint);
        let followers = {
            let mut inner = self.inner.lock();
            inner.own = Some(own);
            inner.followers.retain(|follower| follower.strong_count() > 0);
            inner.followers.clone()
        };
        for follower in followers.iter().filter_map(Weak::upgrade) {
            let mut follower = follower.lock();
            *follower = follower.take().filter(|(_, keys)| keys.len() < TRACKED_KEYS_MAX).map(|(_, mut keys)| {
                keys.extend(changes.keys().cloned());
                (Arc::clone(&checkpoint), keys)
            });
        }
        Ok(checkpoint)
    }

    /// Writes checkpoints until the replica has stopped.
    fn write_all(&self, jobs: &Receiver<(Changes, bool)>, done: &Sender<Arc<Checkpoint>>) -> io::Result<()> {
        let mut is_trimmed = true;
        loop {
            match jobs.recv_timeout(TRIM_AFTER_IDLE) {
                Ok((changes, is_first)) => {
                    self.inner.lock().writing_since = Some(Instant::now());
                    drop(done.send(self.write(&changes, is_first)?));
                    self.inner.lock().writing_since = None;
                    is_trimmed = false;
                }
                Err(RecvTimeoutError::Timeout) if !std::mem::replace(&mut is_trimmed, true) => self.trim()?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Returns the free space at the end of the file to the file system.
    fn trim(&self) -> io::Result<()> {
        let Some(database) = self.inner.lock().own.as_ref().map(|own| own.database.clone()) else { return Ok(()) };
        for round in 0..TRIM_TRANSACTIONS {
            let before = self.size_bytes();
            database.write([])?;
            if round > 0 && self.size_bytes() >= before {
                break;
            }
        }
        self.compact()
    }

    /// Rewrites a small database whose file is mostly empty. Trimming cannot shrink such a file if one of the few pages
    /// in use is at its end. If the new file cannot be written, the old one stays in use.
    fn compact(&self) -> io::Result<()> {
        // This lock keeps `fetch` from installing a newer database from another member in the meantime, which the older
        // rows below would then replace (rule Y8 in `state/checkpoints.rs`).
        let _copy = self.copy.lock();
        let own = {
            let inner = self.inner.lock();
            // A new file would interrupt any member that is copying this database.
            let is_being_copied = inner.followers.iter().any(|follower| follower.strong_count() > 0);
            if is_being_copied {
                return Ok(());
            }
            inner.own.clone()
        };
        let Some(own) = own else { return Ok(()) };

        // `bytes` is the size of the live data. The file counts as mostly empty if that fills at most a quarter of it,
        // not counting the slack.
        let bytes = HeadRow::read(&*own.checkpoint).map_err(io::Error::other)?.totals.object_bytes;
        if bytes > COMPACTED_MAX_BYTES || self.size_bytes() < 4 * bytes + SLACK_BYTES {
            return Ok(());
        }

        // This range covers all rows. They are written as changes, in which `None` would delete a row.
        let rows = own.checkpoint.range(&keys::HEAD, &keys::END, Order::Ascending);
        let rows: Vec<_> = rows.map(|(key, value)| (key, Some(value))).collect();
        let write = || {
            let database = Database::create(&self.path(FIRST_CHECKPOINT_FILE))?;
            database.write(rows.iter().map(|(key, value)| (key, value)))?;
            OpenDatabase::new(database)
        };
        match write() {
            Ok(new) => self.install(new).map(drop),
            Err(error) => {
                tracing::warn!(%error, "cannot compact the database; continuing with the uncompacted file");
                database::remove(&self.path(FIRST_CHECKPOINT_FILE))
            }
        }
    }
}

/// The state machine's interface to the database.
#[derive(Debug)]
pub(super) struct MemberDisk {
    files: Arc<Files>,
    /// Whether there are members to copy from.
    has_others: bool,
    jobs: Sender<(Changes, bool)>,
    done: Receiver<Arc<Checkpoint>>,
}

impl MemberDisk {
    pub(super) fn start(files: Arc<Files>, has_others: bool) -> io::Result<Self> {
        let (jobs, waiting) = channel();
        let (finished, done) = channel();
        let writer = Arc::clone(&files);
        std::thread::Builder::new().name("checkpoints".into()).spawn(move || {
            let write = std::panic::AssertUnwindSafe(|| writer.write_all(&waiting, &finished));
            // redb can panic on a damaged file.
            let written =
                std::panic::catch_unwind(write).unwrap_or_else(|_| Err(io::Error::other("the file may be damaged")));
            if let Err(error) = written {
                crash_process(&format!(
                    "cannot write to the database {}: {error}; check the disk and its free space, then restart the \
                     member",
                    writer.path(FILE).display()
                ));
            }
        })?;
        Ok(MemberDisk { files, has_others, jobs, done })
    }
}

impl Disk for MemberDisk {
    fn open(&mut self, marker: Marker) -> Option<Arc<dyn Base>> {
        let inner = self.files.loaded();
        Some(inner.own.as_ref().filter(|own| own.marker.includes(marker))?.checkpoint.clone())
    }

    fn prepare(&mut self, marker: Marker) -> bool {
        let has_copy = self.files.copy.lock().as_ref().is_some_and(|copy| copy.marker.includes(marker));
        let is_ready = has_copy || self.open(marker).is_some();
        if !is_ready {
            self.files.inner.lock().wanted_marker = Some(marker);
        }
        is_ready
    }

    fn fetch(&mut self, marker: Marker) -> Result<Arc<dyn Base>, String> {
        loop {
            if let Some(base) = self.open(marker) {
                return Ok(base);
            }
            let mut offered = self.files.copy.lock();
            if let Some(copy) = offered.take_if(|copy| copy.marker.includes(marker)) {
                let installed = self.files.install(copy);
                self.files.forget_wanted();
                return Ok(installed.map_err(|error| {
                    format!("cannot install the copied database {}: {error}", self.files.path(COPY_FILE).display())
                })?);
            }
            drop(offered);
            if !self.has_others {
                return Err(format!(
                    "{} is missing, outdated or from a different yfs file system, and there is no other member to \
                     copy it from; put the correct file back, or restore a backup",
                    self.files.path(FILE).display()
                ));
            }
            if !self.prepare(marker) {
                std::thread::sleep(COPY_POLL_INTERVAL);
            }
        }
    }

    fn write(&mut self, changes: Changes, is_first: bool) {
        self.jobs.send((changes, is_first)).expect("the thread ends only with the process");
    }

    fn written(&mut self, waits: bool) -> Option<Arc<dyn Base>> {
        Some(if waits { self.done.recv().ok()? } else { self.done.try_recv().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use rsm::StateMachine;

    use super::*;
    use crate::model::change::Command;
    use crate::store::state::machine::Store;

    #[test]
    fn a_file_that_is_mostly_free_is_compacted_and_keeps_its_rows() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = Files::new(dir.path());
        let mut store = Store::new(Box::new(MemberDisk::start(Arc::clone(&files), false).expect("started")));
        store.apply(1, &keys::encode(&Command::Upgrade { id: 7 }));
        store.finish_checkpoint(true);
        let rows = |value: Option<Bytes>| -> Changes {
            (0..400_u16).map(|key| (keys::encode(&(1_u8, key)), value.clone())).collect()
        };
        // The writer thread must not compact while this thread is writing.
        let idle = files.copy.lock();
        files.write(&rows(Some(vec![1; 16 << 10].into())), false).expect("written");
        assert!(files.size_bytes() > SLACK_BYTES);
        files.write(&rows(None).update(Bytes::from_static(&[2]), Some("kept".into())), false).expect("removed");
        drop(idle);
        files.trim().expect("compacted");
        assert!(files.size_bytes() < SLACK_BYTES, "{}", files.size_bytes());
        store.checkpoint();
        assert_eq!(store.image().rows.get(&[2]), Some("kept".into()), "the state uses the new file");
        store.apply(2, &keys::encode(&Command::Reap));
        store.checkpoint();
        store.finish_checkpoint(true);
        fs::copy(files.path(FILE), files.path(COPY_FILE)).expect("copied");
        let after_crash = Database::open(&files.path(COPY_FILE)).and_then(OpenDatabase::new).expect("opened");
        assert_eq!(
            (after_crash.marker, after_crash.checkpoint.get(&[2])),
            (Marker { id: 7, op: 2 }, Some("kept".into()))
        );
    }
}
