//! Runs the libraries' calls through [`across_sessions`], and builds the errors for calls that cannot get a session.

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use lock_client::{AttemptError, NoSession, SessionSource, across_sessions};
use wire::readable;

use super::session::Session;
use super::{Error, ErrorKind, Sessions, Wait, WaitLimits};

impl Sessions {
    /// Calls `call` with the current session, and again with a new one if that session has ended.
    pub(super) async fn call<T, F>(&self, call: impl Fn(Arc<Session>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.call_within(WaitLimits::new(Wait::Unlimited, Duration::ZERO), call).await
    }

    /// Like [`Sessions::call`], but the caller's limits decide how long an outage may last (C6).
    pub(super) async fn call_within<T, F>(
        &self,
        limits: WaitLimits,
        call: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let caller = Caller { sessions: self, wait: limits.wait };
        let attempt = |session| call(session).map_err(|error| classify(error, limits.wait));
        across_sessions(&caller, limits.outage_limit(), attempt).await
    }
}

fn classify(error: Error, wait: Wait) -> AttemptError<Error> {
    if error.is_session_ended() {
        AttemptError::SessionEnded
    } else if wait == Wait::Try && error.kind() == ErrorKind::Unavailable {
        // Any other call waits out an outage within its attempt.
        AttemptError::Unanswered(error)
    } else {
        AttemptError::Failed(error)
    }
}

/// A client, as seen by one of its calls.
struct Caller<'a> {
    sessions: &'a Sessions,
    wait: Wait,
}

impl SessionSource for Caller<'_> {
    type Session = Arc<Session>;
    type OpenError = Error;
    type Error = Error;

    fn current(&self) -> Result<Option<Arc<Session>>, Error> {
        let current = self.sessions.current();
        self.sessions.check_not_closed()?;
        Ok(current)
    }

    async fn open(&self) -> Result<Arc<Session>, Error> {
        self.sessions.open().await
    }

    /// The application may have no runtime, so this uses the client's own timer.
    async fn open_within(&self, limit: Duration) -> Option<Result<Arc<Session>, Error>> {
        match self.sessions.timer() {
            Ok(timer) => timer.within(limit, self.sessions.open()).await,
            Err(error) => Some(Err(error)),
        }
    }

    async fn is_outage(&self, error: &Error) -> bool {
        error.may_pass && !self.sessions.settings.has_connect_timeout
    }

    fn forget(&self, ended: &Arc<Session>) {
        self.sessions.forget(ended);
    }

    async fn explain(&self, reason: NoSession<Error>, _: Duration) -> Error {
        match (reason, self.wait) {
            (NoSession::Failed(error), _) => error,
            (NoSession::TimedOut { last, .. }, Wait::AtMost(timeout)) => self.timeout(timeout, last),
            (NoSession::TimedOut { allowed, last }, _) => {
                let last = last.expect("only a timeout ends the first search");
                let message = format!("gave up after retrying for {}: {last}", readable(allowed));
                last.with_message(message)
            }
        }
    }
}

impl Caller<'_> {
    /// Reports and returns the error for a call that timed out while searching for a primary.
    fn timeout(&self, timeout: Duration, last_search: Option<Error>) -> Error {
        let error = Error::timeout(timeout, "no primary is available", true);
        let answers = self.sessions.answers.borrow().clone();
        let error = match last_search {
            // The failure already says what to check.
            Some(failure) => error.followed_by(failure),
            None if answers.is_empty() => error.with_connect_remedy(),
            None => error.followed_by(answers).with_connect_remedy(),
        };
        self.sessions.report_outage(&error);
        error
    }
}
