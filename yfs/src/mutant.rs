//! Bugs that tests inject one at a time, to check that the tests notice them.
//!
//! The store asks `is`, which is the constant `false` outside of this crate's tests.

bug_switch::known_bugs! {
    /// A rule that is left out. The Y numbers are those of the rules in `store/state/machine.rs`.
    pub(crate) enum Mutant {
        /// Y1: a repeated commit is executed again.
        ExecutesTwice,
        /// Y2: a change under an old lock is accepted.
        AcceptsOldLocks,
        /// Y2: only changes count as a use of a lock, not reading.
        ForgetsReaders,
        /// Y3: a removed mount can change files.
        AcceptsRemoved,
        /// Y4: an inode is removed with its last name although a mount has it open.
        RemovesOpen,
        /// Y8: a marker is stored before the database includes its op.
        MarksEarly,
        /// Y9: ops that the database includes are executed again.
        RepeatsOps,
        /// Y13: the last executed record of a removed mount counts as not executed.
        ReplaysTwice,
        /// Y13: only a change of another mount stops a replay, not a read.
        ReplaysAfterRead,
        /// Y13: no use by another mount stops a replay.
        ReplaysAfterChange,
        /// Y13: a replayed change of a file that another mount has removed is skipped without a report.
        SkipsRemovedFile,
        /// Y14: a file lock is taken back after another mount has had it.
        TakesBackUsedLock,
    }
}
