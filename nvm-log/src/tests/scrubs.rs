//! Tests that scrubbing an open store finds damage (a flipped bit or an unreadable page), and that rewriting the data
//! repairs it.

use super::options;
use super::run::{Run, Step, Tearing};
use super::undo_media::UndoMedia;
use crate::core::layout::NARROW;
use crate::sim::{Sim, SimDisk};
use crate::{Finding, Frame, Outcome, Store};

/// Offset of the log buffer in these tests.
const LOG_OFFSET: usize = 0x1_8000;

/// Damages one byte of a medium.
type DamageFn = fn(&SimDisk, usize, usize);

/// All findings of one round.
fn whole_round(store: &mut Store<Sim>) -> Vec<Finding> {
    let mut findings = Vec::new();
    loop {
        let mut scrubbed = store.scrub(200).expect("damage is no error");
        findings.append(&mut scrubbed.findings);
        if scrubbed.is_round_complete {
            return findings;
        }
    }
}

fn frames(run: &Run) -> Vec<Frame> {
    Store::open_on(UndoMedia::new(run.disk.visible()).media(), &options()).expect("it opens").1.frames
}

#[test]
fn a_scrub_finds_any_damage_in_the_newest_snapshot() {
    use Step::{Append, Flush, Snapshot};
    let steps = [Append(2, 30), Flush, Snapshot(1), Append(2, 30), Flush, Snapshot(3), Flush];
    let spoils: [DamageFn; 2] = [
        |disk, which, at| disk.damage(which, at..at + 1, |bytes| bytes[0] ^= 1),
        |disk, which, at| disk.make_unreadable(which, at..at + 1),
    ];
    // Offsets in the header, in the data and in the checksums.
    for (at, spoil) in [9, 0x1003, 0x2001].into_iter().flat_map(|at| spoils.map(|spoil| (at, spoil))) {
        let mut run = Run::format(Tearing::Sectors(512), &options());
        run.steps(&steps).expect("sound media");
        let meta = run.store.snapshot().expect("there is one");
        assert_eq!(whole_round(&mut run.store), []);
        spoil(&run.disk, 1, at);
        assert_eq!(whole_round(&mut run.store), [], "the older one may be written over at any time");
        spoil(&run.disk, 2, at);
        assert_eq!(whole_round(&mut run.store), [Finding::Snapshot { op: 4 }], "at {at}");
        run.store.write_snapshot(meta, b"the same state").expect("there is room");
        assert_eq!(whole_round(&mut run.store), []);
        let (_, found) = Store::open_on(run.disk.media(), &options()).expect("it opens");
        assert_eq!((found.outcome, found.snapshot), (Outcome::Clean, Some((meta, b"the same state".to_vec()))));
    }
}

#[test]
fn rewriting_a_damaged_snapshot_never_risks_the_intact_one() {
    use Step::{Append, Flush, Snapshot};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    let steps = [Append(2, 30), Flush, Snapshot(0), Append(2, 30), Flush, Snapshot(2), Append(1, 30), Flush];
    run.steps(&steps).expect("sound media");
    let disk = SimDisk::new(512, run.disk.visible());
    let (mut store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    let (meta, data) = found.snapshot.expect("there is one");
    disk.damage(2, 0x1003..0x1004, |bytes| bytes[0] ^= 1);
    assert_eq!(whole_round(&mut store), [Finding::Snapshot { op: 4 }]);
    let began = disk.events();
    store.write_snapshot(meta, &data).expect("there is room");
    for (events, keeps) in (began..=disk.events()).flat_map(|events| [(events, true), (events, false)]) {
        let image = disk.crash_at(events).image(|_| keeps);
        let (_, found) = Store::open_on(UndoMedia::new(image).media(), &options()).expect("it opens");
        assert_eq!((found.outcome, found.last_op), (Outcome::Clean, 5), "event {events}");
        assert!(found.snapshot.is_some(), "event {events}");
    }
}

#[test]
fn a_damaged_live_log_is_repaired_from_memory() {
    use Step::{Append, Control, Flush};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    run.steps(&[Append(2, 30), Flush, Append(1, 100), Append(2, 10), Control, Flush]).expect("sound media");
    let frames = frames(&run);
    assert_eq!(whole_round(&mut run.store), []);
    run.disk.damage(0, LOG_OFFSET + 128 + 80..LOG_OFFSET + 128 + 81, |bytes| bytes[0] ^= 1);
    run.disk.damage(0, 0x4000..0x4100, |bytes| bytes.fill(0));
    run.disk.damage(0, 0x9000..0x9100, |bytes| bytes.fill(0));
    assert_eq!(whole_round(&mut run.store), [Finding::Log { ops: 3..=5 }, Finding::Control]);
    run.store.append(&Frame { first_op: 6, count: 1, previous: (1, 5), ..frames[0].clone() }).expect("it goes on");
    run.store.flush().expect("the medium is sound");
    let mut suffix = frames[1..].to_vec();
    suffix.push(Frame { first_op: 6, count: 1, previous: (1, 5), ..frames[0].clone() });
    run.store.repair(&suffix).expect("it fits");
    assert_eq!(whole_round(&mut run.store), []);
    assert_eq!(run.store.statistics().scrub_findings, 2);
    let (_, found) = Store::open_on(run.disk.media(), &options()).expect("it opens");
    assert_eq!((found.outcome, found.last_op, &found.frames[1..]), (Outcome::Clean, 6, &suffix[..]));
}

/// Only the flush proof shows that the last frame was durable.
#[test]
fn a_scrub_replaces_damaged_flush_proofs() {
    use Step::{Append, Flush};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    run.steps(&[Append(1, 30), Flush, Append(1, 30), Flush]).expect("sound media");
    for at in NARROW.flush_proofs {
        run.disk.damage(0, at as usize..at as usize + 64, |bytes| bytes.fill(0x55));
    }
    assert_eq!(whole_round(&mut run.store), [Finding::Control]);
    run.store.flush().expect("the medium is sound");
    assert_eq!(whole_round(&mut run.store), []);
    run.disk.damage(0, LOG_OFFSET + 128..LOG_OFFSET + 256, |bytes| bytes.fill(0x55));
    let (_, found) = Store::open_on(run.disk.media(), &options()).expect("it opens");
    assert_eq!(found.outcome, Outcome::Corrupt { ranges: vec![2..=2] });
}

/// The unreadable pages include both copies of the superblock, which the open store still has in memory.
#[test]
fn an_open_store_continues_with_unreadable_pages_and_overwrites_them() {
    use Step::{Append, Flush, Reopen};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    run.steps(&[Append(1, 1800), Append(1, 1800), Append(1, 1800), Append(1, 1800), Flush]).expect("sound media");
    let frames = frames(&run);
    for at in [LOG_OFFSET + 4096, 0x4000].into_iter().chain(NARROW.superblocks.map(|at| at as usize)) {
        run.disk.make_unreadable(0, at..at + 1);
    }
    let log = [Finding::Log { ops: 3..=4 }, Finding::Log { ops: 4..=4 }];
    assert_eq!(whole_round(&mut run.store), [&log[..], &[Finding::Control, Finding::Superblock]].concat());
    run.store.repair(&frames[2..]).expect("it fits");
    run.steps(&[Append(1, 1800), Flush, Reopen]).expect("nothing is lost");
    for _ in 0..30 {
        run.steps(&[Append(1, 700), Flush]).expect("what cannot be read can be written over");
    }
    assert_eq!(whole_round(&mut run.store), []);
    run.step(Reopen).expect("nothing is lost");
}

#[test]
fn a_lost_page_with_several_frames_is_one_finding_from_the_lowest_op() {
    use Step::{Append, Flush};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    run.steps(&[Append(1, 1800), Append(1, 1800), Append(1, 1800), Append(1, 1800), Flush]).expect("sound media");
    run.disk.make_unreadable(0, LOG_OFFSET + 4096..LOG_OFFSET + 4097);
    assert_eq!(run.store.scrub(u64::MAX).expect("damage is no error").findings, [Finding::Log { ops: 3..=4 }]);
}
