//! Compares the machine with a simple model over long random runs. The model just uses lists and linear search.

mod deaths;
mod force;
mod parts;
mod permits;
mod queues;
mod reference;
mod reservations;
mod run;
mod teams;
mod values;

use lock_protocol::Mode;
use rsm::StateMachine;
use test_size::short_or_long;

use super::super::{Limits, Machine, Op, Reply};
use run::Run;
use test_size::Random;

const LIMITS: Limits =
    Limits { sessions: 6, locks_per_session: 4, waiters_per_session: 3, request_window: 12, entries: 60 };
const OPS_PER_RUN: u64 = 1_500;

#[test]
fn the_machine_matches_the_model_on_random_ops() {
    for seed in 0..short_or_long(10, 60) {
        let mut run = Run::new(seed);
        for _ in 0..OPS_PER_RUN {
            run.step();
            if run.random.one_in(60) {
                run.restart();
            }
        }
    }
}

#[test]
#[should_panic(expected = "assertion `left == right` failed: op ")]
fn a_machine_that_ignores_keep_alives_is_caught() {
    let mut run = Run::new(0);
    run.bug = Some(|op| {
        if let Op::Tick { keep_alives, .. } = op {
            keep_alives.clear();
        }
    });
    for _ in 0..OPS_PER_RUN {
        run.step();
    }
}

#[test]
fn random_bytes_are_answered_and_malformed_ones_do_not_change_the_state() {
    let mut run = Run::new(1);
    let mut random = Random(2);
    for _ in 0..200 {
        run.step();
    }
    let mut number = run.model.op;
    for round in 0..50_000 {
        let mut bytes = run.any_op().encode();
        for _ in 0..1 + random.below(4) {
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.number() as u8;
        }
        bytes.truncate(bytes.len() - random.below(3).min(bytes.len() as u64) as usize);
        number += 1;
        let before = (round % 100 == 0).then(|| (run.primary.snapshot(), run.primary.applied_op, run.primary.hash));
        let reply = Reply::decode(&run.primary.apply(number, &bytes)).expect("a reply");
        if let Some((snapshot, applied, hash)) = before
            && reply == Reply::Malformed
        {
            // Every op changes these two.
            run.primary.applied_op = applied;
            run.primary.hash = hash;
            assert!(run.primary.snapshot() == snapshot, "{bytes:?} has changed the state");
        }
        assert_eq!(reply == Reply::Malformed, Op::decode(&bytes).is_err());
        let noise: Vec<u8> = (0..random.below(40)).map(|_| random.number() as u8).collect();
        number += 1;
        run.primary.apply(number, &noise);
        drop(Reply::decode(&noise)); // It must not panic.
    }
}

#[test]
fn a_corrupted_snapshot_is_rejected_or_gives_a_consistent_state() {
    let mut random = Random(3);
    let mut accepted = 0;
    for seed in 0..short_or_long(8, 40) {
        let mut run = Run::new(seed);
        for _ in 0..150 {
            run.step();
        }
        let snapshot = run.primary.snapshot();
        for _ in 0..300 {
            let mut bytes = snapshot.clone();
            for _ in 0..1 + random.below(3) {
                let at = random.below(bytes.len() as u64) as usize;
                bytes[at] = random.number() as u8;
            }
            let mut machine = Machine::default();
            if machine.restore(&bytes).is_ok() {
                accepted += 1;
                let mut again = Machine::default();
                assert_eq!(again.restore(&machine.snapshot()), Ok(()));
                assert_eq!(again.digest(), machine.digest());
                for number in 1..60 {
                    machine.apply(machine.applied_op() + number % 3, &run.any_op().encode());
                }
            }
        }
        for length in 0..snapshot.len() {
            assert!(Machine::default().restore(&snapshot[..length]).is_err());
        }
    }
    assert!(accepted > 100, "only {accepted} reached the machine");
}

#[test]
fn a_snapshot_with_a_huge_count_is_refused_without_allocating_for_it() {
    let tick = [&[1, 2, 0][..], &[0xff; 9], &[0x01]].concat();
    assert!(Op::decode(&tick).is_err());
    let empty = Machine::default().snapshot();
    let mut bytes = empty[..empty.len() - 2].to_vec();
    bytes.extend([[0xff; 9].as_slice(), &[0x01], &[0x00]].concat());
    assert!(Machine::default().restore(&bytes).is_err());
}

fn random_mode(random: &mut Random) -> Mode {
    if random.one_in(2) { Mode::Shared } else { Mode::Exclusive }
}
