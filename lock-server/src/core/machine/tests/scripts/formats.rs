//! Snapshot formats.

use lock_protocol::{Command, LockSet, LockValue, OpenWith, Publish, Published, SessionOptions};
use rsm::StateMachine;

use super::{ClientIdentity, FencingToken, Mode, Op, Open, Outcome, S, Script, SessionId, X, name, token};
use crate::core::machine::{Machine, Reply};

/// A format 3 snapshot, in hexadecimal. It contains holders and waiters in both modes, a dead session that has not been
/// swept, a lock that is blocked after a forced release, and remembered outcomes.
const V3: &str = include_str!("snapshot-v3.hex");
/// Its last op, and its running hash.
const V3_OP: u64 = 53;
const V3_HASH: u64 = 0xb31f8f6bca90867a;
/// A format 6 snapshot. It also contains session options and a dead session awaiting recovery.
const V6: &str = include_str!("snapshot-v6.hex");
const V6_OP: u64 = 1219;
const V6_HASH: u64 = 0x68c0_8713_c03a_ee82;

fn v3() -> Vec<u8> {
    bytes(V3)
}

fn bytes(hexadecimal: &str) -> Vec<u8> {
    let digits: Vec<u8> = hexadecimal.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).expect("digits"), 16).expect("digits");
    digits.as_chunks().0.iter().map(byte).collect()
}

fn format_of(script: &Script) -> u8 {
    script.machine.snapshot()[7]
}

#[test]
fn snapshots_in_both_formats_round_trip_byte_for_byte() {
    for (snapshot, op, hash) in [(v3(), V3_OP, V3_HASH), (bytes(V6), V6_OP, V6_HASH)] {
        let mut machine = Machine::default();
        machine.restore(&snapshot).expect("a snapshot");
        assert_eq!((machine.applied_op(), machine.hash()), (op, hash));
        assert!(machine.snapshot() == snapshot, "members of another release would see another state");
    }
}

#[test]
fn a_state_from_a_snapshot_in_format_3_continues_where_it_stopped() {
    let mut script = Script::new();
    script.machine.restore(&v3()).expect("a snapshot in format 3");
    script.machine.set_serving(true);
    script.op = V3_OP;
    let [one, two] = [SessionId(1), SessionId(2)];
    assert_eq!((script.holders("alone"), script.waiters("alone")), (vec![one], vec![two]));
    assert_eq!(script.holders("shared"), vec![one, two]);
    let again = script.request_with_number(one, 1, Command::Acquire { name: name("alone"), mode: X });
    assert_eq!(token(&again), FencingToken(4), "a repeated request gets the same answer");
    let released = script.request_with_number(
        one,
        9,
        Command::Release { name: name("alone"), token: FencingToken(4), requeue: None },
    );
    assert_eq!(released, Outcome::Released { requeued: None });
    assert_eq!(script.holders("alone"), vec![two]);
    while script.machine.needs_sweep() {
        script.apply(&Op::Sweep);
    }
    assert_eq!((script.holders("doomed"), script.waiters("shared")), (vec![one], vec![]));
}

#[test]
fn format_6_is_written_only_while_the_state_needs_it() {
    let mut script = Script::new();
    let [plain, other] = [1, 2].map(|nonce| script.open(nonce, 60_000));
    let held = token(&script.acquire(plain, "a", X));
    assert_eq!(format_of(&script), 3);
    let set = LockSet::new([(name("a"), X), (name("b"), Mode::Shared)]).expect("two locks");
    assert_eq!(script.request_with_number(other, 50, Command::AcquireAll { set }), Outcome::Queued);
    assert_eq!(format_of(&script), 6, "a lock set waits");
    script.release(plain, "a", held, None);
    assert_eq!(format_of(&script), 3, "it was granted");
    let options = SessionOptions { lock_delay_ms: 100, recovery: None };
    let open = Open { nonce: 3, lease_ms: 60_000, identity: ClientIdentity::default() };
    script.apply(&Op::OpenWith(OpenWith { open, options }));
    let delayed = SessionId(script.op);
    script.acquire(delayed, "c", S);
    assert_eq!(format_of(&script), 6, "a session has a lock delay");
    script.restart_from_snapshot();
    script.apply(&Op::Close { session: delayed });
    while script.machine.needs_sweep() {
        script.apply(&Op::Sweep);
    }
    assert_eq!(format_of(&script), 3);
    script.restart_from_snapshot();
}

#[test]
fn format_7_is_written_once_a_value_has_been_published() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let held = token(&script.acquire(session, "a", X));
    let value = LockValue::new("10.0.0.1:80").expect("it is short enough");
    let publish = Publish { session, name: name("a"), token: held, number: 1, value: value.clone() };
    assert_eq!(script.apply(&Op::Publish(publish)), Reply::Published(Published::Done));
    assert_eq!(format_of(&script), 7);
    script.restart_from_snapshot();
    assert_eq!(script.machine.watched_page("", None, 9).0[0].holders[0].value, Some(value));
    script.release(session, "a", held, None);
    assert!(script.machine.has_published(), "all members know values, also while no lock has one");
    assert_eq!(format_of(&script), 7);
    script.restart_from_snapshot();
}

#[test]
fn snapshots_in_unknown_formats_are_refused() {
    for format in [0, 1, 2, 4, 5, 9] {
        let mut bytes = v3();
        bytes[7] = format;
        let mut machine = Machine::default();
        assert!(machine.restore(&bytes).is_err(), "format {format}");
    }
    let mut cut = v3();
    cut.truncate(cut.len() - 1);
    assert!(Machine::default().restore(&cut).is_err());
}
