//! Compares the machine with a simple model of reservations (L41 to L43) over random ops.
//!
//! `state.rs` models sessions, queues and time, and `calls.rs` models the calls of holders and operators. `run.rs`
//! generates the ops, and compares the reply and the state after each one.
//!
//! # Limits
//!
//! The model does not cover restores from a backup (L44), cluster limits, shared locks, lock sets, lock delays or
//! notices. Its operator only ends reservations, never a client's session or grant.

mod calls;
mod run;
mod state;

use std::collections::BTreeSet;

use lock_protocol::Refusal;
use lock_protocol::reservation::{ReservationAnswer, ReservationCall, Reserved};
use test_size::short_or_long;

use run::Run;

const ROUNDS_PER_RUN: u64 = 30;
const STEPS_PER_ROUND: u64 = 40;

/// The answers and events that the runs must reach, so that a change to the generator cannot leave a rule untested.
const CASES: &[&str] = &[
    "take: new lock",
    "take: new permit",
    "take: repeated",
    "take: replaced",
    "take: replaced despite a promise",
    "take: in use",
    "take: reserved by others",
    "take: gone",
    "take: quota",
    "take: other weight",
    "take: session gone",
    "extend: promised",
    "extend: borrowed",
    "extend: a take-over waits",
    "extend: gone",
    "extend: denied",
    "free: found",
    "free: not found",
    "free: denied",
    "find: found",
    "find: not found",
    "borrow: recorded",
    "borrow: session gone",
    "force: ended",
    "force: waits for a promise",
    "tick: a reservation ends",
    "tick: a session expires",
];

#[test]
fn reservations_match_the_model_on_random_ops() {
    let mut reached = BTreeSet::new();
    for seed in 0..short_or_long(12, 60) {
        let mut run = Run::new(seed);
        for _ in 0..ROUNDS_PER_RUN {
            for _ in 0..STEPS_PER_ROUND {
                run.step();
            }
            run.step_during_snapshot();
            run.restart();
        }
        reached.extend(run.reached_cases);
    }
    let missing: Vec<_> = CASES.iter().filter(|case| !reached.contains(**case)).collect();
    assert!(missing.is_empty(), "no run has reached {missing:?}");
}

#[test]
#[should_panic(expected = "seed 0, op ")]
fn a_machine_that_counts_time_twice_is_caught() {
    let mut run = Run::new(0);
    run.counts_time_twice = true;
    for _ in 0..ROUNDS_PER_RUN * STEPS_PER_ROUND {
        run.step();
    }
}

/// The entry of [`CASES`] for a call with this answer.
fn case_of(call: &ReservationCall, answer: &calls::Answer) -> String {
    let call_name = match call {
        ReservationCall::Take(_) => "take",
        ReservationCall::Extend { .. } => "extend",
        ReservationCall::Free { .. } => "free",
        ReservationCall::Find { .. } => "find",
        ReservationCall::Borrow { .. } => "borrow",
    };
    let kind = match answer {
        Ok(ReservationAnswer::Reserved(reserved)) if call_name == "take" => kind_of_take(reserved),
        Ok(ReservationAnswer::Reserved(reserved)) => kind_of_extension(reserved),
        Ok(ReservationAnswer::InUse { is_reserved: false }) => "in use",
        Ok(ReservationAnswer::InUse { is_reserved: true }) => "reserved by others",
        Ok(ReservationAnswer::Gone) => "gone",
        Ok(ReservationAnswer::LimitReached(_)) => "quota",
        Ok(ReservationAnswer::Found(found)) if found.is_empty() => "not found",
        Ok(ReservationAnswer::Found(_)) => "found",
        Ok(ReservationAnswer::Recorded) => "recorded",
        Err(Refusal::Invalid(_)) => "other weight",
        Err(Refusal::Denied(_)) => "denied",
        Err(Refusal::SessionGone) => "session gone",
        Err(other) => panic!("the model has no refusal {other:?}"),
    };
    format!("{call_name}: {kind}")
}

fn kind_of_take(reserved: &Reserved) -> &'static str {
    if let Some(old) = &reserved.replaced {
        if old.promised_ms > 0 { "replaced despite a promise" } else { "replaced" }
    } else if !reserved.is_new {
        "repeated"
    } else if reserved.reservation.permit.is_some() {
        "new permit"
    } else {
        "new lock"
    }
}

fn kind_of_extension(reserved: &Reserved) -> &'static str {
    if reserved.promise_ms.is_some() {
        "promised"
    } else if reserved.reservation.borrower.is_some() {
        "borrowed"
    } else {
        "a take-over waits"
    }
}
