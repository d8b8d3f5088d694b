//! Requests to a single member, without a session.

use std::time::Duration;

use lock_protocol::Condition;
use lock_protocol::{
    About, Activity, MemberChange, MemberStatus, PAGE_MAX_ENTRIES, Query, QueryAnswer, Refusal, RetainedLocks, Role,
};
use tarpc::client::RpcError;
use wire::{DialError, Endpoint, EndpointError, Tls, readable};

use crate::api::operator::Operator;
use crate::error::{ConnectionFault, QueryError};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::{Connected, SLOW_DIAL_TIMEOUT, context, describe_rpc_error, dial_service};
use crate::shell::connection::line::Service;

/// Timeout for a membership change, which needs several consecutive flushes on disks that may be slow.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Opens and closes a connection to one member. Call it after a failure to get the cause as a typed error.
/// Requires a tokio runtime.
///
/// # Errors
/// See [`ConnectionFault`].
pub async fn check_connection(endpoint: &str, tls: Option<&Tls>) -> Result<(), ConnectionFault> {
    let endpoint = endpoint.trim().parse().map_err(|error: EndpointError| ConnectionFault::Other(error.to_string()))?;
    match dial_service(&endpoint, tls, SLOW_DIAL_TIMEOUT).await {
        Ok(_) => Ok(()),
        Err(error) if error.wants_tls() => Err(ConnectionFault::CertificateMissing),
        Err(DialError::Tls(reason) | DialError::HandshakeEnded(reason)) => Err(ConnectionFault::Tls(reason)),
        Err(error @ DialError::Outdated { .. }) => Err(ConnectionFault::Outdated(error.to_string())),
        Err(error) => Err(ConnectionFault::Other(error.to_string())),
    }
}

/// Asks the primary to change the cluster's membership. Returns the number of the view that applied the
/// change, or the member's rejection. Requires a tokio runtime.
///
/// [`Refusal::Unknown`] means that the connection broke or no response arrived. Check the member list before
/// retrying: repeating [`MemberChange::Replace`] is harmless only while the new member is running or has not
/// started yet.
///
/// While a restored cluster is waiting for its members, removing or replacing a missing one is rejected with
/// [`Refusal::Invalid`]. Use [`Operator::change_members_data_destroyed`] for that.
///
/// # Errors
/// Fails if the endpoint is invalid or the member cannot be reached.
pub async fn change_members(
    endpoint: &str,
    tls: Option<&Tls>,
    change: MemberChange,
) -> Result<Result<u64, Refusal>, QueryError> {
    let Connected { server, .. } = &dial_member(endpoint, tls).await?;
    if let MemberChange::Remove { member } | MemberChange::Replace { member, .. } = change {
        let status = answer_of(endpoint, server.service.status(context())).await?;
        if let Err(refusal) = check_not_awaited(member, &status) {
            return Ok(Err(refusal));
        }
    }
    Ok(send_change(&server.service, change).await)
}

impl Operator {
    /// Like [`change_members`], but can also remove or replace a member that a restored cluster is waiting for.
    ///
    /// By calling this, you state that the member can never start with its old data again. Otherwise it could
    /// re-form the old cluster, and both clusters would grant the same locks.
    ///
    /// # Errors
    /// Fails if the endpoint is invalid or the member cannot be reached.
    pub async fn change_members_data_destroyed(
        endpoint: &str,
        tls: Option<&Tls>,
        change: MemberChange,
    ) -> Result<Result<u64, Refusal>, QueryError> {
        let Connected { server, .. } = &dial_member(endpoint, tls).await?;
        Ok(send_change(&server.service, change).await)
    }
}

async fn send_change(service: &Service, change: MemberChange) -> Result<u64, Refusal> {
    let answer = tokio::time::timeout(CHANGE_TIMEOUT, service.change_members(context(), change)).await;
    answer.ok().and_then(Result::ok).unwrap_or(Err(Refusal::Unknown))
}

/// Refuses to drop a member that a restored cluster may be waiting for. That wait is all that keeps the old cluster
/// from running alongside the new one, because no probe can see an old member behind a partition.
fn check_not_awaited(member: u64, status: &MemberStatus) -> Result<(), Refusal> {
    let Some(view) = &status.view else { return Err(Refusal::NotPrimary { hint: None }) };
    let is_missing = view.members.iter().any(|listed| listed.id == member) && !view.in_sync.contains(&member);
    if !is_missing {
        return Ok(());
    }

    // Only an active primary reports the wait. No other member may be sent the change, even just to reject it, because
    // it could be an active primary by then.
    if status.role != Role::Primary {
        let primary = view.members.iter().find(|listed| listed.id == view.primary && !listed.address.is_empty());
        return Err(Refusal::NotPrimary { hint: primary.map(|primary| primary.address.clone()) });
    }
    if !status.serving {
        return Err(Refusal::ViewChanging);
    }
    if Condition::AwaitsOldMembers.is_reported_by(status) {
        return Err(Refusal::Invalid(format!(
            "member {member} has not joined the restored cluster; start it with an empty data directory. Use lockctl's \
             --data-destroyed only if its old data is permanently gone, because that data could revive the old \
             cluster, which would grant the same locks"
        )));
    }
    Ok(())
}

/// Returns a member's self-reported status. Requires a tokio runtime.
///
/// # Errors
/// Fails if the endpoint is invalid or the member does not respond.
pub async fn member_status(endpoint: &str, tls: Option<&Tls>) -> Result<MemberStatus, QueryError> {
    ask_member(endpoint, tls, |service| async move { service.status(context()).await }).await
}

/// Returns a member's session and lock counts, or `None` if it has no state or is too busy. Requires a tokio
/// runtime.
///
/// # Errors
/// Fails if the endpoint is invalid or the member does not respond.
pub async fn member_activity(endpoint: &str, tls: Option<&Tls>) -> Result<Option<Activity>, QueryError> {
    ask_member(endpoint, tls, |service| async move { service.activity(context()).await }).await
}

/// Returns the cluster's name and a member's software version. A successful result is never `None`. Requires a
/// tokio runtime.
///
/// # Errors
/// Fails if the endpoint is invalid or the member does not respond.
pub async fn member_about(endpoint: &str, tls: Option<&Tls>) -> Result<Option<About>, QueryError> {
    ask_member(endpoint, tls, |service| async move { service.about(context()).await }).await.map(Some)
}

/// Asks the primary for dead sessions with retained locks, and whether there are more. Requires a tokio
/// runtime.
///
/// # Errors
/// Fails if the endpoint is invalid, or if the member does not respond or is not the primary.
pub async fn member_kept(endpoint: &str, tls: Option<&Tls>) -> Result<(Vec<RetainedLocks>, bool), QueryError> {
    let limit = u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX);
    let query = Query::Kept { after: None, limit };
    match ask_member(endpoint, tls, |service| async move { service.query(context(), query).await }).await? {
        Ok(QueryAnswer::Kept { entries, more }) => Ok((entries, more)),
        Ok(_) => Err(QueryError::Refused(
            "the member sent an unexpected response; this is a bug, so please report it".into(),
        )),
        Err(refusal) => Err(QueryError::Refused(refusal.to_string())),
    }
}

pub(super) async fn dial_member(endpoint: &str, tls: Option<&Tls>) -> Result<Connected, QueryError> {
    let endpoint: Endpoint = endpoint.parse().map_err(|error: EndpointError| QueryError::Refused(error.to_string()))?;
    let dialled = dial_service(&endpoint, tls, SLOW_DIAL_TIMEOUT).await;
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
        Ok(Err(error)) => Err(refused(describe_rpc_error(error))),
        Err(_) => Err(refused(format!("no answer within {}", readable(QUERY_TIMEOUT)))),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lock_protocol::{ViewMember, ViewSummary};
    use tokio::io::AsyncReadExt;
    use wire::{Listener, Welcome};

    use super::*;

    #[test]
    fn a_missing_member_is_dropped_only_by_a_serving_primary_whose_countdown_is_not_paused() {
        let members = (1..=3).map(|id| ViewMember { id, address: format!("m{id}:1"), role: Role::Backup }).collect();
        let primary = MemberStatus {
            id: 1,
            cluster: 7,
            role: Role::Primary,
            serving: true,
            waits_for: None,
            view: Some(ViewSummary { id: 4, primary: 1, in_sync: vec![1, 2], members }),
            applied_op: 9,
            commit_op: 9,
            last_op: 9,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        };
        let paused =
            MemberStatus { waits_for: Some(format!("{} member 3", Condition::AwaitsOldMembers)), ..primary.clone() };
        let starting = MemberStatus { serving: false, ..primary.clone() };
        let backup = MemberStatus { role: Role::Backup, ..primary.clone() };
        assert_eq!(check_not_awaited(3, &primary), Ok(()));
        assert_eq!(check_not_awaited(2, &paused), Ok(()));
        assert_matches!(check_not_awaited(3, &paused), Err(Refusal::Invalid(_)));
        assert_eq!(check_not_awaited(3, &starting), Err(Refusal::ViewChanging));
        assert_eq!(check_not_awaited(3, &backup), Err(Refusal::NotPrimary { hint: Some("m1:1".into()) }));
    }

    #[tokio::test]
    async fn an_unanswered_membership_change_is_reported_as_unknown_rather_than_rejected() {
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let endpoint = listener.address().expect("a port").to_string();
        let member = async {
            let mut connection = listener.accept().await.expect("a connection");
            connection.read_hello().await.expect("a hello");
            connection.welcome(&Welcome::Accepted { cluster: 7, member: 1 }).await.expect("written");
            // The request has arrived. The member now exits without replying.
            connection.read_u8().await.expect("a request");
        };
        let (answer, ()) = tokio::join!(change_members(&endpoint, None, MemberChange::Promote { member: 3 }), member);
        assert_eq!(answer, Ok(Err(Refusal::Unknown)));
        drop(listener);
        let unreachable = change_members(&endpoint, None, MemberChange::Promote { member: 3 }).await;
        assert!(unreachable.is_err(), "the change was not made: {unreachable:?}");
    }
}
