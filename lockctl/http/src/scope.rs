//! The prefixes that the access rules allow the service to list.
//!
//! A request that cannot specify a prefix covers all of these. The members still check each listing, so a stale scope
//! reveals nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::Backend;
use crate::sessions::Refusal;

/// Minimum interval between queries to the primary.
const QUERY_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// A request waits for a refresh if the last result is older than this.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Timeout for that wait, so that a hung member does not hold up requests.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// A non-empty, sorted list of prefixes, none of which starts with another.
pub(crate) type Prefixes = Arc<[String]>;

/// Queries the primary only while there are requests.
pub(crate) struct Scope {
    /// The latest result and when it arrived. The initial assumption has no time.
    known: watch::Sender<(Prefixes, Option<Instant>)>,
    wanted: Notify,
}

impl Scope {
    pub(crate) fn start(backend: impl Backend) -> Arc<Self> {
        let all = || Prefixes::from([String::new()]);
        let scope = Arc::new(Scope { known: watch::Sender::new((all(), None)), wanted: Notify::new() });
        let asking = Arc::clone(&scope);
        drop(tokio::spawn(async move {
            loop {
                asking.wanted.notified().await;
                let prefixes = match backend.listable_prefixes().await {
                    // With no permissions at all, a listing must get the cluster's rejection rather than an empty list.
                    Some(prefixes) if prefixes.is_empty() => all(),
                    Some(prefixes) => prefixes.into(),
                    None => Arc::clone(&asking.known.borrow().0),
                };
                asking.known.send_replace((prefixes, Some(Instant::now())));
                sleep(QUERY_INTERVAL_MIN).await;
            }
        }));
        scope
    }

    pub(crate) async fn prefixes(&self) -> Prefixes {
        self.wanted.notify_one();
        let mut known = self.known.subscribe();
        drop(known.wait_for(|(_, at)| at.is_some()).await);
        drop(timeout(WAIT_MAX, known.wait_for(|(_, at)| at.is_some_and(|at| at.elapsed() < AGE_MAX))).await);
        Arc::clone(&self.known.borrow().0)
    }

    /// Like [`Scope::prefixes`], but rejects a name outside them, which would otherwise look unused.
    pub(crate) async fn prefixes_if_in_scope(&self, name: &str) -> Result<Prefixes, Refusal> {
        let prefixes = Some(self.prefixes().await).filter(|all| all.iter().any(|prefix| name.starts_with(prefix)));
        prefixes.ok_or_else(|| {
            Refusal::Denied(format!("no access rule allows the service to list '{name}'; ask an operator to add one"))
        })
    }

    /// Waits until the prefixes differ from these.
    pub(crate) async fn changed(&self, from: &Prefixes) {
        drop(self.known.subscribe().wait_for(|(prefixes, _)| prefixes != from).await);
    }
}
