//! Tests the linearizability checker with valid and invalid histories, and checks histories from a real cluster.

mod cluster;
mod lock_cluster;
mod lock_truth;
mod locks;
mod permits;
mod promises;
mod random;
mod random_locks;
mod transfers;

use plumeria_tests::linearizability::{Action, Answer, History, Operation, Violation, check};

/// Parses a register history, with one operation per line: `FROM..TO ACTION KEY WORDS = ANSWER`. Without `TO` and an
/// answer, the outcome is unknown. `-` means no value.
fn history(text: &str) -> History<String, String> {
    let mut history = History::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let value = |word: &str| (word != "-").then(|| word.to_owned());
        let (from, to) = words[0].split_once("..").expect("a span");
        let (action, answer) = match words[1..] {
            ["get", _, ref answer @ ..] => (Action::Get, answer),
            ["put", _, written, ref answer @ ..] => (Action::Put(value(written)), answer),
            ["cas", _, expected, written, ref answer @ ..] => {
                (Action::Cas { expected: value(expected), value: value(written) }, answer)
            }
            _ => panic!("no operation: {line}"),
        };
        let answer = match (&action, answer) {
            (_, []) => None,
            (Action::Get, ["=", held]) => Some(Answer::Holds(value(held))),
            (_, ["=", "ok"]) => Some(Answer::Done),
            (Action::Cas { .. }, ["=", "differs"]) => Some(Answer::Differs),
            _ => panic!("no answer: {line}"),
        };
        let returned = answer.map(|answer| (to.parse().expect("an answer comes at a time"), answer));
        history.add(words[2].to_owned(), Operation { action, called: from.parse().expect("a time"), returned });
    }
    history
}

fn expect_right(text: &str) {
    assert_eq!(check(&history(text)), Ok(()), "{text}");
}

/// Expects an invalid history in which this many answers can be explained.
fn expect_wrong(explains: usize, text: &str) {
    match check(&history(text)) {
        Err(Violation::NotLinearizable { explained, .. }) => assert_eq!(explained, explains, "{text}"),
        other => panic!("{other:?}: {text}"),
    }
}

#[test]
fn a_register_starts_empty_and_returns_the_last_written_value() {
    expect_right("");
    expect_right("0..1 get k = -");
    expect_right("0..1 put k a = ok\n 2..3 put k b = ok\n 4..5 get k = b\n 6..7 put k - = ok\n 8..9 get k = -");
}

#[test]
fn a_read_during_a_write_may_return_either_value() {
    expect_right("0..1 put k a = ok\n 2..9 put k b = ok\n 3..4 get k = a\n 5..6 get k = b");
    expect_right("0..1 put k a = ok\n 2..9 put k b = ok\n 3..4 get k = b\n 5..6 get k = b");
    expect_wrong(3, "0..1 put k a = ok\n 2..9 put k b = ok\n 3..4 get k = b\n 5..6 get k = a");
}

#[test]
fn a_call_and_a_return_at_the_same_time_overlap() {
    expect_right("0..2 put k a = ok\n 2..3 get k = -");
    expect_wrong(1, "0..2 put k a = ok\n 3..4 get k = -");
}

#[test]
fn a_stale_read_is_rejected() {
    expect_wrong(2, "0..1 put k a = ok\n 2..3 put k b = ok\n 4..5 get k = a");
    expect_wrong(1, "0..1 put k a = ok\n 2..3 get k = -");
}

#[test]
fn a_lost_update_is_rejected() {
    expect_wrong(2, "0..1 put k 0 = ok\n 2..9 cas k 0 1 = ok\n 3..8 cas k 0 2 = ok\n 10..11 get k = 2");
    expect_wrong(2, "0..1 put k a = ok\n 2..3 put k b = ok\n 4..5 get k = -");
}

#[test]
fn only_one_of_two_identical_cas_operations_succeeds() {
    expect_right("0..9 cas k - a = ok\n 0..9 cas k - b = differs\n 10..11 get k = a");
    expect_wrong(1, "0..9 cas k - a = ok\n 0..9 cas k - b = ok");
}

#[test]
fn a_spurious_cas_failure_is_rejected() {
    expect_wrong(1, "0..1 put k a = ok\n 2..3 cas k a b = differs");
    expect_right("0..1 put k a = ok\n 2..9 cas k a b = differs\n 3..4 put k c = ok");
}

#[test]
fn a_value_that_was_never_written_is_rejected() {
    expect_wrong(1, "0..1 put k a = ok\n 2..3 get k = b");
    expect_wrong(1, "0..1 put k a = ok\n 2..3 get k = b\n 4..5 put k b = ok");
}

#[test]
fn an_unknown_write_takes_effect_at_any_later_time_or_never() {
    expect_right("0.. put k a\n 1..2 get k = -\n 100..101 get k = -");
    expect_right("0.. put k a\n 1..2 get k = -\n 100..101 get k = a");
    expect_right("0.. put k a\n 1..2 put k b = ok\n 3..4 get k = b\n 5..6 get k = a");
    expect_right("0.. cas k b a\n 1..2 put k b = ok\n 3..4 get k = b\n 5..6 cas k a c = ok");
    expect_wrong(0, "0..1 get k = a\n 2.. put k a");
}

#[test]
fn an_unknown_write_that_appears_and_disappears_is_rejected() {
    expect_wrong(2, "0..1 put k b = ok\n 2.. put k a\n 3..4 get k = a\n 5..6 get k = b");
    expect_wrong(2, "0.. put k a\n 1..2 get k = a\n 3..4 put k b = ok\n 5..6 get k = a");
    expect_right("0.. put k a\n 0.. put k a\n 1..2 get k = a\n 3..4 put k b = ok\n 5..6 get k = a");
}

#[test]
fn unknown_operations_build_on_each_other() {
    expect_right("0.. put k a\n 0.. cas k a b\n 0.. cas k b c\n 1..2 get k = -\n 3..4 get k = c");
    expect_wrong(1, "0.. put k a\n 0.. cas k b c\n 1..2 get k = -\n 3..4 get k = c");
    expect_right("0.. put k a\n 1..2 cas k - b = differs\n 3..4 get k = a");
}

#[test]
fn registers_are_checked_separately_and_the_invalid_one_is_named() {
    let text = "0..1 put good a = ok\n 2..3 get good = a\n 0..1 put wrong b = ok\n 2..3 get wrong = a";
    let violation = check(&history(text)).expect_err("register wrong is wrong").to_string();
    for part in
        ["register \"wrong\"", "explains 1 of the answers", "state is Some(\"b\")", "2..3 Get = Holds(Some(\"a\"))"]
    {
        assert!(violation.contains(part), "{violation}");
    }
}

#[test]
#[ignore = "slow, so tests/scripts/long runs it"]
fn a_search_that_gives_up_reports_no_verdict() {
    let mut text = String::new();
    for number in 0..24 {
        text += &format!("0..100 put k {number} = ok\n");
    }
    text += "101..102 get k = none-of-them";
    assert_eq!(check(&history(&text)), Err(Violation::Undecided { object: "register \"k\"".into() }));
}
