//! Inputs and outputs of a [`crate::Replica`].
//!
//! The order of [`Output`]'s fields is a contract: persist, then send, then answer. Each message
//! names the record that must be durable before it is sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{
    Bootstrap, Change, ChangeError, ClusterId, Control, Entry, Identity, Incarnation, MemberId, Message, SnapshotImage,
    View, Viewstamp,
};

/// A time on the member's own monotonic clock, in µs since an arbitrary start. Never compared
/// between members.
pub type Micros = u64;

/// The number of a record, in the order in which the replica asked for the records. The first is 1,
/// and 0 means "none".
pub type RecordNumber = u64;

/// Identifies a submitted command until it is answered. The caller chooses it.
pub type Tag = u64;

/// An event that a replica handles.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time has passed. Required at least every [`Timing::tick`].
    Tick,
    /// A message has arrived.
    Message {
        /// The sender's cluster, or 0 if it knows none.
        cluster: ClusterId,
        /// The sender.
        from: Identity,
        /// The message.
        message: Message,
    },
    /// A client's command.
    Submit {
        /// Returned with the answer.
        tag: Tag,
        /// The command for the state machine.
        command: Vec<u8>,
        /// Executes the command before those that wait. For ticks of the service.
        urgent: bool,
    },
    /// All records up to this one are durable.
    Durable {
        /// The last of these records.
        token: RecordNumber,
    },
    /// The process of a member is gone: its host has reset or refused a connection.
    Unreachable {
        /// The member.
        member: MemberId,
        /// The store that the process named when it connected. `None` if no process listens at the
        /// listed address.
        incarnation: Option<Incarnation>,
    },
    /// Another member shall become primary, for example because this one is about to stop.
    HandOver {
        /// The next primary. `None` chooses the member with the longest log.
        to: Option<MemberId>,
    },
    /// In `ring` mode, how much of this member's log the mirror has copied (S14).
    Mirrored {
        /// The member acknowledges nothing above this viewstamp. `None` if no mirror is needed.
        upto: Option<Viewstamp>,
    },
    /// An operator changes the members (S12). Answered in [`Output::changes`].
    Change {
        /// Returned with the answer.
        tag: Tag,
        /// The change.
        change: Change,
    },
    /// The medium has no room for a snapshot and has dropped the parts that it had stored. The
    /// shell reports this before it reports the record that needed the room as durable.
    NoRoom {
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
    },
    /// A check has found damage to durable data.
    Damaged {
        /// The damaged part.
        damage: Damage,
    },
    /// The shell has read the skipped entries, see [`Output::needs_skipped`].
    SkippedRead {
        /// The entries, ascending. If some are damaged, only those after the damage.
        entries: Vec<Entry>,
    },
}

/// Damage to the store of a running member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Entries from this op on.
    Log {
        /// The first damaged op.
        op: u64,
    },
    /// The newest snapshot.
    Snapshot,
}

/// What the shell has to do. Each step adds to it, and the shell empties it.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to make durable, in this order. Their numbers continue those of the previous output.
    pub persist: Vec<Record>,
    /// Messages to send, each when its record is durable. Messages with `after` 0 may overtake
    /// others.
    pub send: Vec<Send>,
    /// Answers to submitted commands.
    pub answers: Vec<(Tag, Result<Vec<u8>, Rejection>)>,
    /// Answers to changes of the members, with the number of the view that made the change.
    pub changes: Vec<(Tag, Result<u64, ChangeError>)>,
    /// Whether this member has started (`true`) or stopped (`false`) to serve. `None` if that has
    /// not changed. The shell tells the application of a stop before it reports the executed ops,
    /// and of a start after them.
    pub serving: Option<bool>,
    /// Another member needs the entries of [`StoredState::skipped`]. The shell must read them, unless it has begun to,
    /// and must not delay other inputs meanwhile. It answers with [`Input::SkippedRead`], even if reading fails.
    pub needs_skipped: bool,
    /// The number of executed ops.
    pub executed_ops: u64,
    /// The member cannot continue. The shell must stop the process with this line, and carry out
    /// nothing else of this output.
    pub fault: Option<String>,
    /// The fault is that the cluster has lost entries that this member has executed. The shell must keep the member
    /// stopped, because a restart would replace their only copy.
    pub has_lost_entries: bool,
}

/// A record to make durable.
#[derive(Clone, Debug)]
pub enum Record {
    /// Replaces the control record.
    Control(Control),
    /// Appends an entry to the log.
    Append(Arc<Entry>),
    /// Removes all entries with higher ops from the log. The store writes this as a new record and
    /// overwrites nothing.
    TruncateAfter {
        /// The last op that stays.
        op: u64,
    },
    /// A part of a snapshot of this member's state. It has no effect before the whole snapshot is
    /// stored. A new part with offset 0 replaces an unfinished snapshot.
    SnapshotPart {
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The offset of the part, in bytes.
        offset: u64,
        /// The bytes of the part.
        bytes: Arc<Vec<u8>>,
    },
    /// The complete snapshot. At least its last part was not stored as a `SnapshotPart` before.
    /// When this record is durable, the entries up to `release` are not needed. A witness stores an
    /// empty snapshot, which marks how far it has dropped its log.
    Snapshot {
        /// The snapshot.
        image: Arc<SnapshotImage>,
        /// The log is released up to this op.
        release: u64,
    },
    /// Replaces the state by a snapshot from another member. The same atomic step removes the log.
    /// If the log holds the snapshot's last entry, the entries after it stay.
    Install {
        /// The snapshot.
        image: Arc<SnapshotImage>,
        /// Whether the entries after the snapshot stay.
        keep_suffix: bool,
        /// The control record, written in the same step.
        control: Control,
    },
    /// The entries up to this op are not needed, because the newest snapshot covers them.
    Release {
        /// The last of them.
        op: u64,
    },
    /// Reserves room for a snapshot from another member. If there is none, the shell reports
    /// [`Input::NoRoom`].
    Reserve {
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The snapshot's size in bytes.
        bytes: u64,
    },
    /// Stores entries again that are damaged on the medium.
    Repair {
        /// The entries, up to the end of the log.
        entries: Vec<Arc<Entry>>,
    },
}

/// A message to send.
#[derive(Clone, Debug)]
pub struct Send {
    /// The receiver.
    pub to: MemberId,
    /// The message is sent when this record is durable.
    pub after: RecordNumber,
    /// The message.
    pub message: Message,
}

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The command was not executed. Ask the primary.
    #[error("not the primary")]
    NotPrimary {
        /// The primary's address, if known.
        hint: Option<String>,
    },
    /// The command was not executed, because no primary serves at this moment.
    #[error("a view change is under way")]
    ViewChanging,
    /// The command was not executed, because too many others wait.
    #[error("too many requests are pending")]
    Busy,
    /// This member stopped being primary after it had logged the command. The command may or may
    /// not be executed.
    #[error("the primary changed while the command was under way")]
    Unknown,
}

/// What a store holds when a member starts.
#[derive(Clone, Debug)]
pub struct StoredState {
    /// The owner of the store.
    pub identity: Identity,
    /// The control record. The default for a new store.
    pub control: Control,
    /// The newest snapshot.
    pub snapshot: Option<Arc<SnapshotImage>>,
    /// The entries before `entries` that the store has but has not read.
    pub skipped: Option<Skipped>,
    /// The log from op 1, or from an entry that the snapshot covers. Ascending and without gaps.
    pub entries: Vec<Entry>,
    /// Bytes of the log's room that are lost for a while, because a repair could not overwrite the
    /// damaged part.
    pub dead_bytes: u64,
}

/// The first entries of a stored log, which a starting member does not read because its snapshot covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The viewstamp before the first of them.
    pub previous: Viewstamp,
    /// The room that they take in the log, in bytes.
    pub bytes: u64,
}

/// Settings of a replica.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The configuration for creating a cluster. Later the view says who is a member.
    pub founding: Bootstrap,
    /// The address of this member, for views that list it.
    pub address: String,
    /// The timers.
    pub timing: Timing,
    /// A snapshot is taken when the log has grown by this many bytes, or by the size of the last
    /// snapshot if that is larger. The maximum is a sixth of the log's room.
    pub snapshot_every_bytes: usize,
    /// The log's room in bytes. Above three quarters, only urgent commands are accepted until a
    /// snapshot frees some.
    pub log_capacity_bytes: usize,
}

/// Timers, in µs. They influence delays, not safety. Timeouts for flushes and for the steps of a view
/// change start at these values, and grow with slow disks and links. `suspect`, `step_down` and `stall`
/// also grow after members have paused.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Time between two ticks of the shell.
    pub tick: Micros,
    /// Time between two heartbeats.
    pub heartbeat: Micros,
    /// After this silence the primary is suspected.
    pub suspect: Micros,
    /// Delay for each rank of a candidate. A member that wants to propose a view waits for its rank
    /// times this delay, and for a random time.
    pub rank_delay: Micros,
    /// A primary gives up after this time without contact to a majority.
    pub step_down: Micros,
    /// A primary that has work and makes no progress for this time is suspected, and gives up.
    pub stall: Micros,
    /// Unanswered messages are repeated after this time.
    pub retransmit: Micros,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            tick: 10_000,
            heartbeat: 50_000,
            suspect: 250_000,
            rank_delay: 30_000,
            step_down: 500_000,
            stall: 2_000_000,
            retransmit: 100_000,
        }
    }
}

/// What a member reports about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The member.
    pub identity: Identity,
    /// The last decided view that the member knows.
    pub view: Option<View>,
    /// The member is primary and its barrier is committed, or it is a backup that hears a healthy
    /// primary.
    pub serving: bool,
    /// The member is primary of `view` and has not given up.
    pub is_primary: bool,
    /// `view` does not list the store any more. The member stops when the others know that view.
    pub is_leaving: bool,
    /// The last executed op.
    pub executed_op: u64,
    /// The hash of the state after that op.
    pub state_hash: u64,
    /// The last op that is known to be committed.
    pub commit_op: u64,
    /// The last viewstamp in the log.
    pub last: Viewstamp,
    /// The size of the log in bytes.
    pub log_bytes: usize,
    /// The log's room in bytes, see [`Settings::log_capacity_bytes`].
    pub log_capacity_bytes: usize,
    /// The last op that each other member has acknowledged in this view. Only on a primary.
    pub acknowledged: BTreeMap<MemberId, u64>,
    /// What the member waits for if it does not serve, in one line.
    pub waits_for: Option<String>,
}
