//! All of the file system's limits, with their units and reasons.

use std::time::Duration;

/// Maximum length of a file name in bytes, as on other file systems.
pub(crate) const NAME_MAX_BYTES: usize = 255;
/// Maximum length of a symbolic link's target in bytes. Linux rejects longer paths.
pub(crate) const TARGET_MAX_BYTES: usize = 4095;
/// Maximum size of an extended attribute's value in bytes. It must fit in a record.
pub(crate) const ATTRIBUTE_MAX_BYTES: usize = 16 << 10;
/// Space kept free on each member's disk for its log and snapshots, in bytes.
pub(crate) const DISK_RESERVE_BYTES: u64 = 1 << 30;
/// Minimum number of whole blocks for a write to go straight to an extent. Shorter writes usually go to the members'
/// memory first.
pub(crate) const EXTENT_MIN_BLOCKS: u32 = 4;
/// Maximum extent size in blocks, chosen to fit in a wire frame. A *window* is an aligned range of this many blocks in
/// a file.
pub(crate) const EXTENT_MAX_BLOCKS: u32 = 64;
/// Maximum total size of an inode's extended attributes in bytes, since they are loaded together.
pub(crate) const ATTRIBUTES_MAX_BYTES: usize = 64 << 10;
/// Size of a data block in bytes.
pub(crate) const BLOCK_BYTES: usize = 16 << 10;
/// Maximum number of blocks that one record changes. They must fit in a store command.
pub(crate) const BLOCKS_PER_RECORD: usize = 3;
/// Memory for the file system on each store member, in bytes, which holds everything except extents. This limit does
/// not apply to a store with a database.
pub(crate) const SPACE_BYTES: u64 = 256 << 20;
/// Maximum file size in bytes: 16 TiB. Holes take up no space.
pub(crate) const FILE_MAX_BYTES: u64 = 1 << 44;
/// Maximum number of byte-range locks on one file. They must fit in a record.
pub(crate) const RANGES_MAX: usize = 1000;
/// Maximum number of lock waiters per file that are served in order. They must fit in the same record.
pub(crate) const WAITS_MAX: usize = 200;
/// Maximum number of links to one inode.
pub(crate) const LINKS_MAX: u32 = 65_000;

/// Maximum command size in bytes. `rsm` accepts slightly more.
pub(crate) const COMMAND_MAX_BYTES: usize = 60 << 10;
/// Maximum number of commands in one request from a mount. They must fit in a wire frame.
pub(crate) const COMMANDS_MAX: usize = 32;
/// Maximum size of a mount's changes that have not reached the store yet, in bytes. Beyond this, operations wait.
pub(crate) const PENDING_MAX_BYTES: usize = 32 << 20;
/// Delay after which a mount writes a change to the store, even without `fsync`.
pub(crate) const WRITE_BACK: Duration = Duration::from_secs(1);
/// How often a mount asks the store's members for their status and for the member list.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// How many inode numbers a mount reserves at a time.
pub(crate) const INODE_NUMBERS_PER_BATCH: u64 = 4096;
/// Maximum number of entries in one response. An entry takes at most 300 bytes.
pub(crate) const ENTRIES_MAX: usize = 4096;
/// Maximum number of blocks in one response.
pub(crate) const BLOCKS_MAX: u32 = 64;
/// Maximum number of inodes in one request. A mount sends at most two queries about each.
pub(crate) const ASKS_MAX: usize = 256;
/// Maximum number of extents in one verification request.
pub(crate) const VERIFIED_MAX: usize = 16;
/// How long an operation waits for a lock or the store before it fails with EIO.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
