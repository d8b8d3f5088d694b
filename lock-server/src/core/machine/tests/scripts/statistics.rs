//! Statistics about executed ops.

use std::assert_matches;

use lock_protocol::{Command, LockValue, Outcome, Publish};

use super::{S, Script, X, name, token};
use crate::core::machine::{Durations, Op};

fn durations(us: &[u64]) -> Durations {
    let mut durations = Durations::default();
    for &duration_us in us {
        durations.record(duration_us);
    }
    durations
}

#[test]
fn waits_and_grants_are_counted_with_their_durations() {
    let mut script = Script::new();
    let first = script.open(1, 60_000);
    let second = script.open(2, 60_000);
    let held = token(&script.acquire(first, "a", X));
    script.advance_ms(100, &[first, second]);
    assert_eq!(script.acquire(second, "a", X), Outcome::Queued);
    assert_eq!(script.machine.statistics().waiters, 1);
    script.advance_ms(200, &[first, second]);
    script.release(first, "a", held, None);
    let statistics = script.machine.statistics();
    assert_eq!((statistics.opened_sessions, statistics.granted_at_once, statistics.waiters), (2, 1, 0));
    assert_eq!((statistics.waits, statistics.holds), (durations(&[200_000]), durations(&[300_000])));
}

#[test]
fn a_second_shared_grant_and_an_upgrade_count_as_granted_at_once() {
    let mut script = Script::new();
    let first = script.open(1, 60_000);
    let second = script.open(2, 60_000);
    let mine = token(&script.acquire(first, "a", S));
    let others = token(&script.acquire(second, "a", S));
    script.release(second, "a", others, None);
    let upgrade = Command::Upgrade { name: name("a"), token: mine };
    assert_matches!(script.next(first, upgrade), Outcome::Upgraded { .. });
    let statistics = script.machine.statistics();
    assert_eq!((statistics.granted_at_once, statistics.holds.count(), statistics.waits.count()), (3, 2, 0));
}

#[test]
fn locks_of_an_expired_session_count_as_lost_and_those_of_a_closed_one_do_not() {
    let mut script = Script::new();
    let silent = script.open(1, 500);
    let closed = script.open(2, 60_000);
    for lock in ["a", "b"] {
        script.acquire(silent, lock, X);
    }
    script.acquire(closed, "c", X);
    script.acquire(closed, "a", X);
    script.apply(&Op::Close { session: closed });
    script.advance_ms(1000, &[]);
    script.apply(&Op::Sweep);
    let statistics = script.machine.statistics();
    assert_eq!((statistics.expired_sessions, statistics.closed_sessions, statistics.lost_locks), (1, 1, 2));
    assert_eq!((statistics.waiters, statistics.holds.count()), (0, 3));
}

#[test]
fn after_a_restore_the_counts_continue_and_include_the_current_waiters() {
    let mut script = Script::new();
    let sessions: Vec<_> = (1..=4).map(|nonce| script.open(nonce, 60_000)).collect();
    for session in &sessions {
        script.acquire(*session, "a", X);
    }
    let snapshot = rsm::StateMachine::snapshot(&script.machine);
    assert_eq!(script.cancel(sessions[3], "a", 4), Outcome::Cancelled);
    assert_eq!(script.machine.statistics().waiters, 2);
    rsm::StateMachine::restore(&mut script.machine, &snapshot).expect("own snapshot");
    assert_eq!((script.machine.statistics().waiters, script.machine.statistics().opened_sessions), (3, 4));
    script.restart_from_snapshot();
    assert_eq!((script.machine.statistics().waiters, script.machine.statistics().opened_sessions), (3, 0));
}

#[test]
fn a_revoke_ages_while_the_same_holder_keeps_the_lock_without_a_published_value() {
    let mut script = Script::new();
    let all = [1, 2, 3].map(|nonce| script.open(nonce, 60_000));
    let ages_ms = |script: &Script| {
        let revokes = script.machine.outstanding_revokes(None, 9);
        revokes.iter().filter_map(|revoke| Some(script.machine.revoke_age(revoke)?.as_millis())).collect::<Vec<_>>()
    };
    let [job, leader] = ["job", "leader"].map(|lock| token(&script.acquire(all[0], lock, X)));
    let value = LockValue::new("host:8080").expect("a value");
    script.apply(&Op::Publish(Publish { session: all[0], name: name("leader"), token: leader, number: 1, value }));
    script.advance_ms(100, &all);
    for (session, lock) in [(all[1], "job"), (all[2], "job"), (all[1], "leader")] {
        assert_eq!(script.acquire(session, lock, X), Outcome::Queued);
    }
    script.advance_ms(300, &all);
    assert_eq!(ages_ms(&script), [300]);
    script.release(all[0], "job", job, None);
    script.advance_ms(100, &all);
    assert_eq!(ages_ms(&script), [100], "the queue has moved");
}
