//! A cluster with slow disks or links elects a primary, keeps it, and catches up.

use super::script::Script;
use crate::core::replica::pace::FailureCause;
use crate::{Input, MemberId, Message, Record};

/// Durations of a flush and of a message, in ms.
const SPEEDS: [(u64, u64); 9] =
    [(100, 0), (350, 0), (500, 0), (2000, 0), (0, 150), (0, 500), (0, 1000), (500, 300), (2000, 1000)];

fn slow_down_all(script: &mut Script, count: u64, (flush_ms, delay_ms): (u64, u64)) {
    for id in 1..=count {
        script.slow_down(id, flush_ms, delay_ms);
    }
}

/// Time in ms for this many flushes and round trips, plus the minimum timeouts.
fn time_for(steps: u64, (flush_ms, delay_ms): (u64, u64)) -> u64 {
    1000 + steps * (flush_ms + 2 * delay_ms)
}

/// A cluster that was created at this speed and has committed a command.
fn slow_cluster(count: u64, speed: (u64, u64)) -> Script {
    let mut script = Script::new(count, None);
    slow_down_all(&mut script, count, speed);
    for id in 1..=count {
        script.start(id);
    }
    script.expect_within(time_for(12, speed), "the new cluster serves", |script| script.primary().is_some());
    script.commit("a");
    script.run(time_for(1, speed));
    script
}

/// Checks that the primary commits and stays in place, with and without pauses between the commands.
fn assert_stable(script: &mut Script, speed: (u64, u64)) {
    let primary = script.primary().expect("a member serves");
    let view = script.view(primary).number;
    for pause_ms in [0, 0, 3000, 0] {
        script.run(pause_ms);
        script.submit(primary, "first");
        script.run(20);
        script.commit("second");
    }
    assert_eq!((script.primary(), script.view(primary).number), (Some(primary), view), "{speed:?}");
}

#[test]
fn a_slow_cluster_replaces_its_primary_at_the_first_attempt() {
    for (count, speed) in [3, 5].into_iter().flat_map(|count| SPEEDS.map(|speed| (count, speed))) {
        let mut script = slow_cluster(count, speed);
        let primary = script.primary().expect("a member serves");
        let view = script.view(primary).number;
        script.kill(primary);
        let what = format!("a primary of {count} members at {speed:?}");
        script.expect_within(time_for(9, speed), &what, |script| script.primary().is_some());
        assert_eq!(script.view(script.primary().expect("it serves")).number, view + 1, "{what}");
        assert_stable(&mut script, speed);
    }
}

#[test]
fn timeouts_grow_if_the_cluster_becomes_slow_when_its_primary_fails() {
    for (count, speed) in [3, 5].into_iter().flat_map(|count| SPEEDS.map(|speed| (count, speed))) {
        let mut script = Script::serving(count, None);
        slow_down_all(&mut script, count, speed);
        script.kill(1);
        let what = format!("a primary of {count} members at {speed:?}");
        script.expect_within(time_for(15, speed), &what, |script| script.primary().is_some());
        assert_stable(&mut script, speed);
    }
}

#[test]
fn a_fast_member_and_a_slow_one_elect_a_primary() {
    for slow in [2, 3] {
        let speed = (2500, 0);
        let mut script = Script::serving(3, None);
        script.slow_down(slow, speed.0, 0);
        script.kill(1);
        script.expect_within(time_for(15, speed), "a primary serves", |script| script.primary().is_some());
        assert_stable(&mut script, speed);
    }
}

#[test]
fn a_slow_cluster_serves_after_a_restart_of_all_members() {
    for speed in SPEEDS {
        let mut script = slow_cluster(3, speed);
        for id in 1..=3 {
            script.kill(id);
        }
        script.run(time_for(1, speed));
        for id in 1..=3 {
            script.start(id);
        }
        script.expect_within(time_for(15, speed), &format!("{speed:?}"), |script| script.primary().is_some());
        assert_stable(&mut script, speed);
    }
}

#[test]
fn a_slow_cluster_hands_over_at_the_first_attempt() {
    for speed in SPEEDS {
        let mut script = slow_cluster(3, speed);
        let primary = script.primary().expect("a member serves");
        let view = script.view(primary).number;
        let next = primary % 3 + 1;
        script.step(primary, Input::HandOver { to: Some(MemberId(next)) });
        script.expect_within(time_for(9, speed), &format!("{speed:?}"), |script| script.primary() == Some(next));
        assert_eq!(script.view(next).number, view + 1, "{speed:?}");
    }
}

#[test]
fn a_restarted_primary_that_hears_nothing_does_not_prevent_an_election() {
    let speed = (0, 500);
    let mut script = slow_cluster(3, speed);
    let primary = script.primary().expect("a member serves");
    script.kill(primary);
    for id in 1..=3 {
        script.cut_one_way(id, primary);
    }
    script.start(primary);
    script.expect_within(time_for(15, speed), "a primary serves", |script| script.primary().is_some());
}

#[test]
fn a_slow_period_does_not_delay_detecting_a_hung_disk() {
    let mut script = slow_cluster(3, (2000, 0));
    slow_down_all(&mut script, 3, (0, 0));
    for _ in 0..20 {
        script.commit("fast");
    }
    let primary = script.primary().expect("a member serves");
    script.hold_disk(primary, true);
    script.submit(primary, "stuck");
    script.expect_within(2500, "another primary serves", |script| script.primary().is_some_and(|id| id != primary));
}

#[test]
fn repeated_paxos_messages_cause_no_further_flushes() {
    let mut script = slow_cluster(3, (500, 0));
    let controls =
        |script: &Script| script.records(3).iter().filter(|record| matches!(record, Record::Control(_))).count();
    let before = controls(&script);
    script.propose(1, 1);
    script.run_until("member 3 has entered the view", |script| script.view(3).number == 2);
    assert_eq!(controls(&script) - before, 3, "promise, vote and view");
}

#[test]
fn a_failed_attempt_is_reported_once_with_the_next_timeout() {
    let mut script = Script::serving(3, None);
    script.slow_down(3, 2500, 0);
    script.lose(|from, _, message| from == 3 && matches!(message, Message::PreVote { .. }));
    script.kill(1);
    script.run(2000);
    let replica = script.members.get_mut(&2).expect("it runs");
    let attempt = replica.take_failed_attempt().expect("its proposal is overdue");
    assert_eq!((attempt.cause, attempt.failures), (FailureCause::ProposalOverdue, 1));
    assert!(attempt.timeout >= 1_500_000, "{attempt:?}");
    assert!(replica.take_failed_attempt().is_none());
}

#[test]
fn a_distant_member_gets_few_copies_of_each_piece_of_a_snapshot() {
    let mut script = Script::new(3, None);
    script.settings.snapshot_every_bytes = 600 << 10;
    let mut script = script.started();
    for _ in 0..12 {
        script.commit(&"x".repeat(60_000));
    }
    script.run(500);
    script.lose_store(3);
    script.slow_down(3, 0, 500);
    script.recorded_messages = Some(Vec::new());
    script.start(3);
    let is_install = |record: &Record| matches!(record, Record::Install { .. });
    script.run_until("it has the snapshot", |script| script.records(3).iter().any(is_install));
    let heard = script.recorded_messages.iter().flatten();
    let offsets: Vec<u64> = heard
        .filter_map(|(.., message)| if let Message::Chunk { offset, .. } = message { Some(*offset) } else { None })
        .collect();
    let pieces = offsets.iter().collect::<std::collections::BTreeSet<_>>().len();
    assert!(offsets.len() <= 3 * pieces, "{} copies of {pieces} pieces", offsets.len());
}
