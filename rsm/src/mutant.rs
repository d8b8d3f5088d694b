//! Injected bugs. Tests switch one of them on to prove that they would notice it.
//!
//! The cores ask `is`, which is the constant `false` in a normal build. With the feature
//! `mutants` it looks at a switch of the current thread, so tests on other threads are not
//! affected.

bug_switch::known_bugs! {
    /// An injected bug. The rules are those in the crate's documentation. Only the durability mode
    /// `ring` can show those whose names begin with `ring-`.
    pub enum Mutant {
        /// S3: entries of older views are committed without a barrier.
        NoBarrier = "no-barrier",
        /// S3: acknowledgements of syncing members count.
        SyncingCounts = "syncing-counts",
        /// S3: acknowledgements of learners count.
        LearnerCounts = "learner-counts",
        /// S3: the primary commits what it holds itself.
        ExecutesAlone = "executes-alone",
        /// S3: a backup acknowledges its log without comparing it with the primary's.
        AcksUnverified = "acks-unverified",
        /// S3: an acknowledgement is sent before the entry is durable.
        AcksBeforeDurable = "acks-before-durable",
        /// S4: the longest log wins instead of the one with the highest viewstamp.
        LongestLog = "longest-log",
        /// S4: the new primary starts from its own log.
        OwnLogOnly = "own-log-only",
        /// S2: a new primary sends messages before it is durable that it entered the view.
        SpeaksBeforeEntered = "speaks-before-entered",
        /// S2: entries that a primary sent in an older view are accepted.
        TakesLateTransfers = "takes-late-transfers",
        /// S6: a restarted member with an empty store is treated as alive, so it is never listed again.
        IgnoresRestarts = "ignores-restarts",
        /// S7: a new incarnation is in sync at once.
        NewcomerInSync = "newcomer-in-sync",
        /// S8: a restarted primary resumes its view.
        ResumesView = "resumes-view",
        /// S9: a backup executes entries that it has not compared with the primary's.
        ExecutesUnverified = "executes-unverified",
        /// S9: backups acknowledge entries but never execute them.
        BackupsNeverExecute = "backups-never-execute",
        /// S9: a snapshot from another member is stored, but its state is not restored.
        TransferForgets = "transfer-forgets",
        /// S10: a store that lost its memory keeps its incarnation. The simulator implements this bug.
        Amnesia = "amnesia",
        /// S12: n changes although the last view has not started.
        ChangesBeforeBarrier = "changes-before-barrier",
        /// S12: one view removes two members.
        TwoSlotsInOneView = "two-slots-in-one-view",
        /// S12: a member may be removed although too few of the others are up.
        ListedCountsAsAlive = "listed-counts-as-alive",
        /// S12: a removed member stops before the others know of its removal.
        LeavesUntold = "leaves-untold",
        /// S13: a witness drops everything that is committed.
        WitnessDropsEarly = "witness-drops-early",
        /// S13: a new primary fetches only the log of a witness, which may have dropped what the
        /// primary lacks.
        WitnessLogAlone = "witness-log-alone",
        /// S14: a member acknowledges what its mirror does not hold yet.
        RingUnguarded = "ring-unguarded",
        /// S14: what the mirror reported in an older view counts in this one.
        RingOldBound = "ring-old-bound",
        /// S14: the mirror record names a memory that holds less than the member acknowledged.
        RingAnyRecord = "ring-any-record",
        /// Timeouts do not grow with slow disks and links.
        FixedPatience = "fixed-patience",
        /// Paxos: an acceptor answers before its promise or vote is stored.
        PaxosAnswersBeforePersist = "paxos-answers-before-persist",
        /// Paxos: a member may vote under any incarnation.
        PaxosIgnoresIncarnations = "paxos-ignores-incarnations",
        /// Paxos: members vote again in a finished instance.
        PaxosVotesAgain = "paxos-votes-again",
        /// Paxos: a proposer ignores earlier votes and proposes its own value.
        PaxosChoosesFreely = "paxos-chooses-freely",
        /// Paxos: one promise and one vote are enough.
        PaxosQuorumOfOne = "paxos-quorum-of-one",
        /// S10: a damaged end of the log counts as torn, although the member has noted its flush.
        IgnoresFlushNote = "ignores-flush-note",
        /// S14: a member gives up its incarnation only because its mirror is silent.
        RingGivesUpEarly = "ring-gives-up-early",
        /// The election timeout does not rise after pauses.
        IgnoresPauses = "ignores-pauses",
    }
    also switch_paxos;
}

/// Switches the bug on in the Paxos nodes, if it is one of theirs.
#[cfg(any(test, feature = "mutants"))]
fn switch_paxos(mutant: Option<Mutant>) {
    paxos::mutant::switch_on(match mutant {
        Some(Mutant::PaxosAnswersBeforePersist) => Some(paxos::mutant::Mutant::AnswersBeforePersist),
        Some(Mutant::PaxosIgnoresIncarnations) => Some(paxos::mutant::Mutant::IgnoresIncarnations),
        Some(Mutant::PaxosVotesAgain) => Some(paxos::mutant::Mutant::VotesFinishedInstanceAgain),
        Some(Mutant::PaxosChoosesFreely) => Some(paxos::mutant::Mutant::ChoosesFreely),
        Some(Mutant::PaxosQuorumOfOne) => Some(paxos::mutant::Mutant::QuorumOfOne),
        _ => None,
    });
}

#[cfg(any(test, feature = "mutants"))]
thread_local! {
    static ASSERTS_INJECTED_BUGS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Lets an injected bug of this thread fail the replica's assertions. Otherwise they ignore it, so that the
/// tests show whether their own checks notice its effects.
#[cfg(any(test, feature = "mutants"))]
pub fn assert_injected_bugs() {
    ASSERTS_INJECTED_BUGS.set(true);
}

/// Whether the replica's assertions ignore a broken rule: never in a normal build.
pub(crate) fn hides_assertions() -> bool {
    #[cfg(any(test, feature = "mutants"))]
    return ALL.iter().any(|bug| is(*bug)) && !ASSERTS_INJECTED_BUGS.get();
    #[cfg(not(any(test, feature = "mutants")))]
    false
}
