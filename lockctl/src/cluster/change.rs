//! Requests that change the cluster.
//!
//! **A change has failed only if it was rejected or never sent.** If it may have reached a member but got no definite
//! response, its outcome is unknown, because the cluster can still commit it after `lockctl` has exited.

use std::cell::Cell;

use lock_client::{LockName, Operator};

use crate::output::failure::{Failure, SEE_STATUS, exit};
use crate::output::text::{quoted, shell_argument};

/// Describes a change for use in messages.
pub(crate) struct Change {
    /// For example "the removal of member 3".
    what: String,
    /// The command that shows whether the change has taken effect.
    check_command: String,
    was_repeated: Cell<bool>,
}

impl Change {
    pub(crate) fn new(what: impl Into<String>, check: impl Into<String>) -> Self {
        Change { what: what.into(), check_command: check.into(), was_repeated: Cell::new(false) }
    }

    /// A change whose effect `lockctl inspect` shows. `kind` is a noun, such as "transfer".
    pub(crate) fn of_lock(kind: &str, name: &LockName) -> Self {
        let name = name.as_str();
        Change::new(format!("the {kind} of {}", quoted(name)), format!("lockctl inspect {}", shell_argument(name)))
    }

    /// Runs the operator calls that make the change. If they fail while it is in doubt, the outcome is unknown.
    pub(crate) async fn make<T, E: Into<Failure>>(
        &self,
        calls: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        let (result, delivery) = Operator::track(calls).await;
        if delivery.was_repeated {
            self.was_repeated.set(true);
        }
        result.map_err(|error| if delivery.is_in_doubt { self.unknown(&error.into()) } else { error.into() })
    }

    /// Reports that the change was sent, but `cause` cut short the wait for the response.
    pub(crate) fn unknown(&self, cause: &Failure) -> Failure {
        let Change { what, check_command: check, .. } = self;
        // Leave out the remedy for the cause, because the user must find out the outcome first.
        let why = cause.parts().0.trim_end_matches(SEE_STATUS);
        let line = format!("the outcome is unknown: {what} was not confirmed ({why}), but may still take effect");
        // Any other `lockctl` exit code would imply a definite outcome.
        let status = if cause.exit_status > exit::SIGNAL { cause.exit_status } else { exit::UNAVAILABLE };
        let mut failure = Failure::new(status, line).with_hint(&format!("run '{check}' to find out"));
        failure.check_command = Some(check.clone());
        failure
    }

    /// Like [`Change::unknown`], for a cause that is just a message.
    pub(crate) fn unanswered(&self, cause: impl std::fmt::Display) -> Failure {
        self.unknown(&Failure::new(exit::UNAVAILABLE, cause))
    }

    /// Reports that the cluster found nothing to change.
    pub(crate) fn not_found(&self, line: &str) -> Failure {
        if self.was_repeated.get() {
            let note = "the request was retried after a response was lost, so the first attempt may have taken effect";
            return Failure::new(exit::NOT_HELD, format!("{line}; {note}"));
        }
        Failure::new(exit::NOT_HELD, line)
    }
}
