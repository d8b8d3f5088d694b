//! Tests the ring in scripted situations, and complete members in random ones.

mod script;
mod world;

use super::*;
use script::{Script, ids, stamp};
use test_size::short_or_long;

#[test]
fn a_new_cluster_forms_one_ring() {
    let script = Script::all_running(5);
    for (member, mirror) in [(1, 5), (2, 1), (3, 2), (4, 3), (5, 4)] {
        assert_eq!(script.mirror(member), Some(script.memory_of(mirror)));
        assert_eq!(script.bound(member), Some(stamp(1, 10)));
    }
}

#[test]
fn one_message_from_its_mirror_raises_a_members_bound() {
    let mut script = Script::all_running(3);
    script.store(2, stamp(1, 11));
    assert_eq!(script.waiting(), [(2, 3)]);
    script.deliver();
    assert_eq!((script.bound(3), script.bound(1)), (Some(stamp(1, 11)), Some(stamp(1, 10))));
}

#[test]
fn a_member_returns_to_the_ring_after_a_crash_of_its_process() {
    let mut script = Script::all_running(5);
    script.kill(3);
    script.notify_gone(4, 3);
    script.deliver();
    script.expect_ring(&[1, 2, 4, 5]);
    assert_eq!(script.mirror(4), Some(script.memory_of(2)));
    script.start(3, false);
    script.store(3, stamp(1, 10));
    script.advance_ms(1500);
    script.expect_ring(&[1, 2, 3, 4, 5]);
    assert_eq!(script.mirror(4), Some(script.memory_of(3)));
}

/// Runs a change for rings of three to nine members, and for each member but the primary.
fn for_each_backup(change: impl Fn(Script, u64, u64)) {
    for count in 3..=9 {
        for backup in 2..=count {
            change(Script::all_running(count), count, backup);
        }
    }
}

/// The new ring travels both ways from the member that noticed the failure, and each member passes it on once.
#[test]
fn removing_a_member_takes_two_messages_per_other_member_and_half_a_lap() {
    for_each_backup(|mut script, count, failed| {
        script.kill(failed);
        script.notify_gone(failed % count + 1, failed);
        let rounds = script.deliver_in_rounds();
        script.expect_ring(&(1..=count).filter(|id| *id != failed).collect::<Vec<_>>());

        // In a ring of two, both neighbours are the same member.
        let messages = if count == 3 { 2 } else { 2 * (count - 1) };
        assert_eq!((script.delivered() as u64, rounds as u64), (messages, count.div_ceil(2)), "{failed} of {count}");
    });
}

/// A restarted member knows no ring, so it first asks all others. That adds two rounds.
#[test]
fn readmitting_a_member_takes_under_six_messages_for_each_member_and_two_more_rounds() {
    for_each_backup(|mut script, count, failed| {
        script.kill(failed);
        script.advance_ms(1500);
        let before = script.delivered();
        script.start(failed, false);
        let rounds = script.deliver_in_rounds() as u64;
        script.expect_ring(&(1..=count).collect::<Vec<_>>());

        let messages = (script.delivered() - before) as u64;
        assert!(messages < 6 * count, "{failed} of {count}: {messages} messages");
        assert!(rounds <= count.div_ceil(2) + 2, "{failed} of {count}: {rounds} rounds");
    });
}

#[test]
fn a_new_memory_becomes_a_mirror_when_it_has_caught_up() {
    let mut script = Script::all_running(3);
    script.kill(2);
    script.advance_ms(200);
    script.expect_ring_of(&[1, 3], &[1, 2, 3]);
    script.advance_ms(100);
    script.expect_ring(&[1, 3]);
    assert_eq!((script.mirror(3), script.mirror(1)), (Some(script.memory_of(1)), Some(script.memory_of(3))));
    script.store_all(stamp(1, 20));
    script.start(2, true);
    script.store(2, stamp(1, 15));
    script.advance_ms(1500);
    script.expect_ring(&[1, 2, 3]);
    assert_eq!(script.mirror(3), Some(script.memory_of(1)), "it lacks what was acknowledged");
    script.store(2, stamp(1, 20));
    script.deliver();
    assert_eq!(script.mirror(3), Some(script.memory_of(2)));
}

#[test]
fn a_mirror_must_hold_what_was_acknowledged_in_this_step() {
    let mut script = Script::all_running(3);
    script.kill(2);
    script.notify_gone(3, 2);
    script.deliver();
    script.store(1, stamp(1, 12));
    script.store(3, stamp(1, 11));
    script.deliver();
    assert_eq!(script.bound(3), Some(stamp(1, 12)));
    script.store_without_notifying(3, stamp(1, 12));
    script.start(2, false);
    script.store(2, stamp(1, 11));
    script.advance_ms(1500);
    script.expect_ring(&[1, 2, 3]);
    assert_eq!(script.mirror(3), Some(script.memory_of(1)), "it lacks what member 1's word allowed to be acknowledged");
    script.store(2, stamp(1, 12));
    script.deliver();
    assert_eq!(script.mirror(3), Some(script.memory_of(2)));
}

#[test]
fn after_a_crash_of_two_neighbours_the_others_form_a_ring() {
    let mut script = Script::all_running(5);
    script.kill(2);
    script.kill(3);
    script.advance_ms(600);
    script.expect_ring(&[1, 4, 5]);
    assert_eq!(script.mirror(4), Some(script.memory_of(1)));
}

#[test]
fn a_crash_during_a_change_of_the_ring_leaves_no_failed_neighbour() {
    let mut script = Script::all_running(5);
    script.kill(3);
    script.notify_gone(4, 3);
    script.deliver_to(5); // the message, but not those that it causes
    script.kill(4);
    script.drop_waiting();
    script.expect_ring_of(&[5], &[1, 2, 4, 5]);
    script.expect_ring_of(&[1, 2], &[1, 2, 3, 4, 5]);
    script.advance_ms(900);
    script.expect_ring(&[1, 2, 5]);
    assert_eq!(script.mirror(5), Some(script.memory_of(2)));
}

#[test]
fn after_two_changes_at_once_the_lower_members_ring_wins() {
    let mut script = Script::all_running(6);
    script.kill(3);
    script.kill(5);
    script.notify_gone(6, 5);
    script.notify_gone(2, 3);
    script.deliver();
    script.expect_ring(&[1, 2, 4, 5, 6]);
    assert_eq!(script.initiator(6), MemberId(2));
    script.advance_ms(900);
    script.expect_ring(&[1, 2, 4, 6]);
}

#[test]
fn a_ring_that_does_not_fit_the_view_is_ignored() {
    let mut script = Script::all_running(3);
    let number = script.ring(2).number + 9;
    let ring = |view, members: &[u64]| Ring { view, number, initiator: MemberId(1), members: ids(members) };
    for wrong in [ring(0, &[1, 3]), ring(2, &[1, 3]), ring(1, &[2, 3]), ring(1, &[1, 4]), ring(1, &[3, 1])] {
        script.send_ring(1, 2, wrong.clone());
        script.deliver_to(2);
        script.expect_ring_of(&[2], &[1, 2, 3]);
    }
    script.send_ring(1, 2, ring(1, &[1, 3]));
    script.deliver_to(2);
    script.expect_ring_of(&[2], &[1, 3]);
}

#[test]
fn the_next_view_removes_unlisted_stores_from_the_ring() {
    let mut script = Script::all_running(5);
    script.replace(4);
    script.remove(2);
    script.kill(4);
    script.kill(2);
    script.enter(2, 3);
    script.expect_ring_of(&[1, 3, 5], &[1, 3, 5]);
    script.deliver();
    script.expect_ring(&[1, 3, 5]);
    assert_eq!(script.ring(5).view, 2);
}

#[test]
fn the_next_view_removes_a_failed_primary_from_the_ring() {
    let mut script = Script::all_running(3);
    script.kill(1);
    script.notify_gone(2, 1);
    script.notify_gone(3, 1);
    script.expect_ring_of(&[2, 3], &[1, 2, 3]);
    script.enter(2, 2);
    script.store_all(stamp(2, 11));
    script.advance_ms(20);
    script.expect_ring(&[2, 3]);
    assert_eq!((script.bound(2), script.bound(3)), (Some(stamp(2, 11)), Some(stamp(2, 11))));
}

#[test]
fn s14_a_viewstamp_from_an_older_view_is_not_used_as_a_bound() {
    let mut script = Script::all_running(3);
    script.enter(2, 1);
    script.store(2, stamp(1, 12));
    script.advance_ms(60);
    assert_eq!(script.bound(3), Some(stamp(1, 10)));
    script.store(2, stamp(2, 13));
    script.deliver();
    assert_eq!(script.bound(3), Some(stamp(2, 13)));
}

#[test]
fn s14_a_late_message_of_a_lost_memory_does_not_raise_the_bound() {
    let mut script = Script::all_running(3);
    let old = script.memory_of(2);
    script.kill(2);
    script.start(2, true);
    script.store(2, stamp(1, 12));
    script.store_all(stamp(1, 12));
    script.advance_ms(2000);
    let new = script.memory_of(2);
    assert_ne!(old, new);
    assert_eq!(script.mirror(3), Some(new));
    let ring = script.ring(3);
    let stored = stamp(1, 11);
    script.send_message(2, 3, RingMessage { ring, memory: old.memory, stored });
    script.deliver_to(3);
    assert_eq!(script.mirror(3), Some(new), "the old memory holds less than was acknowledged since");
}

#[test]
fn s14_a_restarted_member_needs_a_mirror_with_its_whole_log() {
    let mut script = Script::all_running(3);
    script.store(3, stamp(1, 15));
    script.kill(3);
    script.start(3, false);
    let other = RingMessage { ring: script.ring(3), memory: MemoryId(77), stored: stamp(1, 14) };
    script.send_message(1, 3, other.clone());
    script.deliver_to(3);
    assert_eq!(script.mirror(3), Some(script.memory_of(2)));
    script.send_message(1, 3, RingMessage { stored: stamp(1, 15), ..other });
    script.deliver_to(3);
    assert_eq!(script.mirror(3), Some(Mirror { member: MemberId(1), memory: MemoryId(77) }));
}

#[test]
fn a_primary_that_is_alone_works_without_a_mirror() {
    let mut script = Script::all_running(2);
    script.kill(2);
    script.notify_gone(1, 2);
    assert_eq!(script.mirror(1), Some(script.memory_of(2)));
    script.advance_ms(300);
    assert_eq!((script.mirror(1), script.bound(1)), (None, None));
    script.store(1, stamp(1, 30));
    script.start(2, true);
    script.store(2, stamp(1, 29));
    script.advance_ms(1500);
    assert_eq!((script.mirror(1), script.mirror(2)), (None, Some(script.memory_of(1))));
    script.store(2, stamp(1, 30));
    script.deliver();
    assert_eq!((script.mirror(1), script.bound(1)), (Some(script.memory_of(2)), Some(stamp(1, 30))));
}

#[test]
fn a_mirror_that_does_not_keep_up_is_removed_and_returns() {
    let mut script = Script::all_running(3);
    for member in [1, 3] {
        script.store(member, stamp(1, 9000));
    }
    script.advance_ms(600);
    script.expect_ring(&[1, 3]);
    assert_eq!(script.bound(3), Some(stamp(1, 9000)));
    script.advance_ms(3000);
    script.expect_ring(&[1, 3]);
    script.store(2, stamp(1, 9000));
    script.advance_ms(100);
    script.expect_ring(&[1, 2, 3]);
}

#[test]
fn disconnected_members_cannot_change_the_ring_of_the_others() {
    let mut script = Script::all_running(5);
    script.isolate(&[4, 5]);
    script.advance_ms(2000);
    script.expect_ring_of(&[1, 2, 3], &[1, 2, 3]);
    assert!(script.ring(4).contains(MemberId(1)) && script.ring(5).contains(MemberId(1)));
    for member in [1, 2, 3] {
        script.store(member, stamp(1, 9000));
    }
    script.heal();
    script.advance_ms(3000);
    script.expect_ring_of(&[1, 2, 3], &[1, 2, 3]);
    script.store_all(stamp(1, 9000));
    script.advance_ms(2000);
    script.expect_ring(&[1, 2, 3, 4, 5]);
}

#[test]
fn learners_and_witnesses_need_no_mirror() {
    for (kind, state) in [(Kind::Witness, SlotState::InSync), (Kind::Replica, SlotState::Learner)] {
        let mut script = Script::with(4, |slot| {
            if slot.member == MemberId(4) {
                slot.kind = kind;
                slot.state = state;
            }
        });
        script.advance_ms(600);
        script.expect_ring_of(&[1, 2, 3], &[1, 2, 3]);
        assert_eq!((script.mirror(4), script.bound(4)), (None, None));
    }
}

#[test]
fn after_random_failures_the_members_form_one_ring() {
    for seed in 0..200 {
        let mut script = Script::all_running(2 + seed % 6);
        script.run_random_events(seed);
        script.heal();
        script.advance_ms(4000);
        let living = script.running_members();
        script.expect_ring(&living);
        if living.len() > 1 {
            for (at, member) in living.iter().enumerate() {
                let before = living[(at + living.len() - 1) % living.len()];
                assert_eq!(script.mirror(*member), Some(script.memory_of(before)), "seed {seed}");
            }
        }
    }
}

#[test]
fn s14_no_answered_command_is_lost_when_hosts_lose_their_memory() {
    let mut restored = 0;
    let mut renewed = 0;
    for seed in 0..short_or_long(6, 24) {
        let mut world = world::World::new([3, 3, 5][seed as usize % 3], seed);
        world.run_ms(2000);
        for _ in 0..3 {
            world.inject_faults_ms(5000);
            world.expect_service();
        }
        restored += world.restored;
        renewed += world.new_incarnations;
    }
    assert!(
        restored > short_or_long(20, 100) && renewed > short_or_long(5, 30),
        "{restored} restored, {renewed} new incarnations"
    );
}
