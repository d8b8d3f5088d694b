//! Inputs and outputs of a [`crate::Replica`].
//!
//! The order of [`Output`]'s fields is a contract: persist, then send, then answer. Each message specifies the record
//! that must be durable before it is sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::{
    Bootstrap, Change, ChangeError, ClusterId, Control, Entry, Identity, Incarnation, MemberId, Message, SnapshotImage,
    View, Viewstamp,
};

/// A time on the member's own monotonic clock, in µs since an arbitrary start. Never compared
/// between members.
pub type Micros = u64;

/// A record's sequence number, in the order in which the replica requested the records. The first is 1, and 0 means
/// "none".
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
        /// Whether the command jumps the queue. Used for the service's ticks.
        urgent: bool,
    },
    /// All records up to this one are durable.
    Durable {
        /// The last of these records.
        record_number: RecordNumber,
    },
    /// A member's process is gone: its host has reset or refused a connection.
    Unreachable {
        /// The member.
        member: MemberId,
        /// The store that the process announced when it connected, or `None` if nothing is listening at the listed
        /// address.
        incarnation: Option<Incarnation>,
    },
    /// Another member should become primary, for example because this one is about to stop.
    HandOver {
        /// The next primary. `None` chooses the member with the longest log.
        to: Option<MemberId>,
    },
    /// In `ring` mode, how much of this member's log the mirror has copied (S14).
    Mirrored {
        /// The member acknowledges nothing above this viewstamp. `None` if no mirror is needed.
        upto: Option<Viewstamp>,
    },
    /// An operator requests a membership change (S12). Answered in [`Output::changes`].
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
        /// The entries in ascending order. If some are damaged, only those after the damage.
        entries: Vec<Entry>,
    },
}

/// Damage to a running member's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Entries from this op onwards.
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
    /// Messages to send, each once its record is durable. Messages whose `after` is 0 may overtake others.
    pub send: Vec<Send>,
    /// Answers to submitted commands.
    pub answers: Vec<(Tag, Result<Vec<u8>, Rejection>)>,
    /// Answers to membership changes, with the number of the view that made the change.
    pub changes: Vec<(Tag, Result<u64, ChangeError>)>,
    /// Whether this member has started (`true`) or stopped (`false`) serving, or `None` if that has not changed. The
    /// shell notifies the application of a stop before it reports the executed ops, and of a start after them.
    pub serving: Option<bool>,
    /// Another member needs the entries in [`StoredState::skipped`]. The shell must start reading them if it has not
    /// already, without delaying other inputs. It answers with [`Input::SkippedRead`], even if reading fails.
    pub needs_skipped: bool,
    /// The number of executed ops.
    pub executed_ops: u64,
    /// The member cannot continue. The shell must exit with this message, and ignore the rest of this output.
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
    /// Part of a snapshot of this member's state. It has no effect until the whole snapshot is stored. A new part with
    /// offset 0 replaces an unfinished snapshot.
    SnapshotPart {
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The offset of the part, in bytes.
        offset: u64,
        /// The bytes of the part.
        bytes: Arc<Vec<u8>>,
    },
    /// The complete snapshot, of which at least the last part has not been stored as a `SnapshotPart`. Once this record
    /// is durable, the entries up to `release` are no longer needed. A witness stores an empty snapshot, which records
    /// how much of its log it has dropped.
    Snapshot {
        /// The snapshot.
        image: Arc<SnapshotImage>,
        /// The log is released up to this op.
        release: u64,
    },
    /// Replaces the state with a snapshot from another member, and removes the log in the same atomic step. If the log
    /// holds the snapshot's last entry, the entries after it are kept.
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
    /// Rewrites entries that are damaged on the medium.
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
    /// The message is sent once this record is durable.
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
    /// The command was not executed, because there is currently no active primary.
    #[error("a view change is under way")]
    ViewChanging,
    /// The command was not executed, because too many others are waiting.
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
    /// Bytes of log space that are temporarily unusable, because a repair could not overwrite the damaged part.
    pub dead_bytes: u64,
}

/// The first entries of a stored log, which a starting member does not read because its snapshot covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The viewstamp before the first of them.
    pub previous: Viewstamp,
    /// The space they take up in the log, in bytes.
    pub bytes: u64,
}

/// A replica's settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The configuration for creating a cluster. After that, the view defines the membership.
    pub bootstrap: Bootstrap,
    /// The address of this member, for views that list it.
    pub address: String,
    /// The timers.
    pub timing: Timing,
    /// A snapshot is taken when the log has grown by this many bytes, or by the size of the last snapshot if that is
    /// larger, up to a sixth of the log's capacity.
    pub snapshot_every_bytes: usize,
    /// The log's capacity in bytes. Once it is three quarters full, only urgent commands are accepted until a snapshot
    /// frees some space.
    pub log_capacity_bytes: usize,
}

/// Timers, in µs. They affect delays, but not safety. Timeouts for flushes and for the steps of a view change start at
/// these values, and grow with slow disks and links. `suspect`, `step_down` and `stall` also grow after members have
/// paused.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between the shell's ticks.
    pub tick: Micros,
    /// Interval between heartbeats.
    pub heartbeat: Micros,
    /// The primary is suspected after being silent for this long.
    pub suspect: Micros,
    /// Delay per candidate rank. A member that wants to propose a view waits for its rank times this delay, plus a
    /// random time.
    pub rank_delay: Micros,
    /// A primary steps down after this long without contact with a majority.
    pub step_down: Micros,
    /// A primary that has work but makes no progress for this long is suspected, and steps down.
    pub stall: Micros,
    /// Unanswered messages are resent after this long.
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
    /// The member is the primary and its barrier is committed, or it is a backup that is hearing from a healthy
    /// primary.
    pub serving: bool,
    /// The member is the primary of `view` and has not stepped down.
    pub is_primary: bool,
    /// `view` no longer lists the store. The member stops once the others know that view.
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
    /// The log's capacity in bytes. See [`Settings::log_capacity_bytes`].
    pub log_capacity_bytes: usize,
    /// The last op that each other member has acknowledged in this view. Only on a primary.
    pub acknowledged: BTreeMap<MemberId, u64>,
    /// What the member is waiting for if it is not serving, in one line.
    pub waits_for: Option<String>,
}
