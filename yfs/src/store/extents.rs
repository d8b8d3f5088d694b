//! Extents on a member's disk. They hold large files' data, each in a file that is written once.
//!
//! ```text
//! blocks of 16 KiB | CRC-32C of each block, 4 bytes each | label
//! label: mount, 8 bytes | number, 8 bytes | CRC-32C of both, 4 bytes
//! ```
//!
//! An extent is durable before the member confirms it. A block with a wrong checksum counts as missing, and is read
//! from another member, as is a file that has another extent's intact label.
//!
//! Versions before 0.1.3 do not write a label, and ignore it because it is shorter than a block. A file without an
//! intact label is accepted, so that one flipped bit costs at most one block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::model::change::{CopyId, ExtentId, MountId};
use crate::model::limits::{BLOCK_BYTES, DISK_RESERVE_BYTES, EXTENT_MAX_BLOCKS};

/// Name of the extent directory within a member's data directory.
pub(crate) const DIRECTORY: &str = "extents";

const CHECKSUM_BYTES: usize = 4;
const LABEL_BYTES: usize = 16 + CHECKSUM_BYTES;
/// The file that holds the directory's id.
const ID_FILE: &str = "id";
/// How much of that file is read, in bytes. An id has at most 39 digits.
const ID_MAX_BYTES: u64 = 64;
/// File extension for extents that are still being written.
const UNFINISHED_EXTENSION: &str = "new";

/// No extents are stored if there are fewer than this many bytes free. Mounts stop writing long before that, unless
/// only a minority of the members is full.
const FREE_MIN_BYTES: u64 = DISK_RESERVE_BYTES / 2;

/// An extent's readable blocks, keyed by index.
pub(crate) type Blocks = BTreeMap<u32, Bytes>;

/// An extent directory.
#[derive(Debug)]
pub(crate) struct ExtentDir {
    dir: PathBuf,
    id: CopyId,
    present: Mutex<BTreeSet<ExtentId>>,
    /// Number of extents that were found to be damaged or missing.
    loss_count: AtomicU64,
}

impl ExtentDir {
    /// Opens or creates the directory.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        daemon::files::create_dir(dir, 0o700)?;
        let mut bytes = Vec::new();
        let stored =
            match File::open(dir.join(ID_FILE)).and_then(|file| file.take(ID_MAX_BYTES).read_to_end(&mut bytes)) {
                Ok(_) => String::from_utf8_lossy(&bytes).trim().parse().ok(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => return Err(error),
            };
        // A damaged id is replaced, after which the member registers the directory again.
        let id: CopyId = stored.unwrap_or_else(rand::random);
        if stored.is_none() {
            write_durably(dir, ID_FILE, &[id.to_string().as_bytes()])?;
        }
        let mut present = BTreeSet::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            if name.ends_with(UNFINISHED_EXTENSION) {
                fs::remove_file(dir.join(&*name))?;
            }
            present.extend(parse(&name));
        }
        Ok(ExtentDir { dir: dir.to_owned(), id, present: Mutex::new(present), loss_count: AtomicU64::new(0) })
    }

    pub(crate) fn id(&self) -> CopyId {
        self.id
    }

    /// The extents in this directory, in order.
    pub(crate) fn present(&self) -> Vec<ExtentId> {
        self.present.lock().iter().copied().collect()
    }

    pub(crate) fn has(&self, extent: ExtentId) -> bool {
        self.present.lock().contains(&extent)
    }

    /// Free space in bytes.
    pub(crate) fn free_bytes(&self) -> u64 {
        rustix::fs::statvfs(&self.dir).map_or(0, |found| found.f_bavail * found.f_frsize)
    }

    /// Fails if storing more extents would use up the space that the member needs for its snapshots.
    pub(crate) fn check_room(&self) -> io::Result<()> {
        let problem = || {
            format!(
                "less than {} MiB is free in {}; free up space on that disk",
                FREE_MIN_BYTES >> 20,
                self.dir.display()
            )
        };
        if self.free_bytes() < FREE_MIN_BYTES {
            Err(io::Error::new(io::ErrorKind::StorageFull, problem()))
        } else {
            Ok(())
        }
    }

    /// Stores an extent durably, replacing any file with the same name but different contents.
    pub(crate) fn put(&self, extent: ExtentId, data: &[u8]) -> io::Result<()> {
        if !self.has(extent) || !read(&self.dir, extent, 0, u32::MAX).is_ok_and(|stored| stored == data) {
            self.write(extent, data, |_| true)?;
        }
        Ok(())
    }

    /// Stores an extent's remaining blocks. Each missing one gets a wrong checksum, so that it stays unreadable.
    pub(crate) fn put_blocks(&self, extent: ExtentId, blocks: &Blocks) -> io::Result<()> {
        let Some((last, _)) = blocks.last_key_value() else { return Ok(()) };
        let all = (0..=*last).map(|number| blocks.get(&number).map_or(&[0; BLOCK_BYTES][..], |block| &block[..]));
        self.write(extent, &all.collect::<Vec<_>>().concat(), |number| blocks.contains_key(&number))
    }

    fn write(&self, extent: ExtentId, data: &[u8], is_valid: impl Fn(u32) -> bool) -> io::Result<()> {
        self.check_room()?;
        let checksum = |(number, block)| if is_valid(number) { crc32c::crc32c(block) } else { !crc32c::crc32c(block) };
        let checksums: Vec<u8> = (0..).zip(data.chunks(BLOCK_BYTES)).map(checksum).flat_map(u32::to_le_bytes).collect();
        write_durably(&self.dir, &name(extent), &[data, &checksums, &trailer(extent)])?;
        self.present.lock().insert(extent);
        Ok(())
    }

    /// Reads blocks from an extent, stopping at its end. Returns `None` if it is missing or damaged.
    pub(crate) fn get(&self, extent: ExtentId, first: u32, count: u32) -> Option<Bytes> {
        let was_present = self.has(extent);
        let error = match read(&self.dir, extent, first, count) {
            Ok(data) => return Some(data),
            Err(error) => error,
        };
        // Keep the file until a copy replaces it, because its other blocks may be needed.
        if was_present && self.present.lock().remove(&extent) {
            tracing::error!(
                %extent,
                %error,
                "cannot read file data from this member's disk; fetching a new copy from another member"
            );
            self.loss_count.fetch_add(1, Ordering::Relaxed);
        }
        None
    }

    /// Reads a whole extent, and returns whether it is present and intact.
    pub(crate) fn verify(&self, extent: ExtentId) -> bool {
        self.get(extent, 0, u32::MAX).is_some()
    }

    pub(crate) fn loss_count(&self) -> u64 {
        self.loss_count.load(Ordering::Relaxed)
    }

    pub(crate) fn remove(&self, extent: ExtentId) -> io::Result<()> {
        self.present.lock().remove(&extent);
        fs::remove_file(self.dir.join(name(extent)))
    }
}

/// Reads and verifies blocks from an extent in a directory, stopping at its end.
pub(crate) fn read(dir: &Path, extent: ExtentId, first: u32, count: u32) -> io::Result<Bytes> {
    let file = File::open(dir.join(name(extent)))?;
    let first = first as usize;
    let size = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    let blocks = size / (BLOCK_BYTES + CHECKSUM_BYTES);
    if blocks > EXTENT_MAX_BLOCKS as usize {
        return Err(io::Error::other("the extent file is too large"));
    }
    if size % (BLOCK_BYTES + CHECKSUM_BYTES) == LABEL_BYTES {
        let mut found = [0; LABEL_BYTES];
        file.read_exact_at(&mut found, (size - LABEL_BYTES) as u64)?;
        let (id, checksum) = found.split_at(LABEL_BYTES - CHECKSUM_BYTES);
        if crc32c::crc32c(id).to_le_bytes() == checksum && trailer(extent) != found {
            return Err(io::Error::other("the extent file contains another extent's data"));
        }
    }
    let count = (count as usize).min(blocks.saturating_sub(first));
    let mut data = vec![0; count * BLOCK_BYTES];
    let mut checksums = vec![0; count * CHECKSUM_BYTES];
    file.read_exact_at(&mut data, (first * BLOCK_BYTES) as u64)?;
    file.read_exact_at(&mut checksums, (blocks * BLOCK_BYTES + first * CHECKSUM_BYTES) as u64)?;
    let is_whole = |(block, checksum): (&[u8], &[u8])| crc32c::crc32c(block).to_le_bytes() == checksum;
    if blocks > 0 && data.chunks(BLOCK_BYTES).zip(checksums.chunks(CHECKSUM_BYTES)).all(is_whole) {
        return Ok(data.into());
    }
    Err(io::Error::other("the extent file is damaged"))
}

/// Reads all intact blocks of an extent in a directory.
pub(crate) fn read_blocks(dir: &Path, extent: ExtentId) -> Blocks {
    let block = |number| Some((number, read(dir, extent, number, 1).ok().filter(|block| !block.is_empty())?));
    match read(dir, extent, 0, u32::MAX) {
        Ok(data) => split(&data),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Blocks::new(),
        Err(_) => (0..EXTENT_MAX_BLOCKS).filter_map(block).collect(),
    }
}

/// Splits a whole extent into blocks.
pub(crate) fn split(data: &Bytes) -> Blocks {
    let (blocks, _) = data.as_chunks::<BLOCK_BYTES>();
    (0..).zip(blocks.iter().map(|block| data.slice_ref(block))).collect()
}

/// The trailer of an extent's file, which identifies the extent.
fn trailer(extent: ExtentId) -> Vec<u8> {
    let id = [extent.mount.0, extent.number].map(u64::to_le_bytes).concat();
    [&id[..], &crc32c::crc32c(&id).to_le_bytes()].concat()
}

/// An extent's file name.
pub(crate) fn name(extent: ExtentId) -> String {
    extent.to_string()
}

fn parse(name: &str) -> Option<ExtentId> {
    let (mount, number) = name.split_once('-')?;
    Some(ExtentId { mount: MountId(mount.parse().ok()?), number: number.parse().ok()? })
}

/// Writes a file atomically, so that after a crash it exists either completely or not at all.
fn write_durably(dir: &Path, name: &str, parts: &[&[u8]]) -> io::Result<()> {
    // Two requests may write the same extent at the same time.
    let unfinished = dir.join(format!("{name}.{}.{UNFINISHED_EXTENSION}", rand::random::<u64>()));
    let write = || {
        let mut file = File::create(&unfinished)?;
        parts.iter().try_for_each(|part| file.write_all(part))?;
        file.sync_data()?;
        fs::rename(&unfinished, dir.join(name))
    };
    write().inspect_err(|_| fs::remove_file(&unfinished).unwrap_or_default())?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: ExtentId = ExtentId { mount: MountId(3), number: 7 };

    #[test]
    fn an_extent_is_readable_in_parts_after_a_restart_and_a_damaged_one_counts_as_missing() {
        let dir = tempfile::tempdir().expect("a directory");
        let data: Vec<u8> = (0..4 * BLOCK_BYTES).map(|byte| (byte / 100) as u8).collect();
        let extents = ExtentDir::open(dir.path()).expect("created");
        extents.put(EXTENT, &data).expect("stored");
        let again = ExtentDir::open(dir.path()).expect("opened");
        assert_eq!((again.id(), again.present()), (extents.id(), vec![EXTENT]));
        assert_eq!(again.get(EXTENT, 1, 2).as_deref(), Some(&data[BLOCK_BYTES..3 * BLOCK_BYTES]));
        assert_eq!(again.get(EXTENT, 3, 2).as_deref(), Some(&data[3 * BLOCK_BYTES..]));
        let file = File::options().write(true).open(dir.path().join(name(EXTENT))).expect("opened");
        file.write_all_at(b"x", 5).expect("damaged");
        assert!(again.get(EXTENT, 1, 1).is_some());
        assert_eq!(again.get(EXTENT, 0, 1), None);
        assert!(!again.has(EXTENT), "it is copied again");
    }

    #[test]
    fn a_file_holding_another_extents_data_counts_as_missing_until_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let extents = ExtentDir::open(dir.path()).expect("created");
        extents.put(EXTENT, &[1; BLOCK_BYTES]).expect("stored");
        for other in [ExtentId { number: 8, ..EXTENT }, ExtentId { mount: MountId(4), ..EXTENT }] {
            extents.put(other, &[2; BLOCK_BYTES]).expect("stored");
            fs::copy(dir.path().join(name(EXTENT)), dir.path().join(name(other))).expect("copied");
            assert!(!extents.verify(other) && !extents.has(other));
            extents.put(other, &[2; BLOCK_BYTES]).expect("replaced");
            assert_eq!(extents.get(other, 0, 1).as_deref(), Some(&[2; BLOCK_BYTES][..]));
        }
    }

    #[test]
    fn a_file_that_is_too_large_for_an_extent_is_not_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let extents = ExtentDir::open(dir.path()).expect("created");
        extents.put(EXTENT, &vec![1; EXTENT_MAX_BLOCKS as usize * BLOCK_BYTES]).expect("stored");
        assert!(extents.verify(EXTENT));
        for name in [ID_FILE, &name(EXTENT)] {
            File::create(dir.path().join(name)).and_then(|file| file.set_len(1 << 40)).expect("a sparse file");
        }
        assert!(!ExtentDir::open(dir.path()).expect("opened").verify(EXTENT));
        assert!(read_blocks(dir.path(), EXTENT).is_empty());
    }

    #[test]
    fn the_label_is_appended_to_the_old_format_and_is_optional() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = [1; BLOCK_BYTES];
        ExtentDir::open(dir.path()).and_then(|extents| extents.put(EXTENT, &data)).expect("stored");
        let path = dir.path().join(name(EXTENT));
        let older = [&data[..], &crc32c::crc32c(&data).to_le_bytes()].concat();
        assert!(fs::read(&path).expect("read") == [older.clone(), trailer(EXTENT)].concat());
        fs::write(&path, older).expect("written");
        assert!(read(dir.path(), EXTENT, 0, 1).expect("read") == data[..]);
    }
}
