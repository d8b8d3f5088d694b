//! Bugs that tests inject one at a time, to prove that the tests catch them.
//!
//! The code asks `is`, which is the constant `false` in a normal build. With the feature
//! `mutants`, it compares the bug with the one that `switch_on` set for the current thread.

bug_switch::known_bugs! {
    /// An injected bug. Those without a name need coincidences that only the tests of this crate create.
    pub enum Mutant {
        /// The reader ignores the opening number and the chain of checksums.
        NoChain,
        /// The opening number does not grow when a store is opened.
        SameOpening,
        /// A truncation moves the tail back instead of appending a frame.
        RewindingTruncate = "log-rewinding-truncate",
        /// Every control record overwrites the previous one.
        SingleControlSlot = "log-single-control-slot",
        /// The control record is written before the frames, with one flush for both.
        ControlBeforeFrames,
        /// A flush does not flush the frames.
        NoFlush = "log-no-flush",
        /// The reader ignores the checksum of the body.
        NoBodyChecksum = "log-no-body-checksum",
        /// The reader ignores the position in a frame's header, so frames of an older lap count.
        NoLap = "log-no-lap",
        /// Space is overwritten before the new head is durable.
        EagerReuse,
        /// A snapshot becomes the newest one before it is durable.
        SwitchBeforeSnapshot = "log-switch-before-snapshot",
        /// The parts of a snapshot overwrite the newest one.
        PartsOverNewest,
        /// An opening reports contents that it has not made durable.
        BelieveUnflushed = "log-believe-unflushed",
        /// Frames, control records and flush marks do not contain the durable end.
        NoFlushMark = "log-no-witness",
        /// The place where a snapshot lets reading begin is used without verifying the frames there.
        TrustedIndex,
        /// The bridge of a repair is written before the repair is durable.
        BridgeBeforeRepair,
        /// One flush mark alone limits how far the reader looks.
        LoneReach,
        /// A bridge over a damaged truncation does not drop the truncated ops on the next opening.
        BridgeForgetsTruncation,
    }
}
