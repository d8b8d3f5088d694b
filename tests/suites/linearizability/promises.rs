//! Guards' guarantees, and their lines in a history file.

use lock_client::{FencingToken, Mode, SessionId};
use plumeria_tests::linearizability::locks::{
    Action, Answer, CertainViolation, Guarantee, History, Operation, Recorder, View, Violation, check, check_guarantees,
};
use rand_pcg::Pcg64Mcg;
use rand_pcg::rand_core::{Rng, SeedableRng};

/// Session 1 is guaranteed its lock until 90, but finds its guard invalid at 20. Session 2 is granted the lock at
/// `next`.
fn history(modes: [Mode; 2], dropped: Option<u64>, next: u64) -> History {
    let recorder = Recorder::new();
    let guard = recorder.acquire_at("a", SessionId(1), modes[0], 9).granted_at(FencingToken(5), 10);
    guard.guaranteed(90, dropped);
    guard.lost(20);
    recorder.acquire_at("a", SessionId(2), modes[1], 11).granted_at(FencingToken(6), next).lost(next);
    recorder.history()
}

fn is_broken(history: &History) -> bool {
    match check(history, View::Users) {
        Ok(()) => false,
        Err(Violation::Certain(CertainViolation::BrokenGuarantee { .. })) => true,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_conflicting_grant_during_guaranteed_validity_is_detected_even_if_the_guard_was_invalid() {
    use Mode::{Exclusive, Shared};
    for modes in [[Exclusive, Exclusive], [Exclusive, Shared], [Shared, Exclusive]] {
        assert!(is_broken(&history(modes, None, 89)), "{modes:?}");
        assert!(!is_broken(&history(modes, None, 90)), "{modes:?}");
    }
    assert!(!is_broken(&history([Shared, Shared], None, 30)));
}

#[test]
fn guaranteed_validity_ends_when_the_guard_is_dropped_or_the_lock_is_force_released() {
    assert!(is_broken(&history([Mode::Exclusive; 2], Some(40), 39)));
    assert!(!is_broken(&history([Mode::Exclusive; 2], Some(40), 41)));
    let mut forced = history([Mode::Exclusive; 2], None, 30);
    let action = Action::ForceRelease { token: 5, now: true };
    forced.add("a", Operation { session: 0, action, called: 12, returned: Some((13, Answer::Done)) });
    assert_eq!(check_guarantees(&forced), Ok(()));
}

#[test]
fn validity_guarantees_survive_a_file_round_trip_and_are_optional_in_files() {
    let history = history([Mode::Exclusive; 2], None, 89);
    let mut file = Vec::new();
    history.write(&mut file).expect("written");
    assert_eq!(History::read(&file[..]).expect("read"), history);
    let old = r#"{"lock":"a","session":1,"action":{"acquire":{"mode":"exclusive"}},"called":0,"returned":[1,{"granted":{"token":5}}]}
{"session":1,"action":"expire","called":2,"returned":null}"#;
    assert_eq!(History::read(old.as_bytes()).expect("read").len(), 2);
    let error = History::read(&br#"{"lock":"a","promise":{"session":1}}"#[..]).expect_err("incomplete");
    assert!(error.to_string().contains("missing field `token`"), "{error}");
}

#[test]
fn the_check_agrees_with_a_comparison_of_all_pairs() {
    let mut broken = 0;
    for seed in 0..1000 {
        let mut chance = Pcg64Mcg::seed_from_u64(seed);
        let mut draw = || {
            let mode = if chance.next_u64() % 2 == 0 { Mode::Shared } else { Mode::Exclusive };
            (mode, chance.next_u64() % 8, chance.next_u64() % 20)
        };
        let (mode, token, until) = draw();
        let grants = [(); 5].map(|()| draw());
        let mut history = History::default();
        history.add_guarantee("a", Guarantee { session: 1, token, mode, until, dropped: None });
        for (mode, token, at) in grants {
            let returned = Some((at, Answer::Granted { token }));
            history.add("a", Operation { session: 2, action: Action::Acquire { mode }, called: 0, returned });
        }
        let conflicts = |other| mode == Mode::Exclusive || other == Mode::Exclusive;
        let expected = grants.iter().any(|(other, later, at)| conflicts(*other) && *later > token && *at < until);
        assert_eq!(check_guarantees(&history).is_err(), expected, "seed {seed}");
        broken += u64::from(expected);
    }
    assert!((200..800).contains(&broken), "{broken}");
}
