//! Sends operation results to the kernel.
//!
//! Another mount can change anything at any time, so the kernel must not cache names. `kernel_cache.rs` explains how
//! long it may cache attributes, and `page_cache.rs` does the same for data.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use fuser::{
    FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, LockType, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
};
use rustix::io::Errno;

use super::handles::HandleId;
use super::kernel_cache::Attributes;
use super::listing::Listing;
use crate::model::change::SpaceUsed;
use crate::model::inode::{Ino, Inode};
use crate::model::limits::{BLOCK_BYTES, NAME_MAX_BYTES, SPACE_BYTES};
use crate::model::ranges::RangeLock;
use crate::model::service::Details;

/// Tells the kernel not to cache a reply.
const ZERO_TTL: Duration = Duration::ZERO;
/// Always the same, because inode numbers are never reused.
const GENERATION: Generation = Generation(0);
/// Number of positions that `.` and `..` take up at the start of a listing.
pub(super) const DOT_ENTRIES: u64 = 2;

/// Sends a result of type `T` as the reply to a kernel request.
pub(super) trait Reply<T>: Send + 'static {
    fn send(self, result: Result<T, Errno>);
}

/// An opened directory.
pub(super) struct OpenDirectory(pub(super) HandleId);

/// An opened file.
pub(super) struct OpenFile(pub(super) HandleId);

/// An extended attribute's value or the list of attribute names, and the size of the caller's buffer. A size of 0 means
/// that the caller only wants the length.
pub(super) struct AttributeData(pub(super) Vec<u8>, pub(super) u32);

/// A batch of directory entries. The reply contains as many as fit.
pub(super) struct Listed {
    pub(super) dir: INodeNo,
    pub(super) offset: u64,
    pub(super) listing: Listing,
}

/// Used and free space.
pub(super) struct Space {
    pub(super) used: SpaceUsed,
    /// Free space on the disks in bytes.
    pub(super) free_disk: u64,
    /// Free space for large files' data, in bytes.
    pub(super) free_data: u64,
    pub(super) details: Details,
}

/// Implements [`Reply`] for fuser's reply types. Each line says how to send a result, while errors are sent the same
/// way for all types.
macro_rules! reply {
    ($($reply:ident($result:ty): |$self:pat_param, $value:pat_param| $send:expr;)*) => {
        $(impl Reply<$result> for $reply {
            fn send(self, result: Result<$result, Errno>) {
                match result {
                    Ok($value) => {
                        let $self = self;
                        $send
                    }
                    Err(error) => self.error(errno(error)),
                }
            }
        })*
    };
}

reply! {
    ReplyEmpty(()): |reply, ()| reply.ok();
    ReplyData(Vec<u8>): |reply, data| reply.data(&data);
    ReplyWrite(u32): |reply, written| reply.written(written);
    ReplyEntry((Ino, Inode)): |reply, (ino, inode)| reply.entry(&ZERO_TTL, &attributes(ino, &inode), GENERATION);
    ReplyEntry(Attributes): |reply, lent| {
        reply.entry_with_ttls(&lent.valid_for, &ZERO_TTL, &lent_attributes(&lent), GENERATION);
    };
    ReplyAttr(Attributes): |reply, lent| reply.attr(&lent.valid_for, &lent_attributes(&lent));
    ReplyLseek(u64): |reply, offset| reply.offset(offset);
    ReplyAttr((Ino, Inode)): |reply, (ino, inode)| reply.attr(&ZERO_TTL, &attributes(ino, &inode));
    ReplyCreate((Ino, Inode, HandleId)): |reply, (ino, inode, HandleId(handle))| {
        reply.created(&ZERO_TTL, &attributes(ino, &inode), GENERATION, FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO);
    };
    ReplyOpen(OpenFile): |reply, OpenFile(handle)| reply.opened(FileHandle(handle.0), FopenFlags::FOPEN_DIRECT_IO);
    ReplyOpen(OpenDirectory): |reply, OpenDirectory(handle)| reply.opened(FileHandle(handle.0), FopenFlags::empty());
    ReplyLock(Option<RangeLock>): |reply, conflict| match conflict {
        Some(lock) => {
            let kind = if lock.is_write { LockType::Write } else { LockType::Read };
            reply.locked(lock.start, lock.end, kind, lock.pid);
        }
        None => reply.locked(0, 0, LockType::Unlock, 0),
    };
    ReplyXattr(AttributeData): |reply, AttributeData(data, room)| match u32::try_from(data.len()).unwrap_or(u32::MAX) {
        length if room == 0 => reply.size(length),
        length if length > room => reply.error(fuser::Errno::ERANGE),
        _ => reply.data(&data),
    };
    ReplyDirectory(Listed): |reply, listed| add_entries(reply, listed);
    ReplyStatfs(Space): |reply, space| add_space(reply, space);
}

fn add_space(reply: ReplyStatfs, Space { used, free_disk, free_data, details }: Space) {
    /// An inode and its entry take up about half a KiB.
    const INODE_BYTES: u64 = 512;
    let block = BLOCK_BYTES as u64;
    let totals = details.totals;
    let unused = totals.extent_bytes.saturating_sub(totals.used_bytes);
    let all = (used.disk_bytes + unused).saturating_add(free_data) / block;
    let free = free_data / block;
    let (inodes, free_inodes) = match details.id {
        Some(_) => (totals.inodes + free_disk / INODE_BYTES, free_disk / INODE_BYTES),
        None => (SPACE_BYTES / INODE_BYTES, SPACE_BYTES.saturating_sub(used.memory_bytes) / INODE_BYTES),
    };
    reply.statfs(all, free, free, inodes, free_inodes, BLOCK_BYTES as u32, NAME_MAX_BYTES as u32, BLOCK_BYTES as u32);
}

fn add_entries(mut reply: ReplyDirectory, listed: Listed) {
    let Listed { dir, offset, listing } = listed;
    let dots = [(1, ".", dir), (2, "..", INodeNo(listing.parent.0))];
    let mut is_full = false;
    for (place, name, number) in dots.into_iter().filter(|(place, ..)| *place > offset) {
        is_full = is_full || reply.add(number, place, FileType::Directory, name);
    }
    for (name, entry) in listing.entries {
        let kind = file_type(rustix::fs::FileType::from_raw_mode(entry.kind));
        is_full =
            is_full || reply.add(INodeNo(entry.ino.0), entry.position + DOT_ENTRIES, kind, OsStr::from_bytes(&name));
    }
    reply.ok();
}

fn errno(errno: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(errno.raw_os_error())
}

fn lent_attributes(lent: &Attributes) -> FileAttr {
    FileAttr { blocks: lent.filled_bytes.div_ceil(512), ..attributes(lent.ino, &lent.inode) }
}

/// Attributes that the kernel does not cache. Their block count includes holes.
fn attributes(ino: Ino, inode: &Inode) -> FileAttr {
    FileAttr {
        ino: INodeNo(ino.0),
        size: if inode.is_directory() { 4096 } else { inode.size },
        blocks: inode.size.div_ceil(512),
        atime: inode.accessed_at.into(),
        mtime: inode.modified_at.into(),
        ctime: inode.changed_at.into(),
        crtime: inode.changed_at.into(),
        kind: file_type(inode.kind()),
        perm: (inode.mode & 0o7777) as u16,
        nlink: inode.links,
        uid: inode.uid,
        gid: inode.gid,
        rdev: inode.device,
        blksize: BLOCK_BYTES as u32,
        flags: 0,
    }
}

fn file_type(kind: rustix::fs::FileType) -> FileType {
    match kind {
        rustix::fs::FileType::Directory => FileType::Directory,
        rustix::fs::FileType::Symlink => FileType::Symlink,
        rustix::fs::FileType::Fifo => FileType::NamedPipe,
        rustix::fs::FileType::Socket => FileType::Socket,
        rustix::fs::FileType::CharacterDevice => FileType::CharDevice,
        rustix::fs::FileType::BlockDevice => FileType::BlockDevice,
        _ => FileType::RegularFile,
    }
}
