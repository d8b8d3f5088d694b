//! Lets tests compare a refusal with the examples that every client's tests classify.

use std::fmt::Debug;

use lock_protocol::Refusal;

/// Asserts that `spec/errors.txt` lists the refusal under this class.
#[track_caller]
pub(crate) fn assert_listed<T: Debug>(class: &str, answer: Result<T, Refusal>) {
    let line = match answer {
        Err(Refusal::Busy(text)) => format!("{class} Busy {text}"),
        Err(Refusal::Invalid(text)) => format!("{class} Invalid {text}"),
        Err(Refusal::Denied(text)) => format!("{class} Denied {text}"),
        other => panic!("no refusal with a reason: {other:?}"),
    };
    assert!(include_str!("../../spec/errors.txt").lines().any(|it| it == line), "spec/errors.txt lacks: {line}");
}
