//! Token raises.

use super::*;

const NOW_US: u64 = 1_798_000_000_000_000;

impl Script {
    fn raise_tokens(&mut self, floor: u64) {
        self.op += 1;
        assert_eq!(self.machine.apply(self.op, &Op::RaiseTokens { floor }.encode()), Reply::Enabled.encode());
    }
}

#[test]
fn tokens_rise_above_each_valid_floor_and_invalid_floors_are_ignored() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let mut held = token(&script.acquire(session, "a", X));
    let floors = [0, NOW_US, 1, NOW_US + 1000, 1 << 52, u64::MAX];
    let expected = [5, NOW_US + 2, NOW_US + 5, NOW_US + 1002, NOW_US + 1005, NOW_US + 1008];
    for (floor, expected) in floors.into_iter().zip(expected) {
        script.raise_tokens(floor);
        script.restart_from_snapshot();
        assert_eq!(script.machine.needed_revision(), crate::machine::level::TRANSFERS);
        script.release(session, "a", held, None);
        held = token(&script.acquire(session, "a", X));
        assert_eq!(held.0, expected, "after the floor {floor}");
    }
}

#[test]
fn ops_before_a_raise_and_the_raise_itself_are_not_executed_again() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    script.raise_tokens(NOW_US);
    script.restart_from_snapshot();
    for op in [1, 2] {
        assert_eq!(script.machine.apply(op, &Op::Close { session }.encode()), Reply::Replayed.encode());
    }
    assert_eq!(script.open(2, 60_000), SessionId(NOW_US + 1));
}

#[test]
fn token_raise_op_and_snapshot_encodings_are_stable() {
    assert_eq!(Op::RaiseTokens { floor: 300 }.encode(), [2, 0, 0xac, 2]);
    let mut script = Script::new();
    script.raise_tokens(300);
    let snapshot = script.machine.snapshot();
    assert!(
        snapshot.starts_with(b"PLUMLK\x00\x0a") && snapshot.ends_with(&[0, 0, 0, 0, 0, 1, 0xab, 2]),
        "{snapshot:?}"
    );
}

#[test]
fn a_time_that_cannot_raise_the_tokens_is_reported_as_a_problem() {
    let mut script = Script::new();
    assert_eq!(script.machine.clock_problem(u64::MAX), None);
    script.raise_tokens(NOW_US);
    let problems = [0, NOW_US - 1000, NOW_US + 5_000_000, 1 << 52].map(|time_us| script.machine.clock_problem(time_us));
    assert_eq!(problems.map(|problem| problem.is_some()), [true, false, false, true]);
}

#[test]
fn level_7_alone_keeps_the_numbering() {
    let mut script = Script::new();
    assert_eq!(Op::EnableLevel7.encode(), [2, 1]);
    script.op += 1;
    script.machine.apply(script.op, &Op::EnableLevel7.encode());
    script.restart_from_snapshot();
    assert_eq!((script.machine.needed_revision(), script.machine.has_clock_tokens()), (7, false));
    assert_eq!(script.open(1, 60_000), SessionId(2));
}
