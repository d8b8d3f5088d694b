//! Known bugs that tests put back, one at a time, to check that the tests notice them.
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
    }
}
