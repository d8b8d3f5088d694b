//! One scenario per injected bug. It goes wrong with the bug, and only then.

use lock_protocol::{Command, FencingToken, LockSet, Notice, Outcome, RecoveryStep, RequestNumber, SessionId};
use rsm::StateMachine;

use super::{Primary, S, X, ms, name, permits, restored_reservations, token, watches};
use crate::core::machine::Op;
use crate::mutant::{self, MUTANTS, Mutant};

/// Returns whether it goes wrong.
type Scenario = fn() -> bool;

/// The scenario of each injected bug. `None` if only the simulator has a test for it.
fn scenario(mutant: Mutant) -> Option<Scenario> {
    let scenario: Scenario = match mutant {
        Mutant::ClockFirst => keep_alive_in_a_pause_is_cut_short,
        Mutant::ElapsedTwice | Mutant::ExpiresEarly => lease_ends_before_its_time,
        Mutant::FormerTerm => time_of_another_primary_counts_twice,
        Mutant::NoCap => outage_ends_a_lease,
        Mutant::AnswersLater => keep_alive_is_answered_by_a_tick_closed_before_it,
        Mutant::Revives => dead_session_comes_back,
        Mutant::GrantsDead => dead_waiter_is_granted,
        Mutant::IgnoresNonce => repeated_open_makes_a_session,
        Mutant::ExecutesTwice => repeated_acquire_takes_the_lock_again,
        Mutant::IgnoresFloor => request_below_the_floor_is_executed,
        Mutant::SnapshotForgets => repeated_release_after_a_snapshot_gets_another_answer,
        Mutant::SnapshotTears => snapshot_in_parts_shows_a_later_change,
        Mutant::StaleQueued => granted_acquire_is_answered_with_queued,
        Mutant::CancelForgotten => acquire_that_its_cancel_overtook_is_granted,
        Mutant::CancelKeeps => cancelled_acquire_holds_the_lock,
        Mutant::LastComeFirst => later_waiter_is_granted_first,
        Mutant::SharedOvertakes => shared_overtakes_a_waiting_exclusive,
        Mutant::TokenRestarts => token_falls,
        Mutant::UpgradesBesideOthers => reader_becomes_a_writer_beside_another_reader,
        Mutant::SetsOvertake => lock_set_overtakes_an_exclusive_waiter,
        Mutant::ReleaseUnchecked => late_release_ends_a_later_grant,
        Mutant::ForcesAtOnce => forced_lock_passes_on_before_its_holder_knows,
        Mutant::ForcesSilently => forced_holder_is_renewed_and_not_told,
        Mutant::IgnoresDelay => || lock_passes_on_too_early(|primary| primary.open_with(1, 500, 60_000, false)),
        Mutant::FreesUnrecovered => || lock_passes_on_too_early(|primary| primary.open_in_group(1, 500)),
        Mutant::AnyRecoverer => late_recovery_report_is_accepted,
        Mutant::LostRevoke => holder_hears_nothing_from_a_new_primary,
        Mutant::RevokesOnce => lost_revoke_is_not_repeated,
        Mutant::RevokesNewest => revoke_names_the_grant_of_another_session,
        Mutant::WatchSkipsLost => watches::watcher_misses_a_change,
        Mutant::WatchRepeats => watches::watcher_gets_a_change_twice,
        Mutant::WatchTellsEarly => watches::watcher_sees_a_holder_that_still_waits,
        Mutant::KeepsValue => watches::value_outlives_its_grant,
        Mutant::PermitOvertakes => permits::small_request_overtakes_a_large_one,
        Mutant::PermitIgnoresWeights => permits::weights_exceed_the_limit,
        Mutant::ForcesPermitAtOnce => permits::forced_permit_passes_on_before_its_holder_knows,
        Mutant::MarkGoesBack => permits::period_has_two_starts,
        Mutant::ReservesDuringWait => restored_reservations::lock_is_promised_twice,
        Mutant::QuotaPerSession
        | Mutant::QuotaIgnoresSets
        | Mutant::QuotaLeaks
        | Mutant::EvictsAtOnce
        | Mutant::RenewsEvicted
        | Mutant::EvictedWaits
        | Mutant::ChoosesEvicted
        | Mutant::WithdrawalHidesGrant
        | Mutant::EndsLostRun
        | Mutant::FailureMarks
        | Mutant::ChangeRepeatsRun
        | Mutant::TransferFrees
        | Mutant::ClaimIgnoresSecret
        | Mutant::ClaimsTwice
        | Mutant::TermEndsEarly
        | Mutant::FreesLaterTake
        | Mutant::BreaksPromise
        | Mutant::LosesReturn
        | Mutant::RaiseLowers
        | Mutant::RaiseUnbounded => return None,
    };
    Some(scenario)
}

#[test]
fn each_injected_bug_makes_its_scenario_fail() {
    for &(name, mutant) in MUTANTS {
        let Some(goes_wrong) = scenario(mutant) else { continue };
        assert!(!goes_wrong(), "{name}: the scenario goes wrong without the bug");
        assert!(mutant::with(mutant, goes_wrong), "{name} is not noticed");
    }
}

/// L1: the primary is paused for 8 s. A keep-alive that was sent in the pause arrives before the
/// next tick.
fn keep_alive_in_a_pause_is_cut_short() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_renewing(ms(1_000), &[session]);
    primary.due();
    primary.now += ms(7_800);
    primary.keep_alive(session);
    let sent = primary.now;
    primary.now += ms(200);
    primary.run_until(primary.now);
    primary.dies_at(session) < sent + ms(500)
}

/// L1: a lease lasts at least as long as its client expects.
fn lease_ends_before_its_time() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_renewing(ms(3_000), &[session]);
    primary.keep_alive(session);
    let sent = primary.now;
    primary.dies_at(session) < sent + ms(2_000)
}

/// L4: another member serves for a minute, and renews the session at the end. Then this member is
/// primary again.
fn time_of_another_primary_counts_twice() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_renewing(ms(1_000), &[session]);
    primary.ticker.end();
    primary.now += ms(60_000);
    primary.apply(&Op::Tick { elapsed_us: 0, keep_alives: vec![(session, RequestNumber(1))] });
    let renewed = primary.now;
    primary.ticker.begin(primary.now, primary.reading());
    primary.dies_at(session) < renewed + ms(2_000)
}

/// L4: there is no quorum for 20 s. This shortens a lease of 10 s by at most two tick caps of 1 s.
fn outage_ends_a_lease() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 10_000);
    primary.run_renewing(ms(2_000), &[session]);
    primary.run_until(ms(2_500));
    let op = primary.close().expect("a tick");
    primary.now += ms(20_000);
    primary.execute(op);
    let healed = primary.now;
    primary.dies_at(session) < healed + ms(10_000 - 2 * 1_000 - 500)
}

/// L1: a keep-alive arrives while a tick is under way.
fn keep_alive_is_answered_by_a_tick_closed_before_it() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 2_000);
    primary.run_until(ms(100));
    let op = primary.close().expect("a tick");
    primary.now += ms(300);
    let stamp = primary.keep_alive(session);
    primary.execute(op);
    primary.answer_to(stamp).is_some()
}

/// L7: a keep-alive arrives after the lease has ended, before the sweep.
fn dead_session_comes_back() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 500);
    primary.run_until(primary.now);
    primary.dies_at(session);
    let stamp = primary.keep_alive(session);
    primary.run_until(primary.now + ms(200));
    primary.answer_to(stamp).is_some_and(Result::is_ok)
}

/// L7: the lock is released after a waiter's lease has ended, before the sweep.
fn dead_waiter_is_granted() -> bool {
    let mut primary = Primary::new();
    let [holder, dying] = [primary.open(1, 60_000), primary.open(2, 500)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(dying, "a", X);
    primary.dies_at(dying);
    primary.release(holder, "a", held);
    primary.holders("a") == [dying]
}

/// L3: the reply to an open is lost, and the client repeats the open.
fn repeated_open_makes_a_session() -> bool {
    let mut primary = Primary::new();
    primary.open(1, 500) != primary.open(1, 500)
}

/// L20: the network delivers an acquire again after the lock was released.
fn repeated_acquire_takes_the_lock_again() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&primary.number(session, 1, 1, acquire.clone()));
    primary.number(session, 1, 2, Command::Release { name: name("a"), token: held, requeue: None });
    primary.number(session, 1, 1, acquire);
    !primary.holders("a").is_empty()
}

/// L20: the network delivers an acquire again after the client's floor has passed it.
fn request_below_the_floor_is_executed() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let acquire = Command::Acquire { name: name("a"), mode: X };
    let held = token(&primary.number(session, 1, 1, acquire.clone()));
    primary.number(session, 3, 3, Command::Release { name: name("a"), token: held, requeue: None });
    primary.number(session, 1, 1, acquire);
    !primary.holders("a").is_empty()
}

/// L20: the reply to a release is lost with the primary. The next primary has its state from a
/// snapshot.
fn repeated_release_after_a_snapshot_gets_another_answer() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let held = token(&primary.acquire(session, "a", X));
    let release = Command::Release { name: name("a"), token: held, requeue: None };
    let first = primary.number(session, 1, 9, release.clone());
    primary.fail_over();
    primary.number(session, 1, 9, release) != first
}

/// L11: the notice of a grant is lost, and the waiter asks again.
fn granted_acquire_is_answered_with_queued() -> bool {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    let acquire = Command::Acquire { name: name("a"), mode: X };
    primary.number(waiter, 1, 50, acquire.clone());
    primary.release(holder, "a", held);
    primary.number(waiter, 1, 50, acquire) == Outcome::Queued
}

/// L12: a cancel overtakes its acquire.
fn acquire_that_its_cancel_overtook_is_granted() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    primary.number(session, 1, 2, Command::Cancel { name: name("a"), acquire: RequestNumber(1) });
    primary.number(session, 1, 1, Command::Acquire { name: name("a"), mode: X });
    !primary.holders("a").is_empty()
}

/// L12: the acquire is executed before its cancel.
fn cancelled_acquire_holds_the_lock() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    primary.number(session, 1, 1, Command::Acquire { name: name("a"), mode: X });
    primary.number(session, 1, 2, Command::Cancel { name: name("a"), acquire: RequestNumber(1) });
    !primary.holders("a").is_empty()
}

/// Two sessions wait for an exclusive lock.
fn later_waiter_is_granted_first() -> bool {
    let mut primary = Primary::new();
    let [holder, second, third] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(second, "a", X);
    primary.acquire(third, "a", X);
    primary.release(holder, "a", held);
    primary.holders("a") != [second]
}

/// Readers come and go while a writer waits.
fn shared_overtakes_a_waiting_exclusive() -> bool {
    let mut primary = Primary::new();
    let [reader, writer, late] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.acquire(reader, "a", S);
    primary.acquire(writer, "a", X);
    primary.acquire(late, "a", S) != Outcome::Queued
}

/// A lock is free between two grants.
fn token_falls() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let first = token(&primary.acquire(session, "a", X));
    primary.release(session, "a", first);
    token(&primary.acquire(session, "a", X)) <= first
}

/// Two sessions hold a lock shared, and one of them asks for an upgrade.
fn reader_becomes_a_writer_beside_another_reader() -> bool {
    let mut primary = Primary::new();
    let [writer, reader] = [1, 2].map(|nonce| primary.open(nonce, 60_000));
    let token = token(&primary.acquire(writer, "a", S));
    primary.acquire(reader, "a", S);
    primary.ask(writer, Command::Upgrade { name: name("a"), token }) != Outcome::NotUpgraded
}

/// A writer waits for a reader's lock. Then a third session asks for a lock set that contains the
/// lock, shared.
fn lock_set_overtakes_an_exclusive_waiter() -> bool {
    let mut primary = Primary::new();
    let [reader, writer, third] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.acquire(reader, "a", S);
    primary.acquire(writer, "a", X);
    let set = LockSet::new([(name("a"), S), (name("b"), S)]).expect("two locks");
    primary.ask(third, Command::AcquireAll { set }) != Outcome::Queued
}

/// A late release of an earlier grant arrives.
fn late_release_ends_a_later_grant() -> bool {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let first = token(&primary.acquire(session, "a", X));
    primary.release(session, "a", first);
    primary.acquire(session, "a", X);
    primary.release(session, "a", first);
    primary.holders("a").is_empty()
}

/// L23: an operator takes a lock by force while its holder is live and another session waits.
fn forced_lock_passes_on_before_its_holder_knows() -> bool {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 2_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.force("a", held, false);
    primary.holders("a") != [holder]
}

/// L23: the holder's next keep-alive is answered after an operator has taken its lock by force.
fn forced_holder_is_renewed_and_not_told() -> bool {
    let mut primary = Primary::new();
    let holder = primary.open(1, 2_000);
    let held = token(&primary.acquire(holder, "a", X));
    primary.force("a", held, false);
    let stamp = primary.keep_alive(holder);
    primary.run_until(ms(300));
    let told = Notice::Forced { name: name("a"), token: held };
    primary.answer_to(stamp).is_some_and(|answer| answer.as_ref().is_ok_and(|renewed| !renewed.notices.contains(&told)))
}

/// L16: the primary fails before it has told the holder that another session waits.
fn holder_hears_nothing_from_a_new_primary() -> bool {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.fail_over();
    primary.connected.insert(holder);
    primary.revoker.on_event(primary.now, crate::core::primary::RevokerEvent::Connected(holder));
    primary.run_renewing(primary.now + ms(5_000), &[holder, waiter]);
    told(&primary, holder, held) == 0
}

/// L16: the call with a revoke is lost.
fn lost_revoke_is_not_repeated() -> bool {
    let mut primary = Primary::new();
    let [holder, waiter] = [primary.open(1, 60_000), primary.open(2, 60_000)];
    primary.connected.insert(holder);
    primary.is_deaf = true;
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(waiter, "a", X);
    primary.run_renewing(primary.now + ms(5_000), &[holder, waiter]);
    told(&primary, holder, held) < 2
}

/// A lock is released after a snapshot has begun, before the snapshot reaches it.
fn snapshot_in_parts_shows_a_later_change() -> bool {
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
    bytes != whole
}

/// A writer waits for two readers with different grants.
fn revoke_names_the_grant_of_another_session() -> bool {
    let mut primary = Primary::new();
    let [first, second, writer] = [1, 2, 3].map(|nonce| primary.open(nonce, 60_000));
    primary.connected.extend([first, second]);
    let held = token(&primary.acquire(first, "a", S));
    primary.acquire(second, "a", S);
    primary.acquire(writer, "a", X);
    primary.run_until(primary.now + ms(5_000));
    told(&primary, first, held) == 0
}

/// How often the holder was asked to give up this grant, by a call or an answer to a keep-alive.
fn told(primary: &Primary, session: SessionId, grant: FencingToken) -> usize {
    let renewed = primary.answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let notices = renewed.flat_map(|renewed| renewed.notices.clone()).chain(primary.heard(session));
    notices.filter(|notice| matches!(notice, Notice::Revoke { token, .. } if *token == grant)).count()
}

/// A session dies, and its lock has to wait for a lock delay or a recovery (L25). Another session
/// waits for the lock.
fn lock_passes_on_too_early(open: fn(&mut Primary) -> SessionId) -> bool {
    let mut primary = Primary::new();
    let dead = open(&mut primary);
    let waiter = primary.open(2, 60_000);
    primary.acquire(dead, "a", X);
    primary.acquire(waiter, "a", X);
    primary.dies_at(dead);
    primary.sweep();
    primary.holders("a") == [waiter]
}

/// L25: the first recoverer declines. Then it reports the recovery as done, although the second one
/// has it now.
fn late_recovery_report_is_accepted() -> bool {
    let mut primary = Primary::new();
    let [dead, first, _second] =
        [(1, 500), (2, 60_000), (3, 60_000)].map(|(nonce, lease_ms)| primary.open_in_group(nonce, lease_ms));
    primary.acquire(dead, "a", X);
    primary.dies_at(dead);
    let token = primary.recovery_of(first, dead).expect("it is told");
    primary.report(first, dead, token, RecoveryStep::Declined);
    primary.report(first, dead, token, RecoveryStep::Recovered);
    primary.sweep();
    primary.holders("a").is_empty()
}
