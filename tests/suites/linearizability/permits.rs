//! Semaphore permits, job starts, and their lines in a history file.

use plumeria_tests::linearizability::locks::{HeldPermit, History, Start, View, check};

/// Limit, weight, token, slot, and the times at which the acquire returned and the permit ended.
type PermitTuple = (u32, u32, u64, u32, (u64, u64));

fn history_of_permits(permits: &[PermitTuple]) -> History {
    let mut history = History::default();
    for (session, (limit, weight, token, slot, (returned, until))) in (1..).zip(permits.iter().copied()) {
        let called = returned - 5;
        history.add_permit("pool", HeldPermit { session, limit, weight, token, slot, called, returned, until });
    }
    history
}

fn history_of_starts(starts: &[(&str, u64, u64)]) -> History {
    let mut history = History::default();
    for (session, (job, from_ms, until_ms)) in (1..).zip(starts.iter().copied()) {
        history.add_start(job, Start { session, from_ms, until_ms });
    }
    history
}

#[track_caller]
fn assert_violation(history: &History, words: &str) {
    let violation = check(history, View::Users).expect_err(words).to_string();
    assert!(violation.contains(words), "{violation}");
}

#[test]
fn permits_within_their_limits_are_accepted() {
    for permits in [
        [(3, 2, 5, 0, (10, 90)), (3, 1, 6, 1, (20, 30)), (3, 1, 7, 1, (30, 90))],
        // Each request's own limit applies.
        [(1, 1, 5, 0, (10, 90)), (2, 1, 6, 1, (20, 90)), (3, 1, 7, 2, (30, 90))],
        // The first answer arrived late, when its permit was already invalid.
        [(1, 1, 5, 0, (12, 0)), (1, 1, 6, 0, (10, 20)), (1, 1, 7, 0, (30, 90))],
    ] {
        assert_eq!(check(&history_of_permits(&permits), View::Users), Ok(()));
    }
}

#[test]
fn a_permit_above_the_limit_is_detected() {
    assert_violation(&history_of_permits(&[(3, 2, 5, 0, (10, 90)), (3, 2, 6, 1, (89, 99))]), "more than its limit");
    assert_violation(&history_of_permits(&[(3, 1, 5, 1, (10, 90)), (1, 1, 6, 0, (20, 90))]), "more than its limit");
    // The second permit was invalid when it arrived, but the service had granted it.
    assert_violation(&history_of_permits(&[(1, 1, 5, 0, (10, 90)), (1, 1, 6, 0, (20, 0))]), "more than its limit");
}

#[test]
fn wrong_slots_and_tokens_are_detected() {
    assert_violation(&history_of_permits(&[(3, 1, 5, 0, (10, 90)), (3, 1, 6, 0, (20, 90))]), "a slot that is taken");
    assert_violation(&history_of_permits(&[(3, 1, 5, 3, (10, 90))]), "not below the limit");
    assert_violation(&history_of_permits(&[(3, 1, 5, 0, (10, 15)), (3, 1, 5, 0, (30, 90))]), "a token twice");
    assert_violation(&history_of_permits(&[(3, 1, 6, 0, (10, 15)), (3, 1, 5, 1, (30, 90))]), "falling tokens");
}

#[test]
fn two_starts_in_one_period_are_detected() {
    assert_eq!(check(&history_of_starts(&[("a", 20, 30), ("a", 10, 20), ("b", 10, 20)]), View::Users), Ok(()));
    assert_violation(&history_of_starts(&[("a", 10, 20), ("a", 20, 30), ("a", 10, 20)]), "\"a\" started twice");
    assert_violation(&history_of_starts(&[("a", 0, 100), ("a", 90, 95)]), "\"a\" started twice");
}

#[test]
fn permits_and_starts_survive_a_file_round_trip() {
    let mut history = history_of_permits(&[(3, 2, 5, 0, (10, 90)), (3, 1, 6, 1, (20, 30))]);
    history.merge(history_of_starts(&[("a", 10, 20)]));
    let mut file = Vec::new();
    history.write(&mut file).expect("memory");
    assert_eq!(History::read(file.as_slice()).expect("its own format"), history);
    assert_eq!(history.len(), 3);
}
