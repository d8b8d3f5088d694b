//! A type-erased application, so that a member's threads are compiled once rather than for each application.

use std::any::Any;
use std::sync::Arc;

use crate::{Application, Entry, Payload, SnapshotPart, StateMachine};

/// A member's application.
pub(super) struct AnyApplication(Box<dyn Application>);

impl AnyApplication {
    pub(super) fn new(application: impl Application) -> Self {
        AnyApplication(Box::new(application))
    }

    pub(super) fn as_any(&mut self) -> &mut dyn Any {
        &mut *self.0
    }

    pub(super) fn serving(&mut self) {
        self.0.serving();
    }

    pub(super) fn stopped_serving(&mut self) {
        self.0.stopped_serving();
    }

    pub(super) fn executed(&mut self) {
        self.0.executed();
    }

    pub(super) fn clock_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        self.0.clock_command(majority_time_us)
    }

    pub(super) fn defers_bootstrap(&self) -> Option<&'static str> {
        self.0.defers_bootstrap()
    }

    pub(super) fn first_command(&self, majority_time_us: u64) -> Option<Vec<u8>> {
        self.0.first_command(majority_time_us)
    }

    pub(super) fn may_bootstrap(&self) -> bool {
        self.0.may_bootstrap()
    }

    /// The revision that a member needs for the state and for these entries.
    pub(super) fn needed_revision<'a>(&self, entries: impl Iterator<Item = &'a Arc<Entry>>) -> u32 {
        let commands = entries.flat_map(|entry| match &entry.payload {
            Payload::Batch(commands) => commands.as_slice(),
            _ => &[],
        });
        commands.map(|command| self.0.revision_of_command(command)).fold(self.0.needed_revision(), u32::max)
    }
}

impl StateMachine for AnyApplication {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        self.0.apply(op, command)
    }

    fn unknown_op(&self) -> Option<u64> {
        self.0.unknown_op()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.snapshot()
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.0.begin_snapshot(budget_bytes)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.0.next_snapshot_part(budget_bytes)
    }

    fn abandon_snapshot(&mut self) {
        self.0.abandon_snapshot();
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.0.restore(snapshot)
    }

    fn hash(&self) -> u64 {
        self.0.hash()
    }

    fn external_op(&self) -> Option<u64> {
        self.0.external_op()
    }

    fn prepare_restore(&mut self, start: &[u8]) -> bool {
        self.0.prepare_restore(start)
    }
}
