//! The outcome of opening a store with each kind of incomplete tail, and the calls that a store rejects.

use std::assert_matches;
use std::io::ErrorKind;

use super::run::{Run, SALT, Step, Tearing};
use super::{identity, options};
use crate::sim::{Images, SimDisk};
use crate::{Error, FlushProofMode, Frame, Options, Outcome, SnapshotMeta, Store, StoreContents};

#[test]
fn a_damaged_durable_frame_is_reported_at_every_opening_until_it_is_repaired() {
    let mut run = Run::format(Tearing::Sectors(512), &options());
    use Step::{Append, Flush};
    run.steps(&[Append(2, 100), Flush, Append(2, 100), Flush, Append(1, 100), Flush]).expect("sound media");
    let mut image = run.disk.visible();
    image[0][0x1_8000 + 192 + 70] ^= 4;
    let disk = SimDisk::new(512, image);
    let (store, found) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!(found.outcome, Outcome::Corrupt { ranges: vec![3..=4] });
    assert_eq!(found.last_op, 2);
    drop(store);
    let (mut store, again) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((again.outcome, &again.frames), (found.outcome, &found.frames));
    let frame = Frame { view: 1, first_op: 3, count: 2, previous: (1, 2), ..Frame::default() };
    assert_matches!(store.append(&frame), Err(Error::Unrepaired { first_op: 3, last_op: 5 }));
    store.repair(&[frame, found.frames[1].clone()]).expect("it fits");
    let (_, settled) = Store::open_on(disk.media(), &options()).expect("it opens");
    assert_eq!((settled.outcome, settled.last_op), (Outcome::Clean, 5));
}

/// An incomplete, unflushed frame. If `later` is set, an intact frame follows it.
fn torn(options: &Options, later: bool) -> (StoreContents, Images) {
    let disk = SimDisk::new(64, Images::default());
    let mut store = Store::format_on(disk.media(), options, identity(), SALT).expect("simulated media have room");
    for op in 1..=if later { 3 } else { 2 } {
        let frame = Frame { view: 1, first_op: op, count: 1, previous: (1, op - 1), body: vec![7; 100], kind: 0 };
        store.append(&frame).expect("the medium is sound");
        if op == 1 {
            store.flush().expect("the medium is sound");
        }
    }
    let before = disk.events();
    disk.fail_after_flushes(0);
    store.flush().expect_err("the medium fails");
    assert_eq!(disk.events(), before + 1);
    let point = disk.crash_at(disk.events());
    let first = point.pieces() - if later { 6 } else { 3 };
    let image = point.image(|piece| piece != first + 1);
    (Store::open_on(SimDisk::new(64, image.clone()).media(), options).expect("it opens").1, image)
}

#[test]
fn an_incomplete_unflushed_tail_is_torn() {
    let (found, image) = torn(&options(), false);
    assert_eq!((found.outcome, found.last_op), (Outcome::Torn { dropped_bytes: 192 }, 1));
    for at in 0x1_8000 + 192..0x1_8000 + 384 {
        let mut image = image.clone();
        image[0][at] ^= 1;
        let (_, found) = Store::open_on(SimDisk::new(64, image).media(), &options()).expect("it opens");
        assert_matches!(found.outcome, Outcome::Torn { .. } | Outcome::Clean, "{:?}", found.outcome);
        assert_eq!(found.last_op, 1);
    }
}

#[test]
fn a_gap_before_an_intact_frame_is_uncertain_unless_flush_proofs_are_synchronous() {
    assert_eq!(torn(&options(), true).0.outcome, Outcome::Uncertain { dropped_bytes: 384 });
    let certain = Options { witness: FlushProofMode::Sync, ..options() };
    assert_eq!(torn(&certain, true).0.outcome, Outcome::Torn { dropped_bytes: 384 });
}

#[test]
fn after_a_failed_flush_every_call_is_refused() {
    let disk = SimDisk::new(512, Images::default());
    let mut store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    let frame = Frame { view: 1, first_op: 1, count: 1, ..Frame::default() };
    store.append(&frame).expect("the medium is sound");
    disk.fail_after_flushes(0);
    assert_matches!(store.flush(), Err(Error::Io { .. }));
    disk.fail_after_flushes(usize::MAX);
    assert_matches!(store.flush(), Err(Error::Poisoned));
    assert_matches!(store.append(&frame), Err(Error::Poisoned));
    assert_matches!(store.set_control(b"x"), Err(Error::Poisoned));
    assert_matches!(store.write_snapshot(SnapshotMeta::default(), b"x"), Err(Error::Poisoned));
    assert_matches!(store.truncate_after(0), Err(Error::Poisoned));
    assert_matches!(store.release_prefix(0), Err(Error::Poisoned));
}

#[test]
fn a_full_log_can_still_be_truncated_and_released() {
    let disk = SimDisk::new(512, Images::default());
    let mut store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    let mut op = 1;
    let full = loop {
        let frame = Frame { view: 1, first_op: op, count: 1, previous: (1, op - 1), body: vec![1; 1000], kind: 0 };
        match store.append(&frame) {
            Ok(()) => op += 1,
            Err(error) => break error,
        }
    };
    assert_matches!(full, Error::Full { .. }, "{full}");
    store.truncate_after(op - 2).expect("the medium is sound");
    let meta = SnapshotMeta { view: 1, op: op - 2, tag: 0 };
    assert_matches!(store.release_prefix(1), Err(Error::OutOfRange { .. }), "no snapshot holds op 1");
    store.write_snapshot(meta, b"state").expect("the medium is sound");
    store.release_prefix(meta.op).expect("the medium is sound");
    let before = store.free_bytes();
    store.flush().expect("the medium is sound");
    assert!(store.free_bytes() > before + 10_000, "space comes back only with the flush");
    assert_eq!(store.read_snapshot().expect("the medium is sound"), Some((meta, b"state".to_vec())));
}

/// Runs through many laps, with frames and padding of all sizes.
#[test]
fn a_release_keeps_every_op_after_the_given_one() {
    let disk = SimDisk::new(512, Images::default());
    let mut store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    for round in 1..400_u64 {
        for number in 0..40 {
            let (view, op) = store.last_viewstamp();
            let body = vec![7; ((round * 31 + number * 17) % 180) as usize];
            let frame = Frame { view: view.max(1), first_op: op + 1, count: 2, previous: (view, op), body, kind: 0 };
            store.append(&frame).expect("half of the log buffer is free");
        }
        let last_op = store.last_op() - round % 3;
        store.truncate_after(last_op).expect("the medium is sound");
        let meta = SnapshotMeta { view: 1, op: last_op - round % 60, tag: 0 };
        store.write_snapshot(meta, b"state").expect("the medium is sound");
        store.release_prefix(meta.op).expect("the medium is sound");
        store.flush().expect("the medium is sound");
        let (_, found) = Store::open_on(SimDisk::new(512, disk.visible()).media(), &options()).expect("it opens");
        let first_op = found.frames.first().map_or(last_op + 1, |frame| frame.first_op);
        assert!(first_op <= meta.op + 1, "ops {} to {first_op} are gone", meta.op + 1);
        assert_eq!((found.outcome, found.last_op), (Outcome::Clean, last_op));
    }
}

#[test]
fn a_frame_with_a_gap_or_above_the_size_limit_is_refused() {
    let disk = SimDisk::new(512, Images::default());
    let mut store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    let good = Frame { view: 1, first_op: 1, count: 1, ..Frame::default() };
    for bad in [
        Frame { first_op: 2, previous: (0, 1), ..good.clone() },
        Frame { count: 0, ..good.clone() },
        Frame { previous: (0, 7), ..good.clone() },
    ] {
        assert_matches!(store.append(&bad), Err(Error::NotContiguous { .. }));
    }
    let large = Frame { body: vec![0; store.body_max_bytes() as usize + 1], ..good.clone() };
    assert_matches!(store.append(&large), Err(Error::TooLarge { .. }));
    assert_matches!(store.set_control(&[0; 16385]), Err(Error::TooLarge { .. }));
    store.append(&Frame { body: vec![0; store.body_max_bytes() as usize], ..good }).expect("the medium is sound");
}

/// Some file systems do not report that they are full until a flush, and the data since the previous flush is then
/// lost.
#[test]
fn a_snapshot_that_runs_out_of_disk_space_is_discarded_and_frees_its_space() {
    let disk = SimDisk::new(512, Images::default());
    let mut store = Store::format_on(disk.media(), &options(), identity(), SALT).expect("simulated media have room");
    store.append(&Frame { view: 1, first_op: 1, count: 1, ..Frame::default() }).expect("the medium is sound");
    let meta = |tag| SnapshotMeta { view: 1, op: 1, tag };
    for tag in [1, 2] {
        store.write_snapshot(meta(tag), b"state").expect("there is room");
    }
    let sizes = || [disk.size(1), disk.size(2)];
    let before = sizes();
    let mut operations = 0;
    loop {
        disk.fail_after(operations, ErrorKind::StorageFull, 100);
        let parts = (0..3).try_for_each(|part| store.append_snapshot(&[part; 9000]));
        assert_matches!(parts, Err(Error::NoSnapshot), "nothing is left to go on with");
        store.begin_snapshot(meta(3)).expect("it needs no room");
        let parts = (0..3).try_for_each(|part| store.append_snapshot(&[part; 9000]));
        match parts.and_then(|()| store.finish_snapshot()) {
            Err(Error::NoSpace { .. }) => assert_eq!((store.unfinished_snapshot(), sizes()), (None, before)),
            // The snapshot is in its area, but the control record that refers to it could not be written.
            Err(Error::Io { .. }) => break,
            other => panic!("{other:?}"),
        }
        assert_eq!(store.read_snapshot().expect("it can be read"), Some((meta(2), b"state".to_vec())));
        disk.clear_failures();
        operations += 1;
    }
    assert!(operations > 9, "three parts and the end, each with a flush: {operations}");
}
