//! Measures how quickly followers see a new leader.
//!
//! Two candidates compete for the lock `leader`, and the holder publishes a value. Then it resigns or its session ends,
//! and the other candidate becomes the leader and publishes its own value. The time is measured from the request that
//! ends the old leadership until a follower has the new value.

use std::time::{Duration, Instant};

use lock_client::{LockChange, LockClient, Mode, WatchEvent};
use tokio::sync::mpsc;

use crate::lab::{Checked, Failure, wrong};

const LOCK: &str = "leader";
const LEASE: Duration = Duration::from_secs(10);
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);

/// How a leadership ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It drops its guard.
    Resigns,
    /// Its session ends as if its lease had run out.
    Dies,
}

/// How long the followers took to see the new leader, in ascending order.
#[derive(Clone, Debug)]
pub struct Latencies(pub Vec<Duration>);

impl Latencies {
    /// The median time.
    pub fn median(&self) -> Duration {
        self.0.get(self.0.len() / 2).copied().unwrap_or_default()
    }

    /// The longest time.
    pub fn longest(&self) -> Duration {
        self.0.last().copied().unwrap_or_default()
    }
}

/// A value and when a follower saw it.
type Sighting = (String, Instant);

/// Changes the leader `rounds` times while `followers` clients watch.
///
/// # Errors
/// Fails if a client fails, or if a follower misses a leader.
pub async fn measure_leader_changes(
    endpoints: &[String],
    followers: usize,
    rounds: usize,
    end: End,
) -> Checked<Latencies> {
    let (sender, mut sights) = mpsc::unbounded_channel::<Sighting>();
    let mut watching = Vec::new();
    for _ in 0..followers {
        let client = connect(endpoints, "follower").await?;
        watching.push(tokio::spawn(follow(client, sender.clone())));
    }
    let mut leader = connect(endpoints, "leader").await?;
    let mut guard = leader.acquire(LOCK, Mode::Exclusive).await?;
    guard.publish("0").await.map_err(|error| Failure::Wrong(error.to_string()))?;
    wait_until_all_see("0", followers, &mut sights).await?;
    let mut times = Vec::new();
    for round in 1..=rounds {
        let next = connect(endpoints, "leader").await?;
        let candidate = next.clone();
        let value = round.to_string();
        let elected = tokio::spawn(async move {
            let guard = candidate.acquire(LOCK, Mode::Exclusive).await.map_err(|error| error.to_string())?;
            guard.publish(round.to_string()).await.map_err(|error| error.to_string())?;
            Ok::<_, String>(guard)
        });
        wait_until_queued(&leader).await?;
        let began = Instant::now();
        match end {
            End::Resigns => drop(guard),
            End::Dies => leader.abandon_now().await?,
        }
        times.extend(wait_until_all_see(&value, followers, &mut sights).await?.into_iter().map(|at| at - began));
        let elected = elected.await.map_err(|_| Failure::Wrong("the candidate panicked".into()))?;
        guard = elected.map_err(Failure::Wrong)?;
        leader = next;
    }
    watching.iter().for_each(tokio::task::JoinHandle::abort);
    times.sort_unstable();
    Ok(Latencies(times))
}

async fn connect(endpoints: &[String], name: &str) -> Checked<LockClient> {
    Ok(LockClient::builder(endpoints).name(name).lease(LEASE).connect().await?)
}

async fn follow(client: LockClient, sights: mpsc::UnboundedSender<Sighting>) {
    let mut watch = client.watch(LOCK);
    while let Ok(event) = watch.next().await {
        let values: Vec<String> = match event {
            WatchEvent::State(state) => {
                let holders = state.locks.into_values().flat_map(|lock| lock.holders);
                holders.filter_map(|held| held.value).map(|value| value.to_string()).collect()
            }
            WatchEvent::Change(event) => match event.change {
                LockChange::Published { value, .. } => vec![value.to_string()],
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        for value in values {
            if sights.send((value, Instant::now())).is_err() {
                return;
            }
        }
    }
}

/// Waits until every follower has seen this value, and returns the times at which they saw it.
async fn wait_until_all_see(
    value: &str,
    followers: usize,
    sights: &mut mpsc::UnboundedReceiver<Sighting>,
) -> Checked<Vec<Instant>> {
    let mut times = Vec::new();
    while times.len() < followers {
        match tokio::time::timeout(VISIBILITY_TIMEOUT, sights.recv()).await {
            Ok(Some((seen, at))) if seen == value => times.push(at),
            Ok(Some(_)) => {}
            _ => return wrong(format!("{} of {followers} followers saw leader {value}", times.len())),
        }
    }
    Ok(times)
}

async fn wait_until_queued(client: &LockClient) -> Checked<()> {
    while client.inspect(LOCK).await?.waiters.is_empty() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}
