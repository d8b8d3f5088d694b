//! The requests that mounts send to the store.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::{BucketUse, CopyId, Denial, Done, ExtentId, MountId, Place, SpaceUsed, Token};
use super::inode::{Entry, Ino, Inode, Name};
use super::patches::Patched;
use super::ranges::Ranges;

/// The [`wire::REVISION`] that a member needs for a store with a database.
pub(crate) const DATABASE_REVISION: u32 = 4;
/// The [`wire::REVISION`] that a member needs for a store with patches.
pub(crate) const PATCH_REVISION: u32 = 5;
/// The [`wire::REVISION`] that a member needs for a store with replays.
pub(crate) const REPLAY_REVISION: u32 = 9;

/// Requests to a store member. Those that can return a [`Refusal`] are only served by the primary, except for
/// `unneeded`. New requests must be added at the end.
#[tarpc::service]
pub(crate) trait StoreService {
    /// Executes encoded commands in order, and returns a result for each.
    async fn execute(commands: Vec<Bytes>) -> Result<Vec<Result<Done, Denial>>, Refusal>;
    /// Answers queries from a state that includes every change made before the request. The answers are in the same
    /// order as the queries.
    async fn fetch(fetch: Fetch) -> Result<Vec<StoreAnswer>, Refusal>;
    /// Stores an extent durably. Returns the extent directory and its free space in bytes, or the reason why the extent
    /// was not stored.
    async fn put_extent(extent: ExtentId, data: Bytes) -> Result<(CopyId, u64), String>;
    /// Reads `count` blocks of an extent, starting at `first` and stopping early at the end of the extent. Returns
    /// `None` if this member does not have them.
    async fn get_extent(extent: ExtentId, first: u32, count: u32) -> Option<Bytes>;
    /// A placeholder that preserves the positions of later calls. It returns a list of problems that tells the caller
    /// to upgrade.
    async fn retired_check() -> Result<Vec<String>, Refusal>;
    /// The member's status.
    async fn status() -> StoreStatus;
    /// Further details of the member's status, or `None` if it has stopped.
    async fn details() -> Option<Details>;
    /// Upgrades the store to use a database, patches and replays. The inner error says why that is not possible.
    async fn upgrade() -> Result<Result<(), String>, Refusal>;
    /// Starts reading a state that includes every change made before the request. With `pins`, no extents are deleted
    /// until the reader finishes.
    async fn read_state(pins: bool) -> Result<ReaderId, Refusal>;
    /// Starts reading the latest checkpoint. After its last page, further rounds of pages return the rows changed by
    /// later checkpoints. Returns `None` if the checkpoint does not include the marker.
    async fn read_checkpoints(marker: Marker) -> Option<ReaderId>;
    /// Returns the next rows, or `None` if the reader has been closed.
    async fn next_page(reader: ReaderId) -> Option<Page>;
    async fn end_reading(reader: ReaderId);
    /// Returns those of the given extents that will never be needed again. Any active replica can answer, from its own
    /// state.
    async fn unneeded(extents: Vec<ExtentId>) -> Result<Vec<ExtentId>, Refusal>;
    /// Reads extents, and returns for each one whether this member has an intact copy.
    async fn verify(extents: Vec<ExtentId>) -> Vec<bool>;
    /// Changes the membership. The inner error says why that is not possible. This request is safe to retry.
    async fn change_members(change: MemberChange) -> Result<Result<(), String>, Refusal>;
    /// Whether the store uses patches.
    async fn has_patches() -> bool;
    /// Allows an empty member to help create a store for the next few seconds. Members older than 0.2.0 do not need
    /// this request, and close the connection.
    async fn allow_bootstrap() -> Result<(), String>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    Add(u64, String),
    Remove(u64),
    Replace(u64, String),
}

/// A random id for a reader on a member.
pub(crate) type ReaderId = u128;

/// Identifies a file system's state after an op.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) id: u128,
    pub(crate) op: u64,
}

/// Database rows, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    /// Keys and values. A row without a value has been deleted.
    pub(crate) rows: Vec<(Bytes, Option<Bytes>)>,
    /// Whether these rows complete the reader's copy of the state as of a single op.
    pub(crate) is_last: bool,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) inodes: u64,
    /// Estimated size of names, attributes and data outside extents.
    pub(crate) object_bytes: u64,
    /// Size of the extents that files refer to.
    pub(crate) extent_bytes: u64,
    /// How much of these extents is actually used by files.
    pub(crate) used_bytes: u64,
}

/// What a member knows beyond its [`StoreStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The file system's id, or `None` if the store has no database.
    pub(crate) id: Option<u128>,
    pub(crate) totals: Totals,
    /// Disk space used by the member's database.
    pub(crate) database_bytes: u64,
    /// How many bytes of another member's database this member has copied, or `None` if it needs no copy.
    pub(crate) copied_bytes: Option<u64>,
    pub(crate) bucket: Option<BucketUse>,
    /// Ids and addresses of all members.
    pub(crate) members: Vec<(u64, String)>,
    /// How long the member has been in its view, in ms. The member list is at least this old.
    pub(crate) view_age_ms: u64,
    /// Number of members that must store a new extent.
    pub(crate) majority: u64,
    /// Last executed op.
    pub(crate) op: u64,
    /// The member has had every extent that files referred to as of this op.
    pub(crate) complete_op: u64,
    /// Whether the store uses patches. This is fetched with a separate request.
    #[serde(skip)]
    pub(crate) has_patches: bool,
}

/// A batch of queries from a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fetch {
    pub(crate) mount: MountId,
    /// The locks under which it is reading.
    pub(crate) locks: Vec<(Ino, Token)>,
    pub(crate) queries: Vec<Query>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    /// An inode with its extended attributes.
    Inode(Ino),
    /// A single directory entry.
    Entry(Ino, Name),
    /// A directory's entries after this name, as many as fit.
    Entries(Ino, Name),
    /// Whether a mount exists.
    Mount(MountId),
    /// `count` data blocks, starting at `first`.
    Blocks { ino: Ino, first: u32, count: u32 },
    /// The number of blocks that are not holes. This query and the ones below are only sent to a store with a database.
    BlockCount(Ino),
    /// The first block at or after `from` that has data, or that is a hole.
    Seek { ino: Ino, from: u32, wants_data: bool },
    /// The blocks in a window that should be moved to new extents.
    Untidy { ino: Ino, window: u32 },
    /// Like [`Query::Blocks`], but the answer can include [`Block::Patched`].
    PatchedBlocks { ino: Ino, first: u32, count: u32 },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoreAnswer {
    /// `None` if the inode does not exist.
    Inode(Option<Box<FoundInode>>),
    Entry(Option<Entry>),
    Entries {
        entries: Vec<(Name, Entry)>,
        is_last: bool,
    },
    Mount(bool),
    /// Missing blocks are zeros.
    Blocks(Vec<(u32, Block)>),
    BlockCount(u32),
    /// `None` if no data follows.
    Sought(Option<u32>),
    /// The search has to continue at this block.
    NotBefore(u32),
    /// The first block and block count of each new extent.
    Untidy(Vec<(u32, u32)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Block {
    /// At most [`BLOCK_BYTES`](crate::model::limits::BLOCK_BYTES). The rest of the block is zeros.
    Here(Bytes),
    /// The block at this index in an extent.
    In(ExtentId, u32),
    Patched(Patched),
}

impl Block {
    /// The extent that the block's bytes come from, and its index there.
    pub(crate) fn extent_location(&self) -> Option<(ExtentId, u32)> {
        match *self {
            Block::Here(_) => None,
            Block::In(extent, index) | Block::Patched(Patched { extent, index, .. }) => Some((extent, index)),
        }
    }
}

/// An inode with everything except its entries and data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FoundInode {
    pub(crate) inode: Inode,
    pub(crate) attributes: Vec<(Name, Bytes)>,
    pub(crate) ranges: Ranges,
}

/// Why a member did not execute a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The member is not the primary.
    #[error("not the primary")]
    NotPrimary {
        /// Address of the primary, if known.
        hint: Option<String>,
    },
    /// There is no active primary right now, or too many commands are queued.
    #[error("the store has no active primary, or is overloaded")]
    Unavailable,
    /// The primary changed during the request. The commands may or may not have been executed.
    #[error("the primary changed during the request")]
    Unknown,
    /// The store denied a command.
    #[error("{0}")]
    Denied(Denial),
    /// The request exceeds a limit.
    #[error("the request is too large")]
    TooLarge,
}

/// A store member's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreStatus {
    pub(crate) member: u64,
    /// Whether it is the active primary.
    pub(crate) is_primary: bool,
    /// Whether it can execute or follow commands.
    pub(crate) is_serving: bool,
    /// Space that the file system uses.
    pub(crate) used: SpaceUsed,
    pub(crate) member_count: u64,
    /// The id of the lock cluster that the mounts use.
    pub(crate) lock_cluster: u128,
    /// Number of extents that the member should have but has not copied yet, or `None` if it does not know.
    pub(crate) missing_extents: Option<u64>,
    /// Free space for extents in bytes.
    pub(crate) free_bytes: u64,
    /// The mounts that it knows about.
    pub(crate) mounts: Vec<MountStatus>,
}

/// A mount in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountStatus {
    /// Its session with the lock service.
    pub(crate) session: u64,
    /// Its location.
    pub(crate) place: Place,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} (process {})", self.directory, self.host, self.pid)
    }
}
