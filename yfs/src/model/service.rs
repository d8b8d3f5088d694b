//! The requests of mounts to the store.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::{BucketUse, CopyId, Denial, Done, ExtentId, MountId, Place, Token, Used};
use super::inode::{Entry, Ino, Inode, Name};
use super::patches::Patched;
use super::ranges::Ranges;

/// [`wire::REVISION`] that a member needs for a store with a database.
pub(crate) const DATABASE_REVISION: u32 = 4;
/// [`wire::REVISION`] that a member needs for a store with patches.
pub(crate) const PATCH_REVISION: u32 = 5;
/// [`wire::REVISION`] that a member needs for a store with replays.
pub(crate) const REPLAY_REVISION: u32 = 9;

/// Requests to a member of the store. Only the primary answers those that can return a [`Refusal`],
/// except for `unneeded`.
/// New requests are added at the end.
#[tarpc::service]
pub(crate) trait StoreService {
    /// Executes encoded commands in order. Each has its own result.
    async fn execute(commands: Vec<Bytes>) -> Result<Vec<Result<Done, Denial>>, Refusal>;
    /// Answers questions about a state that includes everything that was changed before the
    /// request. The answers have the order of the questions.
    async fn fetch(fetch: Fetch) -> Result<Vec<StoreAnswer>, Refusal>;
    /// Stores an extent durably. Returns the directory and its free space in bytes, or the
    /// reason why the extent was not stored.
    async fn put_extent(extent: ExtentId, data: Bytes) -> Result<(CopyId, u64), String>;
    /// Reads `count` blocks of an extent, from `first` on. A `count` beyond the end reads
    /// up to the end. `None` if this member does not have them.
    async fn get_extent(extent: ExtentId, first: u32, count: u32) -> Option<Bytes>;
    /// Keeps the positions of the later calls. Its answer is a list of problems, which tells the caller to upgrade.
    async fn retired_check() -> Result<Vec<String>, Refusal>;
    /// The state of the member.
    async fn status() -> StoreStatus;
    /// More about the state of the member. `None` if it has ended.
    async fn details() -> Option<Details>;
    /// Gives the store a database, patches and replays. The inner error says why this is not possible.
    async fn upgrade() -> Result<Result<(), String>, Refusal>;
    /// Begins to read a state that includes everything that was changed before the request.
    /// With `pins`, no extent is deleted until the reader ends.
    async fn read_state(pins: bool) -> Result<ReaderId, Refusal>;
    /// Begins to read the last checkpoint. After its last page, further rounds of pages return the rows
    /// that later checkpoints have changed. `None` if the checkpoint does not include the marker.
    async fn read_checkpoints(marker: Marker) -> Option<ReaderId>;
    /// The next rows. `None` if the reader has ended.
    async fn next_page(reader: ReaderId) -> Option<Page>;
    async fn end_reading(reader: ReaderId);
    /// Those of the extents that will never be needed again. Each serving replica answers from its own
    /// state.
    async fn unneeded(extents: Vec<ExtentId>) -> Result<Vec<ExtentId>, Refusal>;
    /// Reads extents. Returns for each whether this member has it without damage.
    async fn verify(extents: Vec<ExtentId>) -> Vec<bool>;
    /// Changes the members. The inner error says why this is not possible. It can be repeated.
    async fn change_members(change: MemberChange) -> Result<Result<(), String>, Refusal>;
    /// Whether the store uses patches.
    async fn has_patches() -> bool;
    /// Lets an empty member help to create a store during the next seconds. Before 0.2.0, a member needs no such
    /// request, and closes the connection.
    async fn allow_bootstrap() -> Result<(), String>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberChange {
    Add(u64, String),
    Remove(u64),
    Replace(u64, String),
}

/// Random number of a reader at a member.
pub(crate) type ReaderId = u128;

/// Names the state of a file system after an op.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) id: u128,
    pub(crate) op: u64,
}

/// Rows of the database, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    /// Keys and values. A row without a value was removed.
    pub(crate) rows: Vec<(Bytes, Option<Bytes>)>,
    /// With these rows, the reader has the state after one op.
    pub(crate) is_last: bool,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) inodes: u64,
    /// Estimated size of names, attributes and the data outside of extents.
    pub(crate) object_bytes: u64,
    /// Size of the extents that files refer to.
    pub(crate) extent_bytes: u64,
    /// The part of these extents that files use.
    pub(crate) used_bytes: u64,
}

/// What a member knows beyond its [`StoreStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// Id of the file system. `None` if the store has no database.
    pub(crate) id: Option<u128>,
    pub(crate) totals: Totals,
    /// Space that the member's database takes on its disk.
    pub(crate) database_bytes: u64,
    /// Bytes that the member has copied of another member's database. `None` if it needs no copy.
    pub(crate) copied_bytes: Option<u64>,
    pub(crate) bucket: Option<BucketUse>,
    /// Numbers and addresses of all members.
    pub(crate) members: Vec<(u64, String)>,
    /// Time for which the member has been in its view, in ms. The list of members is at least this old.
    pub(crate) view_age_ms: u64,
    /// Number of members that must store a new extent.
    pub(crate) majority: u64,
    /// Last executed op.
    pub(crate) op: u64,
    /// The member has had all extents that files referred to after this op.
    pub(crate) complete_op: u64,
    /// The store uses patches. A request of its own returns this.
    #[serde(skip)]
    pub(crate) has_patches: bool,
}

/// Questions of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fetch {
    pub(crate) mount: MountId,
    /// The locks under which it reads.
    pub(crate) locks: Vec<(Ino, Token)>,
    pub(crate) asks: Vec<Ask>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// An inode with its extended attributes.
    Inode(Ino),
    /// One entry of a directory.
    Entry(Ino, Name),
    /// The entries of a directory after this name, as many as fit.
    Entries(Ino, Name),
    /// Whether a mount exists.
    Mount(MountId),
    /// `count` data blocks from `first` on.
    Blocks { ino: Ino, first: u32, count: u32 },
    /// The number of blocks that are not holes. Only a store with a database gets this question and
    /// the following ones.
    BlockCount(Ino),
    /// The first block from `from` on that has data, or that is a hole.
    Seek { ino: Ino, from: u32, wants_data: bool },
    /// The blocks of a window that should move to new extents.
    Untidy { ino: Ino, window: u32 },
    /// Like [`Ask::Blocks`], but the answer can have [`Block::Patched`].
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
    /// First block and number of blocks of each new extent.
    Untidy(Vec<(u32, u32)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Block {
    /// At most [`BLOCK_BYTES`](crate::model::limits::BLOCK_BYTES). The rest of the block is zeros.
    Here(Bytes),
    /// The block with this number in an extent.
    In(ExtentId, u32),
    Patched(Patched),
}

impl Block {
    /// The extent from which the block has bytes, and its number there.
    pub(crate) fn place(&self) -> Option<(ExtentId, u32)> {
        match *self {
            Block::Here(_) => None,
            Block::In(extent, index) | Block::Patched(Patched { extent, index, .. }) => Some((extent, index)),
        }
    }
}

/// An inode with everything except for its entries and data.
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
    /// No primary serves at this moment, or too many commands wait.
    #[error("the store has no active primary, or is overloaded")]
    Unavailable,
    /// The primary changed meanwhile. The commands may or may not have been executed.
    #[error("the primary changed during the request")]
    Unknown,
    /// The store denied a command.
    #[error("{0}")]
    Denied(Denial),
    /// The request exceeds a limit.
    #[error("the request is too large")]
    TooLarge,
}

/// The state of a member of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreStatus {
    pub(crate) member: u64,
    /// Whether it is the primary and serves.
    pub(crate) is_primary: bool,
    /// Whether it can execute or follow commands.
    pub(crate) is_serving: bool,
    /// Space that the file system uses.
    pub(crate) used: Used,
    pub(crate) members: u64,
    /// Cluster of the lock service that the mounts use.
    pub(crate) locks: u128,
    /// Extents that the member should have and has not copied yet. `None` if it does not know.
    pub(crate) missing_extents: Option<u64>,
    /// Free space for extents in bytes.
    pub(crate) free_bytes: u64,
    /// The mounts that it knows.
    pub(crate) mounts: Vec<MountStatus>,
}

/// A mount in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountStatus {
    /// Its session with the lock service.
    pub(crate) session: u64,
    /// Where it is.
    pub(crate) place: Place,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {} (process {})", self.directory, self.host, self.pid)
    }
}
