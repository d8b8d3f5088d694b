//! Translates the replica's replies and rejections into answers for clients.
//!
//! Why this is correct: an answer only says "not executed" if that is true of every command in the request.
//!
//! Messages in replies are [reworded](super::wording) along the way.

use lock_protocol::reservation::ReservationAnswer;
use lock_protocol::{
    Begun, DeletedMarks, Evicted, ForcedGrant, Mark, Marked, Opened, Outcome, Published, QueryAnswer, RecoveryAnswer,
    Refusal,
};
use rsm::{MemberId, Rejection, View};

pub use super::commands::{check_size, command, commands};
use super::wording::reword;
use crate::core::machine::Reply;

/// The outcomes of a submission. If any command has no outcome, the whole submission fails. The client then resends it,
/// and the machine remembers what it has already executed.
///
/// # Errors
/// See [`Refusal`].
pub fn outcomes(answers: Vec<Result<Vec<u8>, Rejection>>) -> Result<Vec<Outcome>, Refusal> {
    let executed = answers.iter().any(Result::is_ok);
    let unknown = answers.iter().any(|answer| matches!(answer, Err(Rejection::Unknown)));
    let outcome = |answer: Result<Vec<u8>, Rejection>| match answer {
        Err(_) if executed || unknown => Err(Refusal::Unknown),
        Err(rejection) => Err(refusal_of(rejection)),
        Ok(bytes) => match reply(&bytes)? {
            Reply::Outcome(Outcome::LimitReached { limit }) => Ok(Outcome::LimitReached { limit: reword(limit) }),
            Reply::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected(&other)),
        },
    };
    answers.into_iter().map(outcome).collect()
}

/// The answer to an open.
///
/// # Errors
/// Fails if a limit was reached, or the reply belongs to another op.
pub fn opened(bytes: &[u8]) -> Result<Opened, Refusal> {
    match reply(bytes)? {
        Reply::Opened(opened) => Ok(opened),
        Reply::Refused(quota) => Err(Refusal::Invalid(reword(quota))),
        Reply::Busy(limit) => Err(Refusal::Busy(reword(limit))),
        other => Err(unexpected(&other)),
    }
}

/// The answer to a close.
///
/// # Errors
/// Fails if the op was rejected, or the reply belongs to another op.
pub fn closed(bytes: &[u8]) -> Result<(), Refusal> {
    match reply(bytes)? {
        Reply::Closed => Ok(()),
        Reply::Refused(why) => Err(Refusal::Invalid(reword(why))),
        other => Err(unexpected(&other)),
    }
}

/// The answer to a query.
///
/// # Errors
/// Fails if the reply belongs to another op.
pub fn answer(bytes: &[u8]) -> Result<QueryAnswer, Refusal> {
    match reply(bytes)? {
        Reply::Answer(answer) => Ok(answer),
        other => Err(unexpected(&other)),
    }
}

/// The answer to a forced release.
///
/// # Errors
/// Fails if a limit was reached, or the reply belongs to another op.
pub fn forced(bytes: &[u8]) -> Result<Vec<ForcedGrant>, Refusal> {
    match reply(bytes)? {
        Reply::Forced(grants) => Ok(grants),
        Reply::Refused(why) => Err(Refusal::Invalid(reword(why))),
        Reply::Busy(limit) => Err(Refusal::Busy(reword(limit))),
        other => Err(unexpected(&other)),
    }
}

/// The answer to publishing a value.
///
/// # Errors
/// Fails if the reply belongs to another op.
pub fn published(bytes: &[u8]) -> Result<Published, Refusal> {
    match reply(bytes)? {
        Reply::Published(Published::LimitReached { limit }) => Ok(Published::LimitReached { limit: reword(limit) }),
        Reply::Published(answer) => Ok(answer),
        other => Err(unexpected(&other)),
    }
}

/// The answer to setting a mark.
///
/// # Errors
/// Fails if the reply belongs to another op.
pub fn marked(bytes: &[u8]) -> Result<Marked, Refusal> {
    match reply(bytes)? {
        Reply::Marked(answer) => Ok(reword_marked(answer)),
        other => Err(unexpected(&other)),
    }
}

fn reword_marked(marked: Marked) -> Marked {
    match marked {
        Marked::LimitReached { limit } => Marked::LimitReached { limit: reword(limit) },
        other => other,
    }
}

/// The answer to deleting a mark.
///
/// # Errors
/// Fails if the reply belongs to another op.
pub fn deleted_mark(bytes: &[u8]) -> Result<Option<Mark>, Refusal> {
    match reply(bytes)? {
        Reply::DeletedMark(mark) => Ok(mark),
        other => Err(unexpected(&other)),
    }
}

/// The answer to beginning a run.
pub(crate) fn begun(bytes: &[u8]) -> Result<Begun, Refusal> {
    match reply(bytes)? {
        Reply::Begun(mut begun) => {
            begun.marked = reword_marked(begun.marked);
            Ok(*begun)
        }
        other => Err(unexpected(&other)),
    }
}

/// The answer to ending a run, or to recording a nesting.
pub(crate) fn recorded(bytes: &[u8]) -> Result<bool, Refusal> {
    match reply(bytes)? {
        Reply::Recorded(is_recorded) => Ok(is_recorded),
        other => Err(unexpected(&other)),
    }
}

/// The answer to deleting marks by prefix.
pub(crate) fn deleted_marks(bytes: &[u8]) -> Result<DeletedMarks, Refusal> {
    match reply(bytes)? {
        Reply::DeletedMarks(deleted) => Ok(deleted),
        other => Err(unexpected(&other)),
    }
}

/// The answer to a reservation call.
///
/// # Errors
/// Fails if the call was rejected, or the reply belongs to another op.
pub fn reservation(bytes: &[u8]) -> Result<ReservationAnswer, Refusal> {
    match reply(bytes)? {
        Reply::Reservation(Ok(ReservationAnswer::LimitReached(limit))) => {
            Ok(ReservationAnswer::LimitReached(reword(limit)))
        }
        Reply::Reservation(answer) => answer,
        other => Err(unexpected(&other)),
    }
}

/// The answer to an eviction. `None` if the op has to be repeated.
pub(crate) fn evicted(bytes: &[u8]) -> Result<Option<Evicted>, Refusal> {
    match reply(bytes)? {
        Reply::Evicted { answer, more } => Ok((!more).then_some(answer)),
        other => Err(unexpected(&other)),
    }
}

/// The answer to a recovery report.
///
/// # Errors
/// Fails if the session has ended, or the reply belongs to another op.
pub fn recovery(bytes: &[u8]) -> Result<RecoveryAnswer, Refusal> {
    match reply(bytes)? {
        Reply::Recovery(answer) => Ok(answer),
        Reply::SessionGone => Err(Refusal::SessionGone),
        other => Err(unexpected(&other)),
    }
}

/// The answer for a rejected command.
pub fn refusal_of(rejection: Rejection) -> Refusal {
    match rejection {
        Rejection::NotPrimary { hint } => Refusal::NotPrimary { hint },
        Rejection::ViewChanging => Refusal::ViewChanging,
        Rejection::Busy => Refusal::Busy(rejection.to_string()),
        Rejection::Unknown => Refusal::Unknown,
    }
}

/// How a member that is not the active primary rejects requests that need the primary.
pub fn not_serving(member: MemberId, view: Option<&View>) -> Refusal {
    let primary = view.and_then(|view| view.slots.iter().find(|slot| slot.member == view.primary));
    match primary {
        Some(slot) if slot.member != member => Refusal::NotPrimary { hint: Some(slot.address.clone()) },
        _ => Refusal::ViewChanging,
    }
}

fn reply(bytes: &[u8]) -> Result<Reply, Refusal> {
    Reply::decode(bytes).map_err(|error| {
        tracing::error!(
            %error,
            "cannot decode the reply to a log entry; this is a bug, so please report it with \
             this log, and restart this member if it happens again"
        );
        Refusal::Unknown
    })
}

fn unexpected(reply: &Reply) -> Refusal {
    tracing::error!(
        ?reply,
        "a log entry received the wrong type of reply; this is a bug, so please report it with \
         this log, and restart this member if it happens again"
    );
    Refusal::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued() -> Result<Vec<u8>, Rejection> {
        Ok(Reply::Outcome(Outcome::Queued).encode())
    }

    #[test]
    fn outcomes_are_in_the_order_of_the_requests() {
        let gone = Ok(Reply::Outcome(Outcome::Gone).encode());
        assert_eq!(outcomes(vec![queued(), gone]), Ok(vec![Outcome::Queued, Outcome::Gone]));
        assert_eq!(outcomes(vec![]), Ok(vec![]));
    }

    #[test]
    fn a_refusal_says_not_executed_only_if_that_is_true_for_every_request() {
        let changing = || Err(Rejection::ViewChanging);
        assert_eq!(outcomes(vec![changing(), changing()]), Err(Refusal::ViewChanging));
        assert_eq!(outcomes(vec![queued(), changing()]), Err(Refusal::Unknown));
        assert_eq!(outcomes(vec![changing(), Err(Rejection::Unknown)]), Err(Refusal::Unknown));
        let busy = outcomes(vec![Err(Rejection::Busy)]);
        assert_eq!(busy, Err(Refusal::Busy("too many requests are pending".into())));
    }

    #[test]
    fn a_limit_is_reported_in_clear_words() {
        let limit = "what all sessions hold, wait for and are answered: at most 9".to_owned();
        let reached = Ok(Reply::Outcome(Outcome::LimitReached { limit }).encode());
        let limit = "the cluster can store at most 9 lock entries; run 'lockctl usage' to see which clients are using \
                     them"
            .to_owned();
        assert_eq!(outcomes(vec![reached]), Ok(vec![Outcome::LimitReached { limit }]));
    }

    #[test]
    fn a_reply_to_a_different_op_gives_an_unknown_outcome() {
        assert_eq!(outcomes(vec![Ok(Reply::Closed.encode())]), Err(Refusal::Unknown));
        assert_eq!(outcomes(vec![Ok(vec![250])]), Err(Refusal::Unknown));
    }
}
