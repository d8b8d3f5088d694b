//! The sockets of the [pool](crate::core::pool). It carries out the pool's effects, and reports what happens.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, FutureExt};
use wire::{DialError, Endpoint};

use crate::core::pool::{PoolEffect, PoolEvent};
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{Connected, Server};
use crate::shell::connection::overlap::dial_patiently;

/// The dials and connections that carry no session. `T` is the answer to a call. A drop closes them all.
pub(crate) struct Sockets<T> {
    cluster: Arc<Cluster>,
    dials: Vec<(Endpoint, BoxFuture<'static, Result<Connected, DialError>>)>,
    open: Vec<Open<T>>,
}

struct Open<T> {
    connected: Connected,
    /// An error is the reason why the connection has ended.
    call: Option<BoxFuture<'static, Result<T, String>>>,
}

/// What has happened at one address.
pub(crate) enum Happened<T> {
    Event(PoolEvent),
    Answer(T),
}

impl<T> Sockets<T> {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Sockets { cluster, dials: Vec::new(), open: Vec::new() }
    }

    pub(crate) fn carry_out(&mut self, effect: PoolEffect) {
        match effect {
            PoolEffect::Dial { endpoint, timeout, limit } => {
                let dial = dial_patiently(Arc::clone(&self.cluster), endpoint.clone(), timeout, limit);
                self.dials.push((endpoint, dial.boxed()));
            }
            PoolEffect::StopDial(endpoint) => self.dials.retain(|(dialled, _)| *dialled != endpoint),
            PoolEffect::Close(endpoint) => drop(self.take(&endpoint)),
            PoolEffect::Report(tried) => {
                tracing::debug!(endpoint = %tried.endpoint, answer = %tried.answer, "looking for the primary");
            }
        }
    }

    /// Starts a call on the connection to this address.
    pub(crate) fn call<Fut>(&mut self, endpoint: &Endpoint, call: impl FnOnce(Server) -> Fut)
    where
        Fut: Future<Output = Result<T, String>> + Send + 'static,
    {
        if let Some(open) = self.open.iter_mut().find(|open| open.connected.server.endpoint == *endpoint) {
            open.call = Some(call(open.connected.server.clone()).boxed());
        }
    }

    pub(crate) fn get(&self, endpoint: &Endpoint) -> Option<&Connected> {
        self.open.iter().map(|open| &open.connected).find(|connected| connected.server.endpoint == *endpoint)
    }

    /// Removes the connection to this address, and drops its call.
    pub(crate) fn take(&mut self, endpoint: &Endpoint) -> Option<Connected> {
        let index = self.open.iter().position(|open| open.connected.server.endpoint == *endpoint)?;
        Some(self.open.remove(index).connected)
    }

    /// Drives the calls and dials. Answers come first, so an old connection wins a race that is a tie. With `warns`, a
    /// failure of TLS is logged.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, warns: bool) -> Poll<(Endpoint, Happened<T>)> {
        for index in 0..self.open.len() {
            let Poll::Ready(result) = self.open[index].poll(context) else { continue };
            let Connected { server, cluster, .. } = &self.open[index].connected;
            let endpoint = server.endpoint.clone();
            // The client may have moved to another cluster since the dial (C4).
            let happened = match self.cluster.check(*cluster).and(result) {
                Ok(answer) => Happened::Answer(answer),
                Err(reason) => {
                    self.open.remove(index);
                    Happened::Event(PoolEvent::Ended(reason))
                }
            };
            return Poll::Ready((endpoint, happened));
        }

        for index in 0..self.dials.len() {
            let Poll::Ready(dialled) = self.dials[index].1.poll_unpin(context) else { continue };
            let (endpoint, _) = self.dials.remove(index);
            if warns {
                self.cluster.warn_of_tls(&endpoint, dialled.as_ref().err());
            }
            let event = match dialled {
                Ok(connected) => {
                    self.take(&endpoint);
                    self.open.push(Open { connected, call: None });
                    PoolEvent::Welcomed
                }
                Err(error) => PoolEvent::DialFailed(error.to_string(), (&error).into()),
            };
            return Poll::Ready((endpoint, Happened::Event(event)));
        }
        Poll::Pending
    }
}

impl<T> Open<T> {
    /// Waits for the answer, or for the end of an idle connection. A call fails when its connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, String>> {
        let Some(call) = &mut self.call else {
            return self.connected.poll_end(context).map(|()| Err("the connection broke".to_owned()));
        };
        let result = std::task::ready!(call.poll_unpin(context));
        self.call = None;
        Poll::Ready(result)
    }
}
