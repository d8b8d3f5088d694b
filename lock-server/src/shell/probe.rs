//! Asks other members for their status, as a client does.

use std::time::Duration;

use futures::StreamExt;
use futures::future::{join_all, try_join};
use futures::stream::FuturesUnordered;
use lock_protocol::{
    AuxiliaryAnswer, AuxiliaryCall, Extended, Level, LockServiceClient, LockServiceRequest, LockServiceResponse,
    MemberStatus, Refusal,
};
use rsm::ClusterId;
use rsm_service::WELCOME_DELAY_MAX;
use tarpc::context;
use wire::{Connection, DialError, Endpoint, Expected, Hello, Role, Tls};

use crate::core::restore::other_clusters::{Activity, Answer};

/// Timeout for one member's answer. Startup takes this long if a host is down.
pub(crate) const PROBE_MAX: Duration = Duration::from_secs(1);
/// Number of sleeps that the wait for an answer is divided into.
const WAIT_STEPS: u32 = 10;

/// Asks all addresses concurrently, until an answer `is_enough`. Omits members that have no cluster.
pub(crate) async fn ask_all(
    addresses: Vec<Endpoint>,
    tls: Option<&Tls>,
    is_enough: impl Fn(&Answer) -> bool,
) -> Vec<Answer> {
    let mut pending: FuturesUnordered<_> = addresses.into_iter().map(|address| ask(address, tls)).collect();
    let mut answers = Vec::new();
    while !answers.last().is_some_and(&is_enough)
        && let Some(answer) = pending.next().await
    {
        answers.extend(answer);
    }
    answers
}

/// Returns an address at which a member is rejecting clients, and its reason. [`ask_all`] gets no answer from such a
/// member.
///
/// A member with a stuck replica thread only rejects after a while, so this is slow if a host is silent.
pub(crate) async fn find_refusal(addresses: &[Endpoint], tls: Option<&Tls>) -> Option<(Endpoint, String)> {
    let refusal_at = async |address: &Endpoint| match try_probe(address, tls, WELCOME_DELAY_MAX + PROBE_MAX).await {
        Err(DialError::Refused(reason)) => Some((address.clone(), reason)),
        _ => None,
    };
    join_all(addresses.iter().map(refusal_at)).await.into_iter().flatten().next()
}

async fn ask(address: Endpoint, tls: Option<&Tls>) -> Option<Answer> {
    let (status, name) = match try_probe(&address, tls, PROBE_MAX).await {
        Ok(report) => report.filter(|(status, _)| status.cluster != 0)?,
        // A member whose version is too old to query is not silent, and its cluster may be granting locks.
        Err(error @ DialError::Outdated { cluster, .. }) if cluster != 0 => {
            tracing::warn!(
                %address,
                %error,
                "a member is too old to report whether its cluster is active, so that cluster is assumed to be active"
            );
            let address = address.to_string();
            let cluster = ClusterId(cluster);
            return Some(Answer {
                address,
                cluster,
                name: None,
                activity: Activity::Presumed,
                view_addresses: Vec::new(),
            });
        }
        Err(_) => return None,
    };
    let activity = Activity::of(&status, primary_of(&status, tls).await.as_ref());
    let members = status.view.iter().flat_map(|view| &view.members);
    let listed = members.map(|member| member.address.clone()).collect();
    Some(Answer {
        address: address.to_string(),
        cluster: ClusterId(status.cluster),
        name: Some(name),
        activity,
        view_addresses: listed,
    })
}

/// The status at the address of an active member's primary, which may be missing from the configuration.
async fn primary_of(member: &MemberStatus, tls: Option<&Tls>) -> Option<MemberStatus> {
    if !member.serving {
        return None;
    }
    let view = member.view.as_ref()?;
    if view.primary == member.id {
        return Some(member.clone());
    }
    let address = view.members.iter().find(|listed| listed.id == view.primary)?.address.parse().ok()?;
    probe(&address, tls, PROBE_MAX).await.map(|(status, _)| status)
}

/// Returns the status of the member at this address, and the name of its cluster.
pub(crate) async fn probe(endpoint: &Endpoint, tls: Option<&Tls>, timeout: Duration) -> Option<(MemberStatus, String)> {
    try_probe(endpoint, tls, timeout).await.ok()?
}

/// Like [`probe`], but returns the error of a failed dial.
async fn try_probe(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    timeout: Duration,
) -> Result<Option<(MemberStatus, String)>, DialError> {
    let ask = async {
        let connection = connect(endpoint, tls, timeout).await?;
        let service = LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection));
        let answers = try_join(service.client.status(context::current()), service.client.about(context::current()));
        tokio::select! {
            answers = answers => Ok(answers.ok().map(|(status, about)| (status, about.cluster_name))),
            _ = service.dispatch => Ok(None),
        }
    };
    tokio::select! {
        answer = ask => answer,
        () = sleep_while_running(timeout) => Ok(None),
    }
}

/// Returns the level of the member at this address, which includes the fingerprints of its files.
pub(crate) async fn level(endpoint: &Endpoint, tls: &Tls) -> Option<Level> {
    type Request = Extended<LockServiceRequest, AuxiliaryCall>;
    type Response = Extended<LockServiceResponse, Result<AuxiliaryAnswer, Refusal>>;

    let ask = async {
        let transport = wire::transport(connect(endpoint, Some(tls), PROBE_MAX).await.ok()?);
        let service = tarpc::client::new::<Request, Response, _>(tarpc::client::Config::default(), transport);
        tokio::select! {
            answer = service.client.call(context::current(), Extended::Auxiliary(AuxiliaryCall::Level)) => match answer {
                Ok(Extended::Auxiliary(Ok(AuxiliaryAnswer::Level(level)))) => Some(level),
                _ => None,
            },
            _ = service.dispatch => None,
        }
    };
    tokio::select! {
        answer = ask => answer,
        () = sleep_while_running(PROBE_MAX) => None,
    }
}

async fn connect(endpoint: &Endpoint, tls: Option<&Tls>, timeout: Duration) -> Result<Connection, DialError> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let tls = tls.map(|tls| (tls, Expected::AnyMember));
    // A dial can also fail because this process was paused.
    loop {
        match wire::dial(tls, endpoint, &hello, timeout).await {
            Err(DialError::Timeout(_)) => {}
            dialled => return dialled.map(|(connection, ..)| connection),
        }
    }
}

/// Sleeps for this long, counting a pause of this process as at most one step.
///
/// A missing answer permits a start, a restore or a removal, so a pause of this host must not look like silence from
/// another.
async fn sleep_while_running(time: Duration) {
    for _ in 0..WAIT_STEPS {
        tokio::time::sleep(time / WAIT_STEPS).await;
    }
}
