//! A lock as part of a lock set.

use std::assert_matches;

use lock_protocol::{Command, LockSet, Outcome};

use super::{
    Mode::{Exclusive, Shared},
    Script, granted,
};
use crate::core::cache::{Effect, SetId, WaiterId};

/// Joins the queue as part of a set, in exclusive mode.
fn join(client: &mut Script, set: u64, waiter: char) -> WaiterId {
    client.step(|lock, step| lock.join(SetId(set), Exclusive, waiter, step))
}

fn ready(client: &mut Script) -> Vec<SetId> {
    let effects = std::mem::take(&mut client.effects);
    effects
        .into_iter()
        .map(|effect| match effect {
            Effect::Ready { set } => set,
            other => panic!("{other:?}"),
        })
        .collect()
}

/// Sends the request for the set, and returns its number.
fn asked(client: &mut Script, set: u64) -> u64 {
    let locks = LockSet::new([(client.lock.name().clone(), Exclusive)]).expect("one lock");
    let number = client.outbox.send(Command::AcquireAll { set: locks });
    client.step(|lock, _| lock.asked(SetId(set), number));
    client.effects.clear();
    number.0
}

/// User 'a' requested a set, 'b' is waiting behind it, and the server returned this outcome.
fn answered(outcome: Outcome) -> Script {
    let mut client = Script::new();
    join(&mut client, 1, 'a');
    let number = asked(&mut client, 1);
    client.wait('b', Shared);
    client.sent();
    client.outcome(number, outcome);
    client
}

#[test]
fn a_set_sends_no_per_lock_request_and_is_served_by_the_grant_for_the_whole_set() {
    let mut client = Script::new();
    join(&mut client, 1, 'a');
    assert_eq!((client.sent().len(), ready(&mut client)), (0, vec![SetId(1)]));
    let number = asked(&mut client, 1);
    client.sent();
    client.outcome(number, granted(9, false));
    assert_eq!(client.served(), ['a']);
}

#[test]
fn a_cached_lock_is_released_before_a_set_is_first_in_its_queue() {
    let mut client = Script::new();
    client.wait('a', Shared);
    let (number, _) = client.sent_one();
    client.outcome(number, granted(3, false));
    assert_eq!(client.served(), ['a']);
    join(&mut client, 1, 'b');
    assert!(ready(&mut client).is_empty(), "a user has it");
    client.end();
    assert_eq!(client.flush(), None);
    client.flushed(3);
    let (number, text) = client.sent_one();
    assert_eq!(text, "release 3", "without a requeue: all are asked for at once");
    client.outcome(number, Outcome::Released { requeued: None });
    assert_eq!(ready(&mut client), [SetId(1)]);
}

#[test]
fn a_set_that_lost_its_place_dissolves_and_the_next_one_follows() {
    let mut client = answered(Outcome::Gone);
    assert_matches!(client.effects.as_slice(), [Effect::Dissolve { waiter: 'a' }], "{:?}", client.effects);
    assert_eq!(client.sent_one().1, "acquire shared");
}

#[test]
fn a_set_is_cancelled_when_its_user_leaves_even_if_other_users_wait() {
    let mut client = Script::new();
    let waiter = join(&mut client, 1, 'a');
    let number = asked(&mut client, 1);
    client.wait('b', Shared);
    client.sent();
    client.step(|lock, step| lock.leave(waiter, step));
    assert_eq!(client.sent_one().1, format!("cancel {number}"));
}

#[test]
fn an_unknown_grant_is_released_at_once_while_a_set_gathers() {
    let mut client = Script::new();
    join(&mut client, 1, 'a');
    client.revoke(5, None);
    assert_eq!(client.sent_one().1, "release 5");
    let number = asked(&mut client, 1);
    assert_eq!(client.sent_one(), (number, "acquire 1".to_owned()));
}

#[test]
fn a_granted_set_is_used_once_before_a_revoke_takes_it() {
    let mut client = Script::new();
    join(&mut client, 1, 'a');
    let number = asked(&mut client, 1);
    client.sent();
    client.revoke(9, None);
    client.outcome(number, granted(9, false));
    assert_eq!(client.served(), ['a']);
    client.end();
    assert_eq!(client.flush(), None);
}

#[test]
fn a_limit_that_rejects_a_set_rejects_no_other_waiter() {
    let mut client = answered(Outcome::LimitReached { limit: "x".into() });
    assert_matches!(client.effects.as_slice(), [Effect::Refuse { waiter: 'a', .. }], "{:?}", client.effects);
    assert_eq!(client.sent_one().1, "acquire shared");
}
