//! The store's interface to `rsm`: ops, snapshots and the required revision.

use rsm::{Application, RunningHash, SnapshotPart, StateMachine};

use super::checkpoints::Progress;
use super::machine::Store;
use super::snapshot::Snapshot;
use crate::model::change::Command;
use crate::model::service::{DATABASE_REVISION, Marker, PATCH_REVISION, REPLAY_REVISION};

/// A snapshot that is being written.
#[derive(Debug)]
pub(super) enum SnapshotInProgress {
    Whole(Box<Snapshot>),
    Marker(Marker),
}

impl StateMachine for Store {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        self.progress.applied_op = op;
        if op <= self.progress.included_op {
            return Vec::new();
        }
        let Ok(decoded) = postcard::from_bytes::<Command>(command) else {
            // No checkpoint may include this op, because a later version has to execute it.
            self.progress.first_unknown_op.get_or_insert(op);
            return Vec::new();
        };
        self.progress.included_op = op;
        let result = self.execute(decoded);
        let answer = postcard::to_vec(&result).expect("an answer can be encoded");
        let mut hash = RunningHash(self.head.hash);
        hash.absorb(op, command, &answer);
        self.head.hash = hash.0;
        self.after_command(command.len());
        answer
    }

    fn unknown_op(&self) -> Option<u64> {
        self.progress.first_unknown_op
    }

    fn snapshot(&self) -> Vec<u8> {
        let whole = || Snapshot::new(self.head.clone(), self.image.clone()).next_part(usize::MAX).bytes;
        self.marker().map_or_else(whole, Marker::to_snapshot)
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        let whole = || SnapshotInProgress::Whole(Box::new(Snapshot::new(self.head.clone(), self.image.clone())));
        self.snapshot = Some(self.marker().map_or_else(whole, SnapshotInProgress::Marker));
        self.next_snapshot_part(budget_bytes)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        let part = match self.snapshot.as_mut().expect("a snapshot was begun") {
            SnapshotInProgress::Whole(snapshot) => snapshot.next_part(budget_bytes),
            &mut SnapshotInProgress::Marker(marker) => self.marker_part(marker),
        };
        if part.is_last {
            self.snapshot = None;
        }
        part
    }

    fn abandon_snapshot(&mut self) {
        self.snapshot = None;
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.snapshot = None;
        if let Some(marker) = Marker::from_snapshot(snapshot) {
            return self.restore_marker(marker);
        }
        (self.head, self.image) = super::snapshot::read(snapshot)?;
        self.progress = Progress::default();
        Ok(())
    }

    fn prepare_restore(&mut self, start: &[u8]) -> bool {
        Marker::from_snapshot(start).is_none_or(|marker| self.disk.prepare(marker))
    }

    fn external_op(&self) -> Option<u64> {
        self.head.upgraded.is_some().then_some(self.progress.included_op)
    }

    fn hash(&self) -> u64 {
        self.head.hash
    }
}

impl Application for Store {
    fn serving(&mut self) {
        self.inherited_op = self.progress.included_op;
    }

    fn stopped_serving(&mut self) {}

    fn executed(&mut self) {}

    fn may_bootstrap(&self) -> bool {
        self.bootstrap != rsm_service::BootstrapPolicy::Forbidden
    }

    fn defers_bootstrap(&self) -> Option<&'static str> {
        self.bootstrap.awaits_operator().then_some(
            "every member's data directory is empty; if this is a new store, run 'yfs init'; otherwise, check that \
             the data volumes are mounted, or run 'yfs restore'",
        )
    }

    fn needed_revision(&self) -> u32 {
        match self.head.upgraded {
            Some(_) if self.head.removed_mounts.is_some() => REPLAY_REVISION,
            Some(_) if self.head.has_patches => PATCH_REVISION,
            Some(_) => DATABASE_REVISION,
            None => 0,
        }
    }
}
