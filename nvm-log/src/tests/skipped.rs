//! Tests for opening a store at the snapshot's position, and for the frames that this skips. `enumerator.rs`,
//! `oracle.rs` and `random_histories.rs` also open stores this way, after generated crashes and damage.

use super::repairs::LOG_OFFSET;
use super::run::{Run, Step, Tearing, text};
use super::{LOG_BYTES, options};
use crate::medium::{Media, Medium};
use crate::sim::{Sim, SimDisk};
use crate::{Finding, Frame, Options, Outcome, SnapshotMeta, Store, StoreContents};

/// Size of each frame in these tests. No two of them share an index entry.
const FRAME_BYTES: usize = 256;
const APPEND: Step = Step::Append(1, FRAME_BYTES - 64);
const RELEASE_NOTHING: u64 = u64::MAX;

pub(super) fn open<M: Medium>(media: Media<M>) -> Result<(Store<M>, StoreContents), String> {
    Store::open_on(media, &Options { skip_covered: true, ..options() }).map_err(text)
}

/// The frames that were skipped when the store was opened.
pub(super) fn read(found: &StoreContents, media: &Media<impl Medium>) -> Result<Vec<Frame>, String> {
    found.skipped.as_ref().map_or(Ok(Vec::new()), |skipped| skipped.read(&media.store).map_err(text))
}

/// A store with this many frames before each of its snapshots, and then `later` more.
fn filled(before_snapshots: &[usize], later: usize) -> Run {
    let mut run = Run::format(Tearing::Sectors(512), &options());
    for &count in before_snapshots {
        run.steps(&vec![APPEND; count]).expect("sound media");
        run.step(Step::Snapshot(RELEASE_NOTHING)).expect("sound media");
    }
    run.steps(&vec![APPEND; later]).expect("sound media");
    run.step(Step::Flush).expect("sound media");
    run
}

fn damage_frame(disk: &SimDisk, op: usize) {
    let at = LOG_OFFSET + op * FRAME_BYTES - 1;
    disk.damage(0, at..at + 1, |bytes| bytes[0] ^= 1);
}

fn ops(frames: &[Frame]) -> Vec<u64> {
    frames.iter().map(Frame::last_op).collect()
}

/// The ops that an opening skips and that are readable afterwards, and those that it reads.
fn skipped_and_read(disk: &SimDisk) -> (Vec<u64>, Vec<u64>) {
    let (_, found) = open(disk.media()).expect("it opens");
    assert_eq!(found.outcome, Outcome::Clean);
    (ops(&read(&found, &disk.media()).expect("sound media")), ops(&found.frames))
}

/// The findings of one round, in which every step must stay within its budget.
fn scrub_in_steps(store: &mut Store<Sim>) -> Vec<Finding> {
    let budget_bytes = 2 * FRAME_BYTES as u64;
    let mut findings = Vec::new();
    loop {
        let scrubbed = store.scrub(budget_bytes).expect("damage is no error");
        assert!(scrubbed.bytes <= budget_bytes, "{} bytes in one step", scrubbed.bytes);
        findings.extend(scrubbed.findings);
        if scrubbed.is_round_complete {
            return findings;
        }
    }
}

#[test]
fn skipped_frames_are_not_read_but_keep_their_space_until_they_are_released() {
    let run = filled(&[5], 2);
    let (mut store, found) = open(run.disk.media()).expect("it opens");
    let skipped = found.skipped.expect("the snapshot covers frames");
    assert_eq!((skipped.bytes(), found.scanned_bytes), (5 * FRAME_BYTES as u64, 2 * FRAME_BYTES as u64));
    assert_eq!(store.statistics().ring_used_bytes, 7 * FRAME_BYTES as u64);

    store.release_prefix(5).and_then(|()| store.flush()).expect("the snapshot covers them");
    assert_eq!(store.statistics().ring_used_bytes, 2 * FRAME_BYTES as u64);
}

#[test]
fn skipped_frames_that_were_released_and_overwritten_are_not_returned() {
    let mut run = filled(&[5], 2);
    let (_, found) = open(run.disk.media()).expect("it opens");
    run.step(Step::Reopen).expect("sound media");
    run.steps(&[APPEND; LOG_BYTES as usize / FRAME_BYTES]).and_then(|()| run.step(Step::Flush)).expect("sound media");
    assert_eq!(read(&found, &run.disk.media()), Ok(Vec::new()));
}

#[test]
fn damage_to_a_skipped_frame_costs_only_the_frames_up_to_it_and_is_found_by_the_scrub() {
    let (mut store, _) = open(filled(&[9], 2).disk.media()).expect("it opens");
    assert_eq!(scrub_in_steps(&mut store), []);
    for damaged in 1..=9 {
        let disk = filled(&[9], 2).disk;
        damage_frame(&disk, damaged);
        assert_eq!(skipped_and_read(&disk), ((damaged as u64 + 1..=9).collect(), vec![10, 11]));

        let (mut store, _) = open(disk.media()).expect("it opens");
        assert_eq!(scrub_in_steps(&mut store), [Finding::Log { ops: 1..=11 }], "op {damaged}");
        store.release_prefix(9).and_then(|()| store.flush()).expect("the snapshot covers it");
        assert_eq!(scrub_in_steps(&mut store), []);
    }
}

#[test]
fn after_damage_to_the_newest_snapshot_reading_begins_at_the_previous_one() {
    let disk = filled(&[2, 2], 1).disk;
    assert_eq!(skipped_and_read(&disk), (vec![1, 2, 3, 4], vec![5]));
    disk.damage(2, 0x1003..0x1004, |bytes| bytes[0] ^= 1);
    assert_eq!(skipped_and_read(&disk), (vec![1, 2], vec![3, 4, 5]));
}

#[test]
fn a_log_that_is_more_than_half_full_is_read_completely() {
    let half = LOG_BYTES as usize / FRAME_BYTES / 2;
    assert_eq!(skipped_and_read(&filled(&[half], 0).disk).1.len(), 0);
    assert_eq!(skipped_and_read(&filled(&[half], 1).disk).1.len(), half + 1);
}

/// Frames that a repair has replaced are still intact, and the snapshot's position can be among them.
#[test]
fn an_opening_after_a_repair_leaves_the_whole_log_readable() {
    for damaged in 1..=6 {
        let mut run = filled(&[3], 3);
        let (_, whole) = Store::open_on(run.disk.duplicate().media(), &options()).expect("it opens");
        damage_frame(&run.disk, damaged);
        assert_eq!(scrub_in_steps(&mut run.store).len(), 1);
        run.store.repair(&whole.frames[damaged - 1..]).expect("it fits");

        let (skipped, read) = skipped_and_read(&run.disk);
        assert_eq!([skipped, read].concat(), ops(&whole.frames), "op {damaged}");
        let (_, again) = Store::open_on(run.disk.media(), &options()).expect("it opens");
        assert_eq!((again.outcome, again.frames), (Outcome::Clean, whole.frames), "op {damaged}");
    }
}

#[test]
fn a_damaged_truncation_does_not_resurrect_dropped_frames() {
    let mut run = filled(&[], 4);
    run.steps(&[Step::Truncate(2), APPEND, APPEND, APPEND, Step::Flush]).expect("sound media");
    let (view, op) = run.store.last_viewstamp();
    run.store.write_snapshot(SnapshotMeta { view, op, tag: 0 }, b"state").expect("there is room");

    let truncation = LOG_OFFSET + 4 * FRAME_BYTES;
    run.disk.damage(0, truncation..truncation + 64, |bytes| bytes.fill(0));
    assert_eq!(skipped_and_read(&run.disk).0, [1, 2, 3, 4, 5], "the next batch shows what was dropped");
    run.disk.damage(0, truncation + 64..truncation + 128, |bytes| bytes.fill(0));
    assert_eq!(skipped_and_read(&run.disk).0, [4, 5], "the first op 3 is outdated");
}
