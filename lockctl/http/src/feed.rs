//! The state of the cluster. The members are asked only while there are observers. One answer serves
//! all of them.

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

/// Pause between two questions to the members.
const STATUS_PAUSE: Duration = Duration::from_millis(250);
/// An overview of this age is still current.
const FRESH: Duration = Duration::from_millis(500);

/// Time for which the version of a member that keeps answering is not asked again.
const ABOUT_KEPT: Duration = Duration::from_secs(10);
/// Timeout of that question.
const ABOUT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of the cluster, with the answer of each reachable member about itself, by address.
#[derive(Clone, Default)]
pub(crate) struct Status {
    overview: Overview,
    abouts: BTreeMap<String, (Instant, Option<About>)>,
}

impl Status {
    async fn ask(backend: &mut impl Backend, before: &Status) -> Status {
        let overview = backend.overview().await;
        let backend = &*backend;
        let reachable = overview.members.iter().filter(|member| member.role != Role::Unreachable);
        let abouts = reachable.map(|member| async move {
            let about = match before.abouts.get(&member.address).filter(|(at, _)| at.elapsed() < ABOUT_KEPT) {
                Some(known) => known.clone(),
                None => (Instant::now(), timeout(ABOUT_TIMEOUT, backend.about(&member.address)).await.ok().flatten()),
            };
            (member.address.clone(), about)
        });
        Status { abouts: join_all(abouts).await.into_iter().collect(), overview }
    }

    /// The answer to a request for the status, with the warnings of the service itself.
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
    /// Versions of the members, by address.
    versions: BTreeMap<String, String>,
    service_version: &'static str,
    /// Beginnings of the names that the service may list.
    prefixes: Vec<String>,
}

/// Asks the cluster for all observers.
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
                status = Status::ask(&mut backend, &status).await;
                feed.status.send_replace(Some((Instant::now(), status.clone())));
                sleep(STATUS_PAUSE).await;
            }
        }));
        feed
    }

    /// The current state of the cluster.
    pub(crate) async fn status(&self) -> Status {
        let mut news = self.status.subscribe();
        if news.borrow().as_ref().is_none_or(|(at, _)| at.elapsed() >= FRESH) {
            self.wanted.notify_one();
            // The channel cannot close before, because `self` has its sender.
            drop(news.changed().await);
        }
        news.borrow().as_ref().map(|(_, status)| status.clone()).unwrap_or_default()
    }
}
