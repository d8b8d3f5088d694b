//! File system changes, and the commands that carry them to the store.
//!
//! These enums are persisted in logs, so new variants must be added at the end.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::inode::{Entry, Extra, Ino, Inode, Name, Time};
use super::ranges::Ranges;

/// Identifies a mount in the store. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct MountId(pub(crate) u64);

/// A lock's fencing token.
pub(crate) type Token = u64;

/// Identifies an extent, which holds whole data blocks of a file. An extent is stored either as a file on each member's
/// disk, or as an object in a bucket. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ExtentId {
    /// The mount that wrote it.
    pub(crate) mount: MountId,
    /// Its number among that mount's extents. Numbers start at a random value and increase.
    pub(crate) number: u64,
}

impl fmt::Display for ExtentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.mount.0, self.number)
    }
}

/// Identifies a member's extent directory. A new directory gets a new id.
pub(crate) type CopyId = u128;

/// A single change. It contains new values rather than deltas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Creates an inode.
    Create(Ino, Inode),
    /// Replaces an inode.
    Update(Ino, Inode),
    /// Sets or removes a directory entry.
    Entry(Ino, Name, Option<Entry>),
    /// Sets or removes an extended attribute.
    Attribute(Ino, Name, Option<Bytes>),
    /// Replaces the byte-range locks.
    Ranges(Ino, Ranges),
    /// Overwrites part of a data block. If the block is in an extent, this requires [`Command::UsePatches`].
    Write {
        ino: Ino,
        block: u32,
        /// Offset of the bytes within the block.
        offset: u32,
        bytes: Bytes,
    },
    /// Replaces a data block.
    Block {
        ino: Ino,
        block: u32,
        /// The data. If it is shorter than a block, the rest is zeros.
        bytes: Bytes,
    },
    /// Replaces data blocks with those of an extent.
    Refer {
        ino: Ino,
        /// Number of the first block.
        first: u32,
        /// Number of blocks.
        count: u32,
        extent: ExtentId,
        /// The extent directories that have a copy. They must cover a majority of the members, unless the extent is in
        /// the bucket.
        copies: Vec<CopyId>,
    },
    /// Zeroes a range of data. A block in an extent is removed even if it is only partly cleared, so a
    /// [`Change::Block`] with the remainder must follow. A patched block keeps its remainder.
    Clear {
        ino: Ino,
        /// First byte.
        from: u64,
        /// End of the range, exclusive.
        to: u64,
    },
    /// The mount has the inode open, so it must exist until [`Change::Close`], even if it is unlinked.
    Open(Ino),
    /// The mount has closed the inode.
    Close(Ino),
}

/// The changes made by one operation, or by part of a large write. The store applies them atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The inodes whose locks cover the changes, with the locks' fencing tokens.
    pub(crate) locks: Vec<(Ino, Token)>,
    /// The changes, in order.
    pub(crate) changes: Vec<Change>,
}

impl Record {
    /// Upper bound on the encoded size, in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        /// Upper bound on the size of a change's numeric fields.
        const CHANGE_BYTES: usize = 160;
        /// Upper bound on the size of a byte-range lock.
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

/// A command for the replicated store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds a mount.
    Join(Join),
    /// Applies a mount's changes.
    Commit {
        mount: MountId,
        /// Sequence number of the first record. A mount numbers its records from 1.
        number: u64,
        /// The operations, in order.
        records: Vec<Record>,
    },
    /// Registers the locks under which a mount is about to read. From then on, the store rejects changes made under
    /// older locks on these inodes.
    Claim {
        mount: MountId,
        /// The locks.
        locks: Vec<(Ino, Token)>,
    },
    /// Reserves inode numbers for a mount.
    Reserve {
        mount: MountId,
        /// How many numbers to reserve.
        count: u64,
    },
    /// Registers a member's extent directory.
    Extents {
        /// The member's id.
        member: u64,
        /// Its directory.
        copy: CopyId,
    },
    /// Removes the mounts that belong to a lock service session. The store rejects any further changes from them.
    Remove {
        /// The lock service's cluster id.
        lock_cluster: u128,
        session: u64,
    },
    /// Moves the state into a database on each member, unless the store already has one. The commands below only exist
    /// in such a store.
    Upgrade {
        /// A random id for the file system.
        id: u128,
    },
    /// Removes more of a deleted file's objects.
    Reap,
    /// Makes future mounts keep their extents in a bucket, or changes that bucket's address. There must be no mounts.
    SetBucket(BucketAddress),
    /// Adds a mount that keeps its extents in the bucket.
    JoinWithBucket(Join),
    /// Forgets a removed member's extent directory.
    Retire {
        member: u64,
    },
    /// Keeps all extents until [`Command::Unpin`], for the backup that uses this reader.
    Pin(u128),
    Unpin(u128),
    /// Lets mounts overwrite parts of blocks in extents. All members must support patches.
    UsePatches,
    /// Lets mounts replay their logs. All members must support this command and the next two.
    UseReplays,
    /// Asks how many of a removed mount's records were executed. This changes nothing.
    CountExecuted(MountId),
    /// Like [`Command::Commit`], but for records from an earlier session of the same process, which keep their old
    /// fencing tokens.
    Replay {
        mount: MountId,
        number: u64,
        records: Vec<Record>,
    },
}

impl Command {
    /// A no-op, because no session has this number. All versions support it.
    pub(crate) const NOTHING: Command = Command::Remove { lock_cluster: 0, session: 0 };
}

/// A bucket's location. Keys are never part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketAddress {
    pub(crate) name: String,
    /// Prefix of the object names, without a leading or trailing slash.
    pub(crate) prefix: String,
    /// URL of the S3 server.
    pub(crate) endpoint: String,
    pub(crate) region: String,
}

/// The bucket that a file system uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketUse {
    pub(crate) address: BucketAddress,
    /// The first mount whose extents are in the bucket. Earlier mounts' extents are on the members.
    pub(crate) first_mount: MountId,
}

impl BucketUse {
    pub(crate) fn contains(&self, extent: ExtentId) -> bool {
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
    /// The lock service's cluster id.
    pub(crate) lock_cluster: u128,
    /// The mount's session with the lock service.
    pub(crate) session: u64,
    /// The mount's location, for display only.
    pub(crate) place: Place,
    /// The current time, used for the root directory of a new file system.
    pub(crate) time: Time,
}

/// A mount's location.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    /// The hostname.
    pub(crate) host: String,
    pub(crate) directory: String,
    pub(crate) pid: u32,
}

/// The space that a file system uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpaceUsed {
    /// Space in each member's memory.
    pub(crate) memory_bytes: u64,
    /// Space in extents, and in the database if the store has one.
    pub(crate) disk_bytes: u64,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Done {
    /// The mount was added.
    Joined(MountId),
    /// The changes have been applied, by this command or an earlier one. Contains the used space.
    Committed(SpaceUsed),
    /// The locks are registered.
    Claimed,
    /// The first of the reserved numbers.
    Reserved(Ino),
    /// The command has no other result.
    Known,
    /// The session has no mounts.
    Removed,
    /// Number of a removed mount's last executed record, or `None` if the mount must not replay its log.
    Executed(Option<u64>),
}

/// Why the store did not execute a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Denial {
    /// The mount is not in the store, because its session ended or one of its changes was rejected.
    #[error("the store has ended this mount's session")]
    Fenced,
    /// Records before this one are missing. Contains the number of the last one that was executed.
    #[error("the store is missing earlier changes from this mount (expected record {})", .0 + 1)]
    Gap(u64),
    /// Too few members have one of the commit's extents, for example because a member was replaced. The mount must
    /// store its extents again.
    #[error("too few members have a copy of extent {0}")]
    FewCopies(ExtentId),
    /// Another mount has used a newer lock on this inode.
    #[error("another mount has taken over the lock on inode {0}")]
    StaleLock(Ino),
    /// The record contradicts the store's state, which indicates a bug or corruption.
    #[error("{}", explain_invalid(.0))]
    Invalid(String),
    /// The mount uses a different lock service from the existing mounts.
    #[error(
        "the other mounts use a different lock cluster; mount with the same lock servers as they do, or run \
         'yfs remove-mounts' if that cluster is permanently lost"
    )]
    OtherLocks,
    /// An operator's command cannot be carried out right now.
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
