//! Decides how a call behaves across sessions: when it opens one, how long it waits out an outage, and when it retries
//! (C6). The `plumeria` crate, `lockctl` and the HTTP service all acquire through [`across_sessions`].

use std::time::{Duration, Instant, SystemTime};

use crate::{AcquireError, PermitError, QueryError};

/// Runs `attempt` in the current session, retrying until it succeeds or fails permanently.
///
/// A lost session is replaced as often as necessary, because the call has not been answered yet. Only an outage counts
/// against `limit`. There is no pause between attempts, so each must do its own waiting.
///
/// # Errors
/// Returns the last attempt's error, or the source's [explanation](SessionSource::explain) of why it has no session.
pub async fn across_sessions<S: SessionSource, T, F>(
    source: &S,
    limit: OutageLimit,
    attempt: impl Fn(S::Session) -> F,
) -> Result<T, S::Error>
where
    F: Future<Output = Result<T, AttemptError<S::Error>>>,
{
    loop {
        let session = match source.current()? {
            Some(session) => session,
            // Boxing keeps the future small when a session is already open.
            None => Box::pin(open(source, limit)).await?,
        };
        match attempt(session.clone()).await {
            Ok(value) => return Ok(value),
            Err(AttemptError::SessionEnded) => source.forget(&session),
            Err(AttemptError::GrantLost) => {}
            Err(AttemptError::Unanswered(_)) if !limit.left().is_zero() => source.on_outage(None),
            Err(AttemptError::Unanswered(error) | AttemptError::Failed(error)) => return Err(error),
        }
    }
}

async fn open<S: SessionSource>(source: &S, limit: OutageLimit) -> Result<S::Session, S::Error> {
    let began = Instant::now();
    match search_repeatedly(source, limit).await {
        Ok(session) => Ok(session),
        Err(reason) => Err(source.explain(reason, began.elapsed()).await),
    }
}

async fn search_repeatedly<S: SessionSource>(
    source: &S,
    limit: OutageLimit,
) -> Result<S::Session, NoSession<S::OpenError>> {
    let began = Instant::now();
    let allowed = limit.left();
    // `allowed` is the time budget for this outage. The limit is read again because the wall clock can jump past its
    // end.
    let left = || limit.left().min(allowed.saturating_sub(began.elapsed()));
    let mut last = None;
    loop {
        // Even a call that does not wait out outages needs time to find the primary.
        let opened = if last.is_none() && !limit.is_deadline {
            source.open().await
        } else {
            match source.open_within(left()).await {
                Some(opened) => opened,
                None => return Err(NoSession::TimedOut { allowed, last }),
            }
        };

        let error = match opened {
            Ok(session) => return Ok(session),
            Err(error) => error,
        };
        // After a deadline, the next round reports the timeout.
        let has_time = limit.is_deadline || !left().is_zero();
        if !has_time || !source.is_outage(&error).await {
            return Err(NoSession::Failed(error));
        }
        source.on_outage(Some(&error));
        last = Some(error);
    }
}

/// Holds the current session for [`across_sessions`], and opens the next one.
pub trait SessionSource {
    /// A handle to an open session, such as a [`LockClient`](crate::LockClient).
    type Session: Clone;
    /// Why a search for a primary failed to open a session.
    type OpenError;
    /// The error of a call.
    type Error;

    /// Returns the open session, if there is one.
    ///
    /// # Errors
    /// Fails if the source no longer accepts calls.
    fn current(&self) -> Result<Option<Self::Session>, Self::Error>;

    /// Searches for a primary once, and makes the new session the current one.
    fn open(&self) -> impl Future<Output = Result<Self::Session, Self::OpenError>>;

    /// Like [`SessionSource::open`], but gives up after `limit`. The default implementation, which needs a tokio
    /// runtime, then drops the search and returns `None`. With an [`OutageLimit::deadline`], only `None` stops further
    /// searches.
    fn open_within(&self, limit: Duration) -> impl Future<Output = Option<Result<Self::Session, Self::OpenError>>> {
        async move { tokio::time::timeout(limit, self.open()).await.ok() }
    }

    /// Returns whether the error may be transient, so that another search is worthwhile.
    fn is_outage(&self, error: &Self::OpenError) -> impl Future<Output = bool>;

    /// Called each time the call continues despite an outage. `search` is `None` if the call has a session.
    fn on_outage(&self, _search: Option<&Self::OpenError>) {}

    /// Drops a session that has ended, unless another one has already replaced it.
    fn forget(&self, ended: &Self::Session);

    /// Returns the error for a call that has no session after waiting for `waited`.
    fn explain(&self, reason: NoSession<Self::OpenError>, waited: Duration) -> impl Future<Output = Self::Error>;
}

/// How long a call waits for a primary.
#[derive(Clone, Copy, Debug)]
pub struct OutageLimit {
    started: Instant,
    /// Measured from `started`.
    total: Duration,
    /// Measured from the start of each outage.
    each: Duration,
    /// Unlike the other limits, this one follows the wall clock.
    end: Option<SystemTime>,
    /// Whether the limit applies even to the first search.
    is_deadline: bool,
}

impl OutageLimit {
    /// The call gives up `limit` after `started`, even during its first search for a primary.
    pub fn deadline(started: Instant, limit: Duration) -> Self {
        OutageLimit { is_deadline: true, ..OutageLimit::total(started, limit) }
    }

    /// Like [`OutageLimit::deadline`], but the first search for a primary always gets its connect timeout.
    pub fn total(started: Instant, limit: Duration) -> Self {
        OutageLimit { started, total: limit, each: Duration::MAX, end: None, is_deadline: false }
    }

    /// Opening each session gets the whole `limit`, so the time spent waiting for other holders does not count. While
    /// the call has a session, any limit above zero lets it wait indefinitely.
    pub fn each(limit: Duration) -> Self {
        OutageLimit { started: Instant::now(), total: Duration::MAX, each: limit, end: None, is_deadline: false }
    }

    /// Also stops waiting at `end`.
    #[must_use]
    pub fn until(self, end: SystemTime) -> Self {
        OutageLimit { end: Some(end), ..self }
    }

    /// Returns how long the call would wait out an outage that began now.
    pub fn left(&self) -> Duration {
        let left = self.each.min(self.total.saturating_sub(self.started.elapsed()));
        self.end.map_or(left, |end| left.min(end.duration_since(SystemTime::now()).unwrap_or_default()))
    }
}

/// Why a call could not get a session.
#[derive(Debug)]
pub enum NoSession<E> {
    /// A search failed, and there is either no time or no reason to try again.
    Failed(E),
    /// The limit expired during a search.
    TimedOut {
        /// The total time allowed for all searches.
        allowed: Duration,
        /// The previous search's error. This is `None` only with [`OutageLimit::deadline`].
        last: Option<E>,
    },
}

/// Why one attempt at a call failed, which determines what [`across_sessions`] does next.
#[derive(Debug)]
pub enum AttemptError<E> {
    /// The call is retried in a new session.
    SessionEnded,
    /// A grant was lost before the caller received it. The call is retried in the same session.
    GrantLost,
    /// No primary responded. The call is retried, or fails with this error if its limit has expired.
    Unanswered(E),
    /// The call fails with this error.
    Failed(E),
}

impl<E: From<AcquireError>> From<AcquireError> for AttemptError<E> {
    fn from(error: AcquireError) -> Self {
        match error {
            AcquireError::SessionLost | AcquireError::Closed => AttemptError::SessionEnded,
            error => AttemptError::Failed(error.into()),
        }
    }
}

impl<E: From<AcquireError> + From<PermitError>> From<PermitError> for AttemptError<E> {
    fn from(error: PermitError) -> Self {
        match error {
            PermitError::Acquire(error) => error.into(),
            error => AttemptError::Failed(error.into()),
        }
    }
}

impl<E: From<QueryError>> From<QueryError> for AttemptError<E> {
    fn from(error: QueryError) -> Self {
        match error {
            QueryError::NoPrimary { .. } => AttemptError::Unanswered(error.into()),
            QueryError::Closed => AttemptError::SessionEnded,
            error => AttemptError::Failed(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::VecDeque;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const OUTAGE: Result<u32, &str> = Err("outage");

    /// Opens sessions according to a script. Once the script runs out, a search never finishes.
    struct ScriptedSessions {
        searches: RefCell<VecDeque<Result<u32, &'static str>>>,
        current: Cell<Option<u32>>,
    }

    impl SessionSource for ScriptedSessions {
        type Session = u32;
        type OpenError = &'static str;
        type Error = String;

        fn current(&self) -> Result<Option<u32>, String> {
            Ok(self.current.get())
        }

        async fn open(&self) -> Result<u32, &'static str> {
            let Some(opened) = self.searches.borrow_mut().pop_front() else { return std::future::pending().await };
            opened.inspect(|session| self.current.set(Some(*session)))
        }

        async fn is_outage(&self, error: &&'static str) -> bool {
            *error == "outage"
        }

        fn forget(&self, _: &u32) {
            self.current.set(None);
        }

        async fn explain(&self, reason: NoSession<&'static str>, _: Duration) -> String {
            match reason {
                NoSession::Failed(error) => error.to_owned(),
                NoSession::TimedOut { last, .. } => format!("timed out after {last:?}"),
            }
        }
    }

    /// Makes a call whose attempts fail with these errors. The next attempt returns its session.
    async fn call(
        limit: OutageLimit,
        searches: &[Result<u32, &'static str>],
        failures: Vec<AttemptError<String>>,
    ) -> Result<u32, String> {
        let source =
            ScriptedSessions { searches: RefCell::new(searches.iter().copied().collect()), current: Cell::new(None) };
        let failures = RefCell::new(VecDeque::from(failures));
        across_sessions(&source, limit, |session| {
            std::future::ready(failures.borrow_mut().pop_front().map_or(Ok(session), Err))
        })
        .await
    }

    #[tokio::test]
    async fn c6_a_lost_session_or_grant_is_replaced_even_without_time_for_an_outage() {
        let failures = vec![AttemptError::SessionEnded, AttemptError::GrantLost, AttemptError::SessionEnded];
        assert_eq!(call(OutageLimit::each(Duration::ZERO), &[Ok(1), Ok(2), Ok(3)], failures).await, Ok(3));
    }

    #[tokio::test]
    async fn c6_a_search_is_repeated_only_during_an_outage_and_within_the_limit() {
        let patient = OutageLimit::each(HOUR);
        assert_eq!(call(patient, &[OUTAGE, OUTAGE, Ok(1)], vec![]).await, Ok(1));
        assert_eq!(call(patient, &[OUTAGE, Err("denied"), Ok(1)], vec![]).await, Err("denied".into()));
        assert_eq!(call(patient.until(SystemTime::UNIX_EPOCH), &[OUTAGE, Ok(1)], vec![]).await, Err("outage".into()));
    }

    #[tokio::test]
    async fn c6_a_deadline_also_ends_the_first_search() {
        let expired = OutageLimit::deadline(Instant::now(), Duration::ZERO);
        assert_eq!(call(expired, &[], vec![]).await, Err("timed out after None".into()));
        assert_eq!(call(expired, &[OUTAGE], vec![]).await, Err(r#"timed out after Some("outage")"#.into()));
    }

    #[tokio::test]
    async fn c6_an_unanswered_attempt_is_retried_within_the_limit_but_a_failed_one_is_not() {
        let limit = |total| OutageLimit::total(Instant::now(), total);
        let unanswered = || vec![AttemptError::Unanswered("silent".to_owned())];
        assert_eq!(call(limit(HOUR), &[Ok(1)], unanswered()).await, Ok(1));
        assert_eq!(call(limit(Duration::ZERO), &[Ok(1)], unanswered()).await, Err("silent".into()));
        assert_eq!(call(limit(HOUR), &[Ok(1)], vec![AttemptError::Failed("no".into())]).await, Err("no".into()));
    }
}
