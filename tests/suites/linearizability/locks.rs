//! Tests the lock history checker with valid and invalid histories.

use std::assert_matches;

use lock_client::Mode;
use plumeria_tests::linearizability::locks::{
    Action, Answer, CertainViolation, History, Operation, View, Violation, check, check_certain, check_order,
};

const BOTH_VIEWS: [View; 2] = [View::Service, View::Users];

/// Parses the history of one lock, with one operation per line: `FROM..TO SESSION ACTION = ANSWER`. Without `TO` and an
/// answer, the outcome is unknown. A number is a token.
fn history(text: &str) -> History {
    let mut history = History::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (from, to) = words[0].split_once("..").expect("a span");
        let called = from.parse().expect("a time");
        let session = words[1].parse().expect("a session");
        let number = |at: usize| words[at].parse().expect("a token");
        let action = match words[2] {
            "exclusive" => Action::Acquire { mode: Mode::Exclusive },
            "shared" => Action::Acquire { mode: Mode::Shared },
            "release" => Action::Release { token: number(3) },
            "downgrade" => Action::Downgrade { token: number(3) },
            "force" => Action::ForceRelease { token: number(3), now: false },
            "force-now" => Action::ForceRelease { token: number(3), now: true },
            "inspect" => Action::Inspect,
            "ends" => {
                history.add_end(session, called, to.parse().ok());
                continue;
            }
            _ => panic!("no action: {line}"),
        };
        let answer = words.iter().position(|word| *word == "=").map(|at| &words[at + 1..]);
        let answer = answer.map(|words| match words {
            ["ok"] => Answer::Done,
            ["busy"] => Answer::Busy,
            ["withdrawn"] => Answer::Withdrawn,
            ["not-held"] => Answer::NotHeld,
            [token] if action != Action::Inspect => Answer::Granted { token: token.parse().expect("a token") },
            holders => Answer::Holders(holders.iter().map(|text| holder(text)).collect()),
        });
        let returned = answer.map(|answer| (to.parse().expect("an answer comes at a time"), answer));
        history.add("a", Operation { session, action, called, returned });
    }
    history
}

/// `SESSION:TOKEN:MODE`.
fn holder(text: &str) -> (u64, u64, Mode) {
    let parts: Vec<&str> = text.split(':').collect();
    let mode = if parts[2] == "x" { Mode::Exclusive } else { Mode::Shared };
    (parts[0].parse().expect("a session"), parts[1].parse().expect("a token"), mode)
}

#[track_caller]
fn expect_valid(view: View, text: &str) {
    assert_eq!(check(&history(text), view), Ok(()), "{view:?}: {text}");
}

/// Expects the search to reject the history.
#[track_caller]
fn expect_invalid(view: View, text: &str) {
    let verdict = check_order(&history(text), view);
    assert!(verdict.as_ref().is_err_and(|violation| !violation.is_undecided()), "{view:?} {verdict:?}: {text}");
    assert!(check(&history(text), view).is_err());
}

/// Expects both passes to reject the history.
#[track_caller]
fn expect_invalid_in_both_passes(view: View, text: &str) {
    expect_invalid(view, text);
    let verdict = check_certain(&history(text), view);
    assert!(verdict.is_err(), "{view:?}: the first pass sees nothing: {text}");
}

#[test]
fn consecutive_grants_are_valid() {
    for view in BOTH_VIEWS {
        expect_valid(view, "");
        expect_valid(
            view,
            "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n 4..5 2 exclusive = 6\n 6..7 2 release 6 = ok",
        );
        expect_valid(view, "0..9 1 exclusive = 5\n 1..8 2 exclusive = 6\n 7..8 1 release 5 = ok");
        expect_valid(view, "0..1 1 shared = 5\n 2..3 2 shared = 6\n 4..5 1 release 5 = ok\n 5..6 2 release 6 = ok");
        expect_valid(
            view,
            "0..9 1 shared = 5\n 0..9 2 shared = 5\n 10..11 1 release 5 = ok\n 12..20 3 exclusive = 7\n 13..14 2 release 5 = ok",
        );
    }
}

#[test]
fn a_double_grant_is_rejected() {
    for view in BOTH_VIEWS {
        expect_invalid_in_both_passes(view, "0..1 1 exclusive = 5\n 2..3 2 exclusive = 6\n 4..5 1 release 5 = ok");
        expect_invalid_in_both_passes(view, "0..1 1 exclusive = 5\n 0..1 2 exclusive = 6");
        expect_valid(view, "0..1 1 exclusive = 5\n 2..5 2 exclusive = 6\n 4..6 1 release 5 = ok");
    }
}

#[test]
fn a_shared_grant_during_an_exclusive_one_is_rejected() {
    for view in BOTH_VIEWS {
        expect_invalid_in_both_passes(view, "0..1 1 exclusive = 5\n 2..3 2 shared = 6");
        expect_invalid_in_both_passes(view, "0..1 1 shared = 5\n 2..3 2 exclusive = 6");
        expect_invalid_in_both_passes(
            view,
            "0..1 1 shared = 5\n 2..3 2 shared = 6\n 4..5 1 release 5 = ok\n 6..7 3 exclusive = 7",
        );
    }
}

#[test]
fn a_non_increasing_token_is_rejected() {
    for view in BOTH_VIEWS {
        let first = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n";
        expect_invalid_in_both_passes(view, &format!("{first} 4..5 2 exclusive = 4"));
        expect_invalid_in_both_passes(view, &format!("{first} 4..5 2 exclusive = 5"));
        expect_invalid_in_both_passes(view, &format!("{first} 4..5 2 shared = 5"));
    }
    expect_invalid_in_both_passes(View::Service, "0..1 1 shared = 7\n 2..3 2 shared = 5");
    expect_valid(View::Users, "0..1 1 shared = 7\n 2..3 2 shared = 5");
    expect_invalid_in_both_passes(View::Users, "0..1 1 shared = 7\n 2..3 1 release 7 = ok\n 4..5 1 shared = 5");
}

#[test]
fn a_session_serves_its_next_user_only_from_its_cached_grant() {
    let again = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n 4..5 1 exclusive = 5\n 6..7 1 release 5 = ok";
    expect_valid(View::Users, again);
    expect_invalid_in_both_passes(View::Service, again);
    let between = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n 4..5 2 exclusive = 6\n 6..7 2 release 6 = ok\n";
    expect_invalid_in_both_passes(View::Users, &format!("{between} 8..9 1 exclusive = 5"));
    let shared = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n 4..5 2 shared = 6\n";
    expect_valid(View::Users, &format!("{shared} 6..7 1 shared = 5"));
    expect_invalid_in_both_passes(View::Users, &format!("{shared} 6..7 2 release 6 = ok\n 8..9 1 exclusive = 5"));
}

#[test]
fn local_users_of_one_session_exclude_each_other_too() {
    expect_valid(View::Users, "0..1 1 shared = 5\n 2..3 1 shared = 5\n 4..5 1 release 5 = ok\n 6..7 1 release 5 = ok");
    expect_invalid_in_both_passes(View::Users, "0..1 1 exclusive = 5\n 2..3 1 exclusive = 5");
    expect_invalid_in_both_passes(View::Users, "0..1 1 shared = 5\n 2..3 1 exclusive = 5\n 4..5 1 release 5 = ok");
    expect_invalid(View::Service, "0..1 1 shared = 5\n 2..3 1 shared = 6");
}

#[test]
fn shared_grants_from_one_op_share_a_token_but_exclusive_grants_never_do() {
    for view in BOTH_VIEWS {
        expect_valid(view, "0..9 1 shared = 5\n 10..11 2 shared = 5");
        expect_invalid(view, "0..9 1 shared = 5\n 10..11 1 release 5 = ok\n 12..13 2 exclusive = 5");
    }
    // A session cannot use a grant that has ended.
    expect_invalid_in_both_passes(
        View::Service,
        "0..1 1 shared = 5\n 2..3 2 shared = 5\n 4..5 1 release 5 = ok\n 6..7 1 shared = 5",
    );
}

#[test]
fn a_history_that_accepts_a_release_with_an_old_token_is_rejected() {
    let first = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n 4..5 2 exclusive = 6\n";
    expect_invalid_in_both_passes(View::Service, &format!("{first} 6..7 1 release 5 = ok"));
    expect_valid(View::Service, &format!("{first} 6..7 1 release 5 = not-held"));
    expect_invalid_in_both_passes(View::Service, &format!("{first} 6..7 1 release 6 = ok"));
    expect_invalid(View::Service, "0..1 1 exclusive = 5\n 2..3 1 release 5 = not-held");
    expect_invalid_in_both_passes(View::Users, "0..1 1 release 5 = ok");
}

#[test]
fn a_lock_that_stays_busy_after_its_release_is_rejected() {
    let free = "0..1 1 exclusive = 5\n 2..3 1 release 5 = ok\n";
    expect_invalid(View::Service, &format!("{free} 4..5 2 exclusive = busy"));
    expect_invalid(View::Service, &format!("{free} 4..5 2 inspect = 1:5:x"));
    expect_valid(View::Service, &format!("{free} 4..5 2 inspect ="));
    expect_valid(View::Service, "0..1 1 exclusive = 5\n 2..5 1 release 5 = ok\n 3..4 2 exclusive = busy");
}

#[test]
fn a_grant_to_a_waiter_that_gave_up_is_rejected() {
    let given_up = "0..1 1 exclusive = 5\n 2..3 2 exclusive = withdrawn\n 4..5 1 release 5 = ok\n";
    expect_valid(View::Service, &format!("{given_up} 6..7 3 exclusive = 7"));
    expect_invalid(View::Service, &format!("{given_up} 6..7 3 exclusive = busy"));
    expect_invalid(View::Service, &format!("{given_up} 6..7 3 inspect = 2:6:x"));
    expect_invalid_in_both_passes(View::Service, &format!("{given_up} 6..7 2 release 6 = ok"));
    // One user gave up. The client may keep the lock for its next user.
    expect_valid(View::Users, &format!("{given_up} 6..7 3 inspect = 2:6:x\n 8..9 2 exclusive = 6"));
}

#[test]
fn an_acquire_with_an_unknown_outcome_may_or_may_not_hold_the_lock() {
    for view in BOTH_VIEWS {
        expect_valid(view, "0.. 1 exclusive\n 1..2 2 exclusive = 5");
        expect_valid(view, "0.. 1 exclusive\n 1..2 2 exclusive = busy");
        expect_valid(view, "0.. 1 exclusive\n 5..9 1 ends = ok\n 1..2 2 exclusive = busy\n 10..11 2 exclusive = 7");
    }
    // Once a grant has been observed, it remains until its session ends.
    expect_invalid(View::Service, "0.. 1 exclusive\n 1..2 2 inspect = 1:5:x\n 3..4 2 exclusive = 6");
    expect_valid(View::Service, "0.. 1 exclusive\n 1..2 2 inspect = 1:5:x\n 2.. 1 ends\n 3..4 2 exclusive = 6");
    expect_valid(View::Service, "0.. 1 exclusive\n 1..2 2 shared = 5\n 3..4 2 release 5 = ok\n 9..10 2 shared = busy");
    expect_invalid(View::Service, "1..2 2 exclusive = busy\n 3.. 1 exclusive");
}

#[test]
fn a_release_with_an_unknown_outcome_may_free_the_lock_at_any_time_or_never() {
    let text = "0..1 1 exclusive = 5\n 2.. 1 release 5\n";
    for view in BOTH_VIEWS {
        expect_valid(view, text);
        expect_valid(view, &format!("{text} 3..4 2 exclusive = 6"));
        expect_valid(view, &format!("{text} 3..4 2 exclusive = busy\n 50..51 2 exclusive = 6"));
        expect_invalid_in_both_passes(view, "0..1 1 exclusive = 5\n 2..3 2 exclusive = 6\n 4.. 1 release 5");
    }
    expect_valid(View::Service, &format!("{text} 3..4 2 exclusive = busy\n 5..6 2 exclusive = busy"));
    expect_invalid(
        View::Service,
        &format!("{text} 3..4 2 exclusive = 6\n 5..6 2 release 6 = ok\n 7..8 2 exclusive = busy"),
    );
}

#[test]
fn a_session_that_ends_frees_its_locks_when_its_client_stops_relying_on_them() {
    for view in BOTH_VIEWS {
        let held = "0..1 1 exclusive = 5\n 10.. 1 ends\n";
        expect_valid(view, &format!("{held} 5..11 2 exclusive = 6"));
        expect_valid(view, &format!("{held} 50..51 2 exclusive = 6"));
        expect_valid(view, &format!("{held} 50..51 2 exclusive = busy"));
        expect_invalid_in_both_passes(view, &format!("{held} 5..9 2 exclusive = 6"));
        // The session had certainly ended by 20.
        let known = "0..1 1 exclusive = 5\n 10..20 1 ends\n";
        expect_valid(view, &format!("{known} 21..22 2 exclusive = 6"));
        expect_invalid_in_both_passes(view, &format!("{known} 21..22 1 exclusive = 6"));
    }
    expect_invalid(View::Service, "0..1 1 exclusive = 5\n 10..20 1 ends\n 21..22 2 exclusive = busy");
}

#[test]
fn a_grant_to_a_session_that_must_have_ended_is_rejected() {
    for view in BOTH_VIEWS {
        let ends = "0..1 1 exclusive = 5\n 2.. 1 ends\n 3..4 2 exclusive = 6\n 5..6 2 release 6 = ok\n";
        expect_valid(view, &format!("{ends} 7..8 3 exclusive = 7"));
        expect_invalid(view, &format!("{ends} 7..8 1 exclusive = 7"));
    }
}

#[test]
fn a_lapsed_guard_of_a_live_session_does_not_block_other_clients() {
    // The lease expired at 10 by the client's clock, and the user dropped its guard at 30.
    let lapsed = "0..1 1 exclusive = 5\n 10..30 1 release 5 = ok\n";
    expect_valid(View::Users, &format!("{lapsed} 11..12 2 exclusive = 6"));
    expect_invalid_in_both_passes(View::Users, &format!("{lapsed} 8..9 2 exclusive = 6"));
    expect_valid(View::Users, &format!("{lapsed} 11..12 1 exclusive = 9"));
    expect_valid(
        View::Users,
        "0..1 1 exclusive = 5\n 10..20 1 ends\n 10..30 1 release 5 = ok\n 25..26 2 exclusive = 6",
    );
}

#[test]
fn a_forced_release_invalidates_the_holders_guards_before_the_next_grant() {
    let forced = "0..1 1 exclusive = 5\n 2..3 0 force 5 = ok\n";
    // The grant was released by force, but its guard is still valid.
    expect_invalid_in_both_passes(View::Users, &format!("{forced} 4..5 2 exclusive = 6\n 6..7 1 release 5 = ok"));
    expect_valid(View::Users, &format!("{forced} 4..7 2 exclusive = 6\n 6..9 1 release 5 = ok"));
    expect_valid(
        View::Service,
        &format!("{forced} 4..5 2 exclusive = busy\n 6..7 2 exclusive = 6\n 8..9 1 release 5 = not-held"),
    );
    expect_invalid(View::Service, &format!("{forced} 6..7 2 exclusive = 6\n 8..9 1 release 5 = ok"));
    expect_invalid(View::Service, &format!("{forced} 4..5 1 exclusive = 5"));
    expect_invalid(View::Service, &format!("{forced} 4..5 0 force 5 = ok"));
    expect_invalid(View::Service, "0..1 1 exclusive = 5\n 2..3 0 force 4 = ok");
    expect_invalid(View::Service, "0..1 1 exclusive = 5\n 2..3 0 force 5 = not-held");
}

#[test]
fn a_forced_release_without_waiting_leaves_the_holder_with_a_stale_guard() {
    let forced = "0..1 1 exclusive = 5\n 2..3 0 force-now 5 = ok\n";
    expect_valid(
        View::Users,
        &format!("{forced} 4..5 2 exclusive = 6\n 6..7 1 release 5 = ok\n 8..9 2 release 6 = ok"),
    );
    expect_invalid_in_both_passes(View::Users, &format!("{forced} 4..5 2 exclusive = 6\n 6..7 3 exclusive = 7"));
    expect_valid(View::Service, &format!("{forced} 4..5 2 exclusive = 6\n 6..7 1 release 5 = not-held"));
    expect_invalid(View::Service, &format!("{forced} 4..5 2 exclusive = busy"));
    expect_valid(View::Service, "0..1 1 exclusive = 5\n 2.. 0 force-now 5\n 4..5 2 exclusive = 6");
}

#[test]
fn a_downgrade_admits_shared_requests_and_no_exclusive_ones() {
    let down = "0..1 1 exclusive = 5\n 2..3 1 downgrade 5 = ok\n";
    expect_valid(View::Service, &format!("{down} 4..5 2 shared = 6\n 6..7 1 release 5 = ok"));
    expect_invalid_in_both_passes(View::Service, &format!("{down} 4..5 2 exclusive = 6"));
    expect_invalid_in_both_passes(View::Service, "0..1 1 exclusive = 5\n 2..3 2 shared = 6\n 4..5 1 downgrade 5 = ok");
}

#[test]
fn locks_are_checked_separately_and_the_invalid_one_is_named() {
    let mut both = history("0..1 1 exclusive = 5");
    let granted = Some((3, Answer::Granted { token: 6 }));
    let operation =
        Operation { session: 2, action: Action::Acquire { mode: Mode::Exclusive }, called: 2, returned: granted };
    both.add("b", operation.clone());
    assert_eq!(check(&both, View::Users), Ok(()));
    both.add("a", operation);
    let verdict = check(&both, View::Users);
    assert_matches!(&verdict, Err(Violation::Certain(CertainViolation::HeldTwice { lock, .. })) if lock == "a");
    let text = check_order(&both, View::Users).expect_err("wrong").to_string();
    assert!(text.contains("lock \"a\"") && text.contains("2..3 session 2 Acquire"), "{text}");
}

#[test]
fn a_history_survives_a_file_round_trip() {
    let text = "0..1 1 exclusive = 5\n 2.. 1 release 5\n 3..4 2 shared = busy\n 5..6 2 inspect = 1:5:x\n 7.. 1 ends\n 8..9 0 force-now 5 = ok";
    let history = history(text);
    let mut bytes = Vec::new();
    history.write(&mut bytes).expect("written");
    assert_eq!(History::read(bytes.as_slice()).expect("read"), history);
    let first = "{\"lock\":\"a\",\"session\":1,\"action\":{\"acquire\":{\"mode\":\"exclusive\"}},\"called\":0,\"returned\":[1,{\"granted\":{\"token\":5}}]}";
    assert_eq!(String::from_utf8(bytes).expect("text").lines().next(), Some(first));
    let wrong = History::read("{\"session\":1,\"action\":\"inspect\",\"called\":0,\"returned\":null}\n".as_bytes());
    assert!(wrong.expect_err("no lock").to_string().starts_with("line 1: a session ends"));
}
