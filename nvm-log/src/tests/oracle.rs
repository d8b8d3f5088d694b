//! Records the contents of an intact store, and checks damaged copies against them.
//!
//! Opening a copy may return the exact contents, reject the store, or report missing ops. If it reports none,
//! everything must be there, even after more work and more openings. If it reports some, everything else must be there,
//! and another member's log must be able to repair it. Anything else is silent data loss.

use super::run::{Run, Step, Tearing, text};
use super::undo_media::{UndoMedia, UndoMedium};
use super::{options, skipped};
use crate::sim::{Event, Images};
use crate::{Error, Finding, Frame, Options, Outcome, SnapshotMeta, Store, StoreContents};

/// Number of ops that are appended after harmless damage.
const LATER_OPS: u8 = 3;
/// Approximate number of positions that the log's head is then moved to.
const LATER_HEADS: usize = 3;

type Snapshot = (SnapshotMeta, Vec<u8>);

/// The result for one damaged copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The contents are exact.
    Exact,
    /// The store fails to open, and reports that it is damaged.
    Rejected,
    /// Missing ops were reported, and were repaired from another member's log.
    Repaired,
}

/// Number of copies with each result.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Verdicts {
    pub(super) exact: u64,
    pub(super) refused: u64,
    pub(super) repaired: u64,
}

impl Verdicts {
    pub(super) fn count(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Exact => self.exact += 1,
            Verdict::Rejected => self.refused += 1,
            Verdict::Repaired => self.repaired += 1,
        }
    }
}

/// A closed store and its contents.
pub(super) struct Oracle {
    pub(super) media: UndoMedia,
    /// The contents of the media when the store was new, and every write since.
    pub(super) history: (Images, Vec<Event>),
    whole: StoreContents,
    /// All snapshots, the newest last.
    snapshots: Vec<Snapshot>,
    /// An injected bug: opening the store reports a clean log, whatever it found.
    pub(super) hides_damage: bool,
}

impl Oracle {
    /// Runs a workload, closes the store and records its contents.
    pub(super) fn of(tearing: Tearing, options: &Options, steps: &[Step]) -> Result<Oracle, String> {
        let mut run = Run::format(tearing, options);
        let mut snapshots: Vec<Snapshot> = Vec::new();
        for step in steps {
            run.step(*step)?;
            let newest = run.store.read_snapshot().map_err(text)?;
            if newest.as_ref() != snapshots.last() {
                snapshots.extend(newest);
            }
        }
        let disk = run.disk.clone();
        run.store.close().map_err(text)?;
        let media = UndoMedia::new(disk.visible());
        let savepoint = media.savepoint();
        let whole = open(&media)?.1;
        media.roll_back(savepoint);
        if whole.outcome != Outcome::Clean {
            return Err(format!("the store is not whole: {:?}", whole.outcome));
        }
        Ok(Oracle { media, history: disk.history(), whole, snapshots, hides_damage: false })
    }

    /// Damages the media, checks the store and undoes everything.
    pub(super) fn judge(&self, spoil: impl FnOnce(&UndoMedia)) -> Result<Verdict, String> {
        let savepoint = self.media.savepoint();
        spoil(&self.media);
        let spoilt = self.media.savepoint();
        let judged = [false, true].into_iter().try_fold(Verdict::Exact, |_, skip_covered| {
            let verdict = self.judge_opening(skip_covered).map_err(|why| format!("skip_covered {skip_covered}: {why}"));
            self.media.roll_back(spoilt);
            verdict
        });
        self.media.roll_back(savepoint);
        judged
    }

    fn judge_opening(&self, skip_covered: bool) -> Result<Verdict, String> {
        let opened = Store::open_on(self.media.media(), &Options { skip_covered, ..options() });
        let (store, mut found) = match opened {
            Err(Error::Damaged { .. } | Error::Version { .. }) => return Ok(Verdict::Rejected),
            Err(error) if error.is_unreadable() => return Ok(Verdict::Rejected),
            opened => opened.map_err(text)?,
        };
        if self.hides_damage {
            found.outcome = Outcome::Clean;
        }
        self.check_invariants(&found)?;
        let first_named = match &found.outcome {
            Outcome::Corrupt { ranges } => ranges.iter().map(|range| *range.start()).min().ok_or("nothing is named")?,
            _ => u64::MAX,
        };
        self.check_ops(&found, first_named)?;
        if first_named < u64::MAX {
            return self.repair(store, first_named).map(|()| Verdict::Repaired);
        }
        self.check_nothing_missing(&found)?;
        self.check_skipped(&found)?;
        self.check_still_usable(store, found).map_err(|why| format!("later: {why}"))?;
        Ok(Verdict::Exact)
    }

    /// Checks what must hold even if ops are missing.
    fn check_invariants(&self, found: &StoreContents) -> Result<(), String> {
        if (found.identity, &found.control) != (self.whole.identity, &self.whole.control) {
            return Err("another identity or control blob".into());
        }
        match &found.snapshot {
            Some(snapshot) if !self.snapshots.contains(snapshot) => Err("a snapshot that never was".into()),
            _ => Ok(()),
        }
    }

    /// Each op after the snapshot must be unchanged or reported missing. If any are reported, earlier ops may be stale,
    /// because the frame that dropped them may be missing. The repair must detect that from their views.
    fn check_ops(&self, found: &StoreContents, first_named: u64) -> Result<(), String> {
        let is_named = first_named < u64::MAX;
        let missing = ops_of(&self.whole.frames)
            .filter(|&(op, ..)| op > snapshot_op(found) && op < first_named)
            .find(|op| !ops_of(&found.frames).any(|at| at == *op || (is_named && at.0 == op.0 && at.1 < op.1)));
        let begins = ops_of(&self.whole.frames).next().map_or(self.whole.last_op + 1, |(op, ..)| op);
        let has_gap = snapshot_op(found) + 1 < begins.min(first_named);
        match missing {
            Some((op, ..)) => Err(format!("silent loss of op {op}: {:?}", found.outcome)),
            None if has_gap => Err(format!("silent loss before op {begins}: {:?}", found.outcome)),
            None => Ok(()),
        }
    }

    /// If no ops were reported missing, the log must end where it did before. Frames may be missing only if the
    /// snapshot covers their ops, and only if that was requested or reported.
    fn check_nothing_missing(&self, found: &StoreContents) -> Result<(), String> {
        let gone = self.whole.frames.len().checked_sub(found.frames.len()).ok_or("more frames than there were")?;
        let same = self.whole.frames[gone..] == found.frames && self.whole.last_op == found.last_op;
        let is_covered = self.whole.frames[..gone].iter().all(|frame| frame.last_op() <= snapshot_op(found));
        let is_said = gone == 0 || found.skipped.is_some() || found.left_behind_op.is_some();
        let is_used = found.outcome != Outcome::Fresh;
        if same && is_covered && is_said && is_used {
            Ok(())
        } else {
            Err(format!("other frames, {:?}", found.outcome))
        }
    }

    /// Any skipped frames that remain must be the ones immediately before the others.
    fn check_skipped(&self, found: &StoreContents) -> Result<(), String> {
        let before = &self.whole.frames[..self.whole.frames.len() - found.frames.len()];
        let skipped = skipped::read(found, &self.media.media())?;
        if before.ends_with(&skipped) { Ok(()) } else { Err("other skipped frames".into()) }
    }

    /// Repairs the store from another member's log, or from its state if the log does not fit. Afterwards, everything
    /// must be there.
    fn repair(&self, mut store: Store<UndoMedium>, first_named: u64) -> Result<(), String> {
        if store.damage.is_some() && !self.repair_log(&mut store, first_named)? {
            let last = self.whole.frames.last().map_or((0, self.whole.last_op), |frame| (frame.view, frame.last_op()));
            let control = self.whole.control.as_deref().unwrap_or_default();
            store.begin_snapshot(SnapshotMeta { view: last.0, op: last.1, tag: 0 }).map_err(text)?;
            store.install_snapshot(false, control).map_err(text)?;
        }
        if let (None, Some((meta, data))) = (store.snapshot(), self.snapshots.last()) {
            store.write_snapshot(*meta, data).map_err(text)?;
        }
        drop(store);
        let again = open(&self.media)?.1;
        let control = |contents: &StoreContents| contents.control.clone().unwrap_or_default();
        if again.outcome != Outcome::Clean || control(&again) != control(&self.whole) {
            return Err(format!("repaired, and then {:?}", again.outcome));
        }
        self.check_ops(&again, u64::MAX).map_err(|why| format!("repaired, and then {why}"))
    }

    /// Returns false if no part of the other member's log fits.
    fn repair_log(&self, store: &mut Store<UndoMedium>, first_named: u64) -> Result<bool, String> {
        for op in (1..=first_named).rev() {
            let suffix: Vec<Frame> = self.whole.frames.iter().filter(|frame| frame.first_op >= op).cloned().collect();
            if suffix.first().is_none_or(|frame| frame.first_op > first_named) {
                continue;
            }
            match store.repair(&suffix) {
                Err(Error::NotContiguous { .. } | Error::OutOfRange { .. }) => {}
                Err(Error::Full { .. }) => return Ok(false),
                repaired => return repaired.map(|()| true).map_err(text),
            }
        }
        Ok(false)
    }

    /// After harmless damage, the store must keep working: it reopens with the same contents after more ops are
    /// appended, and after the log's head advances.
    fn check_still_usable(&self, store: Store<UndoMedium>, found: StoreContents) -> Result<(), String> {
        let mut store = store;
        let mut frames = found.frames;
        for round in 0..LATER_OPS {
            let (last_view, last_op) = store.last_viewstamp();
            let first_op = last_op + 1;
            let previous = (last_view, last_op);
            let body = vec![round; 20];
            let frame = Frame { kind: 5, view: last_view + 1, first_op, count: 1, previous, body };
            store.append(&frame).and_then(|()| store.flush()).map_err(text)?;
            frames.push(frame);
            store = self.reopened(&frames)?;
        }
        let snapshot_op = found.snapshot.map_or(0, |(meta, _)| meta.op);
        let ends: Vec<(u64, u64)> = frames.iter().map(|frame| (frame.view, frame.last_op())).collect();
        let beyond = ends.iter().filter(|(_, op)| *op > snapshot_op);
        for &(view, op) in beyond.step_by((ends.len() / LATER_HEADS).max(1)) {
            store.write_snapshot(SnapshotMeta { view, op, tag: 0 }, b"").map_err(text)?;
            store.release_prefix(op).and_then(|()| store.flush()).map_err(text)?;
            frames.retain(|frame| frame.last_op() > op);
            store = self.reopened(&frames)?;
        }
        Ok(())
    }

    /// Opens the store again. The log must end with these frames, and the scrub must find no damage
    /// in it.
    fn reopened(&self, frames: &[Frame]) -> Result<Store<UndoMedium>, String> {
        let (mut store, found) = open(&self.media)?;
        let mut is_round = false;
        while !is_round {
            let scrubbed = store.scrub(u64::MAX).map_err(text)?;
            is_round = scrubbed.is_round_complete;
            if scrubbed.findings.iter().any(|finding| matches!(finding, Finding::Log { .. })) {
                return Err(format!("scrubbed: {:?}", scrubbed.findings));
            }
        }
        match found.outcome {
            Outcome::Clean if found.frames.ends_with(frames) => Ok(store),
            Outcome::Clean => Err("opened again: other frames".into()),
            outcome => Err(format!("opened again: {outcome:?}")),
        }
    }
}

fn open(media: &UndoMedia) -> Result<(Store<UndoMedium>, StoreContents), String> {
    Store::open_on(media.media(), &options()).map_err(text)
}

fn snapshot_op(found: &StoreContents) -> u64 {
    found.snapshot.as_ref().map_or(0, |(meta, _)| meta.op)
}

/// Number, view and body of each op.
fn ops_of(frames: &[Frame]) -> impl Iterator<Item = (u64, u64, &[u8])> {
    frames.iter().flat_map(|frame| (frame.first_op..=frame.last_op()).map(|op| (op, frame.view, frame.body.as_slice())))
}
