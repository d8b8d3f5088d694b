//! The log of a mount: the operations that are not in the store yet, in order.
//!
//! One task writes the log to the store: at once if an operation waits for it, otherwise after
//! [`WRITE_BACK`]. It sends records in commits of limited size. If the answer to a commit is lost,
//! it sends the same commit again, and the store ignores what it has already executed. New extents
//! are stored at the members at once. A record is sent only after the members have its extents.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::{Notify, watch};

use super::handles::Handles;
use super::held::INTERRUPTED;
use crate::client::copies::Copies;
use crate::client::primary::{StoreClient, StoreError};
use crate::model::change::{Change, Command, CopyId, Denial, Done, ExtentId, MountId, Record, Used};
use crate::model::limits::{COMMAND_MAX_BYTES, COMMANDS_MAX, PENDING_MAX_BYTES, WRITE_BACK};

/// Size at which the log is written without a wait: half of the largest request.
const FULL_BYTES: usize = COMMAND_MAX_BYTES * COMMANDS_MAX / 2;

/// Extents that are stored at the same time.
const EXTENTS_AT_ONCE: usize = 8;
/// The same for a bucket, whose requests take longer.
const OBJECTS_AT_ONCE: usize = 32;

/// Pause before extents are stored again, because a member was replaced or has just started.
const COPIES_PAUSE: Duration = Duration::from_millis(100);

/// Number of a record in the log of its mount. The first is 1.
pub(crate) type RecordNumber = u64;

#[derive(Debug)]
pub(crate) struct Log {
    mount: MountId,
    /// They report the records that are lost.
    handles: Arc<Handles>,
    pending: Mutex<Pending>,
    work: Notify,
    /// There are extents to store.
    new_extents: Notify,
    /// The members have stored another extent.
    stored: Notify,
    progress: watch::Sender<Progress>,
    /// Used space, as of the last answer.
    used: Mutex<Used>,
}

#[derive(Debug, Default)]
struct Pending {
    /// The records that the store has not confirmed.
    records: VecDeque<Entry>,
    bytes: usize,
    /// Number of the last record.
    last: RecordNumber,
    /// Number of the last record that must survive the mount. Later ones only concern open files and
    /// their locks.
    last_change: RecordNumber,
    /// Since when there are records and the store has confirmed none.
    waits_since: Option<Instant>,
    /// The session has ended, so each further record is lost.
    is_closed: bool,
    /// Number of the last extent. Extents are numbered in the order of their records, because the
    /// store's members remove unused extents up to the last one that they know.
    last_extent: u64,
    /// Extents that are still to be sent to the members.
    to_store: VecDeque<Extent>,
    /// An operation waits until the records up to this one are in the store.
    wanted: RecordNumber,
}

/// A record with what it needs to be committed.
#[derive(Debug)]
struct Entry {
    record: Record,
    /// The extents to which it refers. The members must have them first.
    extents: Vec<Extent>,
    /// Size of record and extents in bytes.
    bytes: usize,
}

/// An extent with its data.
type Extent = (ExtentId, Bytes);

/// How much of the log the store has.
#[derive(Clone, Debug, Default)]
struct Progress {
    written: RecordNumber,
    failure: Option<String>,
}

impl Log {
    pub(crate) fn new(mount: MountId, handles: Arc<Handles>) -> Self {
        Log {
            mount,
            handles,
            pending: Mutex::default(),
            work: Notify::new(),
            new_extents: Notify::new(),
            stored: Notify::new(),
            progress: watch::Sender::default(),
            used: Mutex::default(),
        }
    }

    /// Adds a record and returns its number. `data` are its new extents, in the order of the
    /// changes that refer to them.
    pub(crate) fn append(&self, mut record: Record, data: Vec<Bytes>) -> RecordNumber {
        let bytes = record.size_bytes() + data.iter().map(Bytes::len).sum::<usize>();
        let mut pending = self.pending.lock();
        pending.last += 1;
        if !record
            .changes
            .iter()
            .all(|change| matches!(change, Change::Open(_) | Change::Close(_) | Change::Ranges(..)))
        {
            pending.last_change = pending.last;
        }
        if pending.is_closed {
            self.handles.on_lost(&[record]);
            return pending.last;
        }
        let new = record.changes.iter_mut().filter_map(|change| match change {
            Change::Refer { extent, .. } => Some(extent),
            _ => None,
        });
        let name = |(extent, data): (&mut ExtentId, Bytes)| {
            pending.last_extent += 1;
            *extent = ExtentId { mount: self.mount, number: pending.last_extent };
            (*extent, data)
        };
        let extents: Vec<Extent> = new.zip(data).map(name).collect();
        if !extents.is_empty() {
            pending.to_store.extend(extents.iter().cloned());
            self.new_extents.notify_one();
        }
        pending.waits_since.get_or_insert_with(Instant::now);
        pending.records.push_back(Entry { record, extents, bytes });
        pending.bytes += bytes;
        if pending.records.len() == 1 || pending.bytes >= FULL_BYTES {
            self.work.notify_one();
        }
        pending.last
    }

    /// Adds a record that needs no locks.
    pub(crate) fn append_note(&self, change: Change) -> RecordNumber {
        self.append(Record { locks: Vec::new(), changes: vec![change] }, Vec::new())
    }

    /// Whether the log has ended.
    pub(crate) fn is_ended(&self) -> bool {
        self.progress.borrow().failure.is_some()
    }

    /// Time for which there have been records without any progress.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.pending.lock().waits_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Number of the last record that is in the store.
    pub(crate) fn written(&self) -> RecordNumber {
        self.progress.borrow().written
    }

    /// Waits until the records up to this one are in the store.
    pub(crate) async fn flush(&self, upto: RecordNumber) -> Result<(), Errno> {
        if upto > self.written() {
            let mut pending = self.pending.lock();
            pending.wanted = pending.wanted.max(upto);
            drop(pending);
            self.work.notify_one();
        }
        self.until(|progress| progress.written >= upto).await
    }

    /// Number of the last record that changes data, names or attributes.
    pub(crate) fn last_change(&self) -> RecordNumber {
        self.pending.lock().last_change
    }

    /// Waits until all changes of data, names and attributes are in the store.
    pub(crate) async fn flush_all(&self) -> Result<(), Errno> {
        self.flush(self.last_change()).await
    }

    /// Waits until there is room for another operation.
    pub(crate) async fn room(&self) -> Result<(), Errno> {
        if self.is_ended() {
            return Err(INTERRUPTED);
        }
        let has_room = |_: &Progress| self.pending.lock().bytes < PENDING_MAX_BYTES;
        self.until(has_room).await.map_err(|_| INTERRUPTED)
    }

    /// The store has reported its used space.
    pub(crate) fn set_used(&self, used: Used) {
        *self.used.lock() = used;
    }

    /// Used space, including what is not in the store yet.
    pub(crate) fn used(&self) -> Used {
        let used = *self.used.lock();
        Used { memory: used.memory + self.pending.lock().bytes as u64, ..used }
    }

    /// Resolves when the store has refused a record, with the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut progress = self.progress.subscribe();
        let failed = progress.wait_for(|progress| progress.failure.is_some()).await;
        failed.map(|progress| progress.failure.clone().unwrap_or_default()).unwrap_or_default()
    }

    /// Ends the log. The records that are not in the store are lost, and so are later ones.
    pub(crate) fn end(&self) {
        self.fail("the session has ended".into());
        let mut pending = self.pending.lock();
        (pending.bytes, pending.is_closed) = (0, true);
        let lost: Vec<Record> = pending.records.drain(..).map(|entry| entry.record).collect();
        self.handles.on_lost(&lost);
    }

    async fn until(&self, is_reached: impl Fn(&Progress) -> bool) -> Result<(), Errno> {
        let mut progress = self.progress.subscribe();
        let seen = progress.wait_for(|progress| progress.failure.is_some() || is_reached(progress)).await;
        // Without a failure, the wait has ended because the condition was true.
        let is_over = seen.is_ok_and(|progress| progress.failure.is_none() || is_reached(&progress));
        if is_over { Ok(()) } else { Err(Errno::IO) }
    }

    /// Writes the log to the store until the store refuses a record.
    pub(crate) async fn write(&self, store: &StoreClient, copies: &Copies) {
        tokio::select! {
            never = self.store_extents(copies) => match never {},
            () = self.commit(store) => {}
        }
    }

    async fn commit(&self, store: &StoreClient) {
        loop {
            self.due().await;
            let commits = self.commits();
            if commits.is_empty() {
                self.stored.notified().await;
                continue;
            }
            let encoded: Vec<Bytes> = commits.iter().map(|(commit, _)| commit.clone()).collect();
            let results = loop {
                match store.execute_all(encoded.clone()).await {
                    Ok(results) => break results,
                    Err(StoreError::Refused(refusal)) => return self.fail(refusal.to_string()),
                    Err(error) => tracing::warn!("changes wait: {error}"),
                }
            };
            for ((_, records), result) in commits.iter().zip(results) {
                match result {
                    Ok(Done::Committed(used)) => {
                        *self.used.lock() = used;
                        self.on_written(*records);
                    }
                    Err(Denial::FewCopies(extent)) => {
                        tracing::warn!(?extent, "too few members of the store have an extent; it is stored again");
                        self.forget_copies();
                        tokio::time::sleep(COPIES_PAUSE).await;
                        break;
                    }
                    other => {
                        return self.fail(other.map_or_else(|denial| denial.to_string(), |done| format!("{done:?}")));
                    }
                }
            }
        }
    }

    /// Ends the log, because the store does not accept changes of this session.
    pub(crate) fn fail(&self, reason: String) {
        self.progress.send_modify(|progress| progress.failure = progress.failure.take().or(Some(reason)));
    }

    /// Stores the extents at the members, and notes in the records which members have them. Extents are
    /// stored at once, even if the log is not due yet.
    async fn store_extents(&self, copies: &Copies) -> Infallible {
        let mut running = FuturesUnordered::new();
        let at_once = if copies.bucket().is_some() { OBJECTS_AT_ONCE } else { EXTENTS_AT_ONCE };
        loop {
            while running.len() < at_once
                && let Some((extent, data)) = self.next_extent()
            {
                running.push(async move { (extent, copies.put(extent, &data).await) });
            }
            tokio::select! {
                Some((extent, copies)) = running.next() => self.on_stored(extent, &copies),
                () = self.new_extents.notified() => {}
            }
        }
    }

    fn next_extent(&self) -> Option<Extent> {
        self.pending.lock().to_store.pop_front()
    }

    fn on_stored(&self, stored: ExtentId, by: &[CopyId]) {
        for change in self.pending.lock().records.iter_mut().flat_map(|entry| &mut entry.record.changes) {
            if let Change::Refer { extent, copies, .. } = change
                && *extent == stored
            {
                *copies = by.to_vec();
            }
        }
        self.stored.notify_one();
    }

    /// A member was replaced, so all extents have to be stored again.
    fn forget_copies(&self) {
        let mut pending = self.pending.lock();
        for change in pending.records.iter_mut().flat_map(|entry| &mut entry.record.changes) {
            if let Change::Refer { copies, .. } = change {
                copies.clear();
            }
        }
        pending.to_store = pending.records.iter().flat_map(|entry| entry.extents.iter().cloned()).collect();
        self.new_extents.notify_one();
    }

    /// Waits until the log has to be written.
    async fn due(&self) {
        loop {
            let (is_empty, is_due) = {
                let written = self.written();
                let pending = self.pending.lock();
                (pending.records.is_empty(), pending.wanted > written || pending.bytes >= FULL_BYTES)
            };
            match (is_empty, is_due) {
                (true, _) => self.work.notified().await,
                (false, true) => return,
                // The oldest record has just woken this task, or was added during the last commit.
                (false, false) => {
                    if tokio::time::timeout(WRITE_BACK, self.work.notified()).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Encodes the oldest records as commits. Returns each commit with the number of its records.
    fn commits(&self) -> Vec<(Bytes, usize)> {
        let mut number = self.written() + 1;
        let pending = self.pending.lock();
        let mut rest =
            pending.records.iter().map(|entry| &entry.record).take_while(|record| has_copies(record)).peekable();
        let mut commits = Vec::new();
        while commits.len() < COMMANDS_MAX && rest.peek().is_some() {
            let (mut records, mut bytes) = (Vec::new(), 0);
            while let Some(record) =
                rest.next_if(|record| records.is_empty() || bytes + record.size_bytes() <= COMMAND_MAX_BYTES)
            {
                bytes += record.size_bytes();
                records.push(record.clone());
            }
            let count = records.len();
            let commit = Command::Commit { mount: self.mount, number, records };
            number += count as u64;
            commits.push((Bytes::from(postcard::to_stdvec(&commit).expect("a commit can be encoded")), count));
        }
        commits
    }

    fn on_written(&self, count: usize) {
        let mut pending = self.pending.lock();
        let written: usize = pending.records.drain(..count).map(|entry| entry.bytes).sum();
        pending.bytes -= written;
        pending.waits_since = (!pending.records.is_empty()).then(Instant::now);
        drop(pending);
        self.progress.send_modify(|progress| progress.written += count as u64);
    }
}

/// Whether the members have all extents of a record.
fn has_copies(record: &Record) -> bool {
    !record.changes.iter().any(|change| matches!(change, Change::Refer { copies, .. } if copies.is_empty()))
}
