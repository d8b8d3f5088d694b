//! Operator calls, with or without a session.

mod bootstrap;
mod delivery;
mod level;
mod listings;
mod locks;
mod marks;
mod of_client;
mod reservations;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall};

use crate::api::client::LockClient;
use crate::error::QueryError;
use crate::shell::connection::calls::{CallKind, Calls, QUERY_TIMEOUT};
use crate::shell::connection::dial::context;
use crate::shell::connection::line::{Answer, Service};
use crate::shell::connection::sessionless::Sessionless;

/// An administrative client that lists and watches a cluster's state, and forcibly ends grants and
/// sessions. It follows the primary through failovers. Clones are cheap and share the connection.
///
/// [`crate::Builder::connect_operator`] creates one without a session, which works even if the cluster
/// is full. [`LockClient::operator`] creates one that uses a session's connection.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let operator = lock_client::LockClient::builder(["10.0.0.1:7101"]).connect_operator().await?;
/// for lock in operator.locks("orders/").await? {
///     println!("{} has {} waiters", lock.name, lock.waiters.len());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Operator(pub(super) Via);

/// How an [`Operator`] reaches the primary.
#[derive(Clone, Debug)]
pub(super) enum Via {
    Session(LockClient),
    Sessionless(Arc<Sessionless>),
}

pub(super) fn unexpected_answer() -> QueryError {
    QueryError::Refused(
        "the cluster sent an unexpected response; check that the client and the members run compatible versions".into(),
    )
}

impl Operator {
    pub(super) fn calls(&self) -> &Calls {
        match &self.0 {
            Via::Session(client) => &client.shared().calls,
            Via::Sessionless(connection) => connection.calls(),
        }
    }

    /// Sends a call to the primary. The call must be safe to retry.
    pub(super) async fn call<R, Fut: Answer<R>>(&self, ask: impl Fn(Service) -> Fut) -> Result<R, QueryError> {
        self.call_within(CallKind::Query, QUERY_TIMEOUT, ask).await
    }

    /// Like [`Operator::call`], for a call that changes something. [`Operator::track`] reports its delivery.
    async fn change<R, Fut: Answer<R>>(&self, ask: impl Fn(Service) -> Fut) -> Result<R, QueryError> {
        self.call(move |service| delivery::attempt(ask(service))).await
    }

    /// Like [`Operator::call`], for a call outside the tarpc service.
    async fn call_auxiliary(&self, call: AuxiliaryCall) -> Result<AuxiliaryAnswer, QueryError> {
        let call = &call;
        self.call(|service| async move { service.auxiliary(context(), call.clone()).await }).await
    }

    /// Like [`Operator::call`], for any kind of call and with a custom timeout.
    pub(super) async fn call_within<R, Fut: Answer<R>>(
        &self,
        kind: CallKind,
        limit: Duration,
        ask: impl Fn(Service) -> Fut,
    ) -> Result<R, QueryError> {
        match &self.0 {
            Via::Session(client) => client.shared().call(kind, limit, ask).await,
            Via::Sessionless(connection) => connection.call(kind, limit, ask).await,
        }
    }

    async fn pause(&self, time: Duration) -> Result<(), QueryError> {
        let Via::Session(client) = &self.0 else {
            tokio::time::sleep(time).await;
            return Ok(());
        };
        let shared = client.shared();
        // The timer would never fire once the session has ended.
        let pause =
            async { shared.within(time, shared.until_ended()).await.map_or(Ok(()), |()| Err(QueryError::Closed)) };
        shared.run_unless_forked(QueryError::Closed, pause).await
    }
}
