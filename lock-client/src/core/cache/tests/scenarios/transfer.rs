//! Transfers and claims.

use std::assert_matches;

use lock_protocol::{TicketSecret, TicketUse};

use super::*;
use crate::core::tickets::Transfer;

const TRANSFER: TicketUse = TicketUse::Transfer { secret: TicketSecret([1; 16]), within_ms: 1000 };

/// A user of cached grant 5 began a transfer while 'w' was waiting. The hook is running.
fn transferring() -> Script {
    let mut client = Script::cached(Exclusive, 5);
    let token = client.lock.start_cached(Exclusive, 0, 1).expect("it is cached");
    client.wait('w', Exclusive);
    assert!(client.step(|lock, step| lock.transfer(GuardKey::new(token, Exclusive, 0), TRANSFER, step)));
    assert_eq!((client.flush(), client.sent()), (None, vec![]));
    client
}

/// Acquire 1, for 'w', is queued.
fn queued() -> Script {
    let mut client = Script::new();
    client.wait('w', Exclusive);
    answer(&mut client, "acquire exclusive", Outcome::Queued);
    client
}

fn claim(client: &mut Script, waiter: char, secret: u8) -> WaiterId {
    client.step(|lock, step| lock.claim(TicketSecret([secret; 16]), waiter, step))
}

fn answer(client: &mut Script, expected: &str, outcome: Outcome) {
    let (number, text) = client.sent_one();
    assert_eq!(text, expected);
    client.outcome(number, outcome);
}

fn spent(client: &mut Script) -> Vec<char> {
    let claimer = |effect| if let Effect::Spent { waiter } = effect { waiter } else { panic!("{effect:?}") };
    client.effects.drain(..).map(claimer).collect()
}

fn give_up(client: &mut Script) -> Option<Transfer> {
    client.outbox.end_transfer(&(client.lock.name().clone(), FencingToken(5)))
}

#[test]
fn a_transfer_is_sent_after_the_hook_and_before_local_waiters_acquire() {
    let mut client = transferring();
    client.flushed(5);
    client.wait('x', Exclusive);
    answer(&mut client, "transfer 5", released(None));
    assert_eq!(client.sent_texts(), ["acquire exclusive"]);
    assert!(client.effects.is_empty());
}

#[test]
fn a_rejected_transfer_releases_the_lock_and_fails_no_waiter() {
    for refusal in [Outcome::Denied { reason: "old".into() }, Outcome::LimitReached { limit: "quota".into() }] {
        let mut client = transferring();
        client.flushed(5);
        let batch = client.outbox.take().expect("the transfer");
        let (requests, _) = client.outbox.on_outcomes(batch.id, batch.requests, vec![refusal.clone()]);
        client.outcome(requests[0].number.0, refusal.clone());
        assert_eq!(client.sent_texts(), ["release 5 requeue exclusive"]);
        assert!(client.effects.is_empty());
        assert_matches!(give_up(&mut client), Some(Transfer::Answered(outcome)) if outcome == refusal);
    }
}

#[test]
fn an_abandoned_transfer_becomes_a_release_only_if_it_was_never_sent() {
    for (was_sent, request) in [(false, "release 5"), (true, "transfer 5")] {
        let mut client = transferring();
        client.flushed(5);
        if was_sent {
            client.outbox.take();
            client.outbox.on_disconnected();
        }
        assert_eq!(matches!(give_up(&mut client), Some(Transfer::Requested(_))), was_sent);
        assert_eq!(client.sent_texts(), [request]);
    }
}

#[test]
fn a_claim_overtakes_local_waiters_and_a_second_one_is_rejected() {
    let mut client = queued();
    claim(&mut client, 'c', 1);
    claim(&mut client, 'd', 1);
    answer(&mut client, "claim", granted(9, false));
    assert_eq!((client.served(), spent(&mut client)), (vec!['c'], vec!['d']));
    client.end();
    assert_eq!(client.served(), ['w']);
}

#[test]
fn a_claimer_gets_neither_a_cached_grant_nor_an_acquires_grant() {
    let mut client = Script::cached(Exclusive, 5);
    claim(&mut client, 'c', 1);
    assert_eq!((spent(&mut client), client.sent()), (vec!['c'], vec![]));

    let mut client = Script::new();
    client.wait('w', Exclusive);
    claim(&mut client, 'c', 1);
    answer(&mut client, "acquire exclusive", granted(5, false));
    assert_eq!((client.served(), spent(&mut client)), (vec!['w'], vec!['c']));
}

#[test]
fn a_failed_claim_keeps_the_place_in_the_queue_and_finds_its_grant() {
    let mut client = queued();
    claim(&mut client, 'c', 1);
    client.grant_notice(1, 9);
    answer(&mut client, "claim", Outcome::NotHeld);
    assert_eq!((spent(&mut client), client.sent_one()), (vec!['c'], (1, "acquire exclusive".to_owned())));
    client.outcome(1, granted(9, false));
    assert_eq!(client.served(), ['w']);
}

#[test]
fn a_cancelled_claim_is_withdrawn_if_it_was_not_sent() {
    let mut client = Script::new();
    let id = claim(&mut client, 'c', 1);
    client.leave(id);
    assert!(
        client.sent().is_empty() && client.lock.is_unknown() && client.outbox.tickets.unanswered_requests.is_empty()
    );
}

#[test]
fn the_grant_of_a_cancelled_claim_goes_only_to_a_claimer_with_the_same_ticket() {
    for (secret, served, sent) in [(1, vec!['d'], vec![]), (2, vec![], vec!["release 9"])] {
        let mut client = Script::new();
        let id = claim(&mut client, 'c', 1);
        let number = client.sent_one().0;
        client.leave(id);
        claim(&mut client, 'd', secret);
        client.outcome(number, granted(9, false));
        assert_eq!(client.served(), served);
        assert_eq!(client.sent_texts(), sent);
    }
}

#[test]
fn a_revoke_that_overtakes_the_answer_to_a_claim_applies_after_the_acquisition() {
    let mut client = Script::new();
    claim(&mut client, 'c', 1);
    client.revoke(9, None);
    answer(&mut client, "claim", granted(9, false));
    assert_eq!(client.served(), ['c']);
    client.end();
    assert_eq!(client.flush(), None);
}

#[test]
fn a_claimed_grant_waits_for_the_lease_and_is_not_replaced_after_a_forced_release() {
    for is_forced in [false, true] {
        let mut client = Script::new();
        claim(&mut client, 'c', 1);
        client.live = false;
        answer(&mut client, "claim", granted(9, false));
        client.revoke(9, None);
        if is_forced {
            client.force(9);
            assert_eq!((spent(&mut client), client.sent_one().1.as_str()), (vec!['c'], "release 9"));
        }
        client.live = true;
        client.now_ns = 2 * YIELD_WINDOW_NS;
        client.step(CachedLock::settle);
        assert_eq!(client.served().is_empty(), is_forced);
    }
}

#[test]
fn a_claim_confirms_a_forced_release_and_is_resent() {
    let mut client = Script::new();
    claim(&mut client, 'c', 1);
    answer(&mut client, "claim", Outcome::AlreadyHeld { token: FencingToken(3), mode: Exclusive });
    assert_eq!(client.sent_texts(), ["release 3", "claim"]);
}

#[test]
fn a_claim_dissolves_a_set_that_waits_at_the_server() {
    let mut client = Script::new();
    client.step(|lock, step| lock.join(SetId(0), Exclusive, 's', step));
    client.lock.asked(SetId(0), RequestNumber(70));
    client.outcome(70, Outcome::Queued);
    claim(&mut client, 'c', 1);
    assert_matches!(client.effects.pop(), Some(Effect::Dissolve { waiter: 's' }));
    answer(&mut client, "cancel 70", Outcome::Gone);
    assert_eq!(client.sent_texts(), ["claim"]);
}

#[test]
fn claims_do_not_increase_the_size_of_a_lock_or_waiter() {
    assert_eq!(size_of::<Want>(), size_of::<Option<SetId>>());
    assert!(size_of::<State>() <= size_of::<(Grant, Yielding)>());
}
