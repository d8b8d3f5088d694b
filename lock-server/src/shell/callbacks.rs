//! Delivers calls from the revoker and the retryer to the mailbox of a session's connection.
//!
//! Why this is safe: this code makes no decisions, and no thread waits for a client. The completion of each call is
//! reported to the caller. Callers make at most one call per client at a time, so a client that does not fetch its
//! notices costs one pending call.

use std::sync::{Arc, Weak};

use lock_protocol::{Notice, SessionId, SessionNotices};
use tokio::sync::watch;

use crate::shell::bindings::Bindings;
use crate::shell::mailbox::Mailbox;
use crate::shell::metrics::{Callback, Counters};

/// The route to each session's client.
#[derive(Debug)]
pub(crate) struct Callbacks {
    routes: Bindings<Route>,
    /// Changes when this member stops being the active primary.
    stops: watch::Sender<()>,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct Route {
    /// The mailbox of the connection that has attached the session.
    mailbox: Weak<Mailbox>,
    renews_rarely: bool,
}

impl Callbacks {
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Callbacks { routes: Bindings::default(), stops: watch::Sender::new(()), counters }
    }

    /// Sends the session's notices to this mailbox from now on.
    pub(crate) fn attach(&self, session: SessionId, mailbox: Weak<Mailbox>, renews_rarely: bool) {
        self.routes.lock().insert(session, Route { mailbox, renews_rarely });
    }

    /// See [`Bindings::prune_if_due`].
    pub(crate) fn prune_if_due(&self, handle: &rsm::Handle) {
        self.routes.prune_if_due(handle);
    }

    /// Wakes all calls that are waiting for notices, so that the clients look for the new primary.
    ///
    /// If this member stays primary, the clients stay too, but grant notices may have been lost. An empty list of
    /// notices makes a session check its waits before its next renewal (L11).
    pub(crate) fn on_stopped_serving(&self) {
        for (&session, way) in self.routes.lock().iter() {
            if way.renews_rarely
                && let Some(mailbox) = way.mailbox.upgrade()
            {
                mailbox.post(SessionNotices { session, notices: Vec::new() }, Box::new(drop));
            }
        }
        self.stops.send_replace(());
    }

    /// Changes when this member stops being the active primary.
    pub(crate) fn stop_signal(&self) -> watch::Receiver<()> {
        self.stops.subscribe()
    }

    /// The mailbox of the session's connection, if it has one.
    pub(crate) fn mailbox(&self, session: SessionId) -> Option<Arc<Mailbox>> {
        self.routes.lock().get(&session)?.mailbox.upgrade()
    }

    /// Calls the client. When the call completes, `ended` receives whether the client fetched the notices. Returns
    /// false and does nothing if the session has no connection.
    pub(crate) fn notify(
        &self,
        session: SessionId,
        notices: Vec<Notice>,
        ended: impl FnOnce(bool) + Send + 'static,
    ) -> bool {
        let Some(mailbox) = self.mailbox(session) else {
            self.counters.count_callback(Callback::NotConnected);
            return false;
        };
        let counters = Arc::clone(&self.counters);
        let ended = move |is_fetched| {
            counters.count_callback(if is_fetched { Callback::Acknowledged } else { Callback::Failed });
            ended(is_fetched);
        };
        mailbox.post(SessionNotices { session, notices }, Box::new(ended));
        true
    }
}
