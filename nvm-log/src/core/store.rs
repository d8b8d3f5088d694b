//! The store: log, control record and snapshots, and the order in which they become durable.
//!
//! A flush makes the frames durable first and the control record second, flushing the medium in between if both are
//! pending. A control record is therefore never durable without the frames appended before it, and everything it says
//! about the log is true.
//!
//! A *flush proof* records how far the log was durable, so that damage can be told from an interrupted write when the
//! store is opened. Its write limit is the position up to which further frames may be written.

use crate::core::control::{CONTROL_MAX_BYTES, Record};
use crate::core::flush_proof::FlushProof;
use crate::core::layout::{Geometry, LINE};
use crate::core::log_buffer::LogBuffer;
use crate::core::log_reader::SnapshotMeta;
use crate::core::repair::Damage;
use crate::core::scrub::Cursor;
use crate::core::snapshot::UnfinishedSnapshot;
use crate::core::statistics::Statistics;
use crate::core::superblock::{Identity, Superblock};
use crate::medium::{Guarantee, Media, Medium};
use crate::{Error, FlushProofMode, Frame, Native, Options, ScrubFiles};

/// Distance in bytes from the tail to a flush proof's write limit, for a large log buffer. Opening a store reads that
/// far beyond the end of the log.
const REACH_MAX_BYTES: u64 = 4 << 20;
/// For a small log buffer, the distance is the buffer's size divided by this number.
const REACH_DIVISOR: u64 = 8;
/// Maximum number of flushes between two flush proofs on a mapped medium. Writing a proof costs as much as a small
/// frame.
const MEMORY_FLUSHES_PER_PROOF: u64 = 16;

/// An open store. A store in a directory holds its lock until it is dropped. Dropping a store
/// flushes nothing.
#[derive(Debug)]
pub struct Store<M: Medium = Native> {
    pub(crate) media: Media<M>,
    pub(crate) superblock: Superblock,
    /// The next control record. While `control_pending` is false, it is also the last durable one.
    pub(crate) record: Record,
    pub(crate) control_pending: bool,
    pub(crate) proof: FlushProof,
    /// Number of flushes since the last flush proof.
    pub(crate) flushes_since_proof: u64,
    /// Position beyond which no frame may be written until another flush proof is durable.
    pub(crate) write_limit: u64,
    pub(crate) log: LogBuffer,
    /// A snapshot that is being written to the spare area.
    pub(crate) unfinished_snapshot: Option<UnfinishedSnapshot>,
    pub(crate) damage: Option<Damage>,
    pub(crate) scrub_cursor: Cursor,
    /// Only [`Store::open`] sets this.
    pub(crate) scrub_files: Option<ScrubFiles>,
    pub(crate) counters: Statistics,
    pub(crate) poisoned: bool,
    pub(crate) buffer: Vec<u8>,
}

impl<M: Medium> Store<M> {
    /// Creates a new store, overwriting whatever is on the media. `salt` must be unique to this store, so that
    /// leftovers from an earlier store on the same media are ignored.
    ///
    /// # Errors
    /// Fails if the log buffer size is invalid or the medium fails.
    pub fn format_on(mut media: Media<M>, options: &Options, identity: Identity, salt: u64) -> Result<Store<M>, Error> {
        let geometry = Geometry::from_options(options, media.store.page_bytes())?;
        if media.store.size() != geometry.medium_bytes() {
            media.store.resize(geometry.medium_bytes()).map_err(Error::io("preparing the log"))?;
        }
        let boot_id = media.store.boot_id();
        let superblock = Superblock { identity, salt, geometry, backend: options.backend, boot_id };
        superblock.write(&mut media.store)?;
        let flushes_proofs = options.witness == FlushProofMode::Sync;
        let mut record = Record { cluster: identity.cluster, opening: 1, boot_id, flushes_proofs, ..Record::default() };
        let mut buffer = Vec::new();
        for sequence in 0..2 {
            record.sequence = sequence;
            record.write(&mut media.store, geometry.layout, salt, &mut buffer)?;
        }
        media.store.flush().map_err(Error::io("flushing the log"))?;
        let mut log = LogBuffer::new(geometry, salt, record.head);
        log.begin_opening(record.opening);
        Ok(Store::new(media, superblock, record, log))
    }

    /// A store with these parts and nothing pending.
    pub(crate) fn new(media: Media<M>, superblock: Superblock, record: Record, log: LogBuffer) -> Store<M> {
        Store {
            media,
            superblock,
            record,
            control_pending: false,
            proof: FlushProof::default(),
            flushes_since_proof: 0,
            write_limit: u64::MAX,
            log,
            unfinished_snapshot: None,
            damage: None,
            scrub_cursor: Cursor::NewRound,
            scrub_files: None,
            counters: Statistics::default(),
            poisoned: false,
            buffer: Vec::new(),
        }
    }

    /// Appends a batch, which becomes durable with the next flush. If there is a crash before then, the batch survives
    /// entirely or not at all, and only if all earlier batches survive too.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::TooLarge`] or [`Error::NotContiguous`]: nothing was written.
    #[inline]
    pub fn append(&mut self, frame: &Frame) -> Result<(), Error> {
        self.check_undamaged()?;
        let bytes = self.log.check(frame)?;
        self.ensure_write_limit(bytes)?;
        let result = self.log.append(&mut self.media.store, frame);
        self.counters.appends += 1;
        self.counters.appended_bytes += bytes;
        self.poison_on_io(result)
    }

    /// Ensures that this many bytes can be written at the tail within the durable write limit.
    #[inline]
    pub(crate) fn ensure_write_limit(&mut self, bytes: u64) -> Result<(), Error> {
        let end = self.log.tail() + bytes;
        if end <= self.write_limit { Ok(()) } else { self.extend_write_limit(end) }
    }

    #[cold]
    fn extend_write_limit(&mut self, end: u64) -> Result<(), Error> {
        let mut stored = self.store_proof(end);
        if stored.is_ok() {
            stored = self.media.store.flush().map_err(Error::io("flushing the flush mark"));
        }
        self.poison_on_io(stored)?;
        self.write_limit = self.proof.write_limit;
        Ok(())
    }

    /// Drops every op after this one. It cannot drop ops that the newest snapshot covers or that precede the log. Like
    /// a batch, the truncation becomes durable with the next flush, in call order.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] or [`Error::Full`]: nothing was written.
    pub fn truncate_after(&mut self, op: u64) -> Result<(), Error> {
        self.check_undamaged()?;
        let low = self.log.floor().1.max(self.snapshot().map_or(0, |meta| meta.op));
        let high = self.last_op();
        if !(low..=high).contains(&op) {
            return Err(Error::OutOfRange { doing: "truncate after", op, low, high });
        }
        if op == high {
            return Ok(());
        }
        self.ensure_write_limit(LINE)?;
        let result = self.log.truncate_after(&mut self.media.store, op);
        self.poison_on_io(result)
    }

    /// Replaces the control blob. The next flush makes it durable atomically.
    ///
    /// # Errors
    /// [`Error::TooLarge`]: the blob has more than [`CONTROL_MAX_BYTES`].
    pub fn set_control(&mut self, blob: &[u8]) -> Result<(), Error> {
        self.check()?;
        check_blob(blob)?;
        self.replace_blob(blob);
        Ok(())
    }

    pub(crate) fn replace_blob(&mut self, blob: &[u8]) {
        let kept = self.record.blob.get_or_insert_default();
        kept.clear();
        kept.extend_from_slice(blob);
        self.control_pending = true;
    }

    /// Sets the cluster's id. The next flush makes it durable.
    ///
    /// # Errors
    /// Fails if the store has stopped.
    pub fn set_cluster(&mut self, cluster: [u8; 16]) -> Result<(), Error> {
        self.check()?;
        self.record.cluster = cluster;
        self.control_pending = true;
        Ok(())
    }

    /// Releases all ops up to this one. Their space is free after the next flush.
    ///
    /// # Errors
    /// [`Error::OutOfRange`]: the newest snapshot does not contain the op.
    pub fn release_prefix(&mut self, op: u64) -> Result<(), Error> {
        self.check_undamaged()?;
        let high = self.snapshot().map_or(0, |meta| meta.op);
        if op > high {
            return Err(Error::OutOfRange { doing: "release", op, low: 0, high });
        }
        self.control_pending |= self.log.release(op);
        let head = self.log.head().position;
        self.damage = self.damage.filter(|damage| damage.position.is_none_or(|position| position >= head));
        Ok(())
    }

    /// Makes everything since the last flush durable: first the frames, then the control record.
    ///
    /// # Errors
    /// Fails if the medium fails. Everything pending is then in doubt, and the store rejects all further calls.
    #[inline]
    pub fn flush(&mut self) -> Result<(), Error> {
        self.check()?;
        let is_timed = self.counters.should_time_next_flush(self.media.store.gathers());
        let started_ns = is_timed.then(|| self.media.store.clock_ns());
        let result = self.flush_in_order();
        let elapsed_ns = started_ns.map(|started_ns| self.media.store.clock_ns().saturating_sub(started_ns));
        self.counters.record_flush(elapsed_ns);
        self.poison_on_io(result)
    }

    /// Makes the frames durable, then the control record, and then writes a flush proof if one is due.
    fn flush_in_order(&mut self) -> Result<(), Error> {
        let has_new_control = self.control_pending;
        if !self.log.is_dirty() && !has_new_control {
            return Ok(());
        }

        self.log.flush(&mut self.media.store)?;
        if has_new_control {
            self.flush_control()?;
        }

        // The flush has made the previous proof durable.
        self.write_limit = self.proof.write_limit_or_max();
        self.flushes_since_proof += 1;
        // A new control record always gets a proof, so that its loss is detected when the store is opened.
        if has_new_control || self.is_proof_due() {
            self.store_proof(self.log.tail())?;
        }
        Ok(())
    }

    /// Writes and flushes the control record, which frees the space and the bridges before its head.
    fn flush_control(&mut self) -> Result<(), Error> {
        self.store_control()?;
        self.media.store.flush().map_err(Error::io("flushing the control record"))?;

        self.log.free_space_before_head();
        self.record.bridges.retain(|bridge| bridge.from >= self.record.head.position);
        self.control_pending = false;
        Ok(())
    }

    /// Whether flushing frames needs a flush proof. Only a mapped medium with [`FlushProofMode::Lazy`] skips proofs.
    #[inline]
    fn is_proof_due(&self) -> bool {
        self.record.flushes_proofs || !self.is_mapped() || self.flushes_since_proof >= MEMORY_FLUSHES_PER_PROOF
    }

    pub(crate) fn store_control(&mut self) -> Result<(), Error> {
        self.record.sequence += 1;
        self.record.head = self.log.head();
        self.record.durable_position = self.log.durable_position();
        self.record.durable_op = self.durable_op();
        self.record.write(
            &mut self.media.store,
            self.superblock.geometry.layout,
            self.superblock.salt,
            &mut self.buffer,
        )
    }

    /// Last op of the log, including damaged ops.
    fn durable_op(&self) -> u64 {
        self.damage.filter(|damage| damage.position.is_none()).map_or(self.last_op(), |damage| damage.last_op)
    }

    /// Writes a flush proof that lets frames reach some distance beyond a position.
    fn store_proof(&mut self, position: u64) -> Result<(), Error> {
        self.flushes_since_proof = 0;
        self.proof = FlushProof {
            sequence: self.proof.sequence.wrapping_add(1),
            opening: self.record.opening,
            durable_position: self.log.durable_position(),
            durable_op: self.durable_op(),
            control_sequence: self.record.sequence,
            write_limit: position + (self.log_bytes() / REACH_DIVISOR).min(REACH_MAX_BYTES),
        };
        self.proof.write(&mut self.media.store, self.superblock.geometry.layout, self.superblock.salt)?;
        if self.record.flushes_proofs {
            self.media.store.flush().map_err(Error::io("flushing the flush mark"))?;
            self.write_limit = self.proof.write_limit;
        }
        Ok(())
    }

    /// Flushes, and then writes and flushes both flush proofs, so that the next opening can tell damage from an
    /// incomplete tail even if one of the proofs is damaged later.
    ///
    /// # Errors
    /// Fails if the medium fails.
    pub fn close(mut self) -> Result<(), Error> {
        self.flush()?;
        for _ in 0..2 {
            self.store_proof(self.log.tail())?;
            self.media.store.flush().map_err(Error::io("flushing the flush mark"))?;
        }
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.poisoned { Err(Error::Poisoned) } else { Ok(()) }
    }

    /// Rejects any change to a damaged log other than its repair.
    pub(crate) fn check_undamaged(&self) -> Result<(), Error> {
        self.check()?;
        match self.damage {
            Some(Damage { first_op, last_op, position: None }) => Err(Error::Unrepaired { first_op, last_op }),
            _ => Ok(()),
        }
    }

    #[inline]
    pub(crate) fn poison_on_io<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(error @ Error::Io { .. }) = &result {
            self.poison(error);
        }
        result
    }

    #[cold]
    fn poison(&mut self, error: &Error) {
        tracing::error!(%error, "disabling writes after a disk failure; check the disk, then restart");
        self.poisoned = true;
    }

    pub(crate) fn newest_area(&self) -> Option<usize> {
        self.record.newest_snapshot()
    }

    /// Owner of the store.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.record.cluster, ..self.superblock.identity }
    }

    /// Last op of the log, durable or not, or 0 if there has been none.
    pub fn last_op(&self) -> u64 {
        self.log.last().1
    }

    /// View and number of the last op.
    pub fn last_viewstamp(&self) -> (u64, u64) {
        self.log.last()
    }

    /// Op before the first one in the log.
    pub fn head_op(&self) -> u64 {
        self.log.head().op
    }

    /// Position of the newest snapshot in the history.
    pub fn snapshot(&self) -> Option<SnapshotMeta> {
        self.newest_area().and_then(|area| self.record.snapshots[area]).map(|stored| stored.meta)
    }

    /// The control blob, durable or not.
    pub fn control(&self) -> Option<&[u8]> {
        self.record.blob.as_deref()
    }

    /// Free space for batches in bytes. A batch needs its body and 64 bytes, rounded up to a
    /// multiple of 64, and sometimes padding at the end of the buffer.
    pub fn free_bytes(&self) -> u64 {
        self.log.free_bytes()
    }

    /// Size of the log buffer in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.superblock.geometry.log_bytes
    }

    /// Maximum size of a frame body in bytes.
    pub fn body_max_bytes(&self) -> u64 {
        self.superblock.geometry.frame_max() - LINE
    }

    /// Whether a reboot destroys the store.
    pub fn is_volatile(&self) -> bool {
        self.media.store.guarantee() == Guarantee::Volatile
    }

    /// Counters since the store was opened, and log buffer usage.
    pub fn statistics(&self) -> Statistics {
        let ring_used_bytes = self.log.used_bytes();
        let ring_bytes = self.log_bytes();
        Statistics { ring_used_bytes, ring_bytes, ..self.counters }
    }

    /// Whether the store is memory-mapped, in which case appending and flushing is faster than waking another thread.
    pub fn is_mapped(&self) -> bool {
        !self.media.store.gathers()
    }

    /// The back end and its guarantee, such as "file, durable".
    pub fn backend(&self) -> String {
        let worth = if self.is_volatile() { "volatile" } else { "durable" };
        format!("{}, {worth}", self.media.store.name())
    }
}

pub(crate) fn check_blob(blob: &[u8]) -> Result<(), Error> {
    let bytes = blob.len() as u64;
    let limit_bytes = CONTROL_MAX_BYTES as u64;
    if bytes > limit_bytes { Err(Error::TooLarge { what: "control blob", bytes, limit_bytes }) } else { Ok(()) }
}
