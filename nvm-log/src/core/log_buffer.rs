//! The log buffer's writer, which tracks where the next frame goes, which frames are live, and which space may be
//! overwritten.
//!
//! - The tail never moves back, because a truncation is a frame like any other. Each position is therefore written at
//!   most once between two openings, and a reader finds either the frame written there or none.
//! - A frame only overwrites space before the *durable* head. When the head advances, the space before it becomes free
//!   only once the control record with the new head is durable.
//! - Each frame contains the durable end, the position up to which the log was durable when the frame was created.
//!   Frames in the same flush can reach the medium in any order, so an intact frame after a broken one proves damage
//!   only if the broken frame lies before the intact frame's durable end.
//!
//! A *flush proof* records that the log was flushed up to an offset.

use std::collections::VecDeque;

use crate::core::control::{Bridge, Head};
use crate::core::frame::{Class, HEADER, Header, length_of};
use crate::core::layout::{Geometry, LINE, checksum};
use crate::core::scanner::Stretch;
use crate::medium::{Medium, write_over};
use crate::{Error, Frame};

/// Maximum number of bytes staged before a write. It bounds the staging buffer, and is large enough to write to a disk
/// at full speed.
const STAGED_MAX_BYTES: usize = 1 << 20;
/// Space in bytes that batches leave free, so that a full log can still be truncated.
const RESERVE_BYTES: u64 = 4 * LINE;
/// Maximum number of bytes of frames that share one index entry. With one entry per small frame, an entry could be as
/// large as its frame, and its cache miss would delay the fence that makes the frame durable.
const ENTRY_MAX_BYTES: u64 = 4096;
/// For a small log buffer, the limit is the buffer size divided by this number. Up to that much space can remain in use
/// after all its ops have been released.
const ENTRY_SIZE_DIVISOR: u64 = 64;

/// A run of consecutive frames between head and tail. The head moves past all of them at once.
#[derive(Clone, Copy, Debug)]
struct Entry {
    position: u64,
    end: u64,
    /// Header checksum that the first frame expects its predecessor to have. After a bridge, the predecessor is a
    /// damaged frame.
    previous_checksum: u32,
    /// Header checksum of the last frame.
    last_checksum: u32,
    /// Highest live op in these frames.
    last_op: u64,
    /// Whether the head may move past these frames. It may not if a later frame drops ops from these or earlier frames.
    is_boundary: bool,
    /// View and number of the log's last op after these frames.
    last_viewstamp: (u64, u64),
    /// Lowest op at which the log ended before any batch, or after any truncation, among these frames. All later ops
    /// depend on these frames, which may have truncated and re-appended them.
    lowest_op: u64,
}

/// Consecutive live ops of one view. An op is live if it is in the log and no truncation has
/// dropped it.
#[derive(Clone, Copy, Debug)]
struct Span {
    first_op: u64,
    last_op: u64,
    view: u64,
}

#[derive(Debug)]
pub(crate) struct LogBuffer {
    geometry: Geometry,
    salt: u64,
    opening: u32,
    tail: u64,
    /// Header checksum of the last frame.
    previous_checksum: u32,
    /// All frames before this position are durable.
    durable_position: u64,
    head: Head,
    /// Position of the head in the last durable control record.
    durable_head: u64,
    /// View and number of the op before the first live one.
    floor: (u64, u64),
    /// View and number of the log's last op.
    last: (u64, u64),
    /// The index of the frames from the head to the tail.
    entries: VecDeque<Entry>,
    /// The frames before this position were skipped when the store was opened. They all share one entry.
    skipped_end: u64,
    live: VecDeque<Span>,
    staged: Vec<u8>,
}

impl LogBuffer {
    /// An empty log that begins at this durable head.
    pub(crate) fn new(geometry: Geometry, salt: u64, head: Head) -> LogBuffer {
        LogBuffer {
            geometry,
            salt,
            opening: 0,
            tail: head.position,
            previous_checksum: head.previous_checksum,
            durable_position: head.position,
            head,
            durable_head: head.position,
            floor: (head.view, head.op),
            last: (head.view, head.op),
            entries: VecDeque::new(),
            skipped_end: 0,
            live: VecDeque::new(),
            staged: Vec::new(),
        }
    }

    /// Skips frames that need not be read because a snapshot covers their ops.
    pub(crate) fn skip_to(&mut self, start: Head) {
        assert!(self.entries.is_empty() && start.position >= self.tail, "reading begins at or after the head");
        let position = self.tail;
        let end = start.position;
        let after = (start.view, start.op);
        if end > position {
            let previous = self.previous_checksum;
            let sum = start.previous_checksum;
            let last_op = start.op;
            let lowest = start.op;
            self.entries.push_back(Entry {
                position,
                end,
                previous_checksum: previous,
                last_checksum: sum,
                last_op,
                is_boundary: true,
                last_viewstamp: after,
                lowest_op: lowest,
            });
        }
        self.tail = end;
        self.previous_checksum = start.previous_checksum;
        self.floor = after;
        self.last = after;
        self.skipped_end = end;
    }

    /// Continues the chain after damage.
    pub(crate) fn jump(&mut self, to: u64, previous: u32) {
        assert!(to >= self.tail, "the tail never goes back");
        self.tail = to;
        self.previous_checksum = previous;
    }

    /// Advances the tail, so that the space before it is not overwritten. The last intact frame may end earlier.
    pub(crate) fn stop_at(&mut self, tail: u64) {
        self.jump(tail, self.previous_checksum);
    }

    /// Marks all frames that were read as durable. New frames have this opening number.
    pub(crate) fn begin_opening(&mut self, opening: u32) {
        self.opening = opening;
        self.durable_position = self.tail;
    }

    pub(crate) fn tail(&self) -> u64 {
        self.tail
    }

    pub(crate) fn durable_position(&self) -> u64 {
        self.durable_position
    }

    pub(crate) fn head(&self) -> Head {
        self.head
    }

    /// View and number of the log's last op.
    pub(crate) fn last(&self) -> (u64, u64) {
        self.last
    }

    /// View and number of the op before the first live one.
    pub(crate) fn floor(&self) -> (u64, u64) {
        self.floor
    }

    /// View and number of this op if it is live, or if it is the one before the first live op.
    pub(crate) fn viewstamp_at(&self, op: u64) -> Option<(u64, u64)> {
        if op == self.floor.1 {
            return Some(self.floor);
        }
        let span = self.live.get(self.live.partition_point(|span| span.last_op < op))?;
        (span.first_op <= op).then_some((span.view, op))
    }

    pub(crate) fn previous_checksum(&self) -> u32 {
        self.previous_checksum
    }

    pub(crate) fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Space for batches in bytes, including their headers and padding.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.room().saturating_sub(RESERVE_BYTES)
    }

    /// Bytes that must not be overwritten.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.tail - self.durable_head
    }

    fn room(&self) -> u64 {
        let used = self.used_bytes();
        assert!(used <= self.geometry.log_bytes, "the log fits into its buffer");
        self.geometry.log_bytes - used
    }

    /// Whether a frame can follow the last one of this log.
    pub(crate) fn can_accept(&self, header: &Header) -> bool {
        match header.class {
            Class::Padding => true,
            Class::Batch => header.first_op == self.last.1 + 1,
            Class::Truncation => (self.floor.1..=self.last.1).contains(&(header.first_op - 1)),
        }
    }

    /// Adds a frame at the tail that was just written or read. `sum` is the checksum of its header.
    pub(crate) fn accept(&mut self, header: &Header, sum: u32) {
        assert_eq!(header.position, self.tail, "frames have no gaps between them");
        match header.class {
            Class::Padding => {}
            Class::Batch => {
                let first_op = header.first_op;
                let last_op = header.last_op();
                let view = header.view;
                match self.live.back_mut() {
                    Some(span) if span.view == view => span.last_op = last_op,
                    _ => self.live.push_back(Span { first_op, last_op, view }),
                }
                self.last = (view, last_op);
            }
            Class::Truncation => self.drop_ops_after(header.first_op - 1),
        }

        let lowest = match header.class {
            Class::Padding => self.last.1,
            Class::Batch | Class::Truncation => header.first_op - 1,
        };
        let entry = Entry {
            position: header.position,
            end: header.position + header.length(),
            previous_checksum: self.previous_checksum,
            last_checksum: sum,
            last_op: header.last_op(),
            is_boundary: true,
            last_viewstamp: self.last,
            lowest_op: lowest,
        };
        self.tail = entry.end;
        self.previous_checksum = sum;
        self.add_to_index(entry);
    }

    /// Adds a frame's entry to the index, merging it into the last entry if the two are adjacent and small. See
    /// [`ENTRY_MAX_BYTES`].
    #[inline]
    fn add_to_index(&mut self, entry: Entry) {
        let merged_max_bytes = (self.geometry.log_bytes / ENTRY_SIZE_DIVISOR).min(ENTRY_MAX_BYTES);
        if let Some(last) = self.entries.back_mut()
            && last.end == entry.position
            && last.position >= self.skipped_end
            && entry.end - last.position <= merged_max_bytes
        {
            // The merged entry is a boundary, like the new one. The head can only move to the end of these frames, so
            // truncations within them do not matter.
            *last = Entry {
                position: last.position,
                previous_checksum: last.previous_checksum,
                last_op: last.last_op.max(entry.last_op),
                lowest_op: last.lowest_op.min(entry.lowest_op),
                ..entry
            };
        } else {
            self.entries.push_back(entry);
        }
    }

    /// Drops every op after this one.
    pub(crate) fn drop_ops_after(&mut self, op: u64) {
        while self.live.back().is_some_and(|span| span.first_op > op) {
            self.live.pop_back();
        }
        self.last = match self.live.back_mut() {
            Some(span) => {
                span.last_op = span.last_op.min(op);
                (span.view, span.last_op)
            }
            None => self.floor,
        };
        // Stop at the first boundary that needs no change. The entries before it need none either, because an earlier
        // truncation has already dropped their ops after `op`.
        for entry in self.entries.iter_mut().rev() {
            if entry.is_boundary && entry.last_viewstamp.1 <= op && entry.last_op <= op {
                break;
            }
            entry.is_boundary &= entry.last_viewstamp.1 <= op;
            entry.last_op = entry.last_op.min(op);
        }
        assert_eq!(self.last.1, op, "the live frames contain every op from the head to the last");
    }

    /// Checks whether a batch can be appended. Returns the bytes that it needs, with padding at the
    /// end of the buffer.
    #[inline]
    pub(crate) fn check(&self, frame: &Frame) -> Result<u64, Error> {
        let last_op = self.last.1;
        let fits = frame.first_op.checked_add(u64::from(frame.count)).is_some();
        if frame.count == 0 || !fits || frame.first_op != last_op + 1 || frame.previous.1 != last_op {
            let first_op = frame.first_op;
            let count = frame.count;
            let previous_op = frame.previous.1;
            return Err(Error::NotContiguous { first_op, count, previous_op, last_op });
        }
        let need_bytes = self.bytes_needed_at(self.tail, frame)?;
        if need_bytes > self.free_bytes() {
            return Err(Error::Full { need_bytes, free_bytes: self.free_bytes() });
        }
        Ok(need_bytes)
    }

    /// Bytes that a batch needs at a position, with padding at the end of the buffer.
    pub(crate) fn bytes_needed_at(&self, position: u64, frame: &Frame) -> Result<u64, Error> {
        let length = length_of(frame.body.len());
        let limit_bytes = self.geometry.frame_max() - LINE;
        if length > self.geometry.frame_max() {
            return Err(Error::TooLarge { what: "frame body", bytes: frame.body.len() as u64, limit_bytes });
        }
        let to_end = self.geometry.bytes_to_end(position);
        Ok(length + if length > to_end { to_end } else { 0 })
    }

    /// Appends a batch that has already been checked. It is copied once, into a reusable buffer.
    pub(crate) fn append(&mut self, medium: &mut impl Medium, frame: &Frame) -> Result<(), Error> {
        let to_end = self.geometry.bytes_to_end(self.tail);
        if length_of(frame.body.len()) > to_end {
            let blank = self.header(Class::Padding);
            self.stage(medium, Header { body_len: (to_end - LINE) as u32, ..blank }, &[])?;
        }
        let header = Header {
            kind: frame.kind,
            body_len: frame.body.len() as u32,
            body_checksum: checksum(self.salt, &frame.body),
            count: frame.count,
            first_op: frame.first_op,
            view: frame.view,
            previous_view: frame.previous.0,
            ..self.header(Class::Batch)
        };
        self.stage(medium, header, &frame.body)
    }

    /// Appends a frame that drops every op after this one.
    pub(crate) fn truncate_after(&mut self, medium: &mut impl Medium, op: u64) -> Result<(), Error> {
        if self.room() < LINE {
            return Err(Error::Full { need_bytes: LINE, free_bytes: self.room() });
        }
        let header = Header { first_op: op + 1, view: self.last.0, ..self.header(Class::Truncation) };
        self.stage(medium, header, &[])
    }

    fn header(&self, class: Class) -> Header {
        let durable_delta = ((self.tail - self.durable_position) / LINE) as u32;
        Header {
            class,
            kind: 0,
            body_len: 0,
            body_checksum: 0,
            count: 0,
            previous_checksum: self.previous_checksum,
            position: self.tail,
            opening: self.opening,
            durable_delta,
            first_op: 0,
            view: 0,
            previous_view: 0,
        }
    }

    fn stage(&mut self, medium: &mut impl Medium, header: Header, body: &[u8]) -> Result<(), Error> {
        let (bytes, sum) = header.encode(self.salt);
        self.staged.extend_from_slice(&bytes);
        self.staged.extend_from_slice(body);
        // Padding is written too: every byte below the durable end belongs to a frame of the log.
        self.staged.resize(self.staged.len() - HEADER - body.len() + header.length() as usize, 0);
        if !medium.gathers() {
            // Write before updating the index, so that the memory can store the frame in the meantime.
            self.write_out(medium, header.position)?;
            self.accept(&header, sum);
            return Ok(());
        }
        self.accept(&header, sum);
        // The staged bytes must be contiguous on the medium, so they cannot continue beyond the end
        // of the buffer.
        let at_end = self.geometry.bytes_to_end(self.tail) == self.geometry.log_bytes;
        if at_end || self.staged.len() >= STAGED_MAX_BYTES { self.write_staged_at_tail(medium) } else { Ok(()) }
    }

    /// Writes the staged bytes at a position. Until the next flush, they may or may not survive a crash.
    fn write_out(&mut self, medium: &mut impl Medium, position: u64) -> Result<(), Error> {
        write_over(medium, self.geometry.offset(position), &self.staged).map_err(Error::io("writing the log"))?;
        self.staged.clear();
        Ok(())
    }

    /// Writes the staged frames, which are the last ones before the tail.
    fn write_staged_at_tail(&mut self, medium: &mut impl Medium) -> Result<(), Error> {
        match self.staged.len() as u64 {
            0 => Ok(()),
            staged_bytes => self.write_out(medium, self.tail - staged_bytes),
        }
    }

    /// Whether there are frames that are not durable.
    pub(crate) fn is_dirty(&self) -> bool {
        self.tail != self.durable_position
    }

    /// Writes all frames and makes them durable.
    pub(crate) fn flush(&mut self, medium: &mut impl Medium) -> Result<(), Error> {
        self.write_staged_at_tail(medium)?;
        if self.is_dirty() {
            medium.flush().map_err(Error::io("flushing the log"))?;
        }
        self.durable_position = self.tail;
        Ok(())
    }

    /// Advances the head as far as possible without losing any op after this one, and returns whether it moved. The
    /// space before the new head becomes free once that head is durable.
    pub(crate) fn release(&mut self, op: u64) -> bool {
        let Some((index, head)) = self.head_after(op) else { return false };
        self.entries.drain(..=index);
        self.head = head;
        if self.floor.1 < head.op {
            self.floor = (head.view, head.op);
        }
        while self.live.front().is_some_and(|span| span.last_op <= self.head.op) {
            self.live.pop_front();
        }
        if let Some(span) = self.live.front_mut() {
            span.first_op = span.first_op.max(self.head.op + 1);
        }
        true
    }

    /// The last position where the log can start and still contain all ops after this one, and the index of the entry
    /// before it.
    fn head_after(&self, op: u64) -> Option<(usize, Head)> {
        let done = self.entries.iter().take_while(|entry| entry.last_op <= op);
        let (index, entry) = done.enumerate().filter(|(_, entry)| entry.is_boundary).last()?;
        let next = self.entries.get(index + 1);
        let (position, previous) =
            next.map_or((self.tail, self.previous_checksum), |next| (next.position, next.previous_checksum));
        Some((
            index,
            Head { position, op: entry.last_viewstamp.1, view: entry.last_viewstamp.0, previous_checksum: previous },
        ))
    }

    /// Where reading can begin if a snapshot contains all ops up to this one.
    pub(crate) fn start_after(&self, op: u64) -> Head {
        self.head_after(op).map_or(self.head, |(_, head)| head)
    }

    /// Removes all frames from a position onwards, keeping the ops up to `keep`. The next frame is appended at the
    /// tail, but is chained to the last frame before the position. Returns the bridge to that next frame.
    pub(crate) fn bridge_to_tail(&mut self, position: u64, keep: u64) -> Bridge {
        while self.entries.back().is_some_and(|entry| entry.position >= position) {
            self.entries.pop_back();
        }
        let (from, previous, last) = match self.entries.back() {
            Some(entry) => (entry.end, entry.last_checksum, entry.last_viewstamp),
            None => (self.head.position, self.head.previous_checksum, (self.head.view, self.head.op)),
        };
        self.drop_ops_after(keep);
        if last.1 > keep {
            self.last = last
        }
        self.previous_checksum = previous;
        Bridge { from, to: self.tail, previous_checksum: previous }
    }

    /// Drops the whole log, which then resumes at the tail with the op after this one.
    pub(crate) fn drop_all(&mut self, view: u64, op: u64) {
        self.entries.clear();
        self.live.clear();
        self.head = Head { position: self.tail, op, view, previous_checksum: self.previous_checksum };
        self.last = (view, op);
        self.floor = (view, op);
    }

    /// The first durable entry that starts at or after a position.
    pub(crate) fn stretch_at(&self, position: u64) -> Option<Stretch> {
        let index = self.entries.partition_point(|entry| entry.position < position);
        let entry = self.entries.get(index).filter(|entry| entry.end <= self.durable_position)?;
        Some(Stretch {
            position: entry.position,
            end: entry.end,
            previous_checksum: entry.previous_checksum,
            last_checksum: entry.last_checksum,
        })
    }

    /// The frames that were skipped when the store was opened, unless they have been released.
    pub(crate) fn skipped_stretch(&self) -> Option<Stretch> {
        self.stretch_at(0).filter(|stretch| stretch.position < self.skipped_end)
    }

    /// Whether the entry that began at this position is still part of the log.
    pub(crate) fn has_stretch_at(&self, position: u64) -> bool {
        self.entries.binary_search_by_key(&position, |entry| entry.position).is_ok()
    }

    /// The last op that is neither contained nor dropped by any frame from this position onwards.
    pub(crate) fn last_op_unaffected_from(&self, position: u64) -> u64 {
        let index = self.entries.partition_point(|entry| entry.position < position);
        let before = index.checked_sub(1).and_then(|index| self.entries.get(index));
        let before = before.map_or(self.head.op, |before| before.last_viewstamp.1);
        self.entries.range(index..).map(|entry| entry.lowest_op).fold(before, u64::min)
    }

    /// Frees the space before the head, now that the control record with that head is durable.
    pub(crate) fn free_space_before_head(&mut self) {
        self.durable_head = self.head.position;
    }
}
