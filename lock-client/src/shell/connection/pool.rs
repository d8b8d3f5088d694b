//! The sockets behind the [pool](crate::core::pool). This module carries out the pool's effects, and reports what
//! happens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, FutureExt};
use wire::{DialError, Endpoint};

use crate::core::addresses::Peer;
use crate::core::pool::{PoolEffect, PoolEvent, SocketId};
use crate::shell::connection::cluster::{Cluster, EarlyOpen};
use crate::shell::connection::descriptors;
use crate::shell::connection::dial::{Connected, context, describe_rpc_error};
use crate::shell::connection::line::Service;

/// The dials and the spare connections. `T` is the answer to a greeting. Dropping this closes them all.
pub(crate) struct Sockets<T> {
    cluster: Arc<Cluster>,
    dials: BTreeMap<SocketId, (Endpoint, BoxFuture<'static, Result<Connected, DialError>>)>,
    open: BTreeMap<SocketId, OpenSocket<T>>,
    /// Connections that were closed to free their descriptors, until that has been reported.
    given_up: Vec<SocketId>,
    /// Set only during the search for a session.
    pub(super) early_open: Option<EarlyOpen>,
}

struct OpenSocket<T> {
    connected: Connected,
    /// An error gives the reason the connection closed.
    call: Option<BoxFuture<'static, Result<SocketEvent<T>, String>>>,
}

/// What has happened to one socket.
pub(crate) enum SocketEvent<T> {
    Event(PoolEvent),
    Answer(T),
}

impl<T: 'static> Sockets<T> {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Sockets { cluster, dials: BTreeMap::new(), open: BTreeMap::new(), given_up: Vec::new(), early_open: None }
    }

    pub(crate) fn carry_out(&mut self, effect: PoolEffect) {
        match effect {
            PoolEffect::Dial { socket, endpoint, wanted, timeout, limit } => {
                let cluster = Arc::clone(&self.cluster);
                let to = endpoint.clone();
                let early_open = self.early_open.clone();
                let dial = async move {
                    if !wanted.is_empty() && !descriptors::take() {
                        return Err(DialError::Refused(descriptors::FD_SHORTAGE.to_owned()));
                    }
                    cluster.dial(&to, wanted, early_open, timeout, limit).await
                };
                self.dials.insert(socket, (endpoint, dial.boxed()));
            }
            PoolEffect::Close(socket) => {
                self.dials.remove(&socket);
                self.open.remove(&socket);
            }
            PoolEffect::AskStatus(socket) => self.call(socket, async |service| {
                let status = service.status(context()).await.map_err(describe_rpc_error)?;
                let primary = if status.serving { status.view.map(|view| view.primary) } else { None };
                Ok(SocketEvent::Event(PoolEvent::Status { primary }))
            }),
            PoolEffect::OfferDescriptor(socket) => {
                if self.open.contains_key(&socket) && descriptors::give_back() {
                    self.open.remove(&socket);
                    self.given_up.push(socket);
                }
            }
            PoolEffect::Report(tried) => {
                tracing::debug!(endpoint = %tried.endpoint, answer = %tried.answer, "looking for the primary");
            }
        }
    }

    /// Starts a greeting.
    pub(crate) fn greet<Fut>(&mut self, socket: SocketId, greeting: impl FnOnce(Service) -> Fut)
    where
        Fut: Future<Output = Result<T, String>> + Send + 'static,
    {
        self.call(socket, |service| greeting(service).map(|answer| answer.map(SocketEvent::Answer)));
    }

    fn call<Fut>(&mut self, socket: SocketId, call: impl FnOnce(Service) -> Fut)
    where
        Fut: Future<Output = Result<SocketEvent<T>, String>> + Send + 'static,
    {
        if let Some(open) = self.open.get_mut(&socket) {
            open.call = Some(call(open.connected.server.service.clone()).boxed());
        }
    }

    pub(crate) fn add(&mut self, socket: SocketId, connected: Connected) {
        self.open.insert(socket, OpenSocket { connected, call: None });
    }

    pub(crate) fn get(&self, socket: SocketId) -> Option<&Connected> {
        self.open.get(&socket).map(|open| &open.connected)
    }

    pub(crate) fn take(&mut self, socket: SocketId) -> Option<Connected> {
        self.open.remove(&socket).map(|open| open.connected)
    }

    /// Drives the calls and dials. Answers come first, so that an old connection wins a tie with its replacement. If
    /// `warns` is set, TLS failures are logged.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, warns: bool) -> Poll<(SocketId, SocketEvent<T>)> {
        if let Some(socket) = self.given_up.pop() {
            return Poll::Ready((socket, SocketEvent::Event(PoolEvent::Ended(descriptors::FD_SHORTAGE.to_owned()))));
        }
        for (&socket, open) in &mut self.open {
            let Poll::Ready(result) = open.poll(context) else { continue };
            // The client may have moved to another cluster since the dial (C4).
            let happened = self
                .cluster
                .check(open.connected.cluster)
                .and(result)
                .unwrap_or_else(|reason| SocketEvent::Event(PoolEvent::Ended(reason)));
            if matches!(happened, SocketEvent::Event(PoolEvent::Ended(_))) {
                self.open.remove(&socket);
            }
            return Poll::Ready((socket, happened));
        }

        for (&socket, (endpoint, dial)) in &mut self.dials {
            let Poll::Ready(dialled) = dial.poll_unpin(context) else { continue };
            if warns {
                self.cluster.warn_on_tls_error(endpoint, dialled.as_ref().err());
            }
            return Poll::Ready((socket, SocketEvent::Event(self.on_dialled(socket, dialled))));
        }
        Poll::Pending
    }

    fn on_dialled(&mut self, socket: SocketId, dialled: Result<Connected, DialError>) -> PoolEvent {
        self.dials.remove(&socket);
        match dialled {
            Ok(connected) => {
                let Peer { member, allows_spares, .. } = connected.peer;
                self.add(socket, connected);
                PoolEvent::Welcomed { member, allows_spares }
            }
            Err(error) => PoolEvent::DialFailed {
                answer: error.to_string(),
                cause: (&error).into(),
                is_timeout: matches!(error, DialError::Timeout(_)),
            },
        }
    }
}

impl<T> OpenSocket<T> {
    /// Waits for the answer, or for an idle connection to close. A call fails when its connection closes.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<SocketEvent<T>, String>> {
        let Some(call) = &mut self.call else {
            return self.connected.poll_closed(context).map(|()| Err("the connection was lost".to_owned()));
        };
        let result = std::task::ready!(call.poll_unpin(context));
        self.call = None;
        Poll::Ready(result)
    }
}
