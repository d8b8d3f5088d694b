//! Tracks connections with no request in flight. A server at its connection limit closes the oldest one, so that idle
//! callers cannot lock others out.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How long a connection is protected from eviction after it opens or sends a response, since the caller's next request
/// may be on its way.
const IDLE_MIN: Duration = Duration::from_secs(1);

/// When the connection became idle, and its number.
type IdleKey = (Instant, u64);

/// The idle connections of one server, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct IdleConnections(Arc<Mutex<BTreeMap<IdleKey, Arc<Notify>>>>);

impl IdleConnections {
    /// Registers a new connection. `number` must be unique.
    pub(super) fn add(&self, number: u64) -> Arc<TrackedConnection> {
        let tracked =
            TrackedConnection { all: self.clone(), number, idle_key: Mutex::new(None), close: Arc::default() };
        tracked.set_idle(true);
        Arc::new(tracked)
    }

    /// Asks the oldest idle connection to close. Returns false if none has been idle long enough.
    pub(super) fn close_oldest(&self) -> bool {
        let mut all = self.0.lock();
        let Some(oldest) = all.first_entry() else { return false };
        let (idle_since, _) = *oldest.key();
        if idle_since.elapsed() < IDLE_MIN {
            return false;
        }
        oldest.remove().notify_one();
        true
    }
}

/// The tracking state of one connection.
#[derive(Debug)]
pub(super) struct TrackedConnection {
    all: IdleConnections,
    number: u64,
    idle_key: Mutex<Option<IdleKey>>,
    close: Arc<Notify>,
}

impl TrackedConnection {
    fn set_idle(&self, is_idle: bool) {
        let mut since = self.idle_key.lock();
        let mut all = self.all.0.lock();
        if let Some(earlier) = since.take() {
            all.remove(&earlier);
        }
        if is_idle {
            let now = (Instant::now(), self.number);
            *since = Some(now);
            all.insert(now, Arc::clone(&self.close));
        }
    }

    /// Marks the connection as busy until the result is dropped.
    pub(super) fn mark_busy(self: &Arc<Self>) -> BusyGuard {
        self.set_idle(false);
        BusyGuard(Arc::clone(self))
    }

    /// Resolves when the connection must close.
    pub(super) async fn closed(&self) {
        self.close.notified().await;
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        self.set_idle(false);
    }
}

/// Marks a request as in flight.
pub(super) struct BusyGuard(Arc<TrackedConnection>);

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.set_idle(true);
    }
}

/// A response body that keeps its connection busy until it has been sent.
pub(super) struct BusyBody<B> {
    body: Pin<Box<B>>,
    _busy: BusyGuard,
}

impl<B> BusyBody<B> {
    pub(super) fn new(body: B, busy: BusyGuard) -> Self {
        BusyBody { body: Box::pin(body), _busy: busy }
    }
}

impl<B: Body> Body for BusyBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        self.body.as_mut().poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
