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
//! **Normal operation.** The primary puts commands (**ops**) into **entries** of its log and sends
//! the entries to all members. An entry's **viewstamp** is its view and the number of its last op.
//! A member acknowledges an entry when the entry is durable in its own log and that log matches the
//! primary's. An entry is **committed** when in-sync members that are a majority of all voters hold
//! it. The primary then executes it and answers the client. The other replicas execute it when they
//! hear of the commit.
//!
//! ```text
//!   submit ─▶ primary: entry ─┬─▶ own log ───────────────┐
//!                             ├─▶ backup: log ─▶ ack ────┼─▶ majority: committed ─▶ execute ─▶ answer
//!                             └─▶ backup: log ─▶ ack ────┘
//! ```
//!
//! **View change.** A backup that hears no healthy primary asks the others. If a majority agrees,
//! it proposes the next view. Each member that learns of the view enters it, durably, and reports
//! the last viewstamp of its log. The new primary waits for reports of a majority and fetches the
//! log with the highest viewstamp. It then appends the **barrier**, which is the first entry of the
//! view. It serves clients when the barrier is committed. Any two majorities share a member, so no
//! committed entry is lost.
//!
//! **Members that were away.** A member that is down stays in sync. When it is back, it fetches the
//! missing entries. If the primary's log does not have them, it fetches a snapshot. Only a new
//! incarnation is first **syncing**: it does not count for commits until it has copied everything.
//!
//! **Restarts.** A member reads only its snapshot and the entries after it. It reads older entries
//! when another member needs them (`replica/skipped.rs`).
//!
//! **Changes of the members.** An operator can add, remove and replace members while the cluster
//! serves ([`Change`]). An added member is first a **learner**. It becomes a voter when it has
//! caught up.
//!
//! **Durability.** Promises, votes and views are always on stable storage. [`Durability`] says
//! where the log and the snapshots are. In the modes that keep them in memory, a member that loses
//! its memory is a new incarnation. In the mode `ring`, a second host has a copy of that memory.
//!
//! The protocol is Viewstamped Replication (Oki and Liskov, 1988; Liskov and Cowling, 2012), with
//! views decided by Paxos as in Vertical Paxos (Lamport, Malkhi and Zhou, 2009).
//!
//! # Structure
//!
//! [`Replica`] is the protocol of one member as a plain struct, without I/O, clock and threads. It
//! takes an [`Input`] and fills an [`Output`] with what to persist, to send and to answer. [`Node`]
//! is a running member around it: store, threads and connections.
//!
//! # Rules
//!
//! Comments and tests cite these rules by number. `replica/rules.rs` has the central ones as
//! functions. `replica/assertions.rs` checks those in every build, and others in debug builds.
//!
//! - **S1.** A store takes part only in the Paxos instance after its last view, and only if that
//!   view lists its incarnation. (`paxos`, `replica/views.rs`)
//! - **S2.** A member enters a view durably. After that it acknowledges, reports and accepts
//!   nothing of an older view. (`replica/views.rs`)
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
//! - **S14.** In the mode `ring`, a member acknowledges only what its mirror also holds, and
//!   restores its memory only from that mirror. It gives up its incarnation only when the mirror
//!   refuses, or a primary serves without it. (`ring`, `shell/storage/mirror_copy.rs`)
//! - **S15.** A primary is replaced only if it gives up, or if a majority has listened long enough
//!   and hears no healthy primary. (`replica/suspicion.rs`)
//!
//! # Limits
//!
//! - If more than a minority of the stores are lost, the cluster waits forever. A program can
//!   create a new one with [`make_restored_store`].
//! - A member that starts from an older copy of its store has forgotten acknowledgements and votes.
//!   It catches up with a serving primary. A view change before that can lose committed entries.
//!   A member that knew of their commit reports that, see [`Handle::lost_commit`].
//! - An even number of members tolerates no more failures than one member less.
//! - A learner becomes a voter as soon as it has caught up. An operator can remove it, but cannot
//!   delay it.
//! - A member with a damaged log takes part in nothing, votes included, until the log is repaired.
//!   If the other members lack the lost entries, it starts as a new incarnation when a majority
//!   serves without it.
//! - The only member of a cluster does not start with a damaged log.
//! - A repaired log needs room for the damaged part until the next snapshots release it. If the
//!   repaired log would fill more than half of the room, the member copies everything instead.
//! - A removed member stops when a majority of the others know of the removal. If it cannot reach
//!   them for about two minutes, it stops and reports that its store must be kept.
//! - A member that was removed while it was down can learn of the removal only from members that
//!   still accept its connection: those that have not restarted since, or whose configuration still
//!   lists it.
//! - A witness keeps its part of the log in memory, as replicas do.
//! - The newest snapshot stays in memory for members that need it, and so does an older one while a
//!   member fetches it.
//! - A member that installs a snapshot does not answer until the state is restored.
//! - If the last flushed entries are damaged, and neither a flush mark nor the file `flushed` proves
//!   their flush, the member drops them. It is then like a member with an older copy of its store.
//! - In the mode `ring`, a member that lost its memory waits without a limit while its mirror is silent
//!   and no primary serves.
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

/// For other shells: writing records to an [`nvm_log::Store`] on any medium, and reading the
/// content of an opened store.
pub mod storage {
    pub use crate::core::{flush_note::FlushNote, ring::mirror_wait::MirrorWait};

    pub use crate::core::repair::{Damaged, Repair, Verdict};
    pub use crate::shell::{
        Contents, RecordStore, RecordWriter, Refusal, WriterEvent, contents, identity_of, read_skipped, stored_state,
    };
}

pub use crate::core::clock_comparison::ClockComparison;
pub use crate::core::running_hash::RunningHash;
pub use crate::core::state_machine::{Application, SnapshotPart, StateMachine};
pub use crate::core::view::{Kind, MEMBERS_MAX, Slot, SlotState, View};
