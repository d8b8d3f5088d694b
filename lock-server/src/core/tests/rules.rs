//! Short scenarios for the rules on leases, requests, queues and revokes.

use lock_protocol::{Command, FencingToken, LockSet, Notice, Outcome, RecoveryStep, RequestNumber, SessionId};
use rsm::StateMachine;

use super::{Primary, S, X, ms, name, token};
use crate::core::machine::Op;

/// L1: the primary is paused for 8 s. A keep-alive sent during the pause arrives before the next tick.
#[test]
fn l1_a_keep_alive_sent_during_a_pause_gets_a_full_lease() {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_renewing(ms(1_000), &[session]);
    primary.due();
    primary.now += ms(7_800);
    primary.keep_alive(session);
    let sent = primary.now;
    primary.now += ms(200);
    primary.run_until(primary.now);
    assert!(primary.expiry_time(session) >= sent + ms(500));
}

#[test]
fn l1_a_lease_lasts_as_long_as_its_client_expects() {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_renewing(ms(3_000), &[session]);
    primary.keep_alive(session);
    let sent = primary.now;
    assert!(primary.expiry_time(session) >= sent + ms(2_000));
}

/// L4: another member serves for a minute, and renews the session at the end. Then this member is
/// primary again.
#[test]
fn l4_time_under_another_primary_is_counted_once() {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_renewing(ms(1_000), &[session]);
    primary.ticker.end();
    primary.now += ms(60_000);
    primary.apply(&Op::Tick { elapsed_us: 0, keep_alives: vec![(session, RequestNumber(1))] });
    let renewed = primary.now;
    primary.ticker.begin(primary.now, primary.clock_reading());
    assert!(primary.expiry_time(session) >= renewed + ms(2_000));
}

/// L4: there is no quorum for 20 s. This shortens a lease of 10 s by at most two tick caps of 1 s.
#[test]
fn l4_an_outage_does_not_end_a_lease() {
    let mut primary = Primary::new();
    let session = primary.open(1, 10_000);
    primary.run_renewing(ms(2_000), &[session]);
    primary.run_until(ms(2_500));
    let op = primary.close().expect("a tick");
    primary.now += ms(20_000);
    primary.execute(op);
    let healed = primary.now;
    assert!(primary.expiry_time(session) >= healed + ms(10_000 - 2 * 1_000 - 500));
}

/// L1: a keep-alive arrives while a tick is in flight.
#[test]
fn l1_a_tick_does_not_answer_a_keep_alive_that_arrived_after_it_was_closed() {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_until(ms(100));
    let op = primary.close().expect("a tick");
    primary.now += ms(300);
    let stamp = primary.keep_alive(session);
    primary.execute(op);
    assert!(primary.answer_to(stamp).is_none());
}

/// L7: a keep-alive arrives after the lease has expired, but before the sweep.
#[test]
fn l7_a_keep_alive_does_not_revive_a_dead_session() {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_until(primary.now);
    primary.expiry_time(session);
    let stamp = primary.keep_alive(session);
    primary.run_until(primary.now + ms(200));
    assert!(!primary.answer_to(stamp).is_some_and(Result::is_ok));
}

/// L7: the lock is released after a waiter's lease has expired, but before the sweep.
#[test]
fn l7_a_dead_waiter_is_not_granted_the_lock() {
    let mut primary = Primary::new();
    let [holder, dying] = [primary.open(1, 60_000), primary.open(2, 500)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(dying, "a", X);
    primary.expiry_time(dying);
    primary.release(holder, "a", held);
    assert_ne!(primary.holders("a"), [dying]);
}

/// L3: the reply to an open is lost, and the client repeats the open.
#[test]
fn l3_a_repeated_open_finds_its_session() {
    let mut primary = Primary::new();
    assert_eq!(primary.open(1, 500), primary.open(1, 500));
}

/// L20: the network delivers an acquire again after the lock was released.
#[test]
fn l20_a_repeated_acquire_does_not_take_the_lock_again() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&primary.request_with_number(session, 1, 1, acquire.clone()));
    primary.request_with_number(session, 1, 2, Command::Release { name: name("a"), token: held, requeue: None });
    primary.request_with_number(session, 1, 1, acquire);
    assert!(primary.holders("a").is_empty());
}

/// L20: the network delivers an acquire again after the client's floor has passed it.
#[test]
fn l20_a_request_below_the_floor_is_not_executed() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&primary.request_with_number(session, 1, 1, acquire.clone()));
    primary.request_with_number(session, 3, 3, Command::Release { name: name("a"), token: held, requeue: None });
    primary.request_with_number(session, 1, 1, acquire);
    assert!(primary.holders("a").is_empty());
}

/// L20: the reply to a release is lost with the primary. The next primary has its state from a
/// snapshot.
#[test]
fn l20_a_repeated_release_gets_the_same_answer_after_a_snapshot() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let held = token(&primary.acquire(session, "a", X));
    let release = Command::Release { name: name("a"), token: held, requeue: None };
    let first = primary.request_with_number(session, 1, 9, release.clone());
    primary.fail_over();
    assert_eq!(primary.request_with_number(session, 1, 9, release), first);
}

/// L11: a grant notice is lost, and the waiter asks again.
#[test]
fn l11_a_repeated_acquire_is_no_longer_queued_after_its_grant() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    let acquire = Command::Acquire { name: name("a"), mode: X };
    primary.request_with_number(waiter, 1, 50, acquire.clone());
    primary.release(holder, "a", held);
    assert_ne!(primary.request_with_number(waiter, 1, 50, acquire), Outcome::Queued);
}

/// L12: a cancel overtakes its acquire.
#[test]
fn l12_an_acquire_overtaken_by_its_cancel_is_not_granted() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    primary.request_with_number(session, 1, 2, Command::Cancel { name: name("a"), acquire: RequestNumber(1) });
    primary.request_with_number(session, 1, 1, Command::Acquire { name: name("a"), mode: X });
    assert!(primary.holders("a").is_empty());
}

/// L12: the acquire is executed before its cancel.
#[test]
fn l12_a_cancel_releases_the_grant_of_its_acquire() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    primary.request_with_number(session, 1, 1, Command::Acquire { name: name("a"), mode: X });
    primary.request_with_number(session, 1, 2, Command::Cancel { name: name("a"), acquire: RequestNumber(1) });
    assert!(primary.holders("a").is_empty());
}

/// Two sessions wait for an exclusive lock.
#[test]
fn the_earlier_waiter_is_granted_first() {
    let mut primary = Primary::new();
    let [holder, second, third] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(second, "a", X);
    primary.acquire(third, "a", X);
    primary.release(holder, "a", held);
    assert_eq!(primary.holders("a"), [second]);
}

/// Readers come and go while a writer waits.
#[test]
fn a_reader_does_not_overtake_a_waiting_writer() {
    let mut primary = Primary::new();
    let [reader, writer, late] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.acquire(reader, "a", S);
    primary.acquire(writer, "a", X);
    assert_eq!(primary.acquire(late, "a", S), Outcome::Queued);
}

/// A lock is free between two grants.
#[test]
fn tokens_keep_increasing_after_the_lock_was_free() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let first = token(&primary.acquire(session, "a", X));
    primary.release(session, "a", first);
    assert!(token(&primary.acquire(session, "a", X)) > first);
}

/// Two sessions hold a lock shared, and one of them asks for an upgrade.
#[test]
fn l15_a_reader_cannot_upgrade_while_another_reader_holds_the_lock() {
    let mut primary = Primary::new();
    let [writer, reader] = [1, 2].map(|nonce| primary.open(nonce, 60_000));
    let token = token(&primary.acquire(writer, "a", S));
    primary.acquire(reader, "a", S);
    assert_eq!(primary.request(writer, Command::Upgrade { name: name("a"), token }), Outcome::NotUpgraded);
}

/// A writer waits for a reader's lock. Then a third session asks for a lock set that contains the
/// lock, shared.
#[test]
fn l19_a_lock_set_does_not_overtake_an_exclusive_waiter() {
    let mut primary = Primary::new();
    let [reader, writer, third] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.acquire(reader, "a", S);
    primary.acquire(writer, "a", X);
    let set = LockSet::new([(name("a"), S), (name("b"), S)]).expect("two locks");
    assert_eq!(primary.request(third, Command::AcquireAll { set }), Outcome::Queued);
}

/// A late release of an earlier grant arrives.
#[test]
fn a_late_release_does_not_end_a_later_grant() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let first = token(&primary.acquire(session, "a", X));
    primary.release(session, "a", first);
    primary.acquire(session, "a", X);
    primary.release(session, "a", first);
    assert!(!primary.holders("a").is_empty());
}

/// L23: an operator forcibly releases a lock while its holder is live and another session is waiting.
#[test]
fn l23_a_forced_lock_stays_blocked_until_its_holder_knows() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 2_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.force("a", held, false);
    assert_eq!(primary.holders("a"), [holder]);
}

/// L23: the holder's next keep-alive is answered after an operator has forcibly released its lock.
#[test]
fn l23_the_renewal_of_a_forced_holder_reports_the_forced_release() {
    let mut primary = Primary::new();
    let holder = primary.open(1, 2_000);
    let held = token(&primary.acquire(holder, "a", X));
    primary.force("a", held, false);
    let stamp = primary.keep_alive(holder);
    primary.run_until(ms(300));
    let told = Notice::Forced { name: name("a"), token: held };
    let answer = primary.answer_to(stamp).expect("the keep-alive is answered");
    assert!(answer.as_ref().expect("the session lives").notices.contains(&told));
}

/// L16: the primary fails before telling the holder that another session is waiting.
#[test]
fn l16_a_new_primary_sends_the_revokes_of_the_old_one() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.fail_over();
    primary.connected.insert(holder);
    primary.revoker.on_event(primary.now, crate::core::primary::RevokerEvent::Connected(holder));
    primary.run_renewing(primary.now + ms(5_000), &[holder, waiter]);
    assert_ne!(revoke_count(&primary, holder, held), 0);
}

/// L16: the call that carries a revoke is lost.
#[test]
fn l16_a_lost_revoke_is_repeated() {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    primary.connected.insert(holder);
    primary.ignores_calls = true;
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.run_renewing(primary.now + ms(5_000), &[holder, waiter]);
    assert!(revoke_count(&primary, holder, held) >= 2);
}

/// A lock is released after a snapshot has begun, before the snapshot reaches it.
#[test]
fn an_incremental_snapshot_shows_no_later_changes() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    primary.acquire(session, "a", X);
    let held = token(&primary.acquire(session, "b", X));
    let whole = primary.machine.snapshot();
    let mut part = primary.machine.begin_snapshot(1);
    let mut bytes = part.bytes;
    primary.release(session, "b", held);
    while !part.is_last {
        part = primary.machine.next_snapshot_part(1);
        bytes.extend(part.bytes);
    }
    assert_eq!(bytes, whole);
}

/// A writer waits for two readers with different grants.
#[test]
fn a_revoke_names_the_grant_of_its_own_session() {
    let mut primary = Primary::new();
    let [first, second, writer] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.connected.extend([first, second]);
    let held = token(&primary.acquire(first, "a", S));
    primary.acquire(second, "a", S);
    primary.acquire(writer, "a", X);
    primary.run_until(primary.now + ms(5_000));
    assert_ne!(revoke_count(&primary, first, held), 0);
}

/// How many times the holder was asked to give up this grant, by a call or a keep-alive response.
fn revoke_count(primary: &Primary, session: SessionId, grant: FencingToken) -> usize {
    let renewed = primary.answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let notices = renewed.flat_map(|renewed| renewed.notices.clone()).chain(primary.received_notices(session));
    notices.filter(|notice| matches!(notice, Notice::Revoke { token, .. } if *token == grant)).count()
}

/// A session dies, and its lock has to wait for a lock delay or a recovery (L25). Another session
/// waits for the lock.
fn assert_lock_is_retained(open: fn(&mut Primary) -> SessionId) {
    let mut primary = Primary::new();
    let dead = open(&mut primary);
    let waiter = primary.open(2, 60_000);
    primary.acquire(dead, "a", X);
    primary.acquire(waiter, "a", X);
    primary.expiry_time(dead);
    primary.sweep();
    assert_ne!(primary.holders("a"), [waiter]);
}

#[test]
fn the_lock_of_a_dead_session_waits_for_its_lock_delay() {
    assert_lock_is_retained(|primary| primary.open_with(1, 500, 60_000, false));
}

#[test]
fn l25_the_lock_of_a_dead_session_waits_for_its_recovery() {
    assert_lock_is_retained(|primary| primary.open_in_group(1, 500));
}

/// L25: the first recoverer declines, and then reports the recovery as done even though it now belongs to the second.
#[test]
fn l25_a_late_recovery_report_frees_no_lock() {
    let mut primary = Primary::new();
    let [dead, first, _second] =
        [(1, 500), (2, 60_000), (3, 60_000)].map(|(nonce, lease_ms)| primary.open_in_group(nonce, lease_ms));
    primary.acquire(dead, "a", X);
    primary.expiry_time(dead);
    let token = primary.recovery_of(first, dead).expect("it is told");
    primary.report(first, dead, token, RecoveryStep::Declined);
    primary.report(first, dead, token, RecoveryStep::Recovered);
    primary.sweep();
    assert!(!primary.holders("a").is_empty());
}
