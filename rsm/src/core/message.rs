//! Messages between members. They may be lost, duplicated, delayed and reordered.
//!
//! A message about a view has an effect only while the receiver is in that view. A receiver in an
//! older view asks the sender for its last decided view. A receiver in a newer view sends that
//! view, if the message needs an answer.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{ClusterId, Entry, Incarnation, Kind, MemberId, RingMessage, View, Viewstamp};

/// A message with its sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's cluster, or 0 if it knows none.
    pub cluster: ClusterId,
    /// The sender.
    pub from: MemberId,
    /// The incarnation of the sender's store. The receiver ignores messages about a view that lists
    /// another incarnation of the sender.
    pub incarnation: Incarnation,
    /// The message.
    pub message: Message,
}

/// A message. New variants are added only at the end, because the order is part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Paxos for the next view. Also asks for decided views, and reports them.
    Paxos(paxos::Message<View>),
    /// A store without a decided view asks whether the receiver knows one (S10). The answer is a
    /// decided view, or `Configuration`.
    Ask(Bootstrap),
    /// The sender knows no decided view either. Contains its configuration.
    Configuration(Bootstrap),
    /// Asks the receiver to store the proposed view 1 of a new cluster.
    Found {
        /// View 1.
        view: View,
    },
    /// The proposed view 1 is durable at the sender.
    FoundStored {
        /// The hash of that view.
        hash: u64,
    },
    /// A new incarnation of a listed member asks to be listed (S6, S7).
    Join {
        /// The address at which it listens.
        address: String,
        /// What it stores.
        kind: Kind,
    },
    /// The answer to a rejected `Join`. The sender may accept the store later.
    JoinRefused {
        /// The reason in one line, for the operator.
        reason: String,
    },
    /// Entries from the primary.
    Append {
        /// The sender's view.
        view: u64,
        /// The viewstamp before the first entry.
        previous: Viewstamp,
        /// The entries in order. Empty if the primary only asks whether the logs agree.
        entries: Vec<Arc<Entry>>,
        /// The last committed viewstamp.
        commit: Viewstamp,
    },
    /// Acknowledges the primary's log.
    Ack {
        /// The view.
        view: u64,
        /// The sender's log is durable and matches the primary's up to here (S3).
        verified: Viewstamp,
        /// The last executed op, and the hash of the state after it.
        executed: (u64, u64),
    },
    /// The sender's log does not hold the viewstamp before the entries of an `Append`.
    Mismatch {
        /// The view.
        view: u64,
        /// That viewstamp.
        refused: Viewstamp,
        /// The highest viewstamp in the sender's log that is not above that viewstamp.
        have: Viewstamp,
    },
    /// The primary is alive. Sent at every heartbeat interval.
    Heartbeat {
        /// The view.
        view: u64,
        /// The last committed viewstamp.
        commit: Viewstamp,
        /// The primary's health.
        health: Health,
    },
    /// The primary has stepped down from this view.
    StepDown {
        /// The view.
        view: u64,
    },
    /// Asks whether the receiver agrees that the primary of this view has failed.
    PreVote {
        /// The view.
        view: u64,
    },
    /// The answer to a `PreVote`.
    PreVoteAnswer {
        /// The view.
        view: u64,
        /// The sender has listened for long enough without hearing from a healthy primary.
        yes: bool,
        /// The last viewstamp of the sender's log.
        last: Viewstamp,
        /// The viewstamp before the first entry of the sender's log.
        log_start: Viewstamp,
        /// The sender is syncing and holds everything up to the barrier, so the next view may list
        /// it as in sync (S7).
        ready: bool,
    },
    /// The sender has entered this view. Sent to the new primary (S4).
    Report {
        /// The view.
        view: u64,
        /// The last viewstamp of the sender's log.
        last: Viewstamp,
    },
    /// The new primary asks for the entries after a viewstamp.
    Fetch {
        /// The view in which it asks. The answer has an effect only in this view.
        view: u64,
        /// The last viewstamp that the two logs may share.
        after: Viewstamp,
    },
    /// The answer to a `Fetch`.
    Entries {
        /// The view of the request.
        view: u64,
        /// The viewstamp before the first entry.
        previous: Viewstamp,
        /// The entries in order.
        entries: Vec<Arc<Entry>>,
        /// The last viewstamp that the sender knows to be committed. It may be above these entries.
        commit: Viewstamp,
    },
    /// The answer to a `Fetch` if the sender's log does not hold the viewstamp.
    Unmatched {
        /// The view of the request.
        view: u64,
        /// The highest viewstamp in the sender's log that is not above that viewstamp.
        have: Viewstamp,
    },
    /// The receiver needs entries that the sender has released. It can fetch this snapshot instead.
    SnapshotOffer {
        /// The view.
        view: u64,
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The snapshot's size in bytes.
        bytes: u64,
        /// The snapshot's [`crate::SnapshotImage::digest`].
        hash: u64,
    },
    /// Asks for a piece of a snapshot.
    FetchChunk {
        /// The view in which the sender asks.
        view: u64,
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The offset of the piece in bytes.
        offset: u64,
    },
    /// A piece of a snapshot, at most [`crate::limits::CHUNK_MAX_BYTES`] long.
    Chunk {
        /// The view of the request.
        view: u64,
        /// The snapshot's last entry.
        viewstamp: Viewstamp,
        /// The offset of the piece in bytes.
        offset: u64,
        /// The bytes.
        #[serde(with = "crate::core::byte_strings::one")]
        bytes: Vec<u8>,
    },
    /// The receiver's state differs from the majority's. The receiver stops.
    Diverged {
        /// The view.
        view: u64,
        /// The op after which the states were compared.
        op: u64,
        /// The hash of the majority's state.
        hash: u64,
    },
    /// Allows a witness to drop its log up to a viewstamp (S13).
    Release {
        /// The view.
        view: u64,
        /// The last viewstamp that may be dropped.
        upto: Viewstamp,
    },
    /// A witness needs a snapshot, because its log is nearly full and it may drop nothing (S13).
    WantSnapshot {
        /// The view.
        view: u64,
        /// The snapshot must end above this op.
        above: u64,
    },
    /// A member with a damaged log asks for the entries between two viewstamps.
    FetchLost {
        /// The viewstamp before the missing entries.
        after: Viewstamp,
        /// The last missing viewstamp. `None` if the sender does not know how its log ended.
        upto: Option<Viewstamp>,
    },
    /// The answer to a `FetchLost`.
    Kept {
        /// The `upto` of the request.
        upto: Option<Viewstamp>,
        /// The viewstamp before the first entry.
        previous: Viewstamp,
        /// The entries in order, going no further than `upto`. Empty if the sender's log does not hold that viewstamp.
        entries: Vec<Arc<Entry>>,
        /// The sender is the active primary, and is in contact with a majority that excludes the receiver.
        serves: bool,
    },
    /// For `ring` mode. The replica does not handle it.
    Ring(RingMessage),
}

impl Message {
    /// The view that the message belongs to. `None` if it belongs to no single view.
    pub fn view(&self) -> Option<u64> {
        match self {
            Message::Append { view, .. }
            | Message::Ack { view, .. }
            | Message::Mismatch { view, .. }
            | Message::Heartbeat { view, .. }
            | Message::StepDown { view }
            | Message::PreVote { view }
            | Message::PreVoteAnswer { view, .. }
            | Message::Report { view, .. }
            | Message::Fetch { view, .. }
            | Message::Entries { view, .. }
            | Message::Unmatched { view, .. }
            | Message::SnapshotOffer { view, .. }
            | Message::FetchChunk { view, .. }
            | Message::Chunk { view, .. }
            | Message::Diverged { view, .. }
            | Message::Release { view, .. }
            | Message::WantSnapshot { view, .. } => Some(*view),
            _ => None,
        }
    }
}

/// A primary's health, as it reports it to the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Time since the last contact with a majority, in ms, minus the allowance for slow disks, slow links and pauses.
    pub quorum_contact_ms: u64,
    /// Time since the last progress, in ms, minus the same allowance. 0 if nothing is waiting.
    pub stalled_ms: u64,
    /// The barrier is committed.
    pub serving: bool,
}

/// The configuration for creating a cluster. It must be the same on all members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The cluster's name.
    pub name: String,
    /// Each member's number, address and kind, sorted by number.
    pub members: Vec<(MemberId, String, Kind)>,
    /// The durability mode.
    pub mode: String,
}

impl Bootstrap {
    /// What a member stores. A member that is not in the list is a replica.
    pub fn kind_of(&self, member: MemberId) -> Kind {
        self.members.iter().find(|(other, ..)| *other == member).map_or(Kind::Replica, |(_, _, kind)| *kind)
    }
}
