//! Passes the calls of the revoker and the retryer to the clients: to the mailbox of a session's
//! connection, or to the callback connection of a client of an earlier version.
//!
//! Why it is right: this code decides nothing, and no thread waits for a client. Each call has a
//! timeout, and its end is reported to the caller. The callers make at most one call per client at
//! a time, so a client that does not answer costs one pending call.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::{FutureExt, maybe_done};
use lock_protocol::{LockCallbackClient, Notice, SessionId, SessionNotices};
use tarpc::context::Context;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::Instrument;

use crate::core::primary::CALL_TIMEOUT;
use crate::shell::bindings::Bindings;
use crate::shell::mailbox::Mailbox;
use crate::shell::metrics::{Callback, Counters};

/// Deadline for tarpc. [`CALL_TIMEOUT`] ends each call much earlier, because tarpc logs a missed
/// deadline as an error.
const FAR: Duration = Duration::from_secs(3600);

/// The way to each session's client.
#[derive(Debug)]
pub(crate) struct Callbacks {
    ways: Bindings<Way>,
    /// Number of the last callback connection.
    last: AtomicU64,
    /// Changes when this member stops serving.
    stops: watch::Sender<()>,
    runtime: Handle,
    counters: Arc<Counters>,
}

#[derive(Clone, Debug)]
enum Way {
    /// The connection that has attached the session.
    Mailbox { mailbox: Weak<Mailbox>, renews_rarely: bool },
    /// The callback connection of a client of an earlier version, and its number.
    Callback(u64, LockCallbackClient),
}

impl Callbacks {
    pub(crate) fn new(runtime: Handle, counters: Arc<Counters>) -> Self {
        let (ways, stops) = (Bindings::default(), watch::Sender::new(()));
        Callbacks { ways, last: AtomicU64::new(0), stops, runtime, counters }
    }

    /// Sends the session's notices to this mailbox from now on.
    pub(crate) fn attach(&self, session: SessionId, mailbox: Weak<Mailbox>, renews_rarely: bool) {
        self.ways.lock().insert(session, Way::Mailbox { mailbox, renews_rarely });
    }

    /// See [`Bindings::tidy`].
    pub(crate) fn tidy(&self, handle: &rsm::Handle) {
        self.ways.tidy(handle);
    }

    /// Adds a session's new callback connection, and closes its old one. Returns a number for
    /// [`Callbacks::leave`].
    pub(crate) fn enter(&self, session: SessionId, client: LockCallbackClient) -> u64 {
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        self.ways.lock().insert(session, Way::Callback(number, client));
        number
    }

    /// Removes a callback connection that has ended. A newer one of the session stays.
    pub(crate) fn leave(&self, session: SessionId, number: u64) {
        let mut ways = self.ways.lock();
        if matches!(ways.get(&session), Some(Way::Callback(newest, _)) if *newest == number) {
            ways.remove(&session);
        }
    }

    /// Closes all callback connections and wakes all calls that wait for notices, so that the clients
    /// look for the new primary.
    ///
    /// If this member stays the primary, the clients stay too, but notices of grants may be lost. An empty
    /// list of notices makes a session check its waits before its next renewal (L11).
    pub(crate) fn close_all(&self) {
        self.ways.lock().retain(|&session, way| {
            let Way::Mailbox { mailbox, renews_rarely } = way else { return false };
            if *renews_rarely && let Some(mailbox) = mailbox.upgrade() {
                mailbox.post(SessionNotices { session, notices: Vec::new() }, Box::new(drop));
            }
            true
        });
        self.stops.send_replace(());
    }

    /// Changes when this member stops serving.
    pub(crate) fn stops(&self) -> watch::Receiver<()> {
        self.stops.subscribe()
    }

    /// Calls the client. At the end of the call, `ended` receives whether the client has
    /// fetched or acknowledged the notices. Returns false, and does nothing, if the session has no connection.
    pub(crate) fn notify(
        &self,
        session: SessionId,
        notices: Vec<Notice>,
        ended: impl FnOnce(bool) + Send + 'static,
    ) -> bool {
        let counters = Arc::clone(&self.counters);
        let ended = move |acknowledged| {
            counters.callback(if acknowledged { Callback::Acknowledged } else { Callback::Failed });
            ended(acknowledged);
        };
        let way = self.ways.lock().get(&session).cloned();
        match way {
            Some(Way::Callback(_, client)) => self.call(client, session, notices, ended),
            Some(Way::Mailbox { mailbox, .. }) if let Some(mailbox) = mailbox.upgrade() => {
                mailbox.post(SessionNotices { session, notices }, Box::new(ended));
            }
            _ => {
                self.counters.callback(Callback::NotConnected);
                return false;
            }
        }
        true
    }

    fn call(
        &self,
        client: LockCallbackClient,
        session: SessionId,
        notices: Vec<Notice>,
        ended: impl FnOnce(bool) + Send + 'static,
    ) {
        // The caller may be in the span of a whole view.
        let span = tracing::debug_span!(parent: None, "notify", %session);
        let mut call = Box::pin(maybe_done(async move { client.notify(context(), notices).await }.instrument(span)));
        // The first poll queues the call. So the next holder of a lock gets its notice before the last
        // one gets its answer.
        call.as_mut().now_or_never();
        drop(self.runtime.spawn(async move {
            drop(tokio::time::timeout(CALL_TIMEOUT, call.as_mut()).await);
            ended(matches!(call.as_mut().take_output(), Some(Ok(()))));
        }));
    }
}

fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + FAR;
    context
}
