//! Semaphores and marks. The model covers their ordinary rules.

use std::assert_matches;
use std::time::Duration;

use lock_protocol::{ForceRelease, Listed, Listing, Marked, Period, PermitSize, SetMark};

use super::*;
use crate::core::machine::SWEEP_MAX_STEPS;
use crate::core::machine::permits::FORCED_PERMITS_MAX;

fn acquire(limit: u32, weight: u32) -> Command {
    Command::AcquirePermit { name: name("a"), size: PermitSize::new(limit, weight).expect("a size"), wait: true }
}

fn set_mark(session: SessionId, token: FencingToken, number: u64) -> Op {
    let period = Period::new(1_000, 3_000).expect("a period");
    Op::SetMark(SetMark { session, name: name("a"), token, number, period, started_ms: 1_001, only_check: false })
}

impl Script {
    /// Opens a session that holds the lock `a`, and lets it mark a period.
    fn mark(&mut self, nonce: u128) -> Reply {
        let session = self.open(nonce, 3_600_000);
        let held = token(&self.acquire(session, "a", X));
        let reply = self.apply(&set_mark(session, held, 1));
        self.apply(&Op::Close { session });
        reply
    }
}

#[test]
fn logged_permit_and_mark_op_encodings_are_stable() {
    let request = |command| {
        let request = Request { number: RequestNumber(5), command };
        Op::Request { session: SessionId(7), floor: RequestNumber(4), request }.encode()
    };
    assert_eq!(request(acquire(3, 2)), [1, 1, 7, 4, 5, 6, 1, b'a', 3, 2, 1]);
    assert_eq!(
        request(Command::ReleasePermit { name: name("a"), acquire: RequestNumber(2) }),
        [1, 1, 7, 4, 5, 7, 1, b'a', 2]
    );
    assert_eq!(Op::EnablePermits.encode(), [1, 12]);
    let token = FencingToken(9);
    assert_eq!(Op::ForcePermit(ForceRelease { name: name("a"), token, now: true }).encode(), [1, 13, 1, b'a', 9, 1]);
    assert_eq!(set_mark(SessionId(7), token, 2).encode(), [1, 14, 7, 1, b'a', 9, 2, 0xe8, 7, 0xb8, 23, 0xe9, 7, 0]);
    assert_eq!(Op::DeleteMark { name: name("a"), token }.encode(), [1, 15, 1, b'a', 9]);
    assert_eq!(Reply::Outcome(Outcome::PermitGranted { token, slot: 2 }).encode(), [1, 2, 14, 9, 2]);
    assert_eq!(Reply::Outcome(Outcome::NoPermit).encode(), [1, 2, 15]);
    assert_eq!(Reply::Enabled.encode(), [1, 15]);
    assert_eq!(Reply::Marked(Marked::NotHeld).encode(), [1, 16, 2]);
    assert_eq!(Reply::DeletedMark(None).encode(), [1, 17, 0]);
}

#[test]
fn format_8_is_written_after_the_first_permit_op_and_its_encoding_is_stable() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    script.machine.list(&Listing::Waits { prefix: String::new(), after: None });
    assert_eq!(script.machine.snapshot()[7], 3);
    script.apply(&Op::EnablePermits);
    script.restart_from_snapshot();
    assert!(script.machine.snapshot()[7] == 8 && script.machine.has_permits_enabled);
    assert_eq!(script.mark(2), Reply::Marked(Marked::Yours));
    // Unconfirmed, blocked, held and waiting.
    for now in [Some(true), Some(false), None, None] {
        script.next(session, acquire(2, 1));
        if let Some(now) = now {
            script.apply(&Op::ForcePermit(ForceRelease { name: name("a"), token: FencingToken(script.op), now }));
        }
    }
    let snapshot: String = script.machine.snapshot().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(snapshot, include_str!("snapshot-v8.hex").split_whitespace().collect::<String>());
    script.restart_from_snapshot();
}

#[test]
fn l35_a_mark_survives_a_restore_and_expires_after_its_period_plus_a_day_of_service_time() {
    let mut script = Script::new();
    assert_eq!(script.mark(1), Reply::Marked(Marked::Yours));
    let holder = script.open(2, 500);
    script.next(holder, acquire(1, 1));
    script.machine = Machine::restored(&script.machine.snapshot(), 1_000, Duration::ZERO).expect("its own state");
    script.op = 1_000;
    script.restart_from_snapshot();
    script.tick(1_000, &[]);
    assert_matches!(script.mark(3), Reply::Marked(Marked::Taken(_)));
    assert_eq!(script.machine.semaphore_counts().0, 0, "permits end with their sessions");
    for _ in 0..24 * 1_800 {
        script.tick(2_000, &[]);
    }
    assert!(!script.machine.needs_sweep());
    script.tick(1_000, &[]);
    assert!(script.machine.needs_sweep());
    assert_eq!(script.apply(&Op::Sweep), Reply::Swept { more: false });
    let marks = script.machine.list(&Listing::Marks { prefix: String::new(), after: None });
    assert_eq!(marks, Listed::Marks { marks: Vec::new(), more: false });
}

#[test]
fn one_op_ends_a_limited_number_of_permits_of_a_closed_session() {
    let mut script = Script::new();
    let [many, next] = [1, 2].map(|nonce| script.open(nonce, 60_000));
    for _ in 0..SWEEP_MAX_STEPS + 10 {
        script.next(many, acquire(u32::MAX, 1));
    }
    assert_eq!(script.next(next, acquire(u32::MAX, u32::MAX)), Outcome::Queued);
    script.apply(&Op::Close { session: many });
    assert_eq!(script.machine.semaphore_counts().1.held, 10);
    script.restart_from_snapshot();
    assert_eq!(script.apply(&Op::Sweep), Reply::Swept { more: false });
    let again = script.request_with_number(next, script.next_number - 1, acquire(u32::MAX, u32::MAX));
    assert_matches!(again, Outcome::PermitGranted { slot: 0, .. });
}

#[test]
fn l23_unconfirmed_forced_permits_per_session_are_limited_to_what_one_response_holds() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    for count in 0..=FORCED_PERMITS_MAX {
        script.next(session, acquire(1, 1));
        let force = ForceRelease { name: name("a"), token: FencingToken(script.op), now: true };
        assert_eq!(matches!(script.apply(&Op::ForcePermit(force)), Reply::Busy(_)), count == FORCED_PERMITS_MAX);
    }
    script.restart_from_snapshot();
    assert_eq!(script.machine.revokes_of(session, 1_000).0.len(), FORCED_PERMITS_MAX);
}

#[test]
fn a_session_holds_or_waits_for_at_most_65536_permits() {
    let mut script = Script::new();
    let session = script.open(1, 60_000);
    let mut ask = |number| {
        let request = Request { number: RequestNumber(number), command: acquire(2, 1) };
        script.apply(&Op::Request { session, floor: request.number, request })
    };
    assert_eq!((1..=65_536).map(&mut ask).filter(|reply| *reply == Reply::Outcome(Outcome::Queued)).count(), 65_534);
    let limit = "permits that a session holds or waits for: at most 65536".into();
    assert_eq!(ask(65_537), Reply::Outcome(Outcome::LimitReached { limit }));
}
