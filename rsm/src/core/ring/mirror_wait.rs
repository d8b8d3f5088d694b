//! A member that has lost its memory, and has no copy from its mirror yet.
//!
//! The cluster may need this incarnation for its majority, so **the member gives it up only when its mirror refuses, or
//! a primary is serving without it** (S14). Until then, it counts as down, and asks all members for such a primary.
//!
//! The mirror may be waiting too. A waiting member has no memory, so it refuses requests for copies, which means that
//! two members never wait for each other.

use super::RingMember;
use crate::core::repair::{Damaged, Repair};
use crate::{Control, Identity, MemberId, MemoryId, Micros, StoredState, Timing, View};

/// How long a member prefers a silent mirror to a serving primary, in µs. The mirror's process may still be starting.
pub(crate) const MIRROR_TIMEOUT: Micros = 5_000_000;

/// Decides when a member stops waiting for its mirror.
#[derive(Debug)]
pub struct MirrorWait {
    deadline: Micros,
    is_overdue: bool,
    is_refused: bool,
}

impl MirrorWait {
    /// Starts the wait. Also returns the search for a primary, which runs as the repair of an empty log.
    pub fn begin(
        identity: Identity,
        control: Control,
        configured: &[MemberId],
        timing: Timing,
        now: Micros,
    ) -> (MirrorWait, Repair) {
        let recovered =
            StoredState { identity, control, snapshot: None, skipped: None, entries: Vec::new(), dead_bytes: 0 };
        let search =
            Repair::new(Damaged { recovered, lost_ops: "all".into(), last_lost_op: u64::MAX }, configured, timing);
        (MirrorWait { deadline: now + MIRROR_TIMEOUT, is_overdue: false, is_refused: false }, search)
    }

    /// Counts the time that the member spent asking its mirror before the wait began.
    pub(crate) fn add_time_waited(&mut self, waited: Micros) {
        self.deadline = self.deadline.saturating_sub(waited);
    }

    /// Records that a request for the copy went unanswered.
    pub fn on_silence(&mut self, now: Micros) {
        self.is_overdue = now >= self.deadline;
    }

    /// Records that the mirror has refused the copy.
    pub fn on_refusal(&mut self) {
        self.is_refused = true;
    }

    /// Whether the member starts as a new incarnation. Call it after each event, so that a stale answer from a primary
    /// never counts.
    pub fn gives_up(&self, search: &mut Repair) -> bool {
        let primary_serves = search.take_verdict().is_some();
        self.is_refused || (self.is_overdue && primary_serves)
    }
}

impl RingMember {
    /// Checks a request for a copy of this memory, and returns the view that belongs to the copy.
    ///
    /// # Errors
    /// Returns a one-line reason for refusing the request.
    pub fn check_copy(&self, view: Option<&View>, from: Identity, memory: MemoryId) -> Result<View, String> {
        if self.memory != memory {
            return Err(format!("member {} has also lost its in-memory log", self.me.member));
        }
        let view = view.filter(|view| view.lists(from.member, from.incarnation));
        view.cloned()
            .ok_or_else(|| format!("the cluster expects a different data directory for member {}", from.member))
    }
}
