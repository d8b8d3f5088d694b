//! The file as redb sees it. A read fails unless the page is the one that was written.
//!
//! redb reaches every page through its parent, so by the time it reads a page, this process has either written that
//! page, or verified the parent and recorded its children's checksums.

use std::fs::File;
use std::io;
use std::ops::{Bound, Range};
use std::sync::Arc;

use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use super::format::{self, HEADER_BYTES, Link, Node, PAGE_BYTES, Widths};
use super::walk::{self, Found, damage_error, stop_at_damage};

/// Set in a recorded checksum that came from the page's parent. The others are CRCs of whole pages.
const FROM_PARENT: u32 = 1;

/// A database file, and the expected checksums of its pages.
#[derive(Debug)]
pub(crate) struct VerifiedFile {
    file: File,
    /// Held while the header is being written or read.
    header: Mutex<()>,
    /// Short checksums, indexed by offset / [`PAGE_BYTES`]. They take up 1 MiB per GiB of the file.
    checksums: Mutex<Vec<u32>>,
}

#[derive(Debug)]
struct Backend {
    verified: Arc<VerifiedFile>,
    plain: FileBackend,
}

impl VerifiedFile {
    /// Wraps an empty file.
    pub(crate) fn new(file: File) -> Arc<Self> {
        Arc::new(VerifiedFile { file, header: Mutex::default(), checksums: Mutex::default() })
    }

    /// Verifies the header and redb's own tables, which are small. The rows are verified as they are read.
    pub(crate) fn open(file: File) -> io::Result<Arc<Self>> {
        let header = walk::header(&file)?;
        let this = VerifiedFile::new(file);
        let slot = format::last_commit_slot(&header);
        if !format::has_known_layout(&header) || !format::is_intact_slot(&slot) {
            return Err(damage_error(0));
        }
        let mut note = |found: Found<'_>| {
            if let Found::Page(offset, page) = found {
                this.record_checksum(offset, crc(page));
            }
            stop_at_damage(found)
        };
        let [own, internal] = format::table_list_roots(&slot);
        for (root, widths) in walk::tables(&this.file, internal, &mut note)? {
            walk::walk(&this.file, root, widths, None, &mut note)?;
        }
        for (root, _) in walk::tables(&this.file, own, &mut note)? {
            this.record_child_checksum(root);
        }
        Ok(this)
    }

    pub(crate) fn backend(self: &Arc<Self>) -> io::Result<impl StorageBackend> {
        Ok(Backend { verified: Arc::clone(self), plain: FileBackend::new(self.file.try_clone()?) })
    }

    /// Reads the pages for these keys from the file, even if redb has them cached. The caller must hold a read
    /// transaction, so that redb does not reuse them in the meantime.
    pub(crate) fn verify(&self, keys: Range<&[u8]>) -> io::Result<()> {
        let header = {
            let _header = self.header.lock();
            walk::header(&self.file)?
        };
        walk::walk_last_commit(&self.file, &header, Some(&keys), &mut stop_at_damage)
    }

    fn record_checksum(&self, offset: u64, checksum: u32) {
        let mut checksums = self.checksums.lock();
        let index = offset as usize / PAGE_BYTES;
        if checksums.len() <= index {
            checksums.resize(index + 1, 0);
        }
        checksums[index] = checksum;
    }

    fn record_child_checksum(&self, child: Link) {
        self.record_checksum(child.offset, child.checksum as u32 | FROM_PARENT);
    }

    fn is_intact(&self, offset: u64, page: &[u8]) -> bool {
        let Some(noted) = self.checksums.lock().get(offset as usize / PAGE_BYTES).copied() else { return false };
        if noted & FROM_PARENT == 0 {
            return noted == crc(page);
        }
        let is_whole = format::checksum(page, Widths::default()).is_some_and(|it| it as u32 | FROM_PARENT == noted);
        if is_whole && let Some(Node::Branch { children, .. }) = format::node(page, Widths::default()) {
            for child in children {
                self.record_child_checksum(child);
            }
        }
        is_whole
    }
}

fn crc(page: &[u8]) -> u32 {
    crc32c::crc32c(page) & !FROM_PARENT
}

impl StorageBackend for Backend {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.plain.read(offset, out)?;
        if offset < HEADER_BYTES as u64 || self.verified.is_intact(offset, out) {
            Ok(())
        } else {
            Err(damage_error(offset).into())
        }
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let _header = (offset < HEADER_BYTES as u64).then(|| self.verified.header.lock());
        self.verified.record_checksum(offset, crc(data));
        self.plain.write(offset, data)
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.plain.len()
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.plain.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.plain.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.plain.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.plain.try_lock_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.plain.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.plain.query_lock_range(start, end)
    }
}
