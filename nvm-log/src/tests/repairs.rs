//! Tests for log repair: intact frames are returned, missing ops are reported, and a crash during a repair leaves
//! either the damaged log or the repaired one.

use std::assert_matches;
use std::ops::RangeInclusive;

use super::choices::Choices;
use super::enumerator::{Count, apply_kept, walk};
use super::run::{Run, SALT, Step, Tearing, text};
use super::undo_media::{UndoMedia, UndoMedium};
use super::{identity, options};
use crate::sim::{Images, Sim, SimDisk};
use crate::{Error, Finding, Frame, Options, Outcome, SnapshotMeta, Store, StoreContents};

/// Offset of the log buffer in these tests.
pub(super) const LOG_OFFSET: usize = 0x1_8000;

/// A closed store, and another member's copy of its frames.
fn closed_store(tearing: Tearing, steps: &[Step]) -> Result<(Images, Vec<Frame>), String> {
    let mut run = Run::format(tearing, &options());
    run.steps(steps)?;
    let disk = run.disk.clone();
    run.store.close().map_err(text)?;
    let found = open(&UndoMedia::new(disk.visible()))?.1;
    Ok((disk.visible(), found.frames))
}

fn open(media: &UndoMedia) -> Result<(Store<UndoMedium>, StoreContents), String> {
    Store::open_on(media.media(), &options()).map_err(text)
}

fn missing_ranges(found: &StoreContents) -> &[RangeInclusive<u64>] {
    match &found.outcome {
        Outcome::Corrupt { ranges } => ranges,
        _ => &[],
    }
}

/// The frames that another member sends: its log from an op onwards.
fn from(frames: &[Frame], op: u64) -> Vec<Frame> {
    frames.iter().filter(|frame| frame.first_op >= op).cloned().collect()
}

fn workload() -> Vec<Step> {
    use Step::*;
    vec![
        Append(2, 30),
        Flush,
        Append(1, 100),
        Append(2, 10),
        Flush,
        Append(1, 64),
        Truncate(2),
        Append(3, 70),
        Flush,
        Control,
        Append(1, 130),
        Flush,
        Append(1, 9),
        Append(1, 300),
        Flush,
    ]
}

/// Damages each line of the log in turn and repairs the log, with every possible crash during the
/// repair.
pub(super) fn crash_in_every_repair(tearing: Tearing) -> Result<Count, String> {
    let (images, frames) = closed_store(tearing, &workload())?;
    let used = images[0][LOG_OFFSET..].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let mut count = Count::default();
    let mut repaired = 0;
    for (line, width) in (0..used / 64).flat_map(|line| [(line, 64), (line, 256)]) {
        let mut damaged = images.clone();
        let end = (LOG_OFFSET + line * 64 + width).min(LOG_OFFSET + used.next_multiple_of(64));
        damaged[0][LOG_OFFSET + line * 64..end].fill(0x55);
        let media = UndoMedia::new(damaged);
        let why = |why| format!("line {line}, {width} bytes: {why}");
        repaired += u64::from(crash_in_repair(&media, tearing, &frames, &mut count).map_err(why)?);
    }
    if repaired > 20 { Ok(count) } else { Err(format!("only {repaired} logs had to be repaired")) }
}

/// Returns whether the log needed a repair.
fn crash_in_repair(media: &UndoMedia, tearing: Tearing, frames: &[Frame], count: &mut Count) -> Result<bool, String> {
    let (mut store, found) = open(media)?;
    let Some(first) = missing_ranges(&found).first().map(|range| *range.start()) else {
        return if found.frames == frames { Ok(false) } else { Err(format!("silent loss: {:?}", found.outcome)) };
    };
    // Ops that a missing truncation dropped may still be there.
    let is_there =
        |frame: &Frame| found.frames.iter().any(|found| found.first_op == frame.first_op && found.body == frame.body);
    let is_missing = |frame: &Frame| missing_ranges(&found).iter().any(|range| frame.last_op() >= *range.start());
    if frames.iter().any(|frame| !is_there(frame) && !is_missing(frame)) {
        return Err(format!("missing frames are not reported: {:?}", found.outcome));
    }
    let before = media.images();
    // The repair has to start earlier if none of the other member's frames begins at this op, or if ops before the
    // first missing one are stale.
    let (result, events) = media.recording(|| {
        let attempts = (1..=first)
            .rev()
            .map(|op| from(frames, op))
            .filter(|suffix| suffix.first().is_some_and(|frame| frame.first_op <= first));
        let repaired = attempts
            .map(|suffix| store.repair(&suffix))
            .find(|result| !matches!(result, Err(Error::NotContiguous { .. } | Error::OutOfRange { .. })));
        repaired.unwrap_or_else(|| store.repair(&[]))
    });
    result.map_err(text)?;
    drop(store);
    let under_repair = UndoMedia::new(before);
    walk(&under_repair, tearing.unit_bytes(), &events, |at, pieces| {
        Choices::FEWEST.each(pieces, |keep| {
            count.images += 1;
            let savepoint = under_repair.savepoint();
            apply_kept(&under_repair, pieces, keep);
            let again = open(&under_repair).map(|(_, again)| again);
            under_repair.roll_back(savepoint);
            let again = again?;
            let is_repaired = again.outcome == Outcome::Clean && again.frames == frames;
            let is_as_before = again.outcome == found.outcome && again.frames == found.frames;
            let has_returned = at == events.len();
            if is_repaired || (is_as_before && !has_returned) {
                return Ok(());
            }
            Err(format!("event {at}: neither damaged nor repaired: {:?}, last op {}", again.outcome, again.last_op))
        })
    })?;
    Ok(true)
}

#[test]
fn a_lost_line_keeps_all_other_frames_and_its_repair_is_atomic() {
    for tearing in [Tearing::Words, Tearing::Lines, Tearing::Sectors(512)] {
        let count = crash_in_every_repair(tearing).expect("damaged or repaired");
        assert!(count.images > 2_000, "{count:?}");
    }
}

/// The repair replaces the snapshot's start position, so later openings must not start reading there.
pub(super) fn a_start_behind_a_bridge_is_not_used() -> Result<(), String> {
    use Step::{Append, Flush, Snapshot};
    let steps = [Append(1, 30), Append(2, 30), Flush, Snapshot(3), Append(1, 30), Append(1, 30), Flush];
    let (mut images, frames) = closed_store(Tearing::Lines, &steps)?;
    for frame in [1, 2] {
        images[0][LOG_OFFSET + 128 * frame + 70] ^= 1;
    }
    let media = UndoMedia::new(images);
    let (mut store, found) = open(&media)?;
    if found.outcome != (Outcome::Corrupt { ranges: vec![2..=4] }) {
        return Err(format!("{:?}", found.outcome));
    }
    // One batch spans that position, so no frame there follows the snapshot's op.
    let repaired = [frames[0].clone(), Frame { count: 4, ..frames[1].clone() }];
    store.repair(&repaired[1..]).map_err(text)?;
    store.close().map_err(text)?;
    let short = Store::open_on(media.media(), &Options { skip_covered: true, ..options() }).map_err(text)?.1;
    let same = short.outcome == Outcome::Clean && short.frames == repaired;
    if same { Ok(()) } else { Err(format!("{:?}, last op {}", short.outcome, short.last_op)) }
}

#[test]
fn two_gaps_are_reported_as_two_ranges() {
    use Step::{Append, Flush};
    let steps = [Append(2, 30), Append(2, 30), Append(2, 30), Flush, Append(2, 30), Append(2, 30), Flush];
    let (mut images, frames) = closed_store(Tearing::Lines, &steps).expect("sound media");
    for frame in [1, 3] {
        images[0][LOG_OFFSET + 128 * frame + 70] ^= 1;
    }
    let media = UndoMedia::new(images);
    let (mut store, found) = open(&media).expect("it opens");
    assert_eq!(found.outcome, Outcome::Corrupt { ranges: vec![3..=4, 7..=8] });
    assert_eq!(found.frames, [frames[0].clone(), frames[2].clone(), frames[4].clone()]);
    let stranger = Frame { view: 9, ..frames[1].clone() };
    let refused = store.repair(&[Frame { previous: (9, 2), ..stranger }]);
    assert_matches!(refused, Err(Error::NotContiguous { .. }));
    store.set_control(b"a promise can be made meanwhile").expect("within bounds");
    store.flush().expect("the medium is sound");
    store.repair(&frames[1..]).expect("it fits");
    store.append(&Frame { first_op: 11, previous: (1, 10), ..frames[0].clone() }).expect("it is whole again");
    store.flush().expect("the medium is sound");
    let (_, again) = open(&media).expect("it opens");
    assert_eq!((again.outcome, again.frames.len(), again.last_op), (Outcome::Clean, 6, 12));
    assert_eq!(again.control.as_deref(), Some(&b"a promise can be made meanwhile"[..]));
}

#[test]
fn damaged_padding_loses_no_op() {
    use Step::{Append, Control, Flush, Snapshot};
    let mut steps = vec![Append(1, 3000); 5];
    steps.extend([Flush, Snapshot(1), Flush, Append(1, 3500), Flush, Control, Append(1, 20), Flush]);
    let (mut images, frames) = closed_store(Tearing::Lines, &steps).expect("sound media");
    let padding = LOG_OFFSET + 5 * 3072;
    assert_eq!(images[0][padding + 12], 2, "padding lies there");
    images[0][padding..padding + 64].fill(7);
    let media = UndoMedia::new(images);
    for _ in 0..2 {
        let (_, found) = open(&media).expect("it opens");
        assert_eq!((found.outcome, &found.frames), (Outcome::Clean, &frames));
    }
}

#[test]
fn damage_before_the_snapshots_op_is_left_out() {
    use Step::{Append, Flush, Snapshot};
    let steps = [Append(1, 30), Append(1, 30), Flush, Snapshot(2), Append(1, 30), Flush];
    let (mut images, _) = closed_store(Tearing::Lines, &steps).expect("sound media");
    images[0][LOG_OFFSET + 70] ^= 1;
    let (store, found) = open(&UndoMedia::new(images)).expect("it opens");
    assert_eq!((found.outcome, found.frames.len(), store.head_op()), (Outcome::Clean, 2, 1));
}

/// An empty store.
pub(super) fn new() -> (SimDisk, Store<Sim>) {
    let disk = SimDisk::new(512, Images::default());
    let store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    (disk, store)
}

/// Appends a one-line frame.
fn append(store: &mut Store<Sim>, view: u64, first_op: u64) -> Frame {
    let frame = Frame { view, first_op, count: 1, previous: store.last_viewstamp(), ..Frame::default() };
    store.append(&frame).expect("the medium is sound");
    frame
}

/// Small frames share an index entry, so the snapshot's start position can lie before the damage.
#[test]
fn damage_to_ops_in_the_snapshot_loses_no_later_op() {
    for damaged in 1..=3 {
        let (disk, mut store) = new();
        let frames: Vec<Frame> = (1..=6).map(|op| append(&mut store, 1, op)).collect();
        store.flush().expect("the medium is sound");
        store.write_snapshot(SnapshotMeta { view: 1, op: 3, tag: 0 }, b"state").expect("the medium is sound");
        store.close().expect("the medium is sound");
        disk.damage(0, LOG_OFFSET + (damaged - 1) * 64..LOG_OFFSET + damaged * 64, |bytes| bytes.fill(0x55));
        for _ in 0..2 {
            let (store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
            assert_eq!(
                (found.outcome, &found.frames[..]),
                (Outcome::Clean, &frames[damaged..]),
                "op {damaged} is damaged"
            );
            assert_eq!(store.head_op(), damaged as u64);
        }
    }
}

/// No frame follows the damage, so only the snapshot shows where the log continues.
#[test]
fn a_damaged_last_op_is_harmless_if_the_snapshot_contains_it() {
    let (disk, mut store) = new();
    for op in 1..=6 {
        append(&mut store, 1, op);
    }
    store.write_snapshot(SnapshotMeta { view: 1, op: 6, tag: 0 }, b"state").expect("the medium is sound");
    store.close().expect("the medium is sound");
    disk.damage(0, LOG_OFFSET + 5 * 64..LOG_OFFSET + 6 * 64, |bytes| bytes.fill(0x55));
    let (mut store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((found.outcome, found.last_op, found.left_behind_op), (Outcome::Clean, 6, Some(6)));
    let next = append(&mut store, 1, 7);
    store.close().expect("the medium is sound");
    let (_, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((found.outcome, found.frames), (Outcome::Clean, vec![next]));
}

/// Small frames share an index entry. If one of them is a damaged truncation, the ops that it dropped count as missing,
/// even if later frames in the entry appended them again.
#[test]
fn a_damaged_truncation_is_repaired_from_the_first_dropped_op() {
    let (disk, mut store) = new();
    for op in 1..=4 {
        append(&mut store, 1, op);
    }
    store.truncate_after(1).expect("the medium is sound");
    let later: Vec<Frame> = (2..=4).map(|op| append(&mut store, 2, op)).collect();
    store.flush().expect("the medium is sound");
    let truncation = LOG_OFFSET + 4 * 64;
    disk.damage(0, truncation..truncation + 64, |bytes| bytes.fill(0x55));
    let found = store.scrub(u64::MAX).expect("the medium is read").findings;
    assert_eq!(found, [Finding::Log { ops: 2..=4 }]);
    store.repair(&later).expect("it fits");
    let (_, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    let viewstamps = found.frames.iter().map(|frame| (frame.view, frame.first_op));
    assert_eq!((found.outcome, viewstamps.collect()), (Outcome::Clean, vec![(1, 1), (2, 2), (2, 3), (2, 4)]));
}

#[test]
fn damage_to_dropped_ops_is_harmless() {
    let (disk, mut store) = new();
    let old: Vec<Frame> = (1..=6).map(|op| append(&mut store, 1, op)).collect();
    store.truncate_after(3).expect("the medium is sound");
    let new: Vec<Frame> = (4..=6).map(|op| append(&mut store, 2, op)).collect();
    store.close().expect("the medium is sound");
    let live = [&old[..3], &new[..]].concat();
    for lines in [3..4, 4..5, 3..6, 5..7] {
        let disk = disk.duplicate();
        disk.damage(0, LOG_OFFSET + lines.start * 64..LOG_OFFSET + lines.end * 64, |bytes| bytes.fill(0x55));
        for _ in 0..2 {
            let (mut store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
            assert_eq!((found.outcome, &found.frames), (Outcome::Clean, &live), "lines {lines:?} are damaged");
            drop(append(&mut store, 2, 7));
            store.truncate_after(6).expect("the medium is sound");
            store.flush().expect("the medium is sound");
        }
    }
}

/// Ops 2 and 3 were dropped and replaced, and the log ends with the new op 2. The frames that
/// dropped and replaced them are missing.
#[test]
fn a_truncation_to_before_the_damage_leaves_the_last_op_in_doubt() {
    let (disk, mut store) = new();
    for op in 1..=3 {
        append(&mut store, 1, op);
    }
    store.truncate_after(1).expect("the medium is sound");
    for op in 2..=5 {
        append(&mut store, 2, op);
    }
    store.truncate_after(2).expect("the medium is sound");
    store.close().expect("the medium is sound");
    for lines in [0..1, 3..6] {
        disk.damage(0, LOG_OFFSET + lines.start * 64..LOG_OFFSET + lines.end * 64, |bytes| bytes.fill(0x55));
    }
    let (_, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!(missing_ranges(&found).last(), Some(&(2..=2)), "{:?} and {:?}", found.outcome, found.frames);
    assert!(found.frames.is_empty(), "{:?}", found.frames);
}

#[test]
fn ops_that_a_lost_truncation_dropped_do_not_return_after_a_repair() {
    let (disk, mut store) = new();
    for op in 1..=2 {
        append(&mut store, 1, op);
    }
    store.truncate_after(1).expect("the medium is sound");
    let later: Vec<Frame> = (2..=3).map(|op| append(&mut store, 2, op)).collect();
    store.close().expect("the medium is sound");
    let spoil =
        |line: usize| disk.damage(0, LOG_OFFSET + line * 64..LOG_OFFSET + (line + 1) * 64, |bytes| bytes.fill(0x55));
    spoil(2);
    let (mut store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((found.outcome, &found.frames[1..]), (Outcome::Clean, &later[..]), "the truncation is led around");
    spoil(4);
    let findings = store.scrub(u64::MAX).expect("the medium is read").findings;
    assert_eq!(findings, [Finding::Log { ops: 2..=3 }]);
    store.repair(&later).expect("it fits");
    let (_, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((found.outcome, &found.frames[1..]), (Outcome::Clean, &later[..]));
}
