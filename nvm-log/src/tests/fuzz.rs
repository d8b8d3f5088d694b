//! Fuzzes stores with random damage and random numbers for a few seconds, or for `NVM_LOG_FUZZ_SECONDS`. A failure
//! reports its seed, and `NVM_LOG_FUZZ_SEED` runs just that one.
//!
//! Damage to a single range must not lose data silently. Forged bytes with valid checksums may be accepted, but must
//! not cause a panic or an allocation larger than the input.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use test_size::Random;

use super::forgery::{Part, random_damage, replacement};
use super::options;
use super::oracle::{Oracle, Verdicts};
use super::run::Step::{self, *};
use super::run::{SALT, Tearing};
use super::undo_media::UndoMedia;
use crate::core::layout::{Geometry, NARROW, PAGE};
use crate::sim::{Event, Images};
use crate::{FlushProofMode, Frame, Options, SnapshotMeta, Store};

/// How long each of these tests runs.
const SECONDS: u64 = 2;
/// Minimum number of seeds, even on a slow machine.
pub(super) const SEEDS_MIN: u64 = 400;
/// Time limit for one seed, which normally takes less than a millisecond.
const SEED_TIMEOUT: Duration = Duration::from_secs(120);

fn from_environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|number| number.parse().ok())
}

/// Tries seeds until time runs out, and returns how many it tried.
pub(super) fn fuzz_until_deadline(case: impl Fn(&mut Random) -> Result<(), String>) -> u64 {
    let only = from_environment("NVM_LOG_FUZZ_SEED");
    let end = Instant::now() + Duration::from_secs(from_environment("NVM_LOG_FUZZ_SECONDS").unwrap_or(SECONDS));
    let mut seed = only.unwrap_or(0);
    let mut tried = 0;
    let alive = watchdog();
    loop {
        alive.send(seed).expect("the watchdog lives as long as this");
        let why = match catch_unwind(AssertUnwindSafe(|| case(&mut Random(seed)))) {
            Ok(Ok(())) => None,
            Ok(Err(why)) => Some(why),
            Err(_) => Some("a panic, above".to_owned()),
        };
        assert!(why.is_none(), "{}; NVM_LOG_FUZZ_SEED={seed} repeats it", why.unwrap_or_default());
        seed += 1;
        tried += 1;
        if only.is_some() || (Instant::now() >= end && tried >= SEEDS_MIN) {
            println!("{tried} seeds");
            return tried;
        }
    }
}

/// Terminates the process if one seed takes too long, so that an infinite loop is reported with its seed.
fn watchdog() -> Sender<u64> {
    let (alive, seeds) = channel();
    std::thread::spawn(move || {
        let mut seed = 0;
        loop {
            match seeds.recv_timeout(SEED_TIMEOUT) {
                Ok(next) => seed = next,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    eprintln!("no end in {SEED_TIMEOUT:?}; NVM_LOG_FUZZ_SEED={seed} repeats it");
                    std::process::abort();
                }
            }
        }
    });
    alive
}

fn workload() -> Vec<Step> {
    let mut steps = vec![Append(1, 30), Control, Flush, Append(2, 90), Flush, Snapshot(1), Append(2, 1000), Flush];
    steps.extend([Truncate(1), Append(1, 12), Control, Flush, Append(3, 3000), Append(1, 3000), Flush, Snapshot(4)]);
    steps.extend([Append(1, 3000), Append(2, 3000), Flush, Append(1, 700), Truncate(2), Append(1, 40), Control, Flush]);
    steps
}

fn oracles() -> [Oracle; 2] {
    [Tearing::Sectors(512), Tearing::Lines]
        .map(|tearing| Oracle::of(tearing, &options(), &workload()).expect("sound media"))
}

#[test]
fn a_random_damaged_range_loses_no_op_without_a_report() {
    let oracles = oracles();
    let images = oracles.each_ref().map(|oracle| oracle.media.images());
    let verdicts = RefCell::new(Verdicts::default());
    let seeds = fuzz_until_deadline(|random| {
        let which_oracle = random.index(oracles.len());
        let (which, offset, bytes) = random_damage(&images[which_oracle], PAGE as usize, random);
        let place = format!("{} bytes at {offset:#x} of medium {which}", bytes.len());
        let judged =
            oracles[which_oracle].judge(|media| media.apply(&Event::Store { medium_index: which, offset, bytes }));
        verdicts.borrow_mut().count(judged.map_err(|why| format!("{place}: {why}"))?);
        Ok(())
    });
    println!("{:?}", verdicts.borrow());
    let Verdicts { exact, repaired, .. } = *verdicts.borrow();
    assert!(seeds < SEEDS_MIN || (exact > 20 && repaired > 20), "hardly anything was hit");
}

#[test]
fn forged_bytes_never_cause_a_panic() {
    let images = oracles().map(|oracle| oracle.media.images());
    let opened = RefCell::new(0);
    let seeds = fuzz_until_deadline(|random| {
        let mut images = images[random.index(images.len())].clone();
        if random.one_in(20) {
            let len = images[0].len();
            images[0][PAGE as usize..].copy_from_slice(&random.bytes(len - PAGE as usize));
        }
        let geometry = Geometry::for_log(NARROW, options().ring_bytes).ok_or("the size is allowed")?;
        for _ in 0..1 + random.index(4) {
            Part::ALL[random.index(4)].forge(&mut images[0], SALT, geometry, random);
        }
        for _ in 0..random.index(3) {
            let (which, offset, bytes) = random_damage(&images, 64, random);
            images[which][offset..offset + bytes.len()].copy_from_slice(&bytes);
        }
        if random.one_in(10) {
            let which = random.index(3);
            let len = random.index(images[which].len() + 1);
            images[which].truncate(len);
        }
        *opened.borrow_mut() += u64::from(exercise_store(images, random)?);
        Ok(())
    });
    assert!(
        seeds < SEEDS_MIN || *opened.borrow() > seeds / 10,
        "hardly any was opened: {} of {seeds}",
        opened.borrow()
    );
}

/// Without the checks in the decoders, each of these forgeries causes a panic while or after the store is opened.
#[test]
fn forged_counters_and_positions_beyond_their_limit_are_refused() {
    let images = oracles().map(|oracle| oracle.media.images());
    let geometry = Geometry::for_log(NARROW, options().ring_bytes).expect("the size is allowed");
    let forgeries = [
        ("the record's sequence number", Part::Control, 8, u64::MAX),
        ("a snapshot's generation", Part::Control, 136, u64::MAX),
        ("a snapshot's op", Part::Control, 152, u64::MAX),
        ("where reading may begin with area a", Part::Control, 232, 1 << 40),
        ("where reading may begin with area b", Part::Control, 264, 1 << 40),
        ("a flush mark's op", Part::FlushProof, 24, u64::MAX),
        ("a flush proof's write limit, not a multiple of a line", Part::FlushProof, 40, 64 * 150 + 6),
    ];
    for (what, part, at, number) in forgeries {
        for images in &images {
            let mut images = images.clone();
            part.put_everywhere(&mut images[0], SALT, geometry, at, number);
            for seed in 0..100 {
                exercise_store(images.clone(), &mut Random(seed)).unwrap_or_else(|why| panic!("{what}: {why}"));
            }
        }
    }
}

/// Opens a store, calls all its functions, and opens it again. Each call must succeed or return an
/// error.
fn exercise_store(images: Images, random: &mut Random) -> Result<bool, String> {
    let bytes: usize = images.iter().map(Vec::len).sum();
    let media = UndoMedia::new(images);
    let witness = if random.one_in(4) { FlushProofMode::Sync } else { FlushProofMode::Lazy };
    let options = Options { skip_covered: random.one_in(2), witness, ..options() };
    let Ok((mut store, found)) = Store::open_on(media.media(), &options) else { return Ok(false) };
    let held: usize = found.frames.iter().map(|frame| frame.body.len()).sum();
    let held = held + found.snapshot.map_or(0, |(_, state)| state.len()) + found.control.map_or(0, |blob| blob.len());
    if held > bytes {
        return Err(format!("{held} bytes were made of {bytes}"));
    }
    if let Some(skipped) = &found.skipped {
        drop(skipped.read(&media.media().store));
    }
    for _ in 0..random.index(20) {
        let (view, op) = store.last_viewstamp();
        let op = if random.one_in(8) { replacement(random, op) } else { op };
        let body = vec![3; random.index(1500)];
        let frame = Frame { kind: 1, view, first_op: op.wrapping_add(1), count: 1, previous: (view, op), body };
        match random.index(10) {
            0..3 => drop(store.append(&frame)),
            3 => drop(store.truncate_after(op.saturating_sub(1))),
            4 => drop(store.set_control(b"another")),
            5 => drop(store.repair(&found.frames[random.index(found.frames.len())..])),
            6 => drop(store.release_prefix(op)),
            7 => drop(store.write_snapshot(SnapshotMeta { view, op, tag: 1 }, b"state")),
            8 => drop(store.scrub(random.number() % 5000)),
            _ => drop(store.flush()),
        }
        drop((store.statistics(), store.free_bytes(), store.read_snapshot()));
    }
    drop(store.close());
    drop(Store::open_on(media.media(), &options));
    Ok(true)
}
