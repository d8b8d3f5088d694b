//! Failures: one line for people and an exit status for scripts.

use std::fmt;

use lock_client::{
    AcquireError, CloseError, ConnectError, OnceError, PermitError, PublishError, QueryError, RefusalClass,
};
use wire::secret;

use crate::output::text::one_line;

/// Exit statuses of `lockctl`. `run` exits with its command's status, or with 128 plus the number of the signal that
/// terminated it.
pub mod exit {
    /// Success.
    pub const OK: u8 = 0;
    /// No session holds the lock with that token, this shell did not acquire it, or there is no such mark
    /// or session.
    pub const NOT_HELD: u8 = 1;
    /// Error in the command line, a variable or a configuration file.
    pub const USAGE: u8 = 2;
    /// The cluster is unreachable or unavailable, or a limit or quota has been reached (EX_UNAVAILABLE in sysexits).
    pub const UNAVAILABLE: u8 = 69;
    /// The command's first process succeeded, but `run` had to terminate others (EX_SOFTWARE).
    pub const UNFINISHED: u8 = 70;
    /// An operation on this host failed (EX_OSERR).
    pub const SYSTEM: u8 = 71;
    /// Another client held the lock for too long (EX_TEMPFAIL).
    pub const NOT_ACQUIRED: u8 = 75;
    /// The lock was lost while it was held.
    pub const LOST: u8 = 76;
    /// The cluster's access rules do not allow the operation (EX_NOPERM).
    pub const DENIED: u8 = 77;
    /// A job was not started because of a run with a different schedule (EX_CONFIG).
    pub const OTHER_SCHEDULE: u8 = 78;
    /// The command exists but cannot be executed, as in shells.
    pub const NOT_EXECUTABLE: u8 = 126;
    /// The command does not exist, as in shells.
    pub const NOT_FOUND: u8 = 127;
    /// Added to the number of the signal that terminated a command, as in shells.
    pub const SIGNAL: u8 = 128;
}

/// Suffix for the error message when the cluster could not serve a request.
pub(crate) const SEE_STATUS: &str = "; check the cluster with 'lockctl status'";

/// An exit status and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) exit_status: u8,
    pub(crate) line: String,
    /// If the outcome of a change is unknown, the command that shows it.
    pub(crate) check_command: Option<String>,
    /// Position in `line` of the "; " that precedes the hint.
    hint_at: Option<usize>,
}

impl Failure {
    pub(crate) fn new(exit: u8, line: impl fmt::Display) -> Self {
        let line = one_line(&line.to_string());
        // Hide secrets only in the messages that repeat settings. The others contain lock names, which are public and
        // can look random.
        Failure {
            exit_status: exit,
            line: if matches!(exit, exit::USAGE | exit::SYSTEM | exit::NOT_FOUND) {
                secret::hide_in(&line)
            } else {
                line
            },
            check_command: None,
            hint_at: None,
        }
    }

    pub(crate) fn usage(line: impl fmt::Display) -> Self {
        Failure::new(exit::USAGE, line)
    }

    pub(crate) fn system(line: impl fmt::Display) -> Self {
        Failure::new(exit::SYSTEM, line)
    }

    /// Exits without a message.
    pub(crate) fn quiet(exit: u8) -> Self {
        Failure { exit_status: exit, line: String::new(), check_command: None, hint_at: None }
    }

    /// Appends a remedy, which a terminal shows on a second line.
    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.hint_at = self.hint_at.or(Some(self.line.len()));
        self.line = format!("{}; {}", self.line, one_line(hint));
        self
    }

    /// What went wrong, and the hint if there is one.
    pub(crate) fn parts(&self) -> (&str, Option<&str>) {
        match self.hint_at.and_then(|at| self.line.split_at_checked(at)) {
            Some((problem, hint)) => (problem, hint.strip_prefix("; ")),
            None => (self.line.as_str(), None),
        }
    }

    /// The value of the JSON key `outcome`, which is only present if the outcome is unknown.
    pub(crate) fn outcome(&self) -> Option<&'static str> {
        self.check_command.as_ref().map(|_| "unknown")
    }

    /// A signal interrupted the wait for a lock.
    pub(crate) fn signal(number: i32) -> Self {
        let exit = u8::try_from(number).ok().and_then(|number| number.checked_add(exit::SIGNAL)).unwrap_or(u8::MAX);
        Failure::new(exit, format!("interrupted by signal {number} before the lock was acquired"))
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Endpoint(error) => Failure::usage(error),
            ConnectError::NoEndpoint => Failure::usage(
                "no member address is configured; set --endpoints or LOCK_ENDPOINTS to HOST:PORT,HOST:PORT",
            ),
            ConnectError::NoPrimary { .. } => Failure::new(exit::UNAVAILABLE, error),
            // Applications match on this enum exhaustively, so a denial has no variant of its own.
            ConnectError::Refused(tried) if RefusalClass::of(&tried.answer) == RefusalClass::Denied => {
                Failure::new(exit::DENIED, tried)
            }
            ConnectError::Refused(tried) => Failure::new(exit::UNAVAILABLE, tried),
            ConnectError::Group(_) => Failure::usage(error),
            ConnectError::Thread(_) | ConnectError::ThreadEnded => Failure::system(error),
        }
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::Name(error) => Failure::usage(error),
            QueryError::Refused(why) if RefusalClass::of(&why) == RefusalClass::OtherWeight => Failure::usage(why),
            // The message includes its own remedy.
            QueryError::Refused(ref why) if RefusalClass::of(why) == RefusalClass::Limit => {
                Failure::new(exit::UNAVAILABLE, error)
            }
            QueryError::Denied(_) => Failure::new(exit::DENIED, error),
            QueryError::NoPrimary { .. } | QueryError::Refused(_) | QueryError::Closed => {
                Failure::new(exit::UNAVAILABLE, format!("{error}{SEE_STATUS}"))
            }
        }
    }
}

impl From<AcquireError> for Failure {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::Name(error) => Failure::usage(error),
            AcquireError::Set(error) => Failure::usage(error),
            AcquireError::Timeout { .. } => Failure::new(exit::NOT_ACQUIRED, error),
            AcquireError::Denied(_) => Failure::new(exit::DENIED, error),
            AcquireError::Limit(_) | AcquireError::SessionLost | AcquireError::Closed => {
                Failure::new(exit::UNAVAILABLE, error)
            }
        }
    }
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Value(error) => Failure::usage(error),
            PublishError::NotHeld => Failure::new(exit::LOST, error),
            PublishError::Query(error) => error.into(),
            _ => Failure::new(exit::UNAVAILABLE, error),
        }
    }
}

impl From<PermitError> for Failure {
    fn from(error: PermitError) -> Self {
        match error {
            PermitError::Size(error) => Failure::usage(error),
            PermitError::Acquire(error) => error.into(),
            _ => Failure::new(exit::UNAVAILABLE, error),
        }
    }
}

impl From<OnceError> for Failure {
    fn from(error: OnceError) -> Self {
        match error {
            OnceError::Acquire(error) => error.into(),
            OnceError::NotHeld => Failure::new(exit::LOST, error),
            // The cause is a clock or a software version, which `lockctl status` does not show.
            OnceError::Query(QueryError::Refused(reason)) => Failure::new(exit::UNAVAILABLE, reason),
            OnceError::Query(error) => error.into(),
            _ => Failure::new(exit::UNAVAILABLE, error),
        }
    }
}

impl From<CloseError> for Failure {
    fn from(error: CloseError) -> Self {
        Failure::new(exit::UNAVAILABLE, error)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_error_has_the_exit_status_documented_in_the_help() {
        let timeout = AcquireError::Timeout { waited: Duration::from_secs(1), reason: "others hold it" };
        assert_eq!(Failure::from(timeout).exit_status, 75);
        assert_eq!(Failure::from(AcquireError::Limit("full".into())).exit_status, 69);
        assert_eq!(Failure::from(AcquireError::Denied("client a may not".into())).exit_status, 77);
        assert_eq!(Failure::from(QueryError::Denied("client a may not".into())).exit_status, 77);
        assert_eq!(Failure::from(AcquireError::SessionLost).exit_status, 69);
        assert_eq!(Failure::from(ConnectError::NoEndpoint).exit_status, 2);
        assert_eq!(Failure::from(QueryError::Closed).exit_status, 69);
        let unreachable = ConnectError::NoPrimary { waited: Duration::from_secs(5), tried: vec![] };
        assert_eq!(Failure::from(unreachable).exit_status, 69);
        assert_eq!(Failure::signal(15).exit_status, 143);
    }

    #[test]
    fn hints_are_part_of_the_line_and_can_be_split_off() {
        let failure = Failure::new(exit::LOST, "one; two");
        assert_eq!(failure.parts(), ("one; two", None));
        let failure = failure.with_hint("wait").with_hint("try again");
        assert_eq!(failure.line, "one; two; wait; try again");
        assert_eq!(failure.parts(), ("one; two", Some("wait; try again")));
    }

    #[test]
    fn a_rejected_session_open_has_the_exit_status_of_its_error_class() {
        let rows = include_str!("../../../spec/errors.txt").lines().map(|line| line.splitn(3, ' ').collect::<Vec<_>>());
        let refusals: Vec<_> = rows.filter(|row| matches!(row[..], [_, "Invalid" | "Denied", _])).collect();
        assert!(refusals.iter().any(|row| row[0] == "no-rule"));
        for row in refusals {
            let endpoint = "localhost:1".parse().expect("an address");
            let error = ConnectError::Refused(lock_client::Tried::new(endpoint, row[2].into()));
            assert_eq!(Failure::from(error).exit_status, if row[0] == "no-rule" { 77 } else { 69 }, "{row:?}");
        }
    }
}
