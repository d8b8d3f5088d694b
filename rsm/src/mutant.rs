//! Known bugs. Tests switch one of them on to prove that they would notice it.
//!
//! The cores ask `is`, which is the constant `false` in a normal build. With the feature
//! `mutants` it looks at a switch of the current thread, so tests on other threads are not
//! affected.

/// A known bug. The rules are those in the crate's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// S3: entries of older views are committed without a barrier.
    NoBarrier,
    /// S3: acknowledgements of syncing members count.
    SyncingCounts,
    /// S3: acknowledgements of learners count.
    LearnerCounts,
    /// S3: the primary commits what it holds itself.
    ExecutesAlone,
    /// S3: a backup acknowledges its log without comparing it with the primary's.
    AcksUnverified,
    /// S3: an acknowledgement is sent before the entry is durable.
    AcksBeforeDurable,
    /// S4: the longest log wins instead of the one with the highest viewstamp.
    LongestLog,
    /// S4: the new primary starts from its own log.
    OwnLogOnly,
    /// S2: a new primary sends messages before it is durable that it entered the view.
    SpeaksBeforeEntered,
    /// S2: entries that a primary sent in an older view are accepted.
    TakesLateTransfers,
    /// S6: a restarted member with an empty store is treated as alive, so it is never listed again.
    IgnoresRestarts,
    /// S7: a new incarnation is in sync at once.
    NewcomerInSync,
    /// S8: a restarted primary resumes its view.
    ResumesView,
    /// S9: a backup executes entries that it has not compared with the primary's.
    ExecutesUnverified,
    /// S9: backups acknowledge entries but never execute them.
    BackupsNeverExecute,
    /// S9: a snapshot from another member is stored, but its state is not restored.
    TransferForgets,
    /// S10: a store that lost its memory keeps its incarnation. The simulator implements this bug.
    Amnesia,
    /// S12: n changes although the last view has not started.
    ChangesBeforeBarrier,
    /// S12: one view removes two members.
    TwoSlotsInOneView,
    /// S12: a member may be removed although too few of the others are up.
    ListedCountsAsAlive,
    /// S12: a removed member stops before the others know of its removal.
    LeavesUntold,
    /// S13: a witness drops everything that is committed.
    WitnessDropsEarly,
    /// S13: a new primary fetches only the log of a witness, which may have dropped what the
    /// primary lacks.
    WitnessLogAlone,
    /// S14: a member acknowledges what its mirror does not hold yet.
    RingUnguarded,
    /// S14: what the mirror reported in an older view counts in this one.
    RingOldBound,
    /// S14: the mirror record names a memory that holds less than the member acknowledged.
    RingAnyRecord,
    /// Timeouts do not grow with slow disks and links.
    FixedPatience,
    /// Paxos: an acceptor answers before its promise or vote is stored.
    PaxosAnswersBeforePersist,
    /// Paxos: a member may vote under any incarnation.
    PaxosIgnoresIncarnations,
    /// Paxos: members vote again in a finished instance.
    PaxosVotesAgain,
    /// Paxos: a proposer ignores earlier votes and proposes its own value.
    PaxosChoosesFreely,
    /// Paxos: one promise and one vote are enough.
    PaxosQuorumOfOne,
}

/// The bugs that any durability mode can show, with their names on the command line.
pub const MUTANTS: [(&str, Mutant); 29] = [
    ("speaks-before-entered", Mutant::SpeaksBeforeEntered),
    ("no-barrier", Mutant::NoBarrier),
    ("syncing-counts", Mutant::SyncingCounts),
    ("longest-log", Mutant::LongestLog),
    ("own-log-only", Mutant::OwnLogOnly),
    ("newcomer-in-sync", Mutant::NewcomerInSync),
    ("resumes-view", Mutant::ResumesView),
    ("executes-unverified", Mutant::ExecutesUnverified),
    ("amnesia", Mutant::Amnesia),
    ("acks-unverified", Mutant::AcksUnverified),
    ("acks-before-durable", Mutant::AcksBeforeDurable),
    ("changes-before-barrier", Mutant::ChangesBeforeBarrier),
    ("two-slots-in-one-view", Mutant::TwoSlotsInOneView),
    ("listed-counts-as-alive", Mutant::ListedCountsAsAlive),
    ("learner-counts", Mutant::LearnerCounts),
    ("leaves-untold", Mutant::LeavesUntold),
    ("witness-drops-early", Mutant::WitnessDropsEarly),
    ("witness-log-alone", Mutant::WitnessLogAlone),
    ("paxos-answers-before-persist", Mutant::PaxosAnswersBeforePersist),
    ("paxos-ignores-incarnations", Mutant::PaxosIgnoresIncarnations),
    ("paxos-votes-again", Mutant::PaxosVotesAgain),
    ("paxos-chooses-freely", Mutant::PaxosChoosesFreely),
    ("paxos-quorum-of-one", Mutant::PaxosQuorumOfOne),
    ("executes-alone", Mutant::ExecutesAlone),
    ("ignores-restarts", Mutant::IgnoresRestarts),
    ("backups-never-execute", Mutant::BackupsNeverExecute),
    ("takes-late-transfers", Mutant::TakesLateTransfers),
    ("transfer-forgets", Mutant::TransferForgets),
    ("fixed-patience", Mutant::FixedPatience),
];

/// The bugs that only the durability mode `ring` can show.
pub const RING_MUTANTS: [(&str, Mutant); 3] = [
    ("ring-unguarded", Mutant::RingUnguarded),
    ("ring-old-bound", Mutant::RingOldBound),
    ("ring-any-record", Mutant::RingAnyRecord),
];

#[cfg(any(test, feature = "mutants"))]
mod switch {
    use super::Mutant;

    bug_switch::bug_switch!(Mutant);
}

#[cfg(any(test, feature = "mutants"))]
pub(crate) use switch::is;

/// Switches the bug on for this thread, also in the Paxos nodes. `None` switches it off.
#[cfg(any(test, feature = "mutants"))]
pub fn switch_on(mutant: Option<Mutant>) {
    switch::switch_on(mutant);
    paxos::mutant::switch_on(match mutant {
        Some(Mutant::PaxosAnswersBeforePersist) => Some(paxos::mutant::Mutant::AnswersBeforePersist),
        Some(Mutant::PaxosIgnoresIncarnations) => Some(paxos::mutant::Mutant::IgnoresIncarnations),
        Some(Mutant::PaxosVotesAgain) => Some(paxos::mutant::Mutant::VotesFinishedInstanceAgain),
        Some(Mutant::PaxosChoosesFreely) => Some(paxos::mutant::Mutant::ChoosesFreely),
        Some(Mutant::PaxosQuorumOfOne) => Some(paxos::mutant::Mutant::QuorumOfOne),
        _ => None,
    });
}

/// Whether the bug is switched on: never in a normal build.
#[cfg(not(any(test, feature = "mutants")))]
#[inline]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
