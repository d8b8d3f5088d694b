//! Reads frames from the log buffer: the next frame in a chain, the next intact frame after damage, and signs of an
//! incomplete tail.
//!
//! Every byte before the durable end was written as part of one of the log's frames, including padding, so an intact
//! frame there that records its own position belongs to the log. Only frames after the durable end can be left over
//! from a dropped tail.

use crate::Error;
use crate::core::control::{Bridge, Record};
use crate::core::frame::{Class, HEADER, Header};
use crate::core::layout::{Geometry, LINE, checksum, u32_at, u64_at};
use crate::medium::{Medium, read_with_gaps, try_read_range, write_over};

/// Number of bytes read at a time, small enough to fit in the CPU cache.
const WINDOW_BYTES: u64 = 256 << 10;

pub(crate) struct Scanner<'a, M> {
    window: Window<'a, M>,
    record: &'a Record,
    salt: u64,
    geometry: Geometry,
    /// Position of the head. The log ends at most one buffer length after it.
    start: u64,
}

/// A position in a chain of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) position: u64,
    /// Header checksum of the previous frame.
    pub(crate) previous_checksum: u32,
    /// Opening number of the previous frame.
    pub(crate) opening: u32,
}

/// Consecutive frames that were intact when they were written or read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stretch {
    pub(crate) position: u64,
    pub(crate) end: u64,
    /// Header checksum of the previous frame.
    pub(crate) previous_checksum: u32,
    /// Header checksum of the last frame.
    pub(crate) last_checksum: u32,
}

impl Stretch {
    /// The position of the first frame.
    pub(crate) fn start(&self) -> Link {
        Link { position: self.position, previous_checksum: self.previous_checksum, opening: 0 }
    }

    /// Whether a chain that has reached this position has passed exactly these frames.
    pub(crate) fn ends_at(&self, link: Link) -> bool {
        (link.position, link.previous_checksum) == (self.end, self.last_checksum)
    }
}

/// An intact frame: its header, the header's checksum and the body.
pub(crate) type IntactFrame<'b> = (Header, u32, &'b [u8]);

/// Signs of frames after the end of the chain: intact frame headers, and damaged or unreadable bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TailEvidence {
    /// Position up to which such headers or bytes were found, or the end of the chain if there are none.
    pub(crate) end: u64,
    /// Whether more than one frame was written after the chain, as shown by an intact header further on or an
    /// unreadable range.
    pub(crate) has_later_frames: bool,
    /// Highest durable end found in any header.
    pub(crate) durable_position: u64,
    /// Highest op found in any header.
    pub(crate) last_op: u64,
}

impl<'a, M: Medium> Scanner<'a, M> {
    /// `write_limit` limits how far the scanner reads ahead.
    pub(crate) fn new(medium: &'a M, salt: u64, geometry: Geometry, record: &'a Record, write_limit: u64) -> Self {
        let start = record.head.position;
        Scanner { window: Window::new(medium, geometry, write_limit), record, salt, geometry, start }
    }

    /// Position after which nothing was written: one buffer length after the head.
    pub(crate) fn end(&self) -> u64 {
        self.start + self.geometry.log_bytes
    }

    /// The header at a position, if it was written for that position and has a valid opening number
    /// there.
    fn header(&mut self, position: u64) -> Result<Option<(Header, u32)>, Error> {
        let salt = self.salt;
        let geometry = self.geometry;
        let bytes = self.window.bytes(position, HEADER as u64)?;
        if u64_at(bytes, 24) != position {
            return Ok(None);
        }
        let sum = u32_at(bytes, 0);
        let Some(header) = Header::decode(salt, geometry, bytes) else { return Ok(None) };
        let fits = header.length() <= geometry.bytes_to_end(position) && position + header.length() <= self.end();
        Ok((self.has_valid_opening(&header) && fits).then_some((header, sum)))
    }

    fn has_valid_opening(&self, header: &Header) -> bool {
        if header.position >= self.record.opening_position {
            header.opening == self.record.opening
        } else {
            header.opening < self.record.opening
        }
    }

    /// The next frame of a chain, if it is intact.
    pub(crate) fn next(&mut self, link: Link) -> Result<Option<IntactFrame<'_>>, Error> {
        if link.position >= self.end() {
            return Ok(None);
        }
        let Some((header, sum)) = self.header(link.position)? else { return Ok(None) };
        let chained = header.previous_checksum == link.previous_checksum && header.opening >= link.opening;
        if !chained {
            return Ok(None);
        }
        self.with_body(header, sum)
    }

    /// Follows a chain to the first frame at or after a position. Returns `None` if an earlier frame is not intact.
    pub(crate) fn follow(&mut self, mut link: Link, until: u64) -> Result<Option<Link>, Error> {
        while link.position < until {
            let Some((header, sum, _)) = self.next(link)? else { return Ok(None) };
            link = Link { position: link.position + header.length(), previous_checksum: sum, opening: header.opening };
        }
        Ok(Some(link))
    }

    /// The first intact frame between two positions that has this opening number or a later one.
    pub(crate) fn next_intact_frame(&mut self, after: u64, before: u64, opening: u32) -> Result<Option<Link>, Error> {
        let mut position = after + LINE;
        while position < before.min(self.end()) {
            if let Some((header, sum)) = self.header(position)?
                && header.opening >= opening
                && self.with_body(header, sum)?.is_some()
            {
                return Ok(Some(Link { position, previous_checksum: header.previous_checksum, opening }));
            }
            position += LINE;
        }
        Ok(None)
    }

    fn with_body(&mut self, header: Header, sum: u32) -> Result<Option<IntactFrame<'_>>, Error> {
        if header.class != Class::Batch {
            return Ok(Some((header, sum, &[])));
        }
        let salt = self.salt;
        let body = &self.window.bytes(header.position, header.length())?[HEADER..HEADER + header.body_len as usize];
        let is_whole = checksum(salt, body) == header.body_checksum;
        Ok(is_whole.then_some((header, sum, body)))
    }

    /// Looks for signs of more frames between `tail`, where a chain ends, and the last position that could have been
    /// written. The reader uses them to distinguish the end of the log from an interrupted write or damage.
    pub(crate) fn find_tail_evidence(&mut self, tail: u64, write_limit: u64) -> Result<TailEvidence, Error> {
        let mut signs = TailEvidence { end: tail, ..TailEvidence::default() };
        let end = self.end().min(write_limit.max(tail + LINE));
        if tail >= end {
            // The log fills its whole buffer.
            return Ok(signs);
        }

        // The next frame would begin at the tail, so that line counts even without an intact header.
        if self.resembles_new_header(tail)? {
            signs.end = tail + LINE;
        }
        if !self.window.is_readable(tail)? {
            signs.end = tail + LINE;
            signs.has_later_frames = true;
        }

        let mut position = tail;
        while let Some(candidate) = self.next_header_candidate(position, end)? {
            if let Some((header, _)) = self.header(candidate)? {
                signs.end = signs.end.max(candidate + header.length());
                signs.has_later_frames |= candidate > tail;
                signs.durable_position = signs.durable_position.max(header.durable_position());
                signs.last_op = signs.last_op.max(header.last_op());
            }
            position = candidate + LINE;
        }
        Ok(signs)
    }

    /// Finds the first line from `position` to `end` that contains its own position, as each header does.
    fn next_header_candidate(&mut self, mut position: u64, end: u64) -> Result<Option<u64>, Error> {
        while position < end {
            for line in self.window.lines(position, end)?.as_chunks::<{ LINE as usize }>().0 {
                if u64_at(line, 24) == position {
                    return Ok(Some(position));
                }
                position += LINE;
            }
        }
        Ok(None)
    }

    /// Whether a line has the position and opening number that a new header here would have. The
    /// header may be incomplete.
    fn resembles_new_header(&mut self, position: u64) -> Result<bool, Error> {
        let opening = self.record.opening;
        let bytes = self.window.bytes(position, HEADER as u64)?;
        Ok(u64_at(bytes, 24) == position && u32_at(bytes, 32) == opening)
    }

    /// The bridge that begins at a position.
    pub(crate) fn bridge_at(&self, position: u64) -> Option<Bridge> {
        let leads_on = |bridge: &&Bridge| bridge.from == position && bridge.to > position && bridge.to <= self.end();
        self.record.bridges.iter().find(leads_on).copied()
    }
}

/// A buffered part of the log. No frame crosses the end of the log buffer, so each read is contiguous.
struct Window<'a, M> {
    medium: &'a M,
    geometry: Geometry,
    write_limit: u64,
    buffer: Vec<u8>,
    start: u64,
    len: u64,
}

impl<'a, M: Medium> Window<'a, M> {
    fn new(medium: &'a M, geometry: Geometry, write_limit: u64) -> Self {
        Window { medium, geometry, write_limit, buffer: Vec::new(), start: 0, len: 0 }
    }

    #[inline]
    fn bytes(&mut self, position: u64, len: u64) -> Result<&[u8], Error> {
        if position < self.start || position + len > self.start + self.len {
            self.fill(position, len)?;
        }
        let at = (position - self.start) as usize;
        Ok(&self.buffer[at..at + len as usize])
    }

    /// Whether the medium can read a line. The buffer contains zeros in place of an unreadable line.
    fn is_readable(&self, position: u64) -> Result<bool, Error> {
        let mut line = [0; LINE as usize];
        try_read_range(self.medium, self.geometry.offset(position), &mut line).map_err(Error::io("reading the log"))
    }

    /// Complete lines starting at a position: as many as are buffered, but at least one.
    fn lines(&mut self, position: u64, before: u64) -> Result<&[u8], Error> {
        self.bytes(position, LINE)?;
        let len = (self.start + self.len).min(before) - position;
        let at = (position - self.start) as usize;
        Ok(&self.buffer[at..at + (len / LINE * LINE) as usize])
    }

    #[cold]
    fn fill(&mut self, position: u64, len: u64) -> Result<(), Error> {
        let ahead = self.write_limit.saturating_sub(position).min(WINDOW_BYTES);
        let wanted = len.max(ahead).min(self.geometry.bytes_to_end(position));
        self.buffer.resize(self.buffer.len().max(wanted as usize), 0);
        let into = &mut self.buffer[..wanted as usize];
        read_with_gaps(self.medium, self.geometry.offset(position), into).map_err(Error::io("reading the log"))?;
        self.start = position;
        self.len = wanted;
        Ok(())
    }
}

/// Rewrites the bytes between two positions. After a failed flush, the kernel's copy can be newer than the disk but
/// marked clean, and only a new write makes the next flush pick it up. The bytes were readable a moment ago, but if one
/// is unreadable now, this fails rather than replacing it with zeros.
pub(crate) fn rewrite_range(medium: &mut impl Medium, geometry: Geometry, from: u64, to: u64) -> Result<(), Error> {
    let mut position = from;
    let mut buffer = Vec::new();
    while position < to {
        let len = (to - position).min(WINDOW_BYTES).min(geometry.bytes_to_end(position));
        buffer.resize(len as usize, 0);
        let offset = geometry.offset(position);
        medium.read(offset, &mut buffer).map_err(Error::io("reading the log"))?;
        write_over(medium, offset, &buffer).map_err(Error::io("writing the log"))?;
        position += len;
    }
    Ok(())
}
