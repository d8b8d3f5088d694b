//! All of this crate's limits, with units and reasons.

/// Maximum number of ops in one entry. Larger batches are not faster.
pub const BATCH_MAX_OPS: usize = 1024;
/// Maximum size of a batch in bytes, excluding its last command. This is an eighth of a frame on the wire. For a small
/// log, the limit is a sixteenth of the log's capacity.
pub const BATCH_MAX_BYTES: usize = 512 << 10;
/// Maximum size of a command in bytes.
pub const COMMAND_MAX_BYTES: usize = 64 << 10;
/// Maximum number of uncommitted entries: enough to keep the medium and the network busy, but few enough for a fast
/// view change.
pub const WINDOW_ENTRIES: usize = 16;
/// Maximum number of waiting commands. Any more are rejected as busy.
pub const WAITING_MAX_COMMANDS: usize = 64 << 10;
/// Maximum size of the entries in one message in bytes, except that one entry always fits. A long
/// message delays heartbeats.
pub const MESSAGE_MAX_BYTES: usize = 256 << 10;
/// A member is sent no more entries while this many bytes of them are unacknowledged.
pub const OUTSTANDING_MAX_BYTES: usize = 2 * BATCH_MAX_BYTES;
/// Size of the snapshot part that one step makes, in bytes. Making and writing it takes far less
/// than a millisecond.
pub const SNAPSHOT_PART_BYTES: usize = 128 << 10;
/// Maximum number of commands that one step frees from the log. This takes half a millisecond.
pub const RELEASED_MAX_COMMANDS: usize = 4096;
/// Maximum length of a member's address in bytes. Each view contains all addresses.
pub const ADDRESS_MAX_BYTES: usize = 300;
/// Maximum number of bytes of a replaced snapshot that one step frees.
pub const SNAPSHOT_FREE_MAX_BYTES: usize = 4 * SNAPSHOT_PART_BYTES;
/// Maximum size of a snapshot piece in one message, in bytes.
pub const CHUNK_MAX_BYTES: usize = 256 << 10;
/// Maximum size of a snapshot from another member, in bytes. It exceeds any host's memory, because a member that
/// rejects a snapshot never catches up. Memory is used only for bytes that have arrived.
pub const SNAPSHOT_MAX_BYTES: u64 = 1 << 40;
/// Number of (op, hash) pairs kept for comparing states. They cover a few seconds.
pub const HASHES_KEPT: usize = 1024;

const _: () = assert!(COMMAND_MAX_BYTES <= BATCH_MAX_BYTES && BATCH_MAX_BYTES <= OUTSTANDING_MAX_BYTES);
const _: () = assert!(SNAPSHOT_PART_BYTES <= CHUNK_MAX_BYTES);
const _: () = assert!(CHUNK_MAX_BYTES <= MESSAGE_MAX_BYTES);
