//! Connects `lockctl` to the cluster, with or without a session.

use std::cell::RefCell;
use std::time::Duration;

use lock_client::{AttemptError, Builder, ConnectError, LockClient, NoSession, Operator, SessionSource, Tried};
use nix::unistd::{User, getuid};

use crate::cluster::unreachable::{group_by_reason, lacks_certificate, no_primary_failure};
use crate::options::arguments::Common;
use crate::options::values::NAME_MAX_BYTES;
use crate::output::failure::Failure;

/// Timeout for closing a session that holds no valid lock. After that, it is left to expire.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum duration of a repeated search for the primary. It is long enough to get a response from each member.
const SEARCH_TIME_MIN: Duration = Duration::from_millis(500);
/// The start of the error message when no primary is found.
const NO_SESSION: &str = "could not connect to the cluster";

/// Opens a session. `limit` is the timeout for finding a primary.
pub(crate) async fn connect(common: &Common, lease: Duration, limit: Duration) -> Result<LockClient, Failure> {
    connect_with(common, lease, limit, |builder| builder).await
}

/// Opens a session with additional settings.
pub(crate) async fn connect_with(
    common: &Common,
    lease: Duration,
    limit: Duration,
    settings: impl FnOnce(Builder) -> Builder,
) -> Result<LockClient, Failure> {
    let connected = settings(builder(common, limit).name(client_name(common)).lease(lease)).connect().await;
    explain_failure(connected, NO_SESSION, common).await
}

/// Why one attempt at a request failed. A lock that is in use is `Failed`, with the exit status `NOT_ACQUIRED`.
pub(super) type NotAcquired = AttemptError<Failure>;

/// The successive sessions of one request.
pub(super) struct Sessions<'a, F> {
    common: &'a Common,
    lease: Duration,
    /// Called with the members' responses, if there are any.
    on_outage: F,
    current: RefCell<Option<LockClient>>,
}

impl<'a, F> Sessions<'a, F> {
    pub(super) fn new(common: &'a Common, lease: Duration, on_outage: F) -> Self {
        Sessions { common, lease, on_outage, current: RefCell::new(None) }
    }

    async fn search(&self, limit: Duration) -> Result<LockClient, ConnectError> {
        let client = builder(self.common, limit).name(client_name(self.common)).lease(self.lease).connect().await?;
        self.current.replace(Some(client.clone()));
        Ok(client)
    }

    pub(super) async fn close(self) {
        if let Some(client) = self.current.into_inner() {
            close(&client).await;
        }
    }
}

impl<F: Fn(&str)> SessionSource for Sessions<'_, F> {
    type Session = LockClient;
    type OpenError = ConnectError;
    type Error = Failure;

    fn current(&self) -> Result<Option<LockClient>, Failure> {
        Ok(self.current.borrow().clone())
    }

    async fn open(&self) -> Result<LockClient, ConnectError> {
        self.search(self.common.connect_timeout()).await
    }

    /// A search with a known time limit queries all members once more before giving up, and reports their latest
    /// responses.
    async fn open_within(&self, limit: Duration) -> Option<Result<LockClient, ConnectError>> {
        Some(self.search(limit.max(SEARCH_TIME_MIN).min(self.common.connect_timeout())).await)
    }

    async fn is_outage(&self, error: &ConnectError) -> bool {
        error.is_outage() && self.common.given_connect_timeout.is_none() && !lacks_certificate(self.common).await
    }

    fn on_outage(&self, search: Option<&ConnectError>) {
        let tried = if let Some(ConnectError::NoPrimary { tried, .. }) = search { answers(tried) } else { Vec::new() };
        (self.on_outage)(&group_by_reason(&tried).join("; "));
    }

    fn forget(&self, ended: &LockClient) {
        ended.abandon();
        self.current.take();
    }

    async fn explain(&self, reason: NoSession<ConnectError>, waited: Duration) -> Failure {
        let error = match reason {
            NoSession::Failed(error) => error,
            NoSession::TimedOut { last, .. } => last.unwrap_or(ConnectError::NoPrimary { waited, tried: Vec::new() }),
        };
        match error {
            ConnectError::NoPrimary { tried, .. } => {
                no_primary_failure(NO_SESSION, waited, &answers(&tried), self.common).await
            }
            error => error.into(),
        }
    }
}

/// Finds the primary without opening a session, so that operators can still reach a cluster that is full.
pub(crate) async fn operator(common: &Common) -> Result<Operator, Failure> {
    explain_failure(builder(common, common.connect_timeout()).connect_operator().await, "no primary answered", common)
        .await
}

/// Queries the primary without opening a session.
pub(crate) async fn ask<T, E>(
    common: &Common,
    question: impl AsyncFnOnce(&Operator) -> Result<T, E>,
) -> Result<T, Failure>
where
    Failure: From<E>,
{
    Ok(question(&operator(common).await?).await?)
}

fn builder(common: &Common, limit: Duration) -> Builder {
    let builder = LockClient::builder(common.endpoints.iter().map(ToString::to_string));
    let builder = builder.connect_timeout(limit).cluster(&common.cluster);
    match &common.tls {
        Some(tls) => builder.tls(tls.clone()),
        None => builder,
    }
}

/// If no primary was found, the error message starts with `what`.
async fn explain_failure<T>(connected: Result<T, ConnectError>, what: &str, common: &Common) -> Result<T, Failure> {
    match connected {
        Err(ConnectError::NoPrimary { waited, tried }) => {
            Err(no_primary_failure(what, waited, &answers(&tried), common).await)
        }
        connected => Ok(connected?),
    }
}

/// Pairs each member's address with its response.
fn answers(tried: &[Tried]) -> Vec<(String, String)> {
    tried.iter().map(|tried| (tried.endpoint.to_string(), tried.answer.clone())).collect()
}

/// Ends a session. Returns whether the cluster confirmed it.
pub(crate) async fn close(client: &LockClient) -> bool {
    close_within(client, CLOSE_TIMEOUT).await
}

/// Like [`close`], with a different timeout.
pub(crate) async fn close_within(client: &LockClient, limit: Duration) -> bool {
    let closed = tokio::time::timeout(limit, client.close()).await;
    if closed.is_err() {
        client.abandon();
    }
    matches!(closed, Ok(Ok(())))
}

/// The name from the command line, or "USER@HOST/lockctl". A generated name is truncated to fit.
pub(crate) fn client_name(common: &Common) -> String {
    let name = common.client_name.clone().unwrap_or_else(|| {
        let user = user(|name| std::env::var(name).ok());
        let user = user.or_else(|| Some(User::from_uid(getuid()).ok()??.name));
        let user = user.unwrap_or_else(|| format!("uid-{}", getuid()));
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        format!("{user}@{host}/lockctl")
    });
    name[..name.floor_char_boundary(NAME_MAX_BYTES)].to_owned()
}

/// The user name from the environment. cron sets only the second variable.
fn user(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    ["USER", "LOGNAME"].into_iter().find_map(|name| variable(name).filter(|user| !user.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_name_is_found_in_a_cron_environment() {
        let user_in = |set: &[(&str, &str)]| {
            user(|name| set.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned()))
        };
        assert_eq!(user_in(&[("LOGNAME", "cron")]).as_deref(), Some("cron"));
        assert_eq!(user_in(&[("USER", ""), ("LOGNAME", "cron")]).as_deref(), Some("cron"));
        assert_eq!(user_in(&[("USER", "me"), ("LOGNAME", "cron")]).as_deref(), Some("me"));
        assert_eq!(user_in(&[]), None);
    }
}
