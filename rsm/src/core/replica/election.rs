//! What a member remembers of its attempts to get the next view decided. `suspicion.rs` makes the attempts.

use std::collections::{BTreeMap, BTreeSet};

use crate::{MemberId, Micros, Viewstamp};

/// This member's attempts to get the next view decided.
#[derive(Clone, Debug)]
pub(super) struct Election {
    pub(super) started_at: Micros,
    pub(super) candidacy: Option<Candidacy>,
    /// Number of consecutive views that this member abandoned as primary before they started serving.
    pub(super) failed_starts: u32,
    /// When a member that cannot be a candidate last asked the others for the last view.
    pub(super) asked_at: Micros,
    /// When this member last saw another member's proposal make progress.
    pub(super) rival_at: Option<Micros>,
    /// When an earlier candidate in the order of succession last asked this member for a prevote.
    pub(super) earlier_asked_at: Option<Micros>,
    /// Other members that this one has proposed as the primary of the next view.
    nominated: BTreeSet<MemberId>,
}

/// An attempt to get a view decided, from the first suspicion until the decision.
#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    /// No message is sent before this time.
    pub(super) not_before: Micros,
    /// When prevotes were last requested.
    pub(super) asked_at: Option<Micros>,
    /// The members' answers.
    pub(super) answers: BTreeMap<MemberId, PreVote>,
    /// When the proposal was made.
    pub(super) proposed_at: Option<Micros>,
    /// When to make the next attempt after a rejected ballot.
    pub(super) retry_at: Option<Micros>,
    /// When the proposal's messages were last sent.
    pub(super) sent_at: Micros,
    /// How many attempts have failed.
    pub(super) failures: u32,
    /// The proposal names another member as primary.
    pub(super) hands_over: bool,
    /// The proposal has skipped the promises.
    pub(super) is_in_round_zero: bool,
}

/// A member's answer to a prevote request.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreVote {
    pub(super) yes: bool,
    pub(super) last: Viewstamp,
    pub(super) log_start: Viewstamp,
    pub(super) ready: bool,
}

impl Candidacy {
    pub(super) fn new(now: Micros, failures: u32) -> Self {
        Candidacy {
            not_before: now,
            asked_at: None,
            answers: BTreeMap::new(),
            proposed_at: None,
            retry_at: None,
            sent_at: now,
            failures,
            hands_over: false,
            is_in_round_zero: false,
        }
    }
}

impl Election {
    pub(super) fn new(now: Micros) -> Self {
        Election {
            started_at: now,
            candidacy: None,
            failed_starts: 0,
            asked_at: 0,
            rival_at: None,
            earlier_asked_at: None,
            nominated: BTreeSet::new(),
        }
    }

    /// Whether this member has proposed a view, or is about to.
    pub(super) fn is_under_way(&self) -> bool {
        self.candidacy.is_some()
    }

    /// Whether this primary has proposed another member as the next one.
    pub(super) fn is_handing_over(&self) -> bool {
        self.candidacy.as_ref().is_some_and(|candidacy| candidacy.hands_over)
    }

    pub(super) fn is_in_round_zero(&self) -> bool {
        self.candidacy.as_ref().is_some_and(|candidacy| candidacy.is_in_round_zero)
    }

    /// Whether this member has proposed `member` as the primary of the next view.
    pub(super) fn has_nominated(&self, member: MemberId) -> bool {
        self.nominated.contains(&member)
    }

    /// When this member made its current proposal.
    pub(super) fn proposed_at(&self) -> Option<Micros> {
        self.candidacy.as_ref()?.proposed_at
    }

    /// Records that this member has promised or voted for another proposer.
    pub(super) fn note_rival(&mut self, now: Micros) {
        self.rival_at = Some(now);
    }

    /// Records that this member has proposed the next view. `other` is its primary, unless that is this member.
    pub(super) fn propose(&mut self, now: Micros, other: Option<MemberId>, is_in_round_zero: bool) {
        self.nominated.extend(other);
        let hands_over = other.is_some();
        let failures = self.candidacy.as_ref().map_or(0, |candidacy| candidacy.failures);
        self.candidacy =
            Some(Candidacy { proposed_at: Some(now), hands_over, is_in_round_zero, ..Candidacy::new(now, failures) });
    }

    /// Stops all attempts, because a later view has been decided.
    pub(super) fn end(&mut self) {
        self.candidacy = None;
        self.rival_at = None;
        self.earlier_asked_at = None;
        self.nominated.clear();
    }

    /// Records that this member abandoned a view as primary before it started serving.
    pub(super) fn note_failed_start(&mut self) {
        self.failed_starts += 1;
    }

    /// Records that a view with this member as primary has started.
    pub(super) fn note_started(&mut self) {
        self.failed_starts = 0;
    }

    /// Sets all times to `now`. A suspicion that has not led to a proposal is dropped.
    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_time(&mut self, now: Micros) {
        let proposed = self.candidacy.take().filter(|candidacy| candidacy.proposed_at.is_some());
        let candidacy = proposed.map(|Candidacy { hands_over, .. }| Candidacy {
            proposed_at: Some(now),
            hands_over,
            ..Candidacy::new(now, 0)
        });
        *self = Election { candidacy, ..Election::new(now) };
    }
}
