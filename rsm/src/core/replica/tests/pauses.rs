//! Tests that the election timeout adapts to members pausing on busy hosts.

use super::script::Script;
use crate::core::replica::random::Random;
use crate::mutant::Mutant;
use crate::{Change, Input, MemberId};

const QUIET_MS: [u64; 3] = [250; 3];

fn election_timeouts_ms(script: &Script) -> Vec<u64> {
    script.members.values().map(|replica| replica.election_timeout() / 1000).collect()
}

/// Pauses these members together, and lets the cluster recover.
fn pause(script: &mut Script, members: &[u64], ms: u64) {
    for member in members {
        script.pause(*member);
    }
    script.run(ms);
    for member in members {
        script.resume(*member);
    }
    script.run(500);
}

fn pause_twice(script: &mut Script, members: &[u64], ms: u64) {
    pause(script, members, ms);
    pause(script, members, ms);
}

/// Pauses each of three members independently for a minute, with gaps of about the same length. Returns the number of
/// view changes.
fn view_changes_in_pauses(pause_ms: u64, seed: u64, bug: Option<Mutant>) -> u64 {
    let mut script = Script::serving(3, bug);
    let mut random = Random::new(seed);
    let mut gap_ms = || pause_ms / 2 + 10 * random.below(pause_ms / 10);
    let mut pause_begins_ms = [gap_ms(), gap_ms(), gap_ms()];
    for now_ms in (0..60_000).step_by(10) {
        for (member, begins_ms) in (1..).zip(&mut pause_begins_ms) {
            if now_ms == *begins_ms {
                script.pause(member);
            } else if now_ms == *begins_ms + pause_ms {
                script.resume(member);
                *begins_ms = now_ms + gap_ms();
            }
        }
        if now_ms % 750 == 0
            && let Some(primary) = script.primary()
        {
            script.submit(primary, "work");
        }
        script.run(10);
    }
    script.view(1).number - 1
}

#[test]
fn repeated_pauses_cause_only_a_few_view_changes() {
    for pause_ms in [400, 1_600] {
        for seed in 1..=5 {
            let changes = view_changes_in_pauses(pause_ms, seed, None);
            assert!(changes <= 4, "pauses of {pause_ms} ms, seed {seed}: {changes}");
        }
        let changes = view_changes_in_pauses(pause_ms, 1, Some(Mutant::IgnoresPauses));
        assert!(changes > 8, "pauses of {pause_ms} ms with the bug: {changes}");
    }
}

#[test]
fn pauses_of_all_members_cause_no_view_change_and_only_the_second_raises_the_election_timeout() {
    let mut script = Script::serving(3, None);
    for expected_ms in [QUIET_MS, [2_000; 3]] {
        pause(&mut script, &[1, 2, 3], 1_900);
        assert_eq!(script.view(1).number, 1);
        assert_eq!(election_timeouts_ms(&script), expected_ms);
    }
}

#[test]
fn a_single_pause_of_any_member_does_not_slow_a_later_failover() {
    for paused in 1..=3 {
        let mut script = Script::serving(3, None);
        pause(&mut script, &[paused], 1_500);
        assert_eq!(election_timeouts_ms(&script), QUIET_MS, "after a pause of {paused}");
        script.kill(script.primary().expect("a member serves"));
        script.expect_within(500, "a new primary serves", |script| script.primary().is_some());
    }
}

#[test]
fn late_messages_from_two_replaced_primaries_keep_the_third_from_being_replaced() {
    let mut script = Script::serving(3, None);
    for primary in 1..=3 {
        assert_eq!(script.primary(), Some(primary));
        pause(&mut script, &[primary], 800);
    }
    assert_eq!(script.view(1).number, 3);
}

#[test]
fn the_election_timeout_covers_the_shorter_of_two_pauses_for_two_minutes_after_the_later_one() {
    let mut script = Script::serving(1, None);
    pause(&mut script, &[1], 1_000);
    script.run(90_000);
    pause(&mut script, &[1], 1_200);
    script.run(60_000);
    pause(&mut script, &[1], 400);
    for expected_ms in [1_500, 600, 250] {
        assert_eq!(election_timeouts_ms(&script), [expected_ms]);
        script.run(60_000);
    }
}

#[test]
fn a_silence_that_no_election_timeout_would_cover_does_not_raise_it() {
    let mut script = Script::serving(3, None);
    pause_twice(&mut script, &[1], 2_100);
    assert_eq!(election_timeouts_ms(&script), QUIET_MS);
}

#[test]
fn restarts_and_handovers_do_not_raise_the_election_timeout() {
    let mut script = Script::serving(3, None);
    for restarted in [3, 2, 1] {
        script.kill(restarted);
        for other in 1..=3 {
            script.step(other, Input::Unreachable { member: MemberId(restarted), incarnation: None });
        }
        script.run(700);
        script.start(restarted);
        script.run(700);
        assert_eq!(election_timeouts_ms(&script), QUIET_MS, "after the restart of {restarted}");
    }
    for (from, to) in [(2, 3), (3, 2)] {
        script.step(from, Input::HandOver { to: Some(MemberId(to)) });
        script.run(700);
        assert_eq!(script.primary(), Some(to));
    }
    assert_eq!(election_timeouts_ms(&script), QUIET_MS);
}

#[test]
fn a_removal_waits_for_a_needed_member_that_pauses_and_is_refused_if_that_member_hangs() {
    for (further_ms, is_made) in [(300, true), (3_000, false)] {
        let mut script = Script::serving(3, None);
        pause_twice(&mut script, &[2], 800);
        script.pause(2);
        script.run(500);
        let tag = script.request_change(1, Change::Remove { member: MemberId(3) });
        script.run(further_ms);
        script.resume(2);
        script.run_until("the change is answered", |script| script.changes.contains_key(&tag));
        assert_eq!(script.changes[&tag].is_ok(), is_made, "{:?}", script.changes);
    }
}

#[test]
fn at_the_max_election_timeout_a_silent_primary_is_replaced_after_2_s_and_a_dead_one_at_once() {
    for (is_reported, limit_ms) in [(false, 2_200), (true, 120)] {
        let mut script = Script::serving(3, None);
        pause_twice(&mut script, &[1, 2, 3], 1_900);
        script.kill(1);
        if is_reported {
            script.step(2, Input::Unreachable { member: MemberId(1), incarnation: None });
            script.step(3, Input::Unreachable { member: MemberId(1), incarnation: None });
        }
        script.expect_within(limit_ms, "a new primary serves", |script| script.primary().is_some());
    }
}

#[test]
fn at_the_max_election_timeout_a_primary_that_hears_no_backup_is_replaced_within_4_s() {
    let mut script = Script::serving(3, None);
    pause_twice(&mut script, &[1, 2, 3], 1_900);
    script.cut_one_way(2, 1);
    script.cut_one_way(3, 1);
    script.expect_within(4_000, "member 2 serves", |script| script.primary() == Some(2));
}
