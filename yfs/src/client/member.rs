//! The connection to one member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::task::AbortHandle;
use wire::{DialError, Endpoint, Expected, Hello, Role, Tls};

use super::slow_traffic::SlowTraffic;
use crate::model::limits::OPERATION_TIMEOUT;
use crate::model::receipts;
use crate::model::service::{Details, StoreServiceClient, StoreStatus};

/// The deadline passed to tarpc. It must never expire, because each request has its own timeout.
const TARPC_DEADLINE: Duration = Duration::from_secs(3600);
/// Timeout for a member's status. The member may have to finish a slow flush first.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection, which is closed on drop.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) endpoint: Endpoint,
    /// The id of the store's cluster, or 0 if the member does not know it yet.
    pub(crate) cluster: u128,
    pub(super) client: StoreServiceClient,
    dispatch: AbortHandle,
    /// Progress on this connection.
    traffic: SlowTraffic,
    /// Progress on all connections that share this one's link.
    link: SlowTraffic,
    /// Set if the member rejected the last extent, in which case this connection's traffic does not count as progress
    /// on the link.
    pub(super) rejects_extents: Arc<AtomicBool>,
}

impl Member {
    /// Connects to a member, waiting for at most `timeout`.
    pub(crate) async fn dial(
        endpoint: &Endpoint,
        tls: Option<&Tls>,
        timeout: Duration,
    ) -> Result<Arc<Self>, DialError> {
        Member::dial_over(&SlowTraffic::default(), endpoint, tls, timeout).await
    }

    /// Like [`Member::dial`], for a connection that shares a link with others.
    pub(super) async fn dial_over(
        link: &SlowTraffic,
        endpoint: &Endpoint,
        tls: Option<&Tls>,
        timeout: Duration,
    ) -> Result<Arc<Self>, DialError> {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let tls = tls.map(|tls| (tls, Expected::AnyMember));
        let (connection, cluster, _) = wire::dial(tls, endpoint, &hello, timeout).await?;
        let traffic = SlowTraffic::default();
        let refuses = Arc::<AtomicBool>::default();
        let own = traffic.clone();
        let shared = link.clone();
        let is_useless = Arc::clone(&refuses);
        let transport = receipts::client_transport(connection, move || {
            own.on_progress();
            if !is_useless.load(Ordering::Relaxed) {
                shared.on_progress();
            }
        });
        let new = StoreServiceClient::new(tarpc::client::Config::default(), transport);
        let dispatch = tokio::spawn(new.dispatch).abort_handle();
        Ok(Arc::new(Member {
            endpoint: endpoint.clone(),
            cluster,
            client: new.client,
            dispatch,
            traffic,
            link: link.clone(),
            rejects_extents: refuses,
        }))
    }

    /// Waits for the response to a request. Returns `None` once the link has made no progress for `limit`. Other
    /// connections can crowd this one out, so their progress counts too, for at most [`OPERATION_TIMEOUT`].
    pub(super) async fn await_response<T>(&self, limit: Duration, request: impl Future<Output = T>) -> Option<T> {
        let mut request = std::pin::pin!(request);
        let mut left = limit;
        let began = Instant::now();
        loop {
            if let Ok(answer) = tokio::time::timeout(left, &mut request).await {
                return Some(answer);
            }
            let own_left = OPERATION_TIMEOUT.checked_sub(self.traffic.idle_for().min(began.elapsed()))?;
            left = limit.checked_sub(self.link.idle_for().min(self.traffic.idle_for()))?.min(own_left);
        }
    }

    /// Sends a request once, without retrying.
    pub(crate) async fn ask<'a, T, F>(&'a self, request: impl FnOnce(&'a StoreServiceClient) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, RpcError>>,
    {
        let answer = self.await_response(OPERATION_TIMEOUT, request(&self.client)).await;
        answer.ok_or_else(|| no_response(OPERATION_TIMEOUT))?.map_err(|error| describe(&error))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.dispatch.abort();
    }
}

pub(crate) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + TARPC_DEADLINE;
    context
}

/// Describes a request that has timed out.
pub(super) fn no_response(limit: Duration) -> String {
    format!("no response within {}", wire::readable(limit))
}

/// Describes a failed request, replacing tarpc's own message.
pub(super) fn describe(error: &RpcError) -> String {
    match error {
        RpcError::Server(rejection) => format!("the member rejected the request: {}", rejection.detail),
        RpcError::DeadlineExceeded => "the request timed out".into(),
        _ => "the connection was closed".into(),
    }
}

/// A member's status. The details are missing if it is shutting down.
pub(crate) type Report = (StoreStatus, Option<Details>);

/// Queries one member for its status.
pub(crate) async fn status_of(endpoint: &Endpoint, tls: Option<&Tls>) -> Result<Report, String> {
    let member = Member::dial(endpoint, tls, STATUS_TIMEOUT).await.map_err(|error| error.to_string())?;
    let ask = async {
        let mut details = member.client.details(context()).await?;
        if let Some(details) = &mut details {
            details.has_patches = member.client.has_patches(context()).await?;
        }
        Ok((member.client.status(context()).await?, details))
    };
    let answer = tokio::time::timeout(STATUS_TIMEOUT, ask).await;
    answer.map_err(|_| no_response(STATUS_TIMEOUT))?.map_err(|error: RpcError| describe(&error))
}
