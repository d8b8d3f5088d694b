//! Leases under random pauses, outages and failovers: no lease expires earlier than its client expects.
//!
//! The client counts from when it sent the last keep-alive that was answered, with no margin and using the primary's
//! clock. In production, the margin therefore only has to cover the difference between two clocks.

use std::time::Duration;

use lock_protocol::{Notice, RequestNumber};
use rsm::Rejection;
use test_size::Random;

use super::{Primary, X, ms, name, token};
use crate::core::machine::Op;

const RUNS: u64 = 150;
const STEPS: u64 = 250;

/// Runs one client. Returns the most by which any lease expired too early, and how many leases expired.
fn run(seed: u64, bug: Option<fn(&mut Op)>) -> (Duration, u64) {
    let mut random = Random(seed);
    let mut primary = Primary::new();
    primary.bug = bug;
    let lease = ms([500, 700, 2_000, 15_000][random.below(4) as usize]);
    let lease_ms = u64::try_from(lease.as_millis()).expect("some seconds");
    let mut session = primary.open(0, lease_ms);
    let mut nonce = 0;
    let mut good_until = lease;
    let mut sent: Vec<(u64, Duration)> = Vec::new();
    let mut early = Duration::ZERO;
    let mut deaths = 0;
    for _ in 0..STEPS {
        match random.below(12) {
            0..4 => sent.push((primary.keep_alive(session), primary.now)),
            4..8 => primary.run_until(primary.now + ms(random.below(lease_ms / 2))),
            // The primary is paused while keep-alives arrive.
            8 => {
                primary.due();
                primary.now += ms(random.below(2 * lease_ms));
                sent.push((primary.keep_alive(session), primary.now));
                primary.now += ms(random.below(200));
            }
            9 => tick_slowly(&mut primary, &mut random, session, &mut sent),
            10 => primary.fail_over(),
            // Another member serves for a while, and renews the session at the end.
            _ => {
                primary.ticker.end();
                primary.now += ms(random.below(2 * lease_ms));
                let renewed = primary.machine.is_live(session);
                primary.apply(&Op::Tick { elapsed_us: 0, keep_alives: vec![(session, RequestNumber(1))] });
                primary.ticker.begin(primary.now, primary.clock_reading());
                good_until = if renewed { good_until.max(primary.now + lease) } else { good_until };
            }
        }
        for (stamp, answer) in std::mem::take(&mut primary.answers) {
            let at = sent.iter().find(|(other, _)| *other == stamp).expect("it was sent").1;
            good_until = if answer.is_ok() { good_until.max(at + lease) } else { good_until };
        }
        if !primary.machine.is_live(session) {
            early = early.max(good_until.saturating_sub(primary.now));
            deaths += 1;
            primary.sweep();
            nonce += 1;
            sent.clear();
            primary.ticker.end();
            primary.ticker.begin(primary.now, primary.clock_reading());
            session = primary.open(nonce, lease_ms);
            good_until = primary.now + lease;
        }
    }
    (early, deaths)
}

/// A tick takes a long time, during which keep-alives arrive. It is then executed or rejected.
fn tick_slowly(
    primary: &mut Primary,
    random: &mut Random,
    session: lock_protocol::SessionId,
    sent: &mut Vec<(u64, Duration)>,
) {
    primary.due();
    let Some(op) = primary.close() else { return };
    primary.now += ms(random.below(1_500));
    sent.push((primary.keep_alive(session), primary.now));
    match random.below(4) {
        0 => primary.reject(Rejection::Busy),
        1 => primary.reject(Rejection::Unknown),
        _ => primary.execute(op),
    }
}

#[test]
fn no_lease_expires_early_across_pauses_outages_and_failovers() {
    let mut ended = 0;
    for seed in 0..RUNS {
        let (early, deaths) = run(seed, None);
        assert_eq!(early, Duration::ZERO, "seed {seed}");
        ended += deaths;
    }
    assert!(ended > RUNS, "only {ended} leases ended");
}

#[test]
fn a_tick_that_counts_its_time_twice_is_caught() {
    fn count_twice(op: &mut Op) {
        if let Op::Tick { elapsed_us, .. } = op {
            *elapsed_us *= 2;
        }
    }
    assert!((0..RUNS).any(|seed| run(seed, Some(count_twice)).0 > Duration::ZERO));
}

/// An operator forcibly releases a lock at a random time. Returns how much too early the next session held it, and
/// whether it held it at all.
fn run_forced(seed: u64, bug: Option<fn(&mut Op)>) -> (Duration, bool) {
    let mut random = Random(seed);
    let mut primary = Primary::new();
    primary.bug = bug;
    let lease = ms([500, 2_000, 15_000][random.below(3) as usize]);
    let lease_ms = u64::try_from(lease.as_millis()).expect("some seconds");
    let [holder, next] = [primary.open(1, lease_ms), primary.open(2, 3_600_000)];
    let mut relies_until = primary.now + lease;
    let mut knows = false;
    let held = token(&primary.acquire(holder, "a", X));
    primary.acquire(next, "a", X);
    let mut sent: Vec<(u64, Duration)> = Vec::new();
    let forces_at = random.below(60);
    for step in 0..STEPS {
        if step == forces_at {
            primary.force("a", held, false);
        }
        match random.below(8) {
            0..3 => sent.push((primary.keep_alive(holder), primary.now)),
            3..6 => primary.run_until(primary.now + ms(random.below(lease_ms / 2))),
            6 => tick_slowly(&mut primary, &mut random, holder, &mut sent),
            _ => primary.fail_over(),
        }
        primary.sweep();
        let passed = primary.holders("a") == [next];
        // An answer sent just as the lock was passed on may reach the holder a little later, so it still counts.
        for (stamp, answer) in std::mem::take(&mut primary.answers) {
            let at = sent.iter().find(|(other, _)| *other == stamp).expect("it was sent").1;
            let Ok(renewed) = answer else { continue };
            knows |= renewed.notices.contains(&Notice::Forced { name: name("a"), token: held });
            relies_until = relies_until.max(at + lease);
        }
        if knows {
            relies_until = primary.now;
        }
        if passed || !primary.machine.is_live(holder) {
            return (relies_until.saturating_sub(primary.now), passed);
        }
    }
    (Duration::ZERO, false)
}

#[test]
fn a_forced_lock_passes_on_only_after_its_holder_has_stopped_relying_on_it() {
    let mut passed = 0;
    for seed in 0..2 * RUNS {
        let (early, has_passed) = run_forced(seed, None);
        assert_eq!(early, Duration::ZERO, "seed {seed}");
        passed += u64::from(has_passed);
    }
    assert!(passed > RUNS, "only {passed} locks passed on");
}

#[test]
fn a_forced_release_that_never_waits_is_caught() {
    fn force_at_once(op: &mut Op) {
        if let Op::ForceRelease(force) = op {
            force.now = true;
        }
    }
    assert!((0..2 * RUNS).any(|seed| run_forced(seed, Some(force_at_once)).0 > Duration::ZERO));
}
