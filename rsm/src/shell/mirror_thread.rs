//! The replica thread of a member that is waiting for its mirror, until the [`MirrorWait`] is over.
//!
//! The thread handles requests as it does during a repair, while a task keeps asking the mirror.

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::any_application::AnyApplication;
use super::assembly::{Parts, Ready, ReplicaFactory, StoredSummary, writer};
use super::mirroring::RingPart;
use super::node::StartError;
use super::repair_thread::RepairThread;
use super::replica_thread::ReplicaThread;
use crate::core::repair::Repair;
use crate::core::ring::mirror_wait::MirrorWait;
use crate::shell::net::link::LinkContext;
use crate::shell::storage::mirror_copy::{FetchResult, Fetcher, RETRY_DELAY, ReceivedCopy};
use crate::shell::storage::store::RecordStore;
use crate::{MemberId, MemoryId, Micros, Mirror, Status, StoredState, View};

/// Completes the store after the wait. Also returns its memory and its mirror.
pub(super) type FinishStore<S> =
    fn(S, Option<ReceivedCopy>, Option<&View>) -> Result<((MemoryId, Option<Mirror>), S, StoredState), StartError>;

/// A member that has lost its memory.
pub(super) struct WaitingMember<S> {
    wait: MirrorWait,
    search: Repair,
    fetcher: Fetcher,
    finish: FinishStore<S>,
    application: AnyApplication,
}

impl<S> WaitingMember<S> {
    pub(super) fn new(
        makes: &ReplicaFactory,
        stored: &StoredState,
        (fetcher, finish): (Fetcher, FinishStore<S>),
        application: AnyApplication,
    ) -> Self {
        let control = stored.control.clone();
        let timing = makes.settings.timing;
        let waited = Micros::try_from(fetcher.started_at.elapsed().as_micros()).unwrap_or(Micros::MAX);
        let (mut wait, search) =
            MirrorWait::begin(stored.identity, control, &makes.configured(), timing, makes.clock.now());
        wait.add_time_waited(waited);
        WaitingMember { wait, search, fetcher, finish, application }
    }

    pub(super) fn status(&self) -> Status {
        let mirror = self.fetcher.mirror.member;
        let line = format!(
            "the in-memory log was lost; it will be recovered once member {mirror} (its mirror) or a majority of \
             the members is available"
        );
        Status { waits_for: Some(line), ..self.search.status() }
    }
}

impl<S: RecordStore> WaitingMember<S> {
    /// Waits, then creates the replica. Returns `None` if the member has to stop.
    pub(super) fn run(
        self,
        mut parts: Parts,
        makes: &ReplicaFactory,
        context: &LinkContext,
        store: S,
        runtime: &tokio::runtime::Handle,
        published: watch::Sender<Option<MemberId>>,
    ) -> Option<Ready<S>> {
        let WaitingMember { mut wait, mut search, fetcher, finish, mut application } = self;
        let mirror = fetcher.mirror.member;
        let (sender, mut results) = mpsc::channel(1);
        let mut task = JoinSet::new();
        task.spawn_on(keep_asking(fetcher, sender), runtime);
        let Parts { clock, tick, requests, inbox, links, status, .. } = &mut parts;
        let clock = *clock;
        let tick = *tick;
        let mut thread =
            RepairThread { clock, tick, requests, inbox, links, context, status, application: &mut application };
        let copied = thread.run_until(&mut search, |search| {
            match results.try_recv() {
                Ok(FetchResult::Copy(copied)) => return Some(Some(copied)),
                Ok(FetchResult::Refused) => wait.on_refusal(),
                Ok(FetchResult::Silent) => wait.on_silence(clock.now()),
                Err(_) => {}
            }
            wait.gives_up(search).then_some(None)
        })?;
        drop(task);
        // When this member's newest connection, which carried the copy, closes, the mirror takes that to mean that the
        // process has exited.
        context.peers.reconnect(mirror);
        let fail = |error: StartError| inbox.fail(error.to_string());
        let (pair, store, stored) = finish(store, copied, search.last_view()).map_err(fail).ok()?;
        *context.identity.lock() = stored.identity;
        let found = StoredSummary::of(&stored);
        let mut replica = makes.replica(stored, application).map_err(fail).ok()?;
        if let Some(view) = replica.view() {
            links.follow(view);
        }
        let (writer, log_writer) = writer(store, true, inbox).map_err(fail).ok()?;
        let ring = Some(RingPart::new(pair, &mut replica, clock.now(), published));
        Some((ReplicaThread { ring, ..parts.replica_thread(replica, writer, &found) }, log_writer))
    }
}

/// Keeps asking the mirror until it answers. There is no timeout, because the cluster may need the copy.
async fn keep_asking(mut fetcher: Fetcher, results: mpsc::Sender<FetchResult>) {
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        let fetched = fetcher.fetch().await;
        let is_final = !matches!(fetched, FetchResult::Silent);
        if results.send(fetched).await.is_err() || is_final {
            return;
        }
    }
}
