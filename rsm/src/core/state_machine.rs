//! The interface between this crate and what it replicates.

use std::any::Any;

/// A deterministic state machine.
///
/// The same ops must give the same state and the same answers on every member. So
/// [`StateMachine::apply`] must not use a clock, random numbers, addresses, threads or the order of
/// a hash table. It is called once for each committed op, in order. Some op numbers are missing,
/// because this crate uses them itself.
pub trait StateMachine {
    /// Executes a command and returns the answer. It must accept any bytes and never panic.
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8>;

    /// The first op whose command [`StateMachine::apply`] did not know. The member then stops, because
    /// other members may have executed that command (S9). So a program must submit only commands that
    /// it knows. The default is `None`.
    fn unknown_op(&self) -> Option<u64> {
        None
    }

    /// The whole state. The bytes must depend only on the executed ops.
    fn snapshot(&self) -> Vec<u8>;

    /// Starts a snapshot of the present state and returns its first part, about `budget_bytes`
    /// long. It replaces an unfinished snapshot.
    ///
    /// Ops that are executed between the parts must not change the snapshot. Joined, the parts must
    /// be what [`StateMachine::snapshot`] returns now. The default returns everything at once,
    /// which is fine if it takes less than a millisecond.
    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        let _ = budget_bytes;
        SnapshotPart { bytes: self.snapshot(), is_last: true }
    }

    /// The next part. Called only after a part that was not the last one.
    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        unreachable!("the first part, of {budget_bytes} bytes or more, was the last")
    }

    /// Ends the unfinished snapshot. No further part of it is requested.
    fn abandon_snapshot(&mut self) {}

    /// Replaces the state by that of a snapshot. Also drops a snapshot that was begun and is not
    /// finished. The bytes were checked for damage.
    ///
    /// # Errors
    /// The bytes are not a snapshot of this state machine. The error is one line with the reason.
    /// The state is not used afterwards.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;

    /// A hash over everything that was executed. It must be equal on all members after the same op.
    fn hash(&self) -> u64;

    /// For a state that is kept outside of the snapshots, for example in a database: the last op
    /// that it includes. The default is `None`.
    ///
    /// A snapshot of such a state only names an op. Its parts are empty until the state durably
    /// includes that op. After [`StateMachine::restore`], the state may include later committed ops.
    /// [`StateMachine::apply`] is still called for them, and must skip them. Their answers are not
    /// used, and no hash is compared before the last of them.
    fn external_op(&self) -> Option<u64> {
        None
    }

    /// Whether [`StateMachine::restore`] can use a snapshot of another member without waiting.
    /// `start` is its first part. If not, the state machine fetches what it lacks in the background,
    /// and is asked again with each tick. The member keeps its state and its vote meanwhile.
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

/// A state machine that wants to know when it serves clients. The methods are called on the replica
/// thread.
pub trait Application: StateMachine + Any + Send {
    /// This member is primary and has executed all committed ops. The application derives from its
    /// state what it must do, for example which clients to notify.
    fn serving(&mut self);

    /// This member has stopped to serve.
    fn stopped_serving(&mut self);

    /// Ops were executed since the last call. Called only while this member serves.
    fn executed(&mut self);

    /// The [`wire::REVISION`] that a member needs for the present state. This member exchanges no
    /// messages with older ones, so they get no ops and count as down. It also marks its store, so that
    /// an older program refuses it.
    fn needed_revision(&self) -> u32 {
        0
    }

    /// The value to which this command can raise [`Application::needed_revision`]. It applies as soon
    /// as the command is in the log. Called for each command, so it must be fast.
    fn revision_of_command(&self, command: &[u8]) -> u32 {
        let _ = command;
        0
    }

    /// A command that precedes all others of this view. The primary asks once in each view, when it has
    /// executed the earlier views and the first command arrives. It passes [`crate::Handle::majority_time_us`].
    /// The default is `None`.
    fn first_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        let _ = majority_time_us;
        None
    }

    /// A command that brings the state up to [`crate::Handle::majority_time_us`]. Before further commands of a
    /// view, the primary asks if it has not asked for 100 ms, and that time has moved by 2 s since the last
    /// such command. The default is `None`.
    fn clock_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        let _ = majority_time_us;
        None
    }

    /// Why this member does not help to create a cluster at this moment, for the operator. A member without
    /// a view asks at each tick. The default is `None`.
    fn defers_bootstrap(&self) -> Option<&'static str> {
        None
    }

    /// Whether this member helps to create a cluster if all stores are empty (S10). The default is `true`.
    fn may_bootstrap(&self) -> bool {
        true
    }
}
