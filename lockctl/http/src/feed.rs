//! Polls the state of the cluster. The members are only queried while there are observers, who all share one result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use lock_client::{About, Role};
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::Backend;
use crate::overview::Overview;

/// Interval between queries to the members.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// An overview up to this age still counts as current.
const OVERVIEW_AGE_MAX: Duration = Duration::from_millis(500);

/// How long a member's version is cached, as long as the member keeps responding.
const ABOUT_CACHE_TTL: Duration = Duration::from_secs(10);
/// Timeout for the version query.
const ABOUT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the cluster, along with each reachable member's description of itself, keyed by address.
#[derive(Clone, Default)]
pub(crate) struct Status {
    overview: Overview,
    abouts: BTreeMap<String, (Instant, Option<About>)>,
}

impl Status {
    async fn query(backend: &mut impl Backend, before: &Status) -> Status {
        let overview = backend.overview().await;
        let backend = &*backend;
        let reachable = overview.members.iter().filter(|member| member.role != Role::Unreachable);
        let abouts = reachable.map(|member| async move {
            let about = match before.abouts.get(&member.address).filter(|(at, _)| at.elapsed() < ABOUT_CACHE_TTL) {
                Some(known) => known.clone(),
                None => (Instant::now(), timeout(ABOUT_TIMEOUT, backend.about(&member.address)).await.ok().flatten()),
            };
            (member.address.clone(), about)
        });
        Status { abouts: join_all(abouts).await.into_iter().collect(), overview }
    }

    /// Builds the response to a status request, adding the service's own warnings.
    pub(crate) fn into_answer(mut self, warnings: Vec<String>, prefixes: &[String]) -> StatusAnswer {
        self.overview.warnings.extend(warnings);
        let abouts = self.abouts.iter().filter_map(|(address, (_, about))| Some((address, about.as_ref()?)));
        StatusAnswer {
            overview: self.overview,
            name: abouts.clone().next().map(|(_, about)| about.cluster_name.clone()),
            versions: abouts.map(|(address, about)| (address.clone(), about.version.clone())).collect(),
            service_version: env!("CARGO_PKG_VERSION"),
            prefixes: prefixes.to_vec(),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct StatusAnswer {
    #[serde(flatten)]
    overview: Overview,
    /// Name of the cluster.
    name: Option<String>,
    /// The members' versions, keyed by address.
    versions: BTreeMap<String, String>,
    service_version: &'static str,
    /// The name prefixes that the service may list.
    prefixes: Vec<String>,
}

/// Polls the cluster on behalf of all observers.
pub(crate) struct Feed {
    status: watch::Sender<Option<(Instant, Status)>>,
    wanted: Notify,
}

impl Feed {
    pub(crate) fn start(mut backend: impl Backend) -> Arc<Self> {
        let feed = Arc::new(Feed { status: watch::Sender::new(None), wanted: Notify::new() });
        let asking = Arc::clone(&feed);
        drop(tokio::spawn(async move {
            let feed = asking;
            let mut status = Status::default();
            loop {
                feed.wanted.notified().await;
                status = Status::query(&mut backend, &status).await;
                feed.status.send_replace(Some((Instant::now(), status.clone())));
                sleep(POLL_INTERVAL).await;
            }
        }));
        feed
    }

    /// The current state of the cluster.
    pub(crate) async fn status(&self) -> Status {
        let mut news = self.status.subscribe();
        if news.borrow().as_ref().is_none_or(|(at, _)| at.elapsed() >= OVERVIEW_AGE_MAX) {
            self.wanted.notify_one();
            // The channel cannot close, because `self` owns its sender.
            drop(news.changed().await);
        }
        news.borrow().as_ref().map(|(_, status)| status.clone()).unwrap_or_default()
    }
}
