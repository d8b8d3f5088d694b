//! The clients' callback connections, on which this member calls the client.
//!
//! Why it is right: this code decides nothing, and no thread waits for a client. Each call has a
//! timeout, and its end is reported to the caller. The callers make at most one call per client at
//! a time, so a client that does not answer costs one pending call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{FutureExt, maybe_done};
use lock_protocol::{LockCallbackClient, Notice, SessionId};
use parking_lot::Mutex;
use tarpc::context::Context;
use tokio::runtime::Handle;
use tracing::Instrument;

use crate::core::primary::CALL_TIMEOUT;
use crate::shell::metrics::{Callback, Counters};

/// Deadline for tarpc. [`CALL_TIMEOUT`] ends each call much earlier, because tarpc logs a missed
/// deadline as an error.
const FAR: Duration = Duration::from_secs(3600);

/// The callback connections of this member, at most one per session.
#[derive(Debug)]
pub(crate) struct Callbacks {
    connections: Mutex<Connections>,
    runtime: Handle,
    counters: Arc<Counters>,
}

#[derive(Debug, Default)]
struct Connections {
    of: BTreeMap<SessionId, (u64, LockCallbackClient)>,
    last: u64,
}

impl Callbacks {
    pub(crate) fn new(runtime: Handle, counters: Arc<Counters>) -> Self {
        Callbacks { connections: Mutex::default(), runtime, counters }
    }

    /// Adds a session's new connection, and closes its old one. Returns a number for
    /// [`Callbacks::leave`].
    pub(crate) fn enter(&self, session: SessionId, client: LockCallbackClient) -> u64 {
        let mut connections = self.connections.lock();
        connections.last += 1;
        let number = connections.last;
        connections.of.insert(session, (number, client));
        number
    }

    /// Removes a connection that has ended. A newer one of the session stays.
    pub(crate) fn leave(&self, session: SessionId, number: u64) {
        let mut connections = self.connections.lock();
        if connections.of.get(&session).is_some_and(|(newest, _)| *newest == number) {
            connections.of.remove(&session);
        }
    }

    /// Closes all connections, so that the clients look for the new primary.
    pub(crate) fn close_all(&self) {
        self.connections.lock().of.clear();
    }

    /// Calls the client. At the end of the call, `ended` receives whether the client has
    /// acknowledged the notices. Returns false, and does nothing, if the session has no connection.
    pub(crate) fn notify(
        &self,
        session: SessionId,
        notices: Vec<Notice>,
        ended: impl FnOnce(bool) + Send + 'static,
    ) -> bool {
        let client = self.connections.lock().of.get(&session).map(|(_, client)| client.clone());
        let Some(client) = client else {
            self.counters.callback(Callback::NotConnected);
            return false;
        };
        let counters = Arc::clone(&self.counters);
        // The caller may be in the span of a whole view.
        let span = tracing::debug_span!(parent: None, "notify", %session);
        let mut call = Box::pin(maybe_done(async move { client.notify(context(), notices).await }.instrument(span)));
        // The first poll queues the call. So the next holder of a lock gets its notice before the last
        // one gets its answer.
        call.as_mut().now_or_never();
        drop(self.runtime.spawn(async move {
            drop(tokio::time::timeout(CALL_TIMEOUT, call.as_mut()).await);
            let acknowledged = matches!(call.as_mut().take_output(), Some(Ok(())));
            counters.callback(if acknowledged { Callback::Acknowledged } else { Callback::Failed });
            ended(acknowledged);
        }));
        true
    }
}

fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + FAR;
    context
}
