//! What a store needs from a medium. A new back end implements [`Medium`].
//!
//! The format is correct on any medium that honours this contract:
//!
//! - `read` returns what the same process wrote, even before a flush.
//! - After a crash, each aligned 8-byte word written since the last successful `flush` holds either its old value or a
//!   value written since. The words are independent of each other.
//! - After a successful `flush`, everything written before it survives, to the extent of the medium's [`Guarantee`].
//! - After a failed `flush`, everything written since the last successful one is in doubt.
//! - Any range can become unreadable. Its contents are lost, like those of a range with a wrong
//!   checksum.

use std::io;

use rustix::io::Errno;

use crate::core::layout::PAGE;

/// What a medium guarantees for flushed data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// Flushed data survives power loss.
    Durable,
    /// Flushed data survives process exit, but not a reboot.
    Volatile,
}

/// A range of bytes that outlives the process: the main file of a store, or one snapshot area.
pub trait Medium {
    /// Size in bytes.
    fn size(&self) -> u64;
    /// Changes the size. New bytes are zero. Durable after the next flush.
    fn resize(&mut self, size: u64) -> io::Result<()>;
    /// Reads exactly these bytes, or fails if they are not all within the medium. The errors `EIO`,
    /// `ENODATA` and `EILSEQ` mean that only this range is unreadable.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Writes bytes within the medium's size. Until the next flush, they may or may not survive a crash.
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all earlier writes durable. After a failed flush, the caller must repeat the writes
    /// since the last successful flush before it flushes again.
    fn flush(&mut self) -> io::Result<()>;
    /// Whether writes are expensive enough that the log should coalesce frames into one write.
    fn gathers(&self) -> bool;
    /// Size of the unit that can be damaged or unreadable as a whole, in bytes: a multiple of 4096.
    fn page_bytes(&self) -> u64 {
        PAGE
    }
    /// What a flush guarantees.
    fn guarantee(&self) -> Guarantee;
    /// The machine's current boot id, or all zeros if unknown. Volatile contents from an earlier boot are not used.
    fn boot_id(&self) -> [u8; 16] {
        crate::shell::platform::boot_id()
    }
    /// Monotonic time in ns, for statistics.
    fn clock_ns(&self) -> u64 {
        crate::shell::host::clock_ns()
    }
    /// Name of the back end, such as "file".
    fn name(&self) -> &'static str;
}

/// Whether an access failed only because this range is unreadable.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    let errors = [Errno::IO, Errno::NODATA, Errno::ILSEQ];
    errors.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Reads a range. Returns false if it is unreadable.
pub(crate) fn try_read_range(medium: &impl Medium, offset: u64, into: &mut [u8]) -> io::Result<bool> {
    match medium.read(offset, into) {
        Err(error) if is_unreadable(&error) => Ok(false),
        read => read.map(|()| true),
    }
}

/// Reads page by page, and fills unreadable pages with zeros, which no checksum accepts.
pub(crate) fn read_with_gaps(medium: &impl Medium, offset: u64, into: &mut [u8]) -> io::Result<()> {
    if try_read_range(medium, offset, into)? {
        return Ok(());
    }
    let first = ((PAGE - offset % PAGE) as usize).min(into.len());
    let (first, others) = into.split_at_mut(first);
    let mut next = offset;
    for page in std::iter::once(first).chain(others.chunks_mut(PAGE as usize)) {
        if !try_read_range(medium, next, page)? {
            page.fill(0);
        }
        next += page.len() as u64;
    }
    Ok(())
}

/// Writes bytes, even over unreadable pages. A partial page write makes the system read the rest of the page first,
/// which fails if the page is unreadable, so such a page is written in full.
#[inline]
pub(crate) fn write_over(medium: &mut impl Medium, offset: u64, bytes: &[u8]) -> io::Result<()> {
    match medium.write(offset, bytes) {
        Err(error) if is_unreadable(&error) => write_pages(medium, offset, bytes),
        written => written,
    }
}

#[cold]
fn write_pages(medium: &mut impl Medium, offset: u64, bytes: &[u8]) -> io::Result<()> {
    tracing::warn!(offset, "overwriting an unreadable page; check the disk, because it may be failing");
    let start = offset - offset % medium.page_bytes();
    let end = (offset + bytes.len() as u64).next_multiple_of(medium.page_bytes());
    if medium.size() < end {
        medium.resize(end)?;
    }
    let mut pages = vec![0; (end - start) as usize];
    read_with_gaps(medium, start, &mut pages)?;
    let at = (offset - start) as usize;
    pages[at..at + bytes.len()].copy_from_slice(bytes);
    medium.write(start, &pages)
}

/// The three media of one store.
#[derive(Debug)]
pub struct Media<M> {
    /// The main file: superblock, flush proofs, control records and log buffer.
    pub store: M,
    /// The snapshot areas a and b.
    pub areas: [M; 2],
}
