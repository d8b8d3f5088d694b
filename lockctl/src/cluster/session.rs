//! Connections of `lockctl` to the cluster, with and without a session.

use std::time::{Duration, Instant};

use lock_client::{Builder, ConnectError, LockClient, Operator};
use nix::unistd::{User, getuid};

use crate::cluster::unreachable::{by_reason, lacks_certificate, no_cluster};
use crate::options::arguments::Common;
use crate::options::values::NAME_MAX_BYTES;
use crate::output::failure::Failure;

/// Longest wait for the end of a session that holds no valid lock. After that it ends with its lease.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest search that follows an earlier one. It is long enough to get an answer from each member.
const SEARCH_MIN: Duration = Duration::from_millis(500);
/// Begins the message of a search that has found no primary.
const NO_SESSION: &str = "could not connect to the cluster";

/// Opens a session. `limit` is the longest search for a primary.
pub(crate) async fn connect(common: &Common, lease: Duration, limit: Duration) -> Result<LockClient, Failure> {
    connect_with(common, lease, limit, |builder| builder).await
}

/// Opens a session with further settings.
pub(crate) async fn connect_with(
    common: &Common,
    lease: Duration,
    limit: Duration,
    settings: impl FnOnce(Builder) -> Builder,
) -> Result<LockClient, Failure> {
    let connected = settings(builder(common, limit).name(client_name(common)).lease(lease)).connect().await;
    explained(connected, NO_SESSION, common).await
}

/// Opens a session. During an outage, it repeats the search until `search_timeout` is over, unless the user has set a
/// connect timeout. Before each further search, it calls `on_outage` with the members' answers.
pub(crate) async fn connect_patiently(
    common: &Common,
    lease: Duration,
    search_timeout: Duration,
    mut on_outage: impl FnMut(&str),
) -> Result<LockClient, Failure> {
    let search_timeout = if common.given_connect_timeout.is_some() { Duration::ZERO } else { search_timeout };
    let (began, mut limit) = (Instant::now(), common.connect_timeout());
    loop {
        let connected = builder(common, limit).name(client_name(common)).lease(lease).connect().await;
        let is_outage = connected.as_ref().is_err_and(ConnectError::is_outage);
        let Err(ConnectError::NoPrimary { tried, .. }) = connected else { return Ok(connected?) };

        // Waiting helps only during an outage. It does not help if a member refuses this client or needs a certificate.
        let left = search_timeout.saturating_sub(began.elapsed());
        if left.is_zero() || !is_outage || lacks_certificate(common).await {
            return explained(Err(ConnectError::NoPrimary { waited: began.elapsed(), tried }), NO_SESSION, common)
                .await;
        }
        let tried: Vec<_> = tried.into_iter().map(|tried| (tried.endpoint.to_string(), tried.answer)).collect();
        on_outage(&by_reason(&tried).join("; "));
        limit = left.clamp(SEARCH_MIN, common.connect_timeout());
    }
}

/// Finds the primary without opening a session, so that operators also reach a full cluster.
pub(crate) async fn operator(common: &Common) -> Result<Operator, Failure> {
    explained(builder(common, common.connect_timeout()).connect_operator().await, "no primary answered", common).await
}

/// Asks the primary without opening a session.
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

/// `what` begins the message if the search has found no primary.
async fn explained<T>(connected: Result<T, ConnectError>, what: &str, common: &Common) -> Result<T, Failure> {
    match connected {
        Err(ConnectError::NoPrimary { waited, tried }) => {
            let tried: Vec<_> = tried.into_iter().map(|tried| (tried.endpoint.to_string(), tried.answer)).collect();
            Err(no_cluster(what, waited, &tried, common).await)
        }
        connected => Ok(connected?),
    }
}

/// Ends a session. Returns whether the cluster confirmed it.
pub(crate) async fn close(client: &LockClient) -> bool {
    close_within(client, CLOSE_TIMEOUT).await
}

/// Like [`close`], with another timeout.
pub(crate) async fn close_within(client: &LockClient, limit: Duration) -> bool {
    let closed = tokio::time::timeout(limit, client.close()).await;
    if closed.is_err() {
        client.abandon();
    }
    matches!(closed, Ok(Ok(())))
}

/// The name from the command line, or "USER@HOST/lockctl". A name that `lockctl` has composed is cut to fit.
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

/// The user's name in the environment. cron sets only the second variable.
fn user(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    ["USER", "LOGNAME"].into_iter().find_map(|name| variable(name).filter(|user| !user.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_a_cron_job_is_known() {
        let user_in = |set: &[(&str, &str)]| {
            user(|name| set.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned()))
        };
        assert_eq!(user_in(&[("LOGNAME", "cron")]).as_deref(), Some("cron"));
        assert_eq!(user_in(&[("USER", ""), ("LOGNAME", "cron")]).as_deref(), Some("cron"));
        assert_eq!(user_in(&[("USER", "me"), ("LOGNAME", "cron")]).as_deref(), Some("me"));
        assert_eq!(user_in(&[]), None);
    }
}
