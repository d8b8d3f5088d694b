//! A replicated state machine: a primary orders commands, backups copy its log, a majority commits.
//!
//! # The protocol
//!
//! **Members.** A cluster has up to nine numbered members. Each has a store for its log and
//! snapshots. A member that loses its store starts again with an empty one, as a new
//! **incarnation**. A **replica** has the full state. A **witness** votes and stores the end of the
//! log, but has no state and is never primary.
//!
//! **Views.** A numbered view names the primary and lists the members with their incarnations. It
//! also says which members are **in sync**. The **voters** are all members except learners, which
//! are explained below. They decide the next view by Paxos. With n voters, a **majority** is
//! ⌊n/2⌋ + 1.
//!
//! **Normal operation.** The primary batches commands (**ops**) into log **entries** and sends them to all members. An
//! entry's **viewstamp** is its view and the number of its last op. A member acknowledges an entry once it is durable
//! in its own log and that log matches the primary's. An entry is **committed** when it is held by in-sync members that
//! form a majority of all voters. The primary then executes it and answers the client, and the other replicas execute
//! it when they learn of the commit.
//!
//! ```text
//!   submit ─▶ primary: entry ─┬─▶ own log ───────────────┐
//!                             ├─▶ backup: log ─▶ ack ────┼─▶ majority: committed ─▶ execute ─▶ answer
//!                             └─▶ backup: log ─▶ ack ────┘
//! ```
//!
//! **View change.** A backup that stops hearing from a healthy primary asks the others, and proposes the next view if a
//! majority agrees. Each member that learns of the view enters it durably and reports its log's last viewstamp. The new
//! primary waits for reports from a majority and fetches the log with the highest viewstamp. It then appends the
//! **barrier**, the view's first entry, and serves clients once that is committed. Any two majorities share a member,
//! so no committed entry is lost.
//!
//! **Members that were offline.** A member that is down stays in sync. When it comes back, it fetches the missing
//! entries, or a snapshot if the primary's log no longer has them. Only a new incarnation starts out **syncing**: it
//! does not count for commits until it has copied everything.
//!
//! **Restarts.** A member reads only its snapshot and the entries after it. It reads older entries
//! when another member needs them (`replica/skipped.rs`).
//!
//! **Membership changes.** An operator can add, remove and replace members while the cluster is serving ([`Change`]).
//! An added member starts as a **learner**, and becomes a voter once it has caught up.
//!
//! **Durability.** Promises, votes and views are always on stable storage, while [`Durability`] determines where the
//! log and the snapshots are kept. In the modes that keep them in memory, a member that loses its memory becomes a new
//! incarnation. In `ring` mode, a second host has a copy of that memory.
//!
//! The protocol is Viewstamped Replication (Oki and Liskov, 1988; Liskov and Cowling, 2012), with
//! views decided by Paxos as in Vertical Paxos (Lamport, Malkhi and Zhou, 2009).
//!
//! # Structure
//!
//! [`Replica`] is one member's protocol logic as a plain struct, with no I/O, clock or threads. It takes an [`Input`]
//! and fills an [`Output`] with what to persist, send and answer. [`Node`] wraps it in a running member, with a store,
//! threads and connections.
//!
//! # Rules
//!
//! Comments and tests cite these rules by number. `replica/rules.rs` has the central ones as
//! functions. `replica/assertions.rs` checks those in every build, and others in debug builds.
//!
//! - **S1.** A store takes part only in the Paxos instance after its last view, and only if that
//!   view lists its incarnation. (`paxos`, `replica/views.rs`)
//! - **S2.** A member enters a view durably. After that, it acknowledges, reports and accepts nothing from an older
//!   view. (`replica/views.rs`)
//! - **S3.** An entry is committed when a majority of all voters have acknowledged it in this view.
//!   Only in-sync members count towards it. The view's barrier must be committed, too. A member
//!   acknowledges only what is durable and the same as in the primary's log. (`replica/rules.rs`)
//! - **S4.** A view starts from the log with the highest viewstamp among the reports of in-sync
//!   members that are a majority of all voters. It serves when its barrier is committed.
//!   (`replica/rules.rs`, `replica/view_change.rs`)
//! - **S5.** The primary is in sync, or becomes so in the view that makes it primary. (`view.rs`)
//! - **S6.** A member leaves the in-sync set only if its store is lost or an operator removes it. A
//!   majority always stays in sync. (`view.rs`, `replica/views.rs`)
//! - **S7.** A new incarnation starts as syncing. It becomes in sync when it durably holds
//!   everything up to the last view's barrier. (`view.rs`, `replica/views.rs`)
//! - **S8.** A restarted primary never resumes its view, so each op number of a view is assigned
//!   once. (`replica/start.rs`, `replica/normal.rs`)
//! - **S9.** Only committed entries are executed, in order and once. Replicas that executed the
//!   same ops have the same state. A member stops at an op that it does not know.
//!   (`replica/execution.rs`)
//! - **S10.** A member that has lost part of its store repairs it completely or starts as a new
//!   incarnation. A cluster is created only if all configured members agree.
//!   (`replica/bootstrap.rs`, `repair/mod.rs`, `flush_note.rs`)
//! - **S11.** One ballot carries one value. A proposal that seems to have failed may still be
//!   decided. (`paxos`, `replica/views.rs`)
//! - **S12.** A view adds or removes at most one member, or makes one learner a voter. The number
//!   of voters changes only after a view that has started. (`view.rs`, `replica/membership.rs`, `replica/leaving.rs`)
//! - **S13.** A witness drops only entries that enough replicas hold to form a majority.
//!   (`replica/rules.rs`, `replica/witness.rs`)
//! - **S14.** In `ring` mode, a member acknowledges only what its mirror also holds, and restores its memory only from
//!   that mirror. It gives up its incarnation only when the mirror refuses, or a primary is serving without it.
//!   (`ring`, `shell/storage/mirror_copy.rs`)
//! - **S15.** A primary is replaced only if it steps down, or if a majority has listened for long enough without
//!   hearing from a healthy primary. (`replica/suspicion.rs`)
//!
//! # Limits
//!
//! - If more than a minority of the stores are lost, the cluster waits forever. An application can create a new one
//!   with [`make_restored_store`].
//! - A member that starts from an older copy of its store has forgotten acknowledgements and votes. It catches up from
//!   a serving primary, but a view change before then can lose committed entries. A member that knew they were
//!   committed reports the loss; see [`Handle::lost_commit`].
//! - An even number of members tolerates no more failures than one member fewer would.
//! - A learner becomes a voter as soon as it has caught up. An operator can remove it, but cannot
//!   delay it.
//! - A member with a damaged log takes part in nothing, not even votes, until the log is repaired. If the other members
//!   lack the lost entries, it starts as a new incarnation once a majority is serving without it.
//! - A single-member cluster does not start with a damaged log.
//! - A repaired log needs space for the damaged part until the next snapshots release it. If the repaired log would be
//!   more than half full, the member copies everything instead.
//! - A removed member stops when a majority of the others know of the removal. If it cannot reach
//!   them for about two minutes, it stops and reports that its store must be kept.
//! - A member that was removed while it was down can learn of the removal only from members that
//!   still accept its connection: those that have not restarted since, or whose configuration still
//!   lists it.
//! - A witness keeps its part of the log in memory, as replicas do.
//! - The newest snapshot stays in memory for members that need it, and so does an older one while a
//!   member fetches it.
//! - A member that installs a snapshot does not answer until the state is restored.
//! - If the last flushed entries are damaged, and neither a flush proof nor the `flushed` file shows that they were
//!   flushed, the member drops them. It is then like a member with an older copy of its store.
//! - In `ring` mode, a member that has lost its memory waits indefinitely while its mirror is silent and no primary is
//!   serving.
//! - If a mirror dies and its host does not report it, the members that depend on it wait for 250 ms.
#![forbid(unsafe_code)]

mod core;
pub mod mutant;
mod shell;

pub use crate::core::change::{Change, ChangeError};
pub use crate::core::control::{Control, Identity};
pub use crate::core::entry::{Entry, Payload};
pub use crate::core::ids::{ClusterId, Incarnation, MemberId, Viewstamp};
pub use crate::core::image::SnapshotImage;
pub use crate::core::interface::{
    Damage, Input, Micros, Output, Record, RecordNumber, Rejection, Send, Settings, Skipped, Status, StoredState, Tag,
    Timing,
};
pub use crate::core::limits;
pub use crate::core::message::{Bootstrap, Envelope, Health, Message};
pub use crate::core::replica::Replica;
#[cfg(any(test, feature = "model"))]
pub use crate::core::replica::timeless;
pub use crate::core::ring::{MemoryId, Mirror, Ring, RingMember, RingMessage, RingOutput};
pub use shell::{
    Backend, BreakPoint, CopyAnswer, CopyRequest, Durability, FormatError, Handle, MemberService, Node, NodeSettings,
    PeerError, Replies, Reply, Snapshots, StartError, Statistics, highest_op, make_restored_store,
};

pub use shell::{OldStore, read_old_store, store_before_restore, stored_view};

/// For other shells: writing records to an [`nvm_log::Store`] on any medium, and reading the contents of an opened
/// store.
pub mod storage {
    pub use crate::core::{flush_note::FlushNote, ring::mirror_wait::MirrorWait};

    pub use crate::core::repair::{Damaged, Repair, Verdict};
    pub use crate::shell::{
        Contents, RecordStore, RecordWriter, Refusal, WriterEvent, contents, read_skipped, stored_state,
        to_log_identity,
    };
}

pub use crate::core::clock_comparison::ClockComparison;
pub use crate::core::running_hash::RunningHash;
pub use crate::core::state_machine::{Application, SnapshotPart, StateMachine};
pub use crate::core::view::{Kind, MEMBERS_MAX, Slot, SlotState, View};
