//! The prefixes that the access rules let the service list.
//!
//! A request that cannot name a prefix covers these. The members still check each listing, so an outdated
//! scope reveals nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::Backend;
use crate::sessions::Refusal;

/// Shortest time between two questions to the primary.
const PAUSE: Duration = Duration::from_secs(2);
/// A request waits for a new answer if the last one is older than this.
const AGE_MAX: Duration = Duration::from_secs(10);
/// Longest time of that wait, so that a hung member does not delay requests.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Sorted prefixes, of which none begins with another. There is at least one.
pub(crate) type Prefixes = Arc<[String]>;

/// Asks the primary only while there are requests.
pub(crate) struct Scope {
    /// The last answer, and its time unless it is the initial assumption.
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
                    // Without any right, a listing must get the cluster's refusal, and not an empty list.
                    Some(prefixes) if prefixes.is_empty() => all(),
                    Some(prefixes) => prefixes.into(),
                    None => Arc::clone(&asking.known.borrow().0),
                };
                asking.known.send_replace((prefixes, Some(Instant::now())));
                sleep(PAUSE).await;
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

    /// Like [`Scope::prefixes`], but refuses a name outside them, which would look unused.
    pub(crate) async fn around(&self, name: &str) -> Result<Prefixes, Refusal> {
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
