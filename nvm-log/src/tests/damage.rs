//! Tests on damaged copies of an intact store. Opening one must return the exact contents, reject the store, or report
//! the missing ops.

use std::assert_matches;

use super::options;
use super::oracle::{Oracle, Verdict, Verdicts};
use super::run::{Run, Step, Tearing, text};
use crate::core::layout::{LINE, NARROW, u64_at};
use crate::sim::{Event, SimDisk};
use crate::{Error, Outcome, Store};

/// Flips one bit at a time in a closed store with all kinds of contents.
pub(super) fn flip_every_bit() -> Result<(), String> {
    let steps = [
        Step::Append(1, 30),
        Step::Control,
        Step::Flush,
        Step::Append(2, 90),
        Step::Flush,
        Step::Snapshot(1),
        Step::Append(2, 100),
        Step::Append(1, 5),
        Step::Flush,
        Step::Truncate(1),
        Step::Append(1, 12),
        Step::Control,
        Step::Flush,
    ];
    if damage_each_byte(&steps, |_| true)? > 100 { Ok(()) } else { Err("damage was hardly ever seen".into()) }
}

/// Flips one bit in each line of a log that has wrapped around, with padding at the end of its buffer.
pub(super) fn flip_each_line_of_padded_log() -> Result<(), String> {
    let long = Step::Append(1, 1800);
    let steps = [
        long,
        long,
        long,
        long,
        long,
        long,
        Step::Flush,
        Step::Snapshot(2),
        Step::Flush,
        long,
        long,
        long,
        Step::Flush,
    ];
    if damage_each_byte(&steps, |at| at % LINE as usize == 0)? > 50 {
        Ok(())
    } else {
        Err("damage was hardly ever seen".into())
    }
}

/// Damages one byte at a time in a closed store. Returns how often opening it reported missing ops.
fn damage_each_byte(steps: &[Step], hits: impl Fn(usize) -> bool) -> Result<u64, String> {
    let oracle = Oracle::of(Tearing::Sectors(512), &options(), steps)?;
    let whole = oracle.media.images();
    let mut verdicts = Verdicts::default();
    for (which, image) in whole.iter().enumerate() {
        for at in (0..image.len()).filter(|&at| image[at] != 0 && hits(at)) {
            let bytes = vec![image[at] ^ (1 << (at % 8))];
            let judged = oracle.judge(|media| media.apply(&Event::Store { medium_index: which, offset: at, bytes }));
            verdicts.count(judged.map_err(|why| format!("medium {which} byte {at:#x}: {why}"))?);
        }
    }
    if verdicts.refused == 0 { Ok(verdicts.repaired) } else { Err("a single bit closes a store".into()) }
}

/// A durable frame is lost, along with the flush proof that allowed the next frames. Only frames beyond the other
/// proof's write limit reveal the damage.
pub(super) fn a_lost_flush_proof_hides_no_damage() -> Result<(), String> {
    use Step::{Append, Flush};
    let mut run = Run::format(Tearing::Lines, &options());
    run.steps(&[Append(1, 30), Append(1, 30), Append(1, 1800), Append(1, 1800), Flush, Append(1, 30)])?;
    let mut image = run.disk.visible();
    let newest = [0x2000, 0x3000].into_iter().max_by_key(|&line| u64_at(&image[0], line + 8)).unwrap_or_default();
    image[0][newest..newest + 64].fill(0);
    image[0][0x1_8000 + 256 + 100] ^= 1;
    let (_, found) = Store::open_on(SimDisk::new(64, image).media(), &options()).map_err(text)?;
    match found.outcome {
        Outcome::Corrupt { .. } => Ok(()),
        other => Err(format!("damage was taken for {other:?}")),
    }
}

/// A flush proof and a frame header have their checksums in the same place, over the same number of bytes. A header
/// mistaken for a proof would refer to a control record that never existed.
#[test]
fn a_frame_header_is_not_accepted_as_a_flush_proof() {
    use Step::{Append, Control, Flush};
    let oracle = Oracle::of(Tearing::Lines, &options(), &[Append(1, 30), Control, Flush, Append(2, 30), Flush]);
    let oracle = oracle.expect("sound media");
    let header = oracle.media.images()[0][0x1_8000..0x1_8000 + 64].to_vec();
    for offset in [0x2000, 0x3000] {
        let bytes = header.clone();
        let judged = oracle.judge(|media| media.apply(&Event::Store { medium_index: 0, offset, bytes }));
        assert_eq!(judged, Ok(Verdict::Exact));
    }
}

/// If both copies of a control slot are unreadable, the store must not open, because they may have held the newest
/// durable record, and an older promise must not be revived.
#[test]
fn a_store_opens_with_one_readable_copy_of_each_control_slot_but_not_without() {
    use Step::{Append, Control, Flush};
    let mut run = Run::format(Tearing::Sectors(512), &options());
    run.steps(&[Append(1, 30), Control, Flush, Append(2, 30), Control, Flush]).expect("sound media");
    let whole = run.disk.visible();
    let opened = |unreadable: &[u64]| {
        let disk = SimDisk::new(512, whole.clone());
        for &at in unreadable {
            disk.make_unreadable(0, at as usize..at as usize + 1);
        }
        Store::open_on(disk.media(), &options()).map(|(_, found)| found.control)
    };
    let promised = opened(&[]).expect("it is whole");
    for [first, second] in NARROW.controls {
        assert_matches!(opened(&[first, second]), Err(Error::Io { .. }));
    }
    assert_matches!(opened(&NARROW.superblocks), Err(Error::Io { .. }));
    for copy in 0..2 {
        let unreadable = [
            NARROW.controls[0][copy],
            NARROW.controls[1][1 - copy],
            NARROW.superblocks[copy],
            NARROW.flush_proofs[copy],
        ];
        assert_eq!(opened(&unreadable).expect("one copy of each is enough"), promised);
    }
}
