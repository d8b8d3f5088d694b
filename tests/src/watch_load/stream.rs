//! Streams many changes to one watcher while the primary is repeatedly killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use lock_client::{LockChange, LockClient, LockEvent, Mode, WatchEvent, WatchedState};

use crate::lab::{Checked, Cluster, ExpectedView, Failure, StopSignal, views, wrong};

const PREFIX: &str = "stream/";
const LEASE: Duration = Duration::from_secs(30);
/// The number of clients that cause changes, and the number of locks that each acquires at once.
const CLIENTS: usize = 4;
const LOCKS_PER_CLIENT: usize = 32;
/// Timeout for the next event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the watcher received.
#[derive(Clone, Copy, Debug, Default)]
pub struct StreamReport {
    /// Number of changes.
    pub changes: u64,
    /// Number of full states. The first starts the watch, and the others follow a failover or an overflow.
    pub states: u64,
    /// Duration of the stream.
    pub duration: Duration,
}

/// Clients acquire and release locks until the watcher has received `changes` changes, while the primary is killed
/// `kills` times at even intervals. The watcher checks that the changes are complete and in order, and finally that
/// they add up to the state.
///
/// # Errors
/// Fails if a change is missing or out of order, or if a client fails.
pub async fn stream(cluster: &mut Cluster, changes: u64, kills: u64) -> Checked<StreamReport> {
    let endpoints = cluster.endpoints();
    let stop = Arc::new(AtomicBool::new(false));
    let mut causing = Vec::new();
    for number in 0..CLIENTS {
        let client = LockClient::builder(&endpoints).name("stream").lease(LEASE).connect().await?;
        for task in 0..LOCKS_PER_CLIENT {
            let client = client.clone();
            let stop = Arc::clone(&stop);
            causing.push(tokio::spawn(cause_changes(client, format!("{PREFIX}{number}/{task}"), stop)));
        }
    }
    let watcher = LockClient::builder(&endpoints).name("watcher").lease(LEASE).connect().await?;
    let mut watch = watcher.watch(PREFIX);
    let mut state = WatchedState::default();
    let mut streamed = StreamReport::default();
    let began = Instant::now();
    let mut killed = 0;
    while streamed.changes < changes {
        if streamed.changes >= (killed + 1) * changes / (kills + 1) && killed < kills {
            killed += 1;
            replace_primary(cluster).await?;
        }
        check_next_event(&mut watch, &mut state, &mut streamed).await?;
    }
    streamed.duration = began.elapsed();
    stop.store(true, Ordering::Relaxed);
    for task in causing {
        task.await.map_err(|_| Failure::Wrong("a client panicked".into()))?.map_err(Failure::Wrong)?;
    }
    while !state.locks.is_empty() {
        check_next_event(&mut watch, &mut state, &mut streamed).await?;
    }
    let (left, _) = watcher.values_page(PREFIX, None, 1).await?;
    if left.is_empty() { Ok(streamed) } else { wrong(format!("the watcher knows no lock, but {left:?} is held")) }
}

async fn cause_changes(client: LockClient, name: String, stop: Arc<AtomicBool>) -> Result<(), String> {
    while !stop.load(Ordering::Relaxed) {
        client.acquire(&name, Mode::Exclusive).await.map_err(|error| error.to_string())?.release();
    }
    Ok(())
}

/// Takes the next event, and checks that it may come next.
async fn check_next_event(
    watch: &mut lock_client::Watch,
    state: &mut WatchedState,
    streamed: &mut StreamReport,
) -> Checked<()> {
    let next = tokio::time::timeout(EVENT_TIMEOUT, watch.next()).await;
    match next.map_err(|_| Failure::Wrong(format!("no change within {EVENT_TIMEOUT:?}")))?? {
        WatchEvent::State(new) if new.op < state.op => wrong(format!("op {} follows op {}", new.op, state.op)),
        WatchEvent::State(new) => {
            streamed.states += 1;
            *state = new;
            Ok(())
        }
        WatchEvent::Change(event) if event.op < state.op => wrong(format!("{event:?} follows op {}", state.op)),
        WatchEvent::Change(event) if !is_valid_next_event(&event, state) => {
            wrong(format!("a change before {event:?} is missing"))
        }
        WatchEvent::Change(event) => {
            streamed.changes += 1;
            state.apply(&event);
            Ok(())
        }
        other => wrong(format!("an unknown event: {other:?}")),
    }
}

/// Whether this change may come next: a lock can only be granted if it is free, and only released if it is held. Each
/// lock has just one user.
fn is_valid_next_event(event: &LockEvent, state: &WatchedState) -> bool {
    let is_held = state.locks.get(&event.name).is_some_and(|lock| !lock.holders.is_empty());
    match event.change {
        LockChange::Granted(_) => !is_held,
        LockChange::Released { .. } | LockChange::Lost { .. } => is_held,
        _ => true,
    }
}

async fn replace_primary(cluster: &mut Cluster) -> Checked<()> {
    let anywhere: ExpectedView = views(1..=u64::MAX, cluster.listed().clone());
    let primary = cluster.agree(&anywhere).await?.primary;
    cluster.stop(primary, StopSignal::Kill).await?;
    cluster.launch(primary)
}
