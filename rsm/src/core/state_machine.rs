//! The interface between this crate and what it replicates.

use std::any::Any;

/// A deterministic state machine.
///
/// The same ops must produce the same state and answers on every member, so [`StateMachine::apply`] must not depend on
/// a clock, random numbers, addresses, threads or hash table order. It is called once for each committed op, in order.
/// Some op numbers are skipped, because this crate uses them itself.
pub trait StateMachine {
    /// Executes a command and returns the answer. It must accept any bytes and never panic.
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8>;

    /// The first op whose command [`StateMachine::apply`] did not recognize. The member then stops, because other
    /// members may have executed that command (S9), so an application must submit only commands that it knows. The
    /// default is `None`.
    fn unknown_op(&self) -> Option<u64> {
        None
    }

    /// The whole state. The bytes must depend only on the executed ops.
    fn snapshot(&self) -> Vec<u8>;

    /// Starts a snapshot of the present state and returns its first part, about `budget_bytes`
    /// long. It replaces an unfinished snapshot.
    ///
    /// Ops executed between the parts must not change the snapshot: the concatenated parts must equal what
    /// [`StateMachine::snapshot`] returns now. The default returns everything at once, which is fine if it takes less
    /// than a millisecond.
    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        let _ = budget_bytes;
        SnapshotPart { bytes: self.snapshot(), is_last: true }
    }

    /// The next part. Called only after a part that was not the last one.
    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        unreachable!("the first part, of {budget_bytes} bytes or more, was the last")
    }

    /// Abandons the unfinished snapshot. No more parts of it will be requested.
    fn abandon_snapshot(&mut self) {}

    /// Replaces the state with a snapshot's, and drops any unfinished snapshot. The bytes have already been checked for
    /// damage.
    ///
    /// # Errors
    /// Fails with a one-line reason if the bytes are not a snapshot of this state machine. The state is not used
    /// afterwards.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;

    /// A hash over everything that was executed. It must be equal on all members after the same op.
    fn hash(&self) -> u64;

    /// For a state that is kept outside of the snapshots, for example in a database: the last op
    /// that it includes. The default is `None`.
    ///
    /// A snapshot of such a state only identifies an op, and its parts are empty until the state durably includes that
    /// op. After [`StateMachine::restore`], the state may include later committed ops. [`StateMachine::apply`] is still
    /// called for them, and must skip them. Their answers are not used, and no hash is compared until the last of them.
    fn external_op(&self) -> Option<u64> {
        None
    }

    /// Whether [`StateMachine::restore`] can use another member's snapshot without waiting. `start` is its first part.
    /// If not, the state machine fetches what it lacks in the background, and is asked again on every tick. In the
    /// meantime, the member keeps its state and its vote.
    fn prepare_restore(&mut self, start: &[u8]) -> bool {
        let _ = start;
        true
    }
}

/// A part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotPart {
    /// The bytes after those of the previous part.
    pub bytes: Vec<u8>,
    /// Whether this is the last part.
    pub is_last: bool,
}

/// A state machine that wants to know when it is serving clients. The methods are called on the replica thread.
pub trait Application: StateMachine + Any + Send {
    /// This member is primary and has executed all committed ops. The application derives from its
    /// state what it must do, for example which clients to notify.
    fn serving(&mut self);

    /// This member has stopped serving.
    fn stopped_serving(&mut self);

    /// Ops have been executed since the last call. Called only while this member is serving.
    fn executed(&mut self);

    /// The [`wire::REVISION`] that a member needs for the current state. This member exchanges no messages with older
    /// ones, so they receive no ops and count as down. It also records the revision in its store, so that an older
    /// binary rejects the store.
    fn needed_revision(&self) -> u32 {
        0
    }

    /// The value to which this command can raise [`Application::needed_revision`]. It applies as soon
    /// as the command is in the log. Called for each command, so it must be fast.
    fn revision_of_command(&self, command: &[u8]) -> u32 {
        let _ = command;
        0
    }

    /// A command that precedes all others in this view. The primary asks for it once per view, when it has executed the
    /// earlier views and the first command arrives, and passes [`crate::Handle::majority_time_us`]. The default is
    /// `None`.
    fn first_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        let _ = majority_time_us;
        None
    }

    /// A command that brings the state up to [`crate::Handle::majority_time_us`]. The primary asks for it before a
    /// view's later commands, if it has not asked for 100 ms and that time has advanced by 2 s since the last such
    /// command. The default is `None`.
    fn clock_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        let _ = majority_time_us;
        None
    }

    /// Why this member is not currently helping to create a cluster, for the operator. A member without a view asks on
    /// every tick. The default is `None`.
    fn defers_bootstrap(&self) -> Option<&'static str> {
        None
    }

    /// Whether this member helps to create a cluster if all stores are empty (S10). The default is `true`.
    fn may_bootstrap(&self) -> bool {
        true
    }
}
