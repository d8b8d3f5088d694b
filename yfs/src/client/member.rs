//! The connection to one member.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tarpc::context::Context;
use tokio::task::AbortHandle;
use wire::{DialError, Endpoint, Expected, Hello, Role, Tls};

use crate::model::service::{StoreServiceClient, StoreStatus};

/// Deadline that tarpc gets. It must never expire: each request has its own timeout.
const TARPC_DEADLINE: Duration = Duration::from_secs(3600);
/// Longest wait for the status of a member. The member may have to finish a slow flush first.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) endpoint: Endpoint,
    /// The id of the store's cluster, or 0 if the member does not know it yet.
    pub(super) cluster: u128,
    pub(super) client: StoreServiceClient,
    dispatch: AbortHandle,
}

impl Member {
    /// Connects to a member. This takes at most `timeout`.
    pub(crate) async fn dial(
        endpoint: &Endpoint,
        tls: Option<&Tls>,
        timeout: Duration,
    ) -> Result<Arc<Self>, DialError> {
        let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
        let tls = tls.map(|tls| (tls, Expected::AnyMember));
        let (connection, cluster, _) = wire::dial_with(tls, endpoint, &hello, timeout).await?;
        let new = StoreServiceClient::new(tarpc::client::Config::default(), wire::transport(connection));
        let dispatch = tokio::spawn(new.dispatch).abort_handle();
        Ok(Arc::new(Member { endpoint: endpoint.clone(), cluster, client: new.client, dispatch }))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.dispatch.abort();
    }
}

pub(super) fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + TARPC_DEADLINE;
    context
}

/// Asks one member for its state.
pub(crate) async fn status_of(endpoint: &Endpoint, tls: Option<&Tls>) -> Result<StoreStatus, String> {
    let member = Member::dial(endpoint, tls, STATUS_TIMEOUT).await.map_err(|error| error.to_string())?;
    let answer = tokio::time::timeout(STATUS_TIMEOUT, member.client.status(context())).await;
    answer.map_err(|_| format!("no answer within {STATUS_TIMEOUT:?}"))?.map_err(|error| error.to_string())
}
