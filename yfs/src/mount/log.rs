//! A mount's log: the operations that have not reached the store yet, in order.
//!
//! A single task writes the log to the store, immediately if an operation is waiting for it, and otherwise after
//! [`WRITE_BACK`]. It sends records in commits of limited size. If the response to a commit is lost, it resends the
//! same commit, and the store ignores whatever it has already executed. New extents are stored immediately, and a
//! record is only sent once the members or the bucket have its extents.
//!
//! Records never overtake an upload, because a crash could then keep a later operation but lose an earlier one.
//!
//! # A slow or full bucket
//!
//! No accepted change depends on the bucket. If an upload fails or holds up other work, its record is diverted to the
//! members (see `pending/`), and `tidying.rs` moves the data later. Only writes that need a new extent can wait for the
//! bucket or fail because of it, and they do so before they change anything.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::backlog::Backlog;
use super::held::INTERRUPTED;
use super::losses::Losses;
pub(crate) use super::pending::RecordNumber;
use super::pending::{Diverted, Extent, NewExtents, Pending};
use super::tidying::Untidy;
use crate::client::copies::Copies;
use crate::client::primary::{StoreClient, StoreError};
use crate::model::change::{Change, CopyId, Denial, Done, MountId, Record, SpaceUsed};
use crate::model::inode::Ino;
use crate::model::limits::{COMMAND_MAX_BYTES, COMMANDS_MAX, PENDING_MAX_BYTES, WRITE_BACK};

/// Size at which the log is written without delay: half the maximum request size.
const FLUSH_THRESHOLD_BYTES: usize = COMMAND_MAX_BYTES * COMMANDS_MAX / 2;

/// New changes block once the store has confirmed nothing for this long. Together with [`WRITE_BACK`], this limits how
/// much work a mount can lose when it is cut off.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(2);

/// Maximum number of extents being stored concurrently.
const CONCURRENT_EXTENTS_MAX: usize = 8;
/// The same for a bucket, whose requests take longer.
const CONCURRENT_OBJECTS_MAX: usize = 32;
/// Represents the bucket in an extent's list of copies.
const IN_BUCKET: CopyId = 0;

/// Delay before storing extents again because a member was replaced or has just started.
const COPIES_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay before retrying a failed upload to the bucket.
const BUCKET_RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long to wait behind other files' uploads to the bucket. A healthy bucket is faster than diverting the data.
const OTHER_UPLOADS_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for a file's own uploads to the bucket. This allows for one retry, and leaves most of an
/// operation's timeout for diverting the data.
const OWN_UPLOADS_WAIT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) struct Log {
    /// Whether new extents go to a bucket.
    has_bucket: bool,
    losses: Arc<Losses>,
    /// Informed of any data that is diverted.
    untidy: Arc<Untidy>,
    state: Mutex<State>,
    work_available: Notify,
    /// Notified when there are extents to store.
    new_extents: Notify,
    /// Notified when another record may be ready to send.
    record_ready: Notify,
    progress: watch::Sender<Progress>,
    /// Used space, as of the last response.
    space_used: Mutex<SpaceUsed>,
}

#[derive(Debug)]
struct State {
    pending: Pending,
    backlog: Backlog,
    /// Number of the last record that must survive the mount. Later ones only concern open files and
    /// their locks.
    last_change_record: RecordNumber,
    /// When the current wait for the store to confirm any record began.
    waits_since: Option<Instant>,
    /// Set once the next session has taken the records, so that any further record is lost.
    is_closed: bool,
    /// Why the store rejected a replayed record.
    rejection: Option<String>,
    stale_inode: Option<Ino>,
    /// The last record that an operation is waiting to see stored.
    last_awaited_record: RecordNumber,
}

impl State {
    /// Whether the log is large enough to be written without delay.
    fn is_full(&self) -> bool {
        self.pending.bytes() >= FLUSH_THRESHOLD_BYTES.min(self.backlog.limit_bytes / 2)
    }
}

/// How much of the log the store has.
#[derive(Clone, Debug, Default)]
struct Progress {
    last_written: RecordNumber,
    failure: Option<String>,
    /// Whether the bucket has rejected an upload for lack of space, and accepted none since.
    is_bucket_full: bool,
}

impl Log {
    pub(super) fn new(mount: MountId, has_bucket: bool, losses: Arc<Losses>, untidy: Arc<Untidy>) -> Self {
        // A copy of a store reuses mount ids, but its extents must still get new ids.
        let pending = Pending::new(mount, rand::random::<u64>() >> 2);
        Log {
            has_bucket,
            losses,
            untidy,
            state: Mutex::new(State {
                pending,
                backlog: Backlog::new(),
                last_change_record: 0,
                waits_since: None,
                is_closed: false,
                rejection: None,
                stale_inode: None,
                last_awaited_record: 0,
            }),
            work_available: Notify::new(),
            new_extents: Notify::new(),
            record_ready: Notify::new(),
            progress: watch::Sender::default(),
            space_used: Mutex::default(),
        }
    }

    /// Appends a record and returns its number.
    pub(crate) fn append(&self, record: Record, extents: NewExtents) -> RecordNumber {
        let is_note = |change: &Change| matches!(change, Change::Open(_) | Change::Close(_) | Change::Ranges(..));
        let is_change = !record.changes.iter().all(is_note);
        let has_extents = !extents.data.is_empty();
        let mut state = self.state.lock();
        let was_empty = state.pending.is_empty();
        let number = state.pending.append(record, extents);
        if is_change {
            state.last_change_record = number;
        }
        if state.is_closed {
            self.losses.add(&state.pending.take_changes(), "the mount had lost its session");
            return number;
        }
        if has_extents {
            self.new_extents.notify_one();
        }
        state.waits_since.get_or_insert_with(Instant::now);
        if was_empty || state.is_full() {
            self.work_available.notify_one();
        }
        number
    }

    /// Appends a record that needs no locks.
    pub(crate) fn append_without_locks(&self, change: Change) -> RecordNumber {
        self.append(Record { locks: Vec::new(), changes: vec![change] }, NewExtents::default())
    }

    /// Whether the log has ended.
    pub(crate) fn is_ended(&self) -> bool {
        self.progress.borrow().failure.is_some()
    }

    /// How long the members have not been accepting records. Waiting for the bucket does not count.
    pub(crate) fn stalled_for(&self) -> Duration {
        let state = self.state.lock();
        let Some(since) = state.waits_since else { return Duration::ZERO };
        let waits_for_bucket = self.has_bucket && state.pending.is_blocked();
        if waits_for_bucket { Duration::ZERO } else { since.elapsed() }
    }

    /// Number of the last record that has reached the store.
    pub(crate) fn last_written(&self) -> RecordNumber {
        self.progress.borrow().last_written
    }

    /// Waits, on behalf of one file, until the store has all records up to this one.
    pub(crate) async fn flush(&self, ino: Ino, upto: RecordNumber) -> Result<(), Errno> {
        self.flush_for(upto, |uploading| uploading == ino).await
    }

    /// Waits until the store has all changes to data, names and attributes.
    pub(crate) async fn flush_all(&self) -> Result<(), Errno> {
        let last = self.state.lock().last_change_record;
        self.flush_for(last, |_| true).await
    }

    async fn flush_for(&self, upto: RecordNumber, is_needed: impl Fn(Ino) -> bool) -> Result<(), Errno> {
        if self.has_bucket && upto > self.last_written() {
            let needs_upload = self.state.lock().pending.uploading_files(upto).into_iter().any(is_needed);
            let limit = if needs_upload { OWN_UPLOADS_WAIT } else { OTHER_UPLOADS_WAIT };
            if timeout(limit, self.flush_without_timeout(upto)).await.is_err() {
                self.divert(upto, false);
            }
        }
        self.flush_without_timeout(upto).await
    }

    /// Like [`Log::flush`], but waits for the bucket indefinitely. The caller must not hold any inodes.
    pub(super) async fn flush_without_timeout(&self, upto: RecordNumber) -> Result<(), Errno> {
        if upto > self.last_written() {
            let mut state = self.state.lock();
            state.last_awaited_record = state.last_awaited_record.max(upto);
            drop(state);
            self.work_available.notify_one();
        }
        self.wait_until(|progress| progress.last_written >= upto).await
    }

    /// Waits until the log can accept another change. Fails with `ROFS` after a loss.
    pub(crate) async fn wait_for_room(&self) -> Result<(), Errno> {
        self.losses.check_change()?;
        self.wait_for_record_room().await
    }

    /// Waits until there is room for another record. Uploads to a bucket do not count against this room. Fails with
    /// `INTERRUPTED` if the log has ended.
    pub(crate) async fn wait_for_record_room(&self) -> Result<(), Errno> {
        if self.is_ended() {
            return Err(INTERRUPTED);
        }
        self.wait_until(|_| self.has_record_room() && self.stalled_for() < UNCONFIRMED_MAX)
            .await
            .map_err(|_| INTERRUPTED)
    }

    /// Whether the data waiting for the members is below its limit.
    fn has_record_room(&self) -> bool {
        let State { pending, backlog, .. } = &*self.state.lock();
        // The backlog limit is tuned to the link to the members, which is not the cause of a wait for the bucket.
        let waits_for_bucket = self.has_bucket && pending.is_blocked();
        let limit_bytes = if waits_for_bucket { PENDING_MAX_BYTES } else { backlog.limit_bytes };
        self.bytes_for_members(pending) < limit_bytes
    }

    fn bytes_for_members(&self, pending: &Pending) -> usize {
        if self.has_bucket { pending.record_bytes } else { pending.bytes() }
    }

    /// Whether there is room for another extent. Fails if the bucket is full.
    pub(super) fn has_extent_room(&self) -> Result<bool, Errno> {
        if self.is_bucket_full() { Err(Errno::NOSPC) } else { Ok(self.is_below_limit()) }
    }

    /// Waits until [`Log::has_extent_room`] is true or fails. The caller must not hold any inodes.
    pub(super) async fn wait_for_extent_room(&self) -> Result<(), Errno> {
        self.wait_until(|progress| progress.is_bucket_full || self.is_below_limit()).await.map_err(|_| INTERRUPTED)
    }

    fn is_below_limit(&self) -> bool {
        self.state.lock().pending.bytes() < PENDING_MAX_BYTES
    }

    pub(super) fn is_bucket_full(&self) -> bool {
        self.progress.borrow().is_bucket_full
    }

    /// Whether the bucket has failed to accept an extent in time, and has not caught up since.
    pub(super) fn is_bucket_behind(&self) -> bool {
        self.state.lock().pending.has_abandoned()
    }

    /// Records the used space that the store has reported.
    pub(crate) fn set_used(&self, used: SpaceUsed) {
        *self.space_used.lock() = used;
    }

    /// Used space, including changes that have not reached the store yet.
    pub(crate) fn space_used(&self) -> SpaceUsed {
        let used = *self.space_used.lock();
        SpaceUsed { memory_bytes: used.memory_bytes + self.state.lock().pending.bytes() as u64, ..used }
    }

    /// Resolves with the reason when the store rejects a record.
    pub(crate) async fn wait_for_failure(&self) -> String {
        let mut progress = self.progress.subscribe();
        let failed = progress.wait_for(|progress| progress.failure.is_some()).await;
        failed.map(|progress| progress.failure.clone().unwrap_or_default()).unwrap_or_default()
    }

    /// Whether the store may be missing a change.
    pub(super) fn has_changes(&self) -> bool {
        let written = self.last_written();
        let state = self.state.lock();
        state.last_change_record > written && !state.is_closed
    }

    /// Like [`Log::has_changes`], but ignores records that only move data.
    pub(super) fn has_application_changes(&self) -> bool {
        self.state.lock().pending.has_application_changes()
    }

    /// Returns the file lock records that the store may be missing, and the inode whose use by another mount ended the
    /// log.
    pub(super) fn unconfirmed_locks(&self) -> (Vec<(Ino, Record)>, Option<Ino>) {
        let state = self.state.lock();
        (state.pending.lock_records().collect(), state.stale_inode)
    }

    /// Takes an ended log's changes for a replay. `executed` is the number of records that the store has executed, or
    /// the reason why a replay is not possible. Changes that cannot be replayed are reported as lost.
    pub(super) fn close(&self, executed: Result<u64, String>) -> Vec<(Record, NewExtents)> {
        let mut state = self.state.lock();
        state.is_closed = true;
        let obstacle = match executed {
            Ok(count) if state.pending.drop_executed(count) => state.rejection.take(),
            Ok(_) => Some("the store and this mount disagree about which changes were stored".into()),
            Err(reason) => Some(reason),
        };
        let changes = state.pending.take_changes();
        let Some(reason) = obstacle else { return changes };
        self.losses.add(&changes, &reason);
        Vec::new()
    }

    /// Appends an earlier session's changes, ahead of any from this session.
    pub(super) fn replay(&self, changes: Vec<(Record, NewExtents)>) {
        for (record, extents) in changes {
            self.append(record, extents);
        }
        self.state.lock().pending.mark_as_replay();
    }

    /// Ends the log, because the store no longer accepts changes from this session.
    pub(crate) fn fail(&self, reason: String) {
        self.progress.send_modify(|progress| progress.failure = progress.failure.take().or(Some(reason)));
    }

    async fn wait_until(&self, is_reached: impl Fn(&Progress) -> bool) -> Result<(), Errno> {
        let mut progress = self.progress.subscribe();
        let seen = progress.wait_for(|progress| progress.failure.is_some() || is_reached(progress)).await;
        // If there was no failure, the wait ended because the condition was true.
        let is_over = seen.is_ok_and(|progress| progress.failure.is_none() || is_reached(&progress));
        if is_over { Ok(()) } else { Err(Errno::IO) }
    }

    /// Writes the log to the store until the store rejects a record.
    pub(crate) async fn write(&self, store: &StoreClient, copies: &Copies) {
        tokio::select! {
            never = self.store_extents(copies) => match never {},
            () = self.commit(store) => {}
        }
    }

    async fn commit(&self, store: &StoreClient) {
        loop {
            self.wait_until_due().await;
            let limit_bytes = {
                let State { pending, backlog, .. } = &mut *self.state.lock();
                backlog.on_writing(Instant::now(), self.bytes_for_members(pending));
                backlog.limit_bytes
            };
            self.wait_until_unblocked().await;
            let commits = self.state.lock().pending.encode_commits(limit_bytes);
            let encoded: Vec<Bytes> = commits.iter().map(|(commit, _)| commit.clone()).collect();
            let results = loop {
                match store.execute_all(encoded.clone()).await {
                    Ok(results) => break results,
                    Err(StoreError::Rejected(refusal)) => return self.on_refused(refusal.to_string()),
                    Err(error) => tracing::warn!("cannot save changes yet, retrying: {error}"),
                }
            };
            let mut bytes = 0;
            for ((_, records), result) in commits.iter().zip(results) {
                match result {
                    Ok(Done::Committed(used)) => {
                        *self.space_used.lock() = used;
                        bytes += self.on_written(*records);
                    }
                    Err(Denial::FewCopies(extent)) => {
                        tracing::warn!(%extent, "some file data is stored on too few members; uploading it again");
                        self.state.lock().pending.forget_copies();
                        self.new_extents.notify_one();
                        sleep(COPIES_RETRY_DELAY).await;
                        break;
                    }
                    Err(denial @ Denial::Fenced) => return self.fail(denial.to_string()),
                    Err(denial @ Denial::StaleLock(ino)) => {
                        self.state.lock().stale_inode = Some(ino);
                        return self.on_refused(denial.to_string());
                    }
                    Err(denial) => return self.on_refused(denial.to_string()),
                    Ok(done) => return self.on_refused(format!("{done:?}")),
                }
            }
            self.state.lock().backlog.on_confirmed(Instant::now(), bytes, store.link.idle_for());
            // A higher limit makes room.
            self.progress.send_modify(|_| {});
        }
    }

    /// Handles a record that the store rejected. The next session replays it, unless this was already a replay.
    fn on_refused(&self, reason: String) {
        let mut state = self.state.lock();
        state.rejection = state.pending.is_replaying().then(|| reason.clone());
        drop(state);
        self.fail(reason);
    }

    /// Waits until the log is due to be written.
    async fn wait_until_due(&self) {
        loop {
            let (is_empty, is_due) = {
                let written = self.last_written();
                let state = self.state.lock();
                (state.pending.is_empty(), state.last_awaited_record > written || state.is_full())
            };
            match (is_empty, is_due) {
                (true, _) => self.work_available.notified().await,
                (false, true) => return,
                // The oldest record has just woken this task, or was added during the last commit.
                (false, false) => {
                    if timeout(WRITE_BACK, self.work_available.notified()).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Waits until the oldest record can be sent.
    async fn wait_until_unblocked(&self) {
        while self.state.lock().pending.is_blocked() {
            let is_silent = timeout(OTHER_UPLOADS_WAIT, self.record_ready.notified()).await.is_err();
            if self.has_bucket {
                self.state.lock().waits_since = Some(Instant::now());
                if is_silent {
                    let last = self.state.lock().pending.last_independent();
                    self.divert(last, false);
                }
            }
        }
    }

    /// Drops confirmed records, and returns how many bytes they carried to the members.
    fn on_written(&self, count: usize) -> usize {
        let mut state = self.state.lock();
        let before = self.bytes_for_members(&state.pending);
        let written = state.pending.on_confirmed(count);
        let bytes = before - self.bytes_for_members(&state.pending);
        state.waits_since = (!state.pending.is_empty()).then(Instant::now);
        drop(state);
        self.progress.send_modify(|progress| progress.last_written = written);
        bytes
    }

    /// Stores extents immediately, even if the log is not due yet.
    async fn store_extents(&self, copies: &Copies) -> ! {
        let mut running = FuturesUnordered::new();
        let at_once = if self.has_bucket { CONCURRENT_OBJECTS_MAX } else { CONCURRENT_EXTENTS_MAX };
        let next = || self.state.lock().pending.to_store.pop_front();
        loop {
            while running.len() < at_once
                && let Some(extent) = next()
            {
                running.push(self.store_extent(copies, extent));
            }
            tokio::select! {
                Some(()) = running.next() => {}
                () = self.new_extents.notified() => {}
            }
        }
    }

    async fn store_extent(&self, copies: &Copies, (extent, data): Extent) {
        let Some(bucket) = copies.bucket_of(extent) else {
            let by = copies.put(extent, &data).await;
            self.state.lock().pending.on_stored(extent, &by);
            return self.record_ready.notify_one();
        };
        let is_needed = || !self.state.lock().pending.is_abandoned(extent);
        while let Err(failure) = bucket.put(extent, &data, is_needed).await {
            bucket.warn(&format!("cannot save changes yet, retrying: {failure}"));
            self.progress.send_modify(|progress| progress.is_bucket_full |= failure.is_full());
            self.divert(RecordNumber::MAX, failure.is_full());
            sleep(BUCKET_RETRY_DELAY).await;
        }
        let is_used = self.state.lock().pending.on_stored(extent, &[IN_BUCKET]);
        self.progress.send_modify(|progress| progress.is_bucket_full = false);
        self.record_ready.notify_one();
        if !is_used {
            // If this fails, the primary will find the object in its next listing.
            drop(bucket.delete(&[extent]).await);
        }
    }

    /// For all records up to this one, sends the members any data that the bucket does not have yet.
    fn divert(&self, upto: RecordNumber, is_full: bool) {
        let mut state = self.state.lock();
        let diverted = state.pending.divert(upto);
        for &Diverted { ino, first, count, is_new } in &diverted {
            self.untidy.note_change(ino, first, first + count - 1);
            if is_full && is_new {
                self.losses.handles.on_refused(ino);
            }
        }
        drop(state);
        if !diverted.is_empty() {
            tracing::debug!(
                "the bucket is slow, full or unavailable; temporarily storing {} extents on the store's members",
                diverted.len()
            );
            self.record_ready.notify_one();
        }
    }
}
