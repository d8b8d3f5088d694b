//! Measures how long it takes to expire a session with a very large number of locks, and how that affects another
//! client.

use std::time::{Duration, Instant};

use lock_protocol::{Activity, LockServiceClient, Query, QueryAnswer};
use wire::{Hello, Role};

use super::probe::{Probe, format_ms};
use super::run::Scale;
use super::sessions::{acquire_locks, open_session, prefix};
use super::table::Row;
use plumeria_tests::lab::{Checked, Cluster, Failure, wrong};

const LEASE: Duration = Duration::from_secs(5);
/// The session number used in its lock names. No other session uses it.
const NUMBER: u64 = 9999;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum time from the session's last renewal until its last lock is free.
const EXPIRY_MAX: Duration = Duration::from_secs(120);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn measure_expiry(scale: &Scale, cluster: &Cluster, primary: u64) -> Checked<Vec<Row>> {
    let doomed = open_session(&cluster.endpoints(), "doomed".into(), LEASE).await?;
    acquire_locks(&doomed, NUMBER, scale.doomed_locks).await?;
    let primary = dial(&cluster.endpoint(primary)).await?;
    let probe = Probe::start(&cluster.endpoints())?;
    let before = read_activity(&primary).await?;
    doomed.abandon();
    let deadline = Instant::now() + EXPIRY_MAX;
    let mut begun = None;
    let (took, mark) = loop {
        let now = read_activity(&primary).await?;
        if now.expired > before.expired && begun.is_none() {
            // Include the acquire that is in flight.
            begun = Some((Instant::now(), probe.mark().saturating_sub(1)));
        }
        match begun {
            Some((at, mark)) if are_free(&primary).await? => break (at.elapsed(), mark),
            _ if Instant::now() > deadline => {
                return wrong(format!("before an expiry {before:?}, long after it {now:?}"));
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let meanwhile = probe.since(mark).await?;
    probe.stop()?;
    let locks = scale.doomed_locks;
    Ok(vec![
        Row::new(format!("expiry of a session with {locks} locks, until the last is free"), format_ms(took)),
        Row::new("acquires of another client meanwhile", meanwhile.summary()),
    ])
}

/// Connects as a client without a session.
async fn dial(endpoint: &str) -> Checked<LockServiceClient> {
    let failed = |error: String| Failure::Wrong(format!("{endpoint}: {error}"));
    let address = endpoint.parse().map_err(|error: wire::EndpointError| failed(error.to_string()))?;
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let dialled = wire::dial(None, &address, &hello, CALL_TIMEOUT).await;
    let (connection, _, _) = dialled.map_err(|error| failed(error.to_string()))?;
    Ok(LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn())
}

/// Whether all of the expired session's locks are free.
async fn are_free(primary: &LockServiceClient) -> Checked<bool> {
    let query = Query::Locks { prefix: prefix(NUMBER), after: None, limit: 1 };
    match primary.query(tarpc::context::current(), query).await {
        Ok(Ok(QueryAnswer::Locks { entries, .. })) => Ok(entries.is_empty()),
        other => Err(Failure::Wrong(format!("the primary does not list its locks: {other:?}"))),
    }
}

/// Reads the number of locks and sessions, retrying if the primary is too busy.
async fn read_activity(primary: &LockServiceClient) -> Checked<Activity> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        match primary.activity(tarpc::context::current()).await {
            Ok(Some(activity)) => return Ok(activity),
            Ok(None) if Instant::now() < deadline => {}
            Ok(None) => return Err(Failure::Wrong("the primary has no time to say what it holds".into())),
            Err(error) => return Err(Failure::Wrong(format!("the primary does not answer: {error}"))),
        }
    }
}

/// Number of sessions and locks that this member reports.
pub(super) async fn member_activity(cluster: &Cluster, id: u64) -> Checked<Activity> {
    read_activity(&dial(&cluster.endpoint(id)).await?).await
}
