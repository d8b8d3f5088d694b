//! A widely held lock, each of whose holders must be told that another session is waiting.

use std::assert_matches;

use lock_protocol::{FencingToken, Notice, SessionId};

use super::{Primary, S, X, ms, name};
use crate::core::machine::Revoke;
use crate::core::primary::{Action, Revoker, RevokerEvent};

/// More than the number of revokes that one visit to the replica thread derives.
const READERS: u128 = 1_100;

#[test]
fn each_holder_of_a_widely_held_lock_is_asked_at_once_and_again_until_it_releases() {
    let mut primary = Primary::new();
    let writer = primary.open(READERS, 3_600_000);
    let readers: Vec<SessionId> = (0..READERS).map(|nonce| primary.open(nonce, 3_600_000)).collect();
    for &reader in &readers {
        primary.acquire(reader, "config", S);
    }
    primary.connected.extend(&readers);
    primary.acquire(writer, "config", X);
    let asked = |primary: &Primary| {
        let revokes = primary.calls.iter().map(|call| {
            assert_matches!(&call.notices[..], [Notice::Revoke { target: None, .. }]);
            call.session
        });
        revokes.collect::<Vec<_>>()
    };
    assert_eq!(asked(&primary), readers, "each once");
    primary.calls.clear();
    let Some(Notice::Revoke { token, .. }) = primary.machine.revokes_of(readers[0], 1).0.pop() else {
        panic!("wanted")
    };
    primary.release(readers[0], "config", token);
    primary.run_until(primary.now + ms(300));
    assert_eq!(asked(&primary), readers[1..]);
}

#[test]
fn all_revokes_are_found_even_if_events_are_constantly_lost() {
    let mut revoker = Revoker::default();
    revoker.on_event(ms(0), RevokerEvent::Lost);
    let mut found = Vec::new();
    for page in 1..=4 {
        let Some(Action::Derive { after, limit }) = revoker.next_action(ms(0)) else { panic!("it derives") };
        found.push(after.map(|(session, _)| session.0));
        revoker.on_event(ms(0), RevokerEvent::Lost);
        let of = |session| Revoke { session, name: name("a"), token: FencingToken(1), target: None };
        let revokes = if page == 3 { Vec::new() } else { vec![of(SessionId(page)); limit] };
        revoker.on_derived(ms(0), Some(revokes));
    }
    assert_eq!(found, [None, Some(1), Some(2), None], "to the end, and then anew");
}
