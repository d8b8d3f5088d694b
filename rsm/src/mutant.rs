//! Injected bugs. Tests switch one of them on to prove that a checker would notice it.
//!
//! Most are in `core/replica/broken_rules.rs`, which replaces the central rules in tests and with the `mutants`
//! feature. The switch is thread-local, so tests on other threads are not affected.

bug_switch::injected_bugs! {
    /// An injected bug. The rules are those in the crate's documentation.
    pub enum Mutant {
        /// S3: entries from older views are committed without a barrier.
        NoBarrier = "no-barrier",
        /// S3: acknowledgements from syncing members count.
        SyncingCounts = "syncing-counts",
        /// S3: acknowledgements from learners count.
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
        /// S10: a store that lost its memory keeps its incarnation. The simulator and the model checker
        /// implement this bug.
        Amnesia = "amnesia",
        /// S13: a witness drops everything that is committed.
        WitnessDropsEarly = "witness-drops-early",
        /// S13: a new primary fetches only the log of a witness, which may have dropped what the
        /// primary lacks.
        WitnessLogAlone = "witness-log-alone",
        /// S14: in `ring` mode, a member acknowledges what its mirror does not hold yet.
        RingUnguarded = "ring-unguarded",
        /// The election timeout does not rise after pauses. This is the only switch in production code, because the
        /// fault campaign needs the bug in a real server, where no test code wraps the replica.
        IgnoresPauses = "ignores-pauses",
    }
}

#[cfg(any(test, feature = "mutants"))]
thread_local! {
    static ASSERTS_INJECTED_BUGS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Lets this thread's injected bug trip the replica's assertions. By default they ignore it, so that the tests show
/// whether their own checks notice its effects.
#[cfg(any(test, feature = "mutants"))]
pub fn assert_injected_bugs() {
    ASSERTS_INJECTED_BUGS.set(true);
}

/// Whether the replica's assertions ignore a broken rule.
#[cfg(any(test, feature = "mutants"))]
pub(crate) fn hides_assertions() -> bool {
    MUTANTS.iter().any(|(_, bug)| is(*bug)) && !ASSERTS_INJECTED_BUGS.get()
}
