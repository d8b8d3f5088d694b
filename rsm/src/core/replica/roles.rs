//! The state of each role. It is not stored, because a restarted primary must not resume its view
//! (S8).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::leaving::Leaving;
use super::pace::{Backoff, Lag};
use crate::core::limits::{OUTSTANDING_MAX_BYTES, WINDOW_ENTRIES};
use crate::core::message::Health;
use crate::{Bootstrap, Incarnation, MemberId, Micros, Slot, Tag, View, Viewstamp};

/// Maximum number of unacknowledged `Append` messages to one member.
const OUTSTANDING_MAX: usize = 2 * WINDOW_ENTRIES;

/// A member's role.
#[derive(Clone, Debug)]
pub(super) enum Role {
    /// The store knows no decided view.
    Bootstrapping(Bootstrapper),
    /// The last decided view does not list this store yet.
    Outsider {
        /// When it last asked to be listed.
        asked_at: Option<Micros>,
        /// Why the primary refused to list it.
        rejection_reason: Option<String>,
    },
    /// The view lists this store, and another member is primary.
    Backup(Backup),
    /// This member is primary and entered the view in this run.
    Primary(Box<Primary>),
    /// The view names this member as primary, but it has restarted or stepped down. It never resumes the view (S8).
    Retired {
        /// The member that it proposes as the next primary. `None` for itself.
        successor: Option<MemberId>,
    },
    /// A later view does not list this store. The member stops when the others know that view.
    Leaving(Leaving),
}

/// What a member without a view has learned from the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Bootstrapper {
    pub(super) asked_at: Option<Micros>,
    /// Members that know no view either, with their incarnation and configuration.
    pub(super) configurations: BTreeMap<MemberId, (Incarnation, Bootstrap)>,
    /// View 1 if this member has proposed it, the time of the proposal, and the members that have
    /// stored the view.
    pub(super) proposal: Option<(View, Micros, BTreeSet<MemberId>)>,
}

/// What a backup knows about the primary.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    /// When the primary was last heard from in this view, or when the view was entered.
    pub(super) heard_at: Micros,
    /// The primary's last health report.
    pub(super) health: Option<Health>,
    /// The primary has stepped down from the view.
    pub(super) stepped_down: bool,
    /// The primary's host reported that the process is gone.
    pub(super) unreachable: bool,
    /// The primary was silent or unhealthy for too long. Set by each tick.
    pub(super) silent: bool,
    /// When this member last sent its report.
    pub(super) reported_at: Micros,
    /// The last viewstamp that was acknowledged in this view.
    pub(super) acknowledged: Viewstamp,
}

impl Backup {
    pub(super) fn new(now: Micros) -> Self {
        Backup {
            heard_at: now,
            health: None,
            stepped_down: false,
            unreachable: false,
            silent: false,
            reported_at: 0,
            acknowledged: Viewstamp::default(),
        }
    }

    /// Whether the primary has reported that it is serving.
    pub(super) fn has_heard_serving(&self) -> bool {
        self.health.is_some_and(|health| health.serving)
    }

    /// Whether there is any sign that the primary has failed.
    pub(super) fn is_suspicious(&self) -> bool {
        self.stepped_down || self.unreachable || self.silent
    }
}

/// A command that is waiting to become part of an entry.
#[derive(Clone, Debug)]
pub(super) struct Command {
    pub(super) tag: Tag,
    pub(super) bytes: Vec<u8>,
}

/// What a primary keeps for its view.
#[derive(Clone, Debug)]
pub(super) struct Primary {
    pub(super) phase: Phase,
    /// The last viewstamp of each in-sync member that has reported, this one included.
    pub(super) reports: BTreeMap<MemberId, Viewstamp>,
    /// How much of the log each other member has.
    pub(super) progress: BTreeMap<MemberId, Progress>,
    /// The tag of each unanswered command, keyed by op.
    pub(super) tags: BTreeMap<u64, Tag>,
    pub(super) urgent: VecDeque<Command>,
    pub(super) waiting: VecDeque<Command>,
    pub(super) heartbeat_at: Micros,
    /// When the view last made progress: a report, a fetched entry or a commit.
    pub(super) last_progress_at: Micros,
    /// When this member entered the view.
    pub(super) entered_at: Micros,
    /// The barrier is committed and executed.
    pub(super) is_serving: bool,
    /// New stores that are asking to be listed, and how many times each has asked.
    pub(super) joins: BTreeMap<MemberId, (Slot, u32)>,
    /// Members whose state differs: the op and hash that they last reported, and the time of their
    /// first difference.
    pub(super) differing: BTreeMap<MemberId, (u64, u64, Micros)>,
    /// Members that had the same state when they last reported it.
    pub(super) agreeing: BTreeSet<MemberId>,
}

/// How far the start of a view has progressed (S4).
#[derive(Clone, Debug)]
pub(super) enum Phase {
    /// Waiting for reports.
    Collecting,
    /// Fetching the chosen log.
    Fetching {
        /// The member that has it.
        from: MemberId,
        /// Its last viewstamp.
        target: Viewstamp,
        /// The last request was for the entries after this viewstamp.
        after: Viewstamp,
        /// When they were requested.
        asked_at: Micros,
    },
    /// The barrier is in the log. The primary starts serving once it is committed.
    Started { barrier: Viewstamp },
}

/// What the primary knows about another member in this view.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The last viewstamp that the member has acknowledged in this view.
    pub(super) acked: Viewstamp,
    /// Number of mismatches about `acked` since the member last acknowledged it.
    pub(super) mismatches: u8,
    /// The last viewstamp that was sent to it.
    pub(super) sent: Viewstamp,
    /// After a mismatch, the viewstamp from which entries were resent. Mismatches for later viewstamps are stale.
    pub(super) probe: Option<Viewstamp>,
    /// Time until which the member is busy with a snapshot and is sent no entries.
    pub(super) fetches_until: Micros,
    /// Unacknowledged `Append` messages: last viewstamp and bytes.
    pub(super) outstanding: VecDeque<(Viewstamp, usize)>,
    /// When the member last acknowledged new entries, or was sent entries while it had acknowledged
    /// all earlier ones.
    pub(super) last_progress_at: Micros,
    /// Interval after which unacknowledged entries are resent.
    pub(super) backoff: Backoff,
    pub(super) lag: Lag,
    /// When it was last heard from.
    pub(super) heard_at: Micros,
    /// The viewstamp from which entries were first sent. Until the member acknowledges something, they
    /// are sent from here again.
    pub(super) start: Viewstamp,
}

impl Progress {
    pub(super) fn new(sent: Viewstamp, now: Micros) -> Self {
        Progress {
            acked: Viewstamp::default(),
            mismatches: 0,
            sent,
            probe: None,
            fetches_until: 0,
            outstanding: VecDeque::new(),
            last_progress_at: now,
            backoff: Backoff::default(),
            lag: Lag::default(),
            heard_at: 0,
            start: sent,
        }
    }

    /// Whether the member has been heard from within this time.
    pub(super) fn was_heard(&self, now: Micros, within: Micros) -> bool {
        now < self.heard_at + within
    }

    /// Whether another `Append` message may be sent to the member.
    pub(super) fn has_room(&self) -> bool {
        let bytes: usize = self.outstanding.iter().map(|(_, bytes)| bytes).sum();
        self.outstanding.len() < OUTSTANDING_MAX && bytes < OUTSTANDING_MAX_BYTES
    }
}

impl Primary {
    /// The state of a primary that is entering a view. Its own report is the first.
    pub(super) fn new(now: Micros, me: MemberId, last: Viewstamp) -> Self {
        Primary {
            phase: Phase::Collecting,
            reports: BTreeMap::from([(me, last)]),
            progress: BTreeMap::new(),
            tags: BTreeMap::new(),
            urgent: VecDeque::new(),
            waiting: VecDeque::new(),
            heartbeat_at: 0,
            last_progress_at: now,
            entered_at: now,
            is_serving: false,
            joins: BTreeMap::new(),
            differing: BTreeMap::new(),
            agreeing: BTreeSet::new(),
        }
    }

    /// Whether another member has answered within this time. Always `false` before the barrier is in the log.
    pub(super) fn has_heard(&self, member: MemberId, now: Micros, within: Micros) -> bool {
        self.progress.get(&member).is_some_and(|progress| progress.was_heard(now, within))
    }

    pub(super) fn barrier(&self) -> Option<Viewstamp> {
        match self.phase {
            Phase::Started { barrier } => Some(barrier),
            _ => None,
        }
    }

    pub(super) fn waits_for(&self, majority: usize) -> Option<String> {
        let reports = self.reports.len();
        match &self.phase {
            _ if self.is_serving => None,
            Phase::Collecting => {
                Some(format!("becoming primary; waiting to hear from {majority} in-sync members ({reports} so far)"))
            }
            Phase::Fetching { from, .. } => Some(format!("fetching missing entries from member {from}")),
            Phase::Started { .. } => {
                Some(format!("becoming primary; waiting for {majority} in-sync members to store the first log entry"))
            }
        }
    }
}
