//! Simulates crashes at every event of a workload, with every subset of the unflushed data, and compares the result
//! with a model. Injected bugs prove that the comparison can fail.

#![expect(clippy::single_range_in_vec_init, reason = "an outcome lists the damaged ranges")]

mod choices;
mod damage;
mod damaged_pages;
mod decoders;
mod enumerator;
mod forgery;
mod fuzz;
mod model;
mod oracle;
mod outcomes;
mod random_histories;
mod random_workloads;
mod repairs;
mod run;
mod scrub_steps;
mod scrubs;
mod skipped;
mod undo_media;
mod workloads;

use std::time::Instant;

use test_size::short_or_long;

use crate::{Identity, Options};
use choices::Choices;
use enumerator::{Count, Search, crash_at_every_point, crash_without_flushes};
use run::{Step, Tearing};
use workloads::repeated_frames;

const LOG_BYTES: u64 = 16 << 10;
/// Minimum number of crash images that the long run opens in its search for unknown bugs. `NVM_LOG_CRASH_IMAGES`
/// overrides it. Ten million images take about 100 s on one core.
const IMAGES: u64 = 2_000_000;

fn identity() -> Identity {
    Identity { cluster: [0; 16], member: 3, incarnation: [9; 16] }
}

fn options() -> Options {
    Options { ring_bytes: LOG_BYTES, ..Options::default() }
}

fn small_search(tearing: Tearing) -> Search {
    Search { tearing, choices: Choices::FEW, deep_every: 16 }
}

#[test]
fn crashes_repairs_and_flipped_bits_lose_nothing_without_a_report() -> Result<(), String> {
    let lines = small_search(Tearing::Lines);
    let sectors = small_search(Tearing::Sectors(512));
    crash_at_every_point(lines, &workloads::equal_frames(), &repeated_frames())?;
    crash_at_every_point(sectors, &workloads::full_log(), &[])?;
    crash_at_every_point(lines, &workloads::batches_and_control(), &repeated_frames())?;
    crash_at_every_point(lines, &workloads::truncations(), &repeated_frames())?;
    crash_at_every_point(sectors, &workloads::snapshots(), &repeated_frames())?;
    crash_at_every_point(lines, &workloads::snapshots_in_parts(), &repeated_frames())?;
    crash_at_every_point(
        small_search(Tearing::Sectors(4096)),
        &workloads::parts_across_checksums(),
        &repeated_frames(),
    )?;
    crash_at_every_point(lines, &workloads::process_crashes(), &repeated_frames())?;
    enumerator::unflushed_then_reopened(lines)?;
    crash_at_every_point(small_search(Tearing::Words), &workloads::everything_together(), &repeated_frames())?;
    crash_at_every_point(sectors, &workloads::wraparounds(), &[])?;
    repairs::crash_in_every_repair(Tearing::Lines)?;
    repairs::a_start_behind_a_bridge_is_not_used()?;
    damage::flip_every_bit()?;
    damage::flip_each_line_of_padded_log()?;
    damage::a_lost_flush_proof_hides_no_damage()
}

#[test]
fn a_store_that_does_not_flush_its_log_or_its_snapshots_is_caught() {
    let search = small_search(Tearing::Sectors(512));
    assert!(crash_without_flushes(search, &workloads::batches_and_control(), &[0]).is_err(), "the log");
    assert!(crash_without_flushes(search, &workloads::snapshots(), &[1, 2]).is_err(), "the snapshots");
}

/// Tries each workload on each kind of medium: first exhaustively, where there are few enough crash images, and then
/// with random ones.
#[test]
fn every_crash_leaves_a_valid_store() {
    let wanted = std::env::var("NVM_LOG_CRASH_IMAGES")
        .ok()
        .and_then(|number| number.parse().ok())
        .unwrap_or(short_or_long(1, IMAGES));
    let media = [
        Tearing::Words,
        Tearing::Lines,
        Tearing::Sectors(512),
        Tearing::Sectors(4096),
        Tearing::Sectors(16 << 10),
        Tearing::Sectors(64 << 10),
    ];
    let workloads: [(Vec<Step>, bool); 9] = [
        (workloads::everything_together(), true),
        (workloads::batches_and_control(), true),
        (workloads::truncations(), true),
        (workloads::snapshots(), true),
        (workloads::snapshots_in_parts(), true),
        (workloads::process_crashes(), true),
        (workloads::equal_frames(), true),
        (workloads::full_log(), false),
        (workloads::wraparounds(), false),
    ];
    let started = Instant::now();
    let mut total = Count::default();
    let mut round = 0;
    while total.images < wanted {
        for tearing in media {
            let before = total.images;
            for (workload, has_second_life) in &workloads {
                let choices = if round == 0 {
                    short_or_long(Choices::FEW, Choices::MANY)
                } else {
                    Choices::only_random(1500, round)
                };
                let search = Search { tearing, choices, deep_every: if round == 0 { 499 } else { 4999 } };
                let then = if *has_second_life { repeated_frames() } else { Vec::new() };
                total += crash_at_every_point(search, workload, &then).expect("a crash leaves a legal store");
                if round > 0 && total.images >= wanted {
                    break;
                }
            }
            println!("round {round}, {tearing:?}: {} images, {:?}", total.images - before, started.elapsed());
        }
        round += 1;
    }
    let rate = total.images as f64 / started.elapsed().as_secs_f64();
    println!("{} images, {} of them second crashes, {rate:.0} a second", total.images, total.second_crashes);
}
