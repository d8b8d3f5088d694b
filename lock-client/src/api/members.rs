//! Requests to one member, without a session.

use std::time::Duration;

use lock_protocol::{
    About, Activity, MemberChange, MemberStatus, PAGE_MAX_ENTRIES, PERMIT_REVISION, Query, QueryAnswer, Refusal,
    RetainedLocks,
};
use tarpc::client::RpcError;
use wire::{DialError, Endpoint, EndpointError, Tls};

use crate::error::{ConnectionFault, QueryError};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::{Connected, SLOW_DIAL_TIMEOUT, context, dial_service};
use crate::shell::connection::line::Service;

/// Timeout of a change of the members. It needs several flushes in a row, on disks that may be slow.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens and closes a connection to one member. Call it after a failure to get the cause as a typed error.
/// Requires a tokio runtime.
///
/// # Errors
/// See [`ConnectionFault`].
pub async fn check_connection(endpoint: &str, tls: Option<&Tls>) -> Result<(), ConnectionFault> {
    let endpoint = endpoint.trim().parse().map_err(|error: EndpointError| ConnectionFault::Other(error.to_string()))?;
    match dial_service(&endpoint, tls, SLOW_DIAL_TIMEOUT, None).await {
        Ok(_) => Ok(()),
        Err(error) if error.wants_tls() => Err(ConnectionFault::CertificateMissing),
        Err(DialError::Tls(reason)) => Err(ConnectionFault::Tls(reason)),
        Err(error) => Err(ConnectionFault::Other(error.to_string())),
    }
}

/// Asks the primary to change the cluster's membership. Returns the number of the view that applied the
/// change, or the member's rejection. Requires a tokio runtime.
///
/// [`Refusal::Unknown`] means that the connection broke or no response arrived. Check the member list before
/// retrying: repeating [`MemberChange::Replace`] is harmless only while the new member is running or has not
/// started yet, and only if the primary runs version 0.1.9 or later.
///
/// # Errors
/// The endpoint is invalid, or the member could not be reached.
pub async fn change_members(
    endpoint: &str,
    tls: Option<&Tls>,
    change: MemberChange,
) -> Result<Result<u64, Refusal>, QueryError> {
    let Connected { server, .. } = &dial_member(endpoint, tls).await?;
    let answer = tokio::time::timeout(CHANGE_TIMEOUT, server.service.change_members(context(), change)).await;
    Ok(answer.ok().and_then(Result::ok).unwrap_or(Err(Refusal::Unknown)))
}

/// Returns a member's self-reported status. Requires a tokio runtime.
///
/// # Errors
/// The endpoint is invalid, or the member did not respond.
pub async fn member_status(endpoint: &str, tls: Option<&Tls>) -> Result<MemberStatus, QueryError> {
    ask_member(endpoint, tls, |service| async move { service.status(context()).await }).await
}

/// Returns a member's session and lock counts, or `None` if it has no state or is too busy. Requires a tokio
/// runtime.
///
/// # Errors
/// The endpoint is invalid, or the member did not respond.
pub async fn member_activity(endpoint: &str, tls: Option<&Tls>) -> Result<Option<Activity>, QueryError> {
    ask_member(endpoint, tls, |service| async move { service.activity(context()).await }).await
}

/// Returns the cluster's name and a member's software version, or `None` if the member is too old to report
/// them. Requires a tokio runtime.
///
/// # Errors
/// The endpoint is invalid, or the member did not respond.
pub async fn member_about(endpoint: &str, tls: Option<&Tls>) -> Result<Option<About>, QueryError> {
    let Connected { server, .. } = &dial_member(endpoint, tls).await?;
    match server.revision < PERMIT_REVISION {
        true => Ok(None),
        false => answer_of(endpoint, server.service.about(context())).await.map(Some),
    }
}

/// Asks the primary for dead sessions with retained locks, and whether there are more. Requires a tokio
/// runtime.
///
/// # Errors
/// The endpoint is invalid, or the member did not respond or is not the primary.
pub async fn member_kept(endpoint: &str, tls: Option<&Tls>) -> Result<(Vec<RetainedLocks>, bool), QueryError> {
    let limit = u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX);
    let query = Query::Kept { after: None, limit };
    match ask_member(endpoint, tls, |service| async move { service.query(context(), query).await }).await? {
        Ok(QueryAnswer::Kept { entries, more }) => Ok((entries, more)),
        Ok(_) => Err(QueryError::Refused("the server answered another question".into())),
        Err(refusal) => Err(QueryError::Refused(refusal.to_string())),
    }
}

pub(super) async fn dial_member(endpoint: &str, tls: Option<&Tls>) -> Result<Connected, QueryError> {
    let endpoint: Endpoint = endpoint.parse().map_err(|error: EndpointError| QueryError::Refused(error.to_string()))?;
    let dialled = dial_service(&endpoint, tls, SLOW_DIAL_TIMEOUT, None).await;
    dialled.map_err(|error| QueryError::Refused(format!("{endpoint}: {error}")))
}

async fn ask_member<R, Fut>(
    endpoint: &str,
    tls: Option<&Tls>,
    ask: impl FnOnce(Service) -> Fut,
) -> Result<R, QueryError>
where
    Fut: Future<Output = Result<R, RpcError>>,
{
    let Connected { server, .. } = &dial_member(endpoint, tls).await?;
    answer_of(endpoint, ask(server.service.clone())).await
}

pub(super) async fn answer_of<R>(
    endpoint: &str,
    call: impl Future<Output = Result<R, RpcError>>,
) -> Result<R, QueryError> {
    let refused = |why: String| QueryError::Refused(format!("{}: {why}", endpoint.trim()));
    match tokio::time::timeout(QUERY_TIMEOUT, call).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(refused(format!("the connection broke: {error}"))),
        Err(_) => Err(refused(format!("no answer within {QUERY_TIMEOUT:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use wire::{Listener, Welcome};

    use super::*;

    #[tokio::test]
    async fn a_change_of_the_members_without_an_answer_is_unknown_and_not_refused() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let endpoint = listener.address().expect("a port").to_string();
        let member = async {
            let mut connection = listener.accept().await.expect("a connection");
            connection.read_hello().await.expect("a hello");
            connection.welcome(&Welcome::Accepted { cluster: 7, member: 1 }).await.expect("written");
            // The request has arrived. The member ends without an answer.
            connection.read_u8().await.expect("a request");
        };
        let (answer, ()) = tokio::join!(change_members(&endpoint, None, MemberChange::Remove { member: 3 }), member);
        assert_eq!(answer, Ok(Err(Refusal::Unknown)));
        drop(listener);
        let unreachable = change_members(&endpoint, None, MemberChange::Remove { member: 3 }).await;
        assert!(unreachable.is_err(), "the change was not made: {unreachable:?}");
    }
}
