//! A clerk's connection and the calls in flight on it. It carries out the effects of
//! [`core::clerk::Clerk`](crate::core::clerk::Clerk), and turns their results into events.

pub(crate) mod calls;
pub(crate) mod cluster;
mod descriptors;
pub(crate) mod dial;
pub(crate) mod finder;
pub(crate) mod line;
mod pool;
pub(crate) mod search;
pub(crate) mod sessionless;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use lock_protocol::SessionProof;
use tarpc::client::RpcError;
use wire::Endpoint;

use crate::core::clerk::{ClerkEffect, ClerkEvent};
use crate::core::pool::{PoolEffect, PoolEvent, SocketId};
use crate::shell::connection::calls::Calls;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{Connected, context, describe_rpc_error};
use crate::shell::connection::line::{Line, Service};
use crate::shell::connection::pool::{SocketEvent, Sockets};

/// The connection to one server.
pub(crate) struct Connection {
    endpoint: Endpoint,
    cluster: Arc<Cluster>,
    /// The id of the cluster that opened the sessions.
    cluster_id: u128,
    /// The last server at which the search failed, and how.
    last_failure: String,
    application_calls: Arc<Calls>,
    server: Option<Connected>,
    calls: FuturesUnordered<BoxFuture<'static, ClerkEvent>>,
    /// Whether the client has begun to fetch notices from the server.
    is_fetching: bool,
    spares: Sockets<ClerkEvent>,
}

impl Connection {
    /// Wraps a connection that has just opened a session. `application_calls` can use the server for as long as it is
    /// the primary.
    pub(crate) fn new(connected: Connected, cluster: Arc<Cluster>, application_calls: Arc<Calls>) -> Self {
        application_calls.set_server(Some(connected.server.clone()));
        let mut connection = Connection {
            endpoint: connected.server.endpoint.clone(),
            spares: Sockets::new(Arc::clone(&cluster)),
            cluster,
            cluster_id: connected.cluster,
            last_failure: String::new(),
            application_calls,
            server: None,
            calls: FuturesUnordered::new(),
            is_fetching: false,
        };
        connection.adopt(connected);
        connection
    }

    /// Waits for the next event. The caller may drop this future and wait again.
    pub(crate) async fn next_event(&mut self) -> ClerkEvent {
        let line = poll_fn(|context| self.server.as_ref().map_or(Poll::Pending, |it| it.line.poll_event(context)));
        // Outside a search, no other report would show that a dial has failed.
        let warns = !self.application_calls.is_disconnected();
        let event = tokio::select! {
            biased;
            Some(event) = self.calls.next() => event,
            event = line => return event,
            (socket, happened) = poll_fn(|context| self.spares.poll(context, warns)) => {
                return self.translate_event(socket, happened);
            }
        };
        if let ClerkEvent::Members(Some(view)) = &event {
            self.cluster.on_view(view);
        }
        event
    }

    /// Converts something that happened to a dial or a spare connection into an event.
    fn translate_event(&mut self, socket: SocketId, happened: SocketEvent<ClerkEvent>) -> ClerkEvent {
        let cluster = self.spares.get(socket).map_or(self.cluster_id, |connected| connected.cluster);
        match happened {
            // A dial accepts another cluster only if that one has replaced the client's (C4).
            SocketEvent::Event(welcome @ PoolEvent::Welcomed { .. }) if cluster != self.cluster_id => {
                self.cluster_id = cluster;
                ClerkEvent::Replaced(socket, welcome)
            }
            SocketEvent::Event(event) => ClerkEvent::Pool(socket, event),
            SocketEvent::Answer(event) => event,
        }
    }

    /// Describes the connection for logging.
    pub(crate) fn describe(&self) -> String {
        let endpoint = &self.endpoint;
        match (self.cluster.take_move(), self.application_calls.is_disconnected()) {
            (Some(moved), _) => format!("{endpoint}: {moved}"),
            (None, true) => self.last_failure.clone(),
            (None, false) => format!("the primary is {endpoint}"),
        }
    }

    pub(crate) fn line(&self) -> Option<&Line> {
        self.server.as_ref().map(|connected| &connected.line)
    }

    /// Starts carrying out the clerk's decision, without waiting. [`Connection::next_event`] returns the results. If
    /// there is no server, a call is dropped.
    pub(crate) fn carry_out(&mut self, effect: ClerkEffect) {
        match effect {
            ClerkEffect::Searching(tried) => {
                tracing::debug!(endpoint = %tried.endpoint, answer = %tried.answer, "looking for the primary");
                self.last_failure = tried.to_string();
                self.application_calls.set_server(None);
            }
            ClerkEffect::Leave(socket) => self.demote_to_spare(socket),
            ClerkEffect::Pool(effect) => {
                if let PoolEffect::Report(tried) = &effect {
                    self.last_failure = tried.to_string();
                }
                self.spares.carry_out(effect);
            }
            ClerkEffect::AttachAt(socket, proofs) => self.attach_at(socket, proofs),
            ClerkEffect::Adopt(socket) => {
                let connected = self.spares.take(socket).expect("the clerk adopts a connection that has answered");
                self.adopt(connected);
            }
            ClerkEffect::Attach(proofs) => {
                self.call(async move |service| service.attach(context(), proofs).await.map(ClerkEvent::Attached));
            }
            ClerkEffect::Serve => self.start_serving(),
            ClerkEffect::FetchMail(in_use) => self.fetch_mail(in_use),
            ClerkEffect::Submit { batch, submission } => {
                if let Some(line) = self.line() {
                    line.submit(batch, submission);
                }
            }
            ClerkEffect::SubmitTickets { batch, submission, tickets } => {
                if let Some(line) = self.line() {
                    line.submit_with(batch, submission, tickets);
                }
            }
            ClerkEffect::Renew(keep_alives) => self
                .call(async move |service| service.renew_waits(context(), keep_alives).await.map(ClerkEvent::Renewed)),
            ClerkEffect::ListWaits(session) => self.call(async move |service| {
                Ok(ClerkEvent::Waits(session, service.list_waits(context(), session).await?))
            }),
            ClerkEffect::Report(report) => self.call(async move |service| {
                Ok(ClerkEvent::Reported { report, answer: service.report_recovery(context(), report).await? })
            }),
            ClerkEffect::Close(session, end) => self.call(async move |service| {
                let answer = match end {
                    Some(end) => service.end(context(), session, end).await?,
                    None => service.close(context(), session).await?,
                };
                Ok(ClerkEvent::Closed(session, answer))
            }),
            ClerkEffect::AskMembers => {
                self.call(async |service| Ok(ClerkEvent::Members(service.status(context()).await?.view)));
            }
        }
    }

    /// Cancels the calls in flight, and keeps the connection as a spare.
    fn demote_to_spare(&mut self, socket: SocketId) {
        self.calls = FuturesUnordered::new();
        self.is_fetching = false;
        if let Some(connected) = self.server.take() {
            self.spares.add(socket, connected.without_calls());
        }
    }

    /// Lets the application use the connection and asks for notices, now that the server is known to be the primary.
    fn start_serving(&mut self) {
        self.application_calls.set_server(self.server.as_ref().map(|connected| connected.server.clone()));
        if !self.is_fetching {
            self.is_fetching = true;
            self.fetch_mail(Vec::new());
        }
    }

    /// Makes this the sessions' connection.
    fn adopt(&mut self, mut connected: Connected) {
        connected.reader = None;
        *self.application_calls.cluster_id.lock() = connected.cluster;
        self.endpoint = connected.server.endpoint.clone();
        self.server = Some(connected);
    }

    fn attach_at(&mut self, socket: SocketId, proofs: Vec<SessionProof>) {
        self.spares.greet(socket, async move |service| {
            let answer = service.attach(context(), proofs).await.map_err(describe_rpc_error)?;
            Ok(ClerkEvent::AttachedAt { socket, answer })
        });
    }

    fn fetch_mail(&self, in_use: Vec<u64>) {
        self.call(async |service| service.fetch_mail(context(), in_use).await.map(ClerkEvent::Mail));
    }

    fn call<Fut>(&self, call: impl FnOnce(Service) -> Fut)
    where
        Fut: Future<Output = Result<ClerkEvent, RpcError>> + Send + 'static,
    {
        if let Some(Connected { server, .. }) = &self.server {
            let ended = |error| ClerkEvent::Disconnected(describe_rpc_error(error));
            self.calls.push(call(server.service.clone()).unwrap_or_else(ended).boxed());
        }
    }
}
