//! A single session: its caching, and the events it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lock_client::{Builder, CacheMode, CloseError, ConnectError, LockClient, SessionState, StateChange};
use tokio::sync::watch;

use super::EventKind;
use super::status::Reporter;

pub(crate) struct Session {
    /// Uses explicit caching.
    pub(super) client: LockClient,
    /// Uses the caching mode from the settings.
    default_client: LockClient,
    uncached: LockClient,
    history: Arc<History>,
    /// Whether a holder lookup has been denied. Further lookups would fill the member's log with denials.
    pub(super) is_listing_denied: AtomicBool,
}

/// What a session has reported.
struct History {
    is_suspended: AtomicBool,
    is_lost: AtomicBool,
    reporter: Reporter,
}

impl Session {
    pub(super) async fn open(builder: Builder, usual: CacheMode, reporter: Reporter) -> Result<Self, ConnectError> {
        let history = Arc::new(History { is_suspended: false.into(), is_lost: false.into(), reporter });
        let recorder = Arc::clone(&history);
        let (on_report, mut reported) = watch::channel(());
        let record = move |change: &StateChange| {
            recorder.on_change(change);
            on_report.send_replace(());
        };
        let client = builder.on_state_change(record).connect().await?;
        // Otherwise the session could be reported as open after it has been reported as ended.
        drop(reported.changed().await);
        let usual = client.with_cache_mode(usual);
        let uncached = client.with_cache_mode(CacheMode::Never);
        Ok(Session { client, default_client: usual, uncached, history, is_listing_denied: AtomicBool::new(false) })
    }

    /// The handle for a request with this `cache` option (C1).
    #[inline]
    pub(crate) fn client_for_cache_option(&self, cache: Option<bool>) -> &LockClient {
        match cache {
            None => &self.default_client,
            Some(true) => &self.client,
            Some(false) => &self.uncached,
        }
    }

    /// Ends the session as if it had expired.
    pub(super) async fn lose(&self) -> Result<(), CloseError> {
        let message = format!("session {} is lost, because the test simulated a loss", self.client.session());
        // The call's first poll invalidates the guards, so the report comes after that.
        futures::future::join(self.client.abandon_now(), async { self.history.on_lost(&message) }).await.0
    }
}

impl History {
    fn on_change(&self, change: &StateChange) {
        let kind = match change.state {
            SessionState::Connected if self.is_suspended.swap(false, Ordering::Relaxed) => EventKind::Resumed,
            SessionState::Connected => EventKind::Connected,
            SessionState::Disconnected => EventKind::Disconnected,
            SessionState::Suspended => {
                self.is_suspended.store(true, Ordering::Relaxed);
                EventKind::Suspended
            }
            SessionState::Lost => return self.on_lost(&change.message),
            // The client reports its close itself, because it may have no session.
            _ => return,
        };
        self.reporter.report(kind, &change.message);
    }

    fn on_lost(&self, message: &str) {
        if !self.is_lost.swap(true, Ordering::Relaxed) {
            self.reporter.report(EventKind::Lost, message);
        }
    }
}
