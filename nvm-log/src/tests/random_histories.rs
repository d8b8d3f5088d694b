//! Random histories of a store that is repeatedly damaged in several places. Each opening must return all appended ops
//! or report the missing ones, and the end of the log must be either correct or one of the missing ops.

use std::cell::Cell;

use test_size::Random;

use super::fuzz::{SEEDS_MIN, fuzz_until_deadline};
use super::repairs::{LOG_OFFSET, new};
use super::run::text;
use super::{options, skipped};
use crate::core::layout::LINE;
use crate::sim::{Sim, SimDisk};
use crate::{Error, Frame, Options, Outcome, SnapshotMeta, Store, StoreContents};

/// Number of rounds in a history. Each one ends with damage.
const ROUNDS: usize = 4;

/// A store and its expected contents.
struct History {
    disk: SimDisk,
    store: Store<Sim>,
    log: Vec<Frame>,
    /// Increases with each truncation, so that a view and an op identify one frame.
    view: u64,
    /// View and op of the newest snapshot.
    snapshot: (u64, u64),
    before: u64,
    bug: Bug,
}

/// An injected bug, which corrupts the result of each opening.
type Bug = fn(&mut StoreContents);
const NO_BUG: Bug = |_| {};

/// Number of rounds that ended with an intact log, and with a repaired one.
#[derive(Debug, Default)]
struct Rounds {
    whole: Cell<u64>,
    repaired: Cell<u64>,
}

impl History {
    fn begin(bug: Bug) -> History {
        let (disk, store) = new();
        History { disk, store, log: Vec::new(), view: 1, snapshot: (0, 0), before: 0, bug }
    }

    /// Makes one random change, if there is room for it.
    fn step(&mut self, random: &mut Random) -> Result<(), String> {
        let ends = self.log.iter().map(|frame| (frame.view, frame.last_op())).filter(|(_, op)| *op > self.snapshot.1);
        let ends: Vec<(u64, u64)> = ends.collect();
        let done = match random.index(12) {
            0..7 => self.append(random),
            7 if !ends.is_empty() => self.truncate(ends[random.index(ends.len())].1),
            8 if !ends.is_empty() && random.one_in(2) => {
                let (view, op) = ends[random.index(ends.len())];
                self.before = self.snapshot.1;
                self.snapshot = (view, op);
                self.store.write_snapshot(SnapshotMeta { view, op, tag: 0 }, b"state")
            }
            9 => self.store.release_prefix(self.before),
            _ => self.store.flush(),
        };
        match done {
            Err(Error::Full { .. }) => Ok(()),
            done => done.map_err(text),
        }
    }

    fn append(&mut self, random: &mut Random) -> Result<(), Error> {
        let previous = self.store.last_viewstamp();
        let count = 1 + random.index(3) as u32;
        let body = vec![random.index(200) as u8; random.index(150)];
        let frame = Frame { kind: 0, view: self.view, first_op: previous.1 + 1, count, previous, body };
        self.store.append(&frame)?;
        self.log.push(frame);
        Ok(())
    }

    fn truncate(&mut self, op: u64) -> Result<(), Error> {
        self.store.truncate_after(op)?;
        self.log.retain(|frame| frame.last_op() <= op);
        self.view += 1;
        Ok(())
    }

    /// Flushes everything, damages the log in some places and opens the store again.
    fn damage_and_reopen(&mut self, random: &mut Random) -> Result<StoreContents, String> {
        self.store.flush().map_err(text)?;
        let log_bytes = self.disk.size(0) - LOG_OFFSET;
        let line_bytes = LINE as usize;
        let used = self.disk.visible()[0][LOG_OFFSET..]
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last / line_bytes + 1);
        for _ in 0..random.index(5) {
            let line = random.index(used.max(1));
            let lines = 1 + random.index(6);
            let end = ((line + lines) * line_bytes).min(log_bytes);
            self.disk.damage(0, LOG_OFFSET + line * line_bytes..LOG_OFFSET + end, |bytes| bytes.fill(0x55));
        }
        self.open(random)
    }

    fn open(&mut self, random: &mut Random) -> Result<StoreContents, String> {
        let options = Options { skip_covered: random.one_in(2), ..options() };
        let (store, mut found) = Store::open_on(self.disk.media(), &options).map_err(text)?;
        (self.bug)(&mut found);
        self.store = store;
        let skipped = skipped::read(&found, &self.disk.media())?;
        if let Some(stray) = skipped.iter().find(|frame| !self.log.contains(frame)) {
            return Err(format!("the skipped frame at op {} is not in the log", stray.first_op));
        }
        Ok(found)
    }

    /// Checks that the contents match the expected log after the snapshot, or that missing ops are reported. Returns
    /// the first and last missing op.
    fn check_contents(&self, found: &StoreContents) -> Result<Option<(u64, u64)>, String> {
        let named = match &found.outcome {
            Outcome::Corrupt { ranges } => Some((*ranges[0].start(), *ranges[ranges.len() - 1].end())),
            _ => None,
        };
        let sure = named.map_or(self.snapshot.1, |(_, last)| last);
        let beyond = |frames: &[Frame]| -> Vec<(u64, u64)> {
            frames.iter().map(|frame| (frame.view, frame.last_op())).filter(|(_, op)| *op > sure).collect()
        };
        let log = beyond(&self.log);
        let returned = beyond(&found.frames);
        let goes_on = named.is_some() || found.frames.first().is_none_or(|frame| frame.previous.1 <= self.snapshot.1);
        // If nothing follows the last missing op, the end of the log is one of the missing ops.
        if (returned == log || (named.is_some() && returned.is_empty())) && goes_on {
            return Ok(named);
        }
        Err(format!("{:?}: {returned:?} in place of {log:?}, snapshot {:?}", found.outcome, self.snapshot))
    }

    /// Repairs the log with the expected frames. Returns false if they do not fit, so that a
    /// snapshot would be needed.
    fn repair(&mut self, first_named: u64) -> bool {
        let begins = self.log.iter().rposition(|frame| frame.first_op <= first_named);
        (0..=begins.unwrap_or(0)).rev().any(|from| self.store.repair(&self.log[from.min(self.log.len())..]).is_ok())
    }
}

fn run_history(random: &mut Random, bug: Bug, rounds: &Rounds) -> Result<(), String> {
    let mut history = History::begin(bug);
    for _ in 0..ROUNDS {
        for _ in 0..5 + random.index(40) {
            history.step(random)?;
        }
        let found = history.damage_and_reopen(random)?;
        match history.check_contents(&found)? {
            None => rounds.whole.set(rounds.whole.get() + 1),
            Some((first, _)) if history.repair(first) => {
                let again = history.open(random)?;
                if history.check_contents(&again)?.is_some() {
                    return Err(format!("repaired, and then {:?}", again.outcome));
                }
                rounds.repaired.set(rounds.repaired.get() + 1);
            }
            Some(_) => return Ok(()),
        }
        let head = history.store.head_op();
        history.log.retain(|frame| frame.last_op() > head);
    }
    Ok(())
}

#[test]
fn repeated_damage_in_several_places_never_yields_a_wrong_log() {
    let rounds = Rounds::default();
    let seeds = fuzz_until_deadline(|random| run_history(random, NO_BUG, &rounds));
    assert!(seeds < SEEDS_MIN || (rounds.whole.get() > 50 && rounds.repaired.get() > 50), "{rounds:?}");
}

/// Looks for a history that has the wrong contents with the bug, and passes without it. Only the seeds that every
/// run of the test above tries count.
#[track_caller]
fn assert_caught(bug: Bug) {
    let run = |seed: u64, bug: Bug| run_history(&mut Random(seed), bug, &Rounds::default());
    let caught = (0..SEEDS_MIN).find(|seed| run(*seed, bug).is_err_and(|why| why.contains(" in place of ")));
    let seed = caught.expect("no history notices the bug");
    assert_eq!(run(seed, NO_BUG), Ok(()));
}

#[test]
fn an_opening_that_does_not_report_missing_ops_is_caught() {
    assert_caught(|found| found.outcome = Outcome::Clean);
}

#[test]
fn an_opening_that_loses_the_last_frame_is_caught() {
    assert_caught(|found| drop(found.frames.pop()));
}
