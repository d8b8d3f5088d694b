//! Changes of the file system, and the commands that carry them to the store.
//!
//! The enums are stored in logs, so variants are only added at the end.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::inode::{Entry, Extra, Ino, Inode, Name, Time};
use super::ranges::Ranges;

/// Number of a mount in the store. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct MountId(pub(crate) u64);

/// Fencing token of a lock.
pub(crate) type Token = u64;

/// Name of an extent. An extent has whole data blocks of a file. The store's members keep it as a
/// file on their disks, or it is an object in a bucket. Names are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ExtentId {
    /// The mount that has written it.
    pub(crate) mount: MountId,
    /// Number among the extents of that mount. The first one is random, and later ones are greater.
    pub(crate) number: u64,
}

impl fmt::Display for ExtentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.mount.0, self.number)
    }
}

/// Id of a member's directory for extents. A new directory gets a new id.
pub(crate) type CopyId = u128;

/// One change. It contains new values, not differences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Creates an inode.
    Create(Ino, Inode),
    /// Replaces an inode.
    Update(Ino, Inode),
    /// Sets or removes an entry of a directory.
    Entry(Ino, Name, Option<Entry>),
    /// Sets or removes an extended attribute.
    Attribute(Ino, Name, Option<Bytes>),
    /// Replaces the locks on ranges.
    Ranges(Ino, Ranges),
    /// Overwrites a part of a data block. The block may be in an extent only after [`Command::UsePatches`].
    Write {
        ino: Ino,
        block: u32,
        /// Offset of the bytes in the block.
        offset: u32,
        bytes: Bytes,
    },
    /// Replaces a data block.
    Block {
        ino: Ino,
        block: u32,
        /// The bytes. If there are fewer than a block has, the rest of the block is zeros.
        bytes: Bytes,
    },
    /// Replaces data blocks by those of an extent.
    Refer {
        ino: Ino,
        /// Number of the first block.
        first: u32,
        /// Number of blocks.
        count: u32,
        extent: ExtentId,
        /// The directories that have the extent. They must belong to a majority of the members, unless the
        /// extent is in the bucket.
        copies: Vec<CopyId>,
    },
    /// Replaces data by zeros. A block in an extent is removed even if it is cleared only partly, so a
    /// [`Change::Block`] with the rest must follow. A patched block keeps its rest.
    Clear {
        ino: Ino,
        /// First byte.
        from: u64,
        /// Byte after the last one.
        to: u64,
    },
    /// The mount has the inode open, so it must exist until [`Change::Close`], even without a name.
    Open(Ino),
    /// The mount has closed the inode.
    Close(Ino),
}

/// The changes of one operation, or of a part of a large write. The store makes all of them or
/// none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The inodes whose locks cover the changes, with the fencing tokens of these locks.
    pub(crate) locks: Vec<(Ino, Token)>,
    /// The changes, in order.
    pub(crate) changes: Vec<Change>,
}

impl Record {
    /// Upper bound of the encoded size in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        /// Upper bound for the numbers of a change.
        const CHANGE_BYTES: usize = 160;
        /// Upper bound for a lock on a range.
        const RANGE_BYTES: usize = 48;
        let text = |change: &Change| match change {
            Change::Create(_, inode) | Change::Update(_, inode) => match &inode.extra {
                Extra::Link(target) => target.len(),
                Extra::None | Extra::Directory { .. } => 0,
            },
            Change::Entry(_, name, _) => name.len(),
            Change::Attribute(_, name, value) => name.len() + value.as_ref().map_or(0, Bytes::len),
            Change::Write { bytes, .. } | Change::Block { bytes, .. } => bytes.len(),
            Change::Refer { copies, .. } => copies.len() * size_of::<CopyId>(),
            Change::Ranges(_, ranges) => ranges.0.len() * RANGE_BYTES,
            Change::Clear { .. } | Change::Open(_) | Change::Close(_) => 0,
        };
        20 * (1 + self.locks.len()) + self.changes.iter().map(|change| CHANGE_BYTES + text(change)).sum::<usize>()
    }
}

/// A command of the replicated store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds a mount.
    Join(Join),
    /// Makes the changes of a mount.
    Commit {
        mount: MountId,
        /// Number of the first of these records. A mount numbers its records from 1.
        number: u64,
        /// The operations, in order.
        records: Vec<Record>,
    },
    /// Registers the locks under which a mount is about to read. After it, the store refuses
    /// changes under older locks of these inodes.
    Claim {
        mount: MountId,
        /// The locks.
        locks: Vec<(Ino, Token)>,
    },
    /// Reserves inode numbers for a mount.
    Reserve {
        mount: MountId,
        /// How many.
        count: u64,
    },
    /// Registers a member's directory for extents.
    Extents {
        /// Number of the member.
        member: u64,
        /// Its directory.
        copy: CopyId,
    },
    /// Removes the mounts of a session of the lock service. The store refuses their later changes.
    Remove {
        /// Cluster of the lock service.
        locks: u128,
        session: u64,
    },
    /// Moves the state into a database on each member. It has no effect if the store has one. The
    /// following commands exist only in such a store.
    Upgrade {
        /// Random id of the file system.
        id: u128,
    },
    /// Removes further objects of a removed file.
    Reap,
    /// Lets later mounts keep their extents in a bucket, or changes the address of that bucket. There must
    /// be no mounts.
    SetBucket(BucketAddress),
    /// Adds a mount that keeps its extents in the bucket.
    JoinWithBucket(Join),
    /// Forgets the directory for extents of a member that was removed.
    Retire {
        member: u64,
    },
    /// Keeps all extents until [`Command::Unpin`], for the backup with this reader.
    Pin(u128),
    Unpin(u128),
    /// Lets mounts overwrite parts of blocks in extents. All members must know patches.
    UsePatches,
    /// Lets mounts replay their logs. All members must know this command and the next two.
    UseReplays,
    /// Asks how many records of a removed mount were executed. It changes nothing.
    CountExecuted(MountId),
    /// Like [`Command::Commit`], for the records of an earlier session of the same process. They have their old
    /// fencing tokens.
    Replay {
        mount: MountId,
        number: u64,
        records: Vec<Record>,
    },
}

impl Command {
    /// Changes nothing, because no session has this number. All releases know it.
    pub(crate) const NOTHING: Command = Command::Remove { locks: 0, session: 0 };
}

/// Where a bucket is. Keys are never part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketAddress {
    pub(crate) name: String,
    /// Start of the names of the objects, without a slash at either end.
    pub(crate) prefix: String,
    /// URL of the S3 server.
    pub(crate) endpoint: String,
    pub(crate) region: String,
}

/// The bucket of a file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketUse {
    pub(crate) address: BucketAddress,
    /// The first mount whose extents are in the bucket. Those of earlier mounts are on the members.
    pub(crate) first_mount: MountId,
}

impl BucketUse {
    pub(crate) fn has(&self, extent: ExtentId) -> bool {
        extent.mount >= self.first_mount
    }
}

impl fmt::Display for BucketAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{} at {}", self.name, self.prefix, self.endpoint)
    }
}

/// A new mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Join {
    /// Cluster of the lock service.
    pub(crate) locks: u128,
    /// The mount's session with the lock service.
    pub(crate) session: u64,
    /// Where the mount is. Only shown to people.
    pub(crate) place: Place,
    /// The current time, for the root directory of a new file system.
    pub(crate) time: Time,
}

/// Where a mount is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    /// Name of the host.
    pub(crate) host: String,
    pub(crate) directory: String,
    pub(crate) pid: u32,
}

/// The space that a file system uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Used {
    /// In the memory of each member.
    pub(crate) memory: u64,
    /// In extents, and in the database if the store has one.
    pub(crate) disk: u64,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Done {
    /// The mount was added.
    Joined(MountId),
    /// The changes were made, by this command or before. Contains the used space.
    Committed(Used),
    /// The locks are registered.
    Claimed,
    /// The first of the reserved numbers.
    Reserved(Ino),
    /// The command has no other result.
    Known,
    /// The session has no mounts.
    Removed,
    /// Number of the last executed record of a removed mount. `None` if the mount must not replay its log.
    Executed(Option<u64>),
}

/// Why the store did not execute a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Denial {
    /// The mount is not in the store: its session ended, or one of its changes was refused.
    #[error("the store has ended this mount's session")]
    Fenced,
    /// Records before this one are missing. Contains the number of the last one that was executed.
    #[error("the store is missing earlier changes from this mount (expected record {})", .0 + 1)]
    Gap(u64),
    /// Too few members have an extent of the commit, for example because one of them was replaced.
    /// The mount must store its extents again.
    #[error("too few members have a copy of extent {0}")]
    FewCopies(ExtentId),
    /// Another mount has used a newer lock of this inode.
    #[error("another mount has taken over the lock on inode {0}")]
    StaleLock(Ino),
    /// The record contradicts the state of the store. This is a bug or damage.
    #[error("{}", explain_invalid(.0))]
    Invalid(String),
    /// The mount uses another lock service than the mounts that exist.
    #[error(
        "the other mounts use a different lock cluster; mount with the same lock servers as they do, or run \
         'yfs remove-mounts' if that cluster is permanently lost"
    )]
    OtherLocks,
    /// An operator's command is not possible now.
    #[error("{}", explain_impossible(.0))]
    Impossible(String),
}

/// Rewords the text of a [`Denial::Invalid`] for display. Members hash their replies, so the text itself cannot change.
fn explain_invalid(text: &str) -> String {
    if text.starts_with("file data is in a bucket;") {
        return "the file system stores its data in a bucket, which this mount is not using; mount it again with the \
                current version of yfs"
            .into();
    }
    if text == "the command is unknown or malformed" {
        return "the store does not support this request; upgrade its members to this version of yfs".into();
    }
    let rejected = match text.strip_prefix("inode ").and_then(|rest| rest.split_once(' ')) {
        Some((ino, problem)) => {
            let reason = match problem {
                "is changed without its lock" => "the mount did not hold its lock",
                "exists already" => "the inode already exists",
                "does not exist" => "the inode does not exist",
                "gets an invalid name" => "a name is empty or too long",
                "gets data outside a block" | "is cleared backwards" => "the byte range is invalid",
                "gets too large a block" => "a data block is too large",
                "gets an invalid extent" => "the block range is invalid",
                _ => text,
            };
            format!("a change to inode {ino} because {reason}")
        }
        None => format!("a change because {text}"),
    };
    format!("the store rejected {rejected}; run 'yfs check', and report this as a bug with the mount's log")
}

/// Rewords the text of a [`Denial::Impossible`] for display, like [`explain_invalid`].
fn explain_impossible(text: &str) -> String {
    if let Some(rest) = text.strip_prefix("file data is in ") {
        return format!("the file system already uses the bucket {rest}");
    }
    if let Some(rest) = text.strip_prefix("the file system is mounted at ") {
        return format!("cannot set a bucket while the file system is mounted at {rest}");
    }
    match text {
        "the store has no database; run 'yfs upgrade' first" => {
            "the store uses an older format; run 'yfs upgrade' first".into()
        }
        "the store has no bucket" => {
            "this mount expects a bucket, but none is configured in the store; unmount and mount again".into()
        }
        _ => text.into(),
    }
}
