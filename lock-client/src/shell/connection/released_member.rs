//! The calls of [`ATTACH_REVISION`](lock_protocol::ATTACH_REVISION), made of those that members of
//! earlier versions know. Such a member calls each session on a connection of its own, and takes
//! one keep-alive in each call.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use lock_protocol::{
    KeepAlive, Load, LockCallback, Notice, Refusal, Renewed, RenewedSessions, RequestNumber, SessionId, SessionNotices,
    SessionProof,
};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tokio::sync::mpsc;
use wire::{Connection, DialError, Endpoint, Expected, Hello, Role, Tls};

use crate::core::clerk::ClerkEvent;
use crate::shell::connection::calls::Calls;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{DIAL_TIMEOUT_MAX, Task, broke, context};
use crate::shell::connection::line::Service;

/// Most callback connections that are dialled at the same time.
const DIALS_AT_ONCE: usize = 32;
/// Most keep-alives on a connection that carries nothing else. A member accepts 256 calls.
const CALLS_AT_ONCE: usize = 250;
/// Most events of callback connections that wait for the clerk.
const EVENTS_MAX: usize = 16;

/// The callback connection of each session, or `None` if the session has ended.
pub(crate) type Dialled = Result<Vec<(SessionId, Option<Connection>)>, Refusal>;

/// The callback connections to one member. A drop closes them.
#[derive(Debug)]
pub(crate) struct Callbacks {
    open: BTreeMap<SessionId, Task>,
    sender: mpsc::Sender<ClerkEvent>,
    /// Notices, and the end of a connection.
    pub(super) events: mpsc::Receiver<ClerkEvent>,
}

impl Callbacks {
    pub(crate) fn new() -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        Callbacks { open: BTreeMap::new(), sender, events }
    }

    /// Closes the connection of a session.
    pub(crate) fn close(&mut self, session: SessionId) {
        self.open.remove(&session);
    }

    /// Serves new connections. Returns whether each session may still exist.
    pub(crate) fn serve(&mut self, dialled: Vec<(SessionId, Option<Connection>)>) -> Vec<bool> {
        let serve = |(session, connection): (SessionId, Option<Connection>)| {
            let Some(connection) = connection else { return false };
            let callback = Callback { session, events: self.sender.clone() };
            self.open.insert(session, Task::spawn(callback.run(connection)));
            true
        };
        dialled.into_iter().map(serve).collect()
    }
}

/// Dials a callback connection for each session.
pub(crate) async fn dial_callbacks(
    service: Service,
    (endpoint, tls): (Endpoint, Option<Tls>),
    proofs: Vec<SessionProof>,
) -> Result<Dialled, String> {
    let dial = async |SessionProof { session, nonce }| {
        let hello = Hello { role: Role::Callback, cluster: 0, sender: session.0, secret: nonce };
        let tls = tls.as_ref().map(|tls| (tls, Expected::AnyMember));
        let reason = match wire::dial(tls, &endpoint, &hello, DIAL_TIMEOUT_MAX).await {
            Ok((connection, ..)) => return Ok((session, Some(connection))),
            Err(error @ DialError::Refused(_)) => error.to_string(),
            Err(error) => return Err(Err(error.to_string())),
        };
        // The refusal is only a text. The answer to a keep-alive names the primary. The clerk never uses
        // this stamp.
        match service.keep_alive(context(), KeepAlive { session, stamp: 0, floor: RequestNumber(0) }).await {
            Ok(Err(Refusal::SessionGone)) => Ok((session, None)),
            Ok(Err(refusal @ Refusal::NotPrimary { .. })) => Err(Ok(refusal)),
            _ => Err(Err(reason)),
        }
    };
    let dials: Vec<_> = proofs.into_iter().map(&dial).collect();
    match stream::iter(dials).buffered(DIALS_AT_ONCE).try_collect().await {
        Ok(dialled) => Ok(Ok(dialled)),
        Err(refused) => refused.map(Err),
    }
}

/// Sends each keep-alive in a call of its own. All must reach the same tick, so a large number
/// gets further connections.
pub(crate) async fn renew(
    service: Service,
    (endpoint, cluster): (Endpoint, Arc<Cluster>),
    calls: Arc<Calls>,
    keep_alives: Vec<KeepAlive>,
) -> Result<ClerkEvent, String> {
    let on_own_connection = async |keep_alives: &[KeepAlive]| {
        let dialled = cluster.dial(&endpoint, DIAL_TIMEOUT_MAX, None).await;
        let connected = dialled.map_err(|error| error.to_string())?;
        keep_alive_each(&connected.server.service, keep_alives).await
    };
    let answers = match calls.keep_alives.try_acquire_many(u32::try_from(keep_alives.len()).unwrap_or(u32::MAX)) {
        Ok(_permits) => keep_alive_each(&service, &keep_alives).await?,
        Err(_) => {
            try_join_all(keep_alives.chunks(CALLS_AT_ONCE).map(&on_own_connection).collect::<Vec<_>>()).await?.concat()
        }
    };
    Ok(ClerkEvent::Renewed(Ok(RenewedSessions { answers, load: Load::default() })))
}

async fn keep_alive_each(
    service: &Service,
    keep_alives: &[KeepAlive],
) -> Result<Vec<(SessionId, Result<Renewed, Refusal>)>, String> {
    let mut calls = Vec::new();
    for &keep_alive in keep_alives {
        calls.push(service.keep_alive(context(), keep_alive).map_ok(move |answer| (keep_alive.session, answer)));
    }
    try_join_all(calls).await.map_err(broke)
}

/// Passes the notices of one session to the clerk.
#[derive(Clone, Debug)]
struct Callback {
    session: SessionId,
    events: mpsc::Sender<ClerkEvent>,
}

impl Callback {
    async fn run(self, connection: Connection) {
        let events = self.events.clone();
        BaseChannel::with_defaults(wire::transport(connection)).execute(self.serve()).for_each(|call| call).await;
        // An error means that the clerk has left the server.
        drop(events.send(ClerkEvent::Disconnected("the callback connection broke".to_owned())).await);
    }
}

impl LockCallback for Callback {
    async fn notify(self, _: Context, notices: Vec<Notice>) {
        let notices = vec![SessionNotices { session: self.session, notices }];
        drop(self.events.send(ClerkEvent::Notices(Ok(notices))).await);
    }
}
