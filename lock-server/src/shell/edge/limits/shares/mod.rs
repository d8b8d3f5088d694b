//! Gives each identity a fair share of the network threads, the queries and the op queue.
//!
//! A call takes room in its connection's window, then its identity's, then the member's, and keeps it until its ops are
//! answered. Each window serves its calls in order, so a connection can get at most one window of ops ahead of other
//! connections, and likewise for an identity. Each [`Lane`] has its own windows. Renewals need no room, because they
//! are part of the ticks.
//!
//! An identity's window is large while it is the only one working, and small while others are working too. Without TLS
//! there are no identities, and each connection has a large share of its own.
//!
//! A greedy client's calls are delayed rather than rejected, because its retries would cost more than the wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use lock_protocol::Refusal;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use wire::ReadShare;

use crate::shell::edge::QUERIES_MAX;

/// An op larger than this counts as several, so that the windows also limit memory.
const OP_BYTES: usize = 64;
/// A connection's window, in ops.
const CONNECTION_OPS: u32 = 8 << 10;
/// The window of an identity that is working alone, in ops. It is enough to fill all the entries that can be
/// uncommitted.
const IDENTITY_OPS: u32 = 16 << 10;
/// An identity's window while others are working, in ops. Executing them takes about a millisecond.
const SHARED_OPS: u32 = 256;
/// That window grows by [`SHARED_OPS`] for each multiple of this time that a commit takes. With slow disks, ops mostly
/// wait for the flush rather than for each other.
const SHARED_STEP_US: u64 = 10_000;
/// With at most this many ops in flight, a call's latency is that of a commit.
const LOW_LOAD_OPS: usize = 32;
/// Under load, a call that is answered faster than this was rejected, and says nothing about commits.
const COMMIT_MIN: Duration = Duration::from_micros(200);
/// How long after an op an identity still counts as working.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
/// The member's window for each lane, in ops.
const MEMBER_OPS: [u32; 3] = [40 << 10, 16 << 10, 4 << 10];
const _: () = assert!(((MEMBER_OPS[0] + MEMBER_OPS[1] + MEMBER_OPS[2]) as usize) < rsm::limits::WAITING_MAX_COMMANDS);
/// Minimum room that a call takes in the member's window, in ops, because the replica's queue also limits the number of
/// calls.
const CALL_OPS: u32 = 8;
/// Maximum number of a connection's ops that can wait for room in one lane. Further calls are rejected as busy.
const BACKLOG_OPS: u32 = 32 << 10;
/// Weight of a query, in ops.
const QUERY_OPS: u32 = 128;
/// Bytes that an identity may read per turn of the network thread while no other identity is connected.
const SOLO_TURN_BYTES: usize = 32 << 10;
/// The same while another identity is connected.
const SHARED_TURN_BYTES: usize = 1 << 10;
/// One in this many of the member's connections is held in reserve.
const RESERVE_DIVISOR: usize = 16;
/// An identity with this many connections gets none of the reserve.
const FEW_CONNECTIONS: usize = 8;

/// Calls only compete for room with calls in the same lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Calls that can acquire something.
    Acquire,
    /// Calls that only free something.
    Release,
    /// Queries and operator interventions.
    Operator,
}

type Identity = Arc<str>;

/// The shares of all connected identities.
#[derive(Debug)]
pub(crate) struct Shares {
    /// Each identity with its number of connections.
    identities: Mutex<BTreeMap<Identity, (Arc<Share>, usize)>>,
    connections: AtomicUsize,
    connections_max: usize,
    windows: [Window; 3],
    /// The identity of the latest op and the last different identity before it, each with the time of its op.
    latest: Mutex<[Option<(Identity, Instant)>; 2]>,
    /// See [`SHARED_STEP_US`].
    shared_ops: AtomicU32,
}

/// The share of one identity.
#[derive(Debug)]
struct Share {
    identity: Option<Arc<str>>,
    windows: [Window; 3],
    queries: Window,
    reads: Arc<ReadShare>,
    /// See [`ConnectionShare::is_near_quota`]. Includes the time of the last check.
    near_quota: Mutex<(Option<Instant>, bool)>,
}

/// The share of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionShare {
    all: Arc<Shares>,
    share: Arc<Share>,
    windows: [Window; 3],
    backlogs: [Semaphore; 3],
}

/// Room for the ops of one call. Keep it until they are answered, even if the call is cancelled.
#[derive(Debug)]
pub(crate) struct Room {
    all: Arc<Shares>,
    /// The size of the ops in a window.
    pub(crate) weight: u32,
    _permits: [OwnedSemaphorePermit; 3],
    taken_at: Instant,
    /// See [`LOW_LOAD_OPS`].
    is_low_load: bool,
}

#[derive(Debug)]
struct Window {
    size: u32,
    free: Arc<Semaphore>,
}

impl Shares {
    pub(crate) fn new(connections_max: usize) -> Arc<Self> {
        Arc::new(Shares {
            identities: Mutex::default(),
            connections: AtomicUsize::new(0),
            connections_max,
            windows: MEMBER_OPS.map(Window::new),
            latest: Mutex::default(),
            shared_ops: SHARED_OPS.into(),
        })
    }

    /// Reserves the last connections for identities that have few, such as operators. `is_path_full` says that the
    /// member forwarding this connection is down to its last ones.
    pub(crate) fn admit(&self, identity: &str, is_path_full: bool) -> Result<(), String> {
        let own = self.identities.lock().get(identity).map_or(0, |(_, connections)| *connections);
        let unreserved = self.connections_max - self.connections_max / RESERVE_DIVISOR;
        if own < FEW_CONNECTIONS || (!is_path_full && self.connections.load(Relaxed) < unreserved) {
            Ok(())
        } else {
            Err(format!(
                "the client '{identity}' already has {own} connections, and this member reserves its remaining ones \
                 for other clients; close some of this client's connections, or share them"
            ))
        }
    }

    /// Registers a connection until the result is dropped.
    pub(crate) fn join(self: &Arc<Self>, identity: Option<Arc<str>>) -> ConnectionShare {
        self.connections.fetch_add(1, Relaxed);
        let share = match identity {
            None => Share::new(None, SOLO_TURN_BYTES),
            Some(identity) => {
                let mut identities = self.identities.lock();
                let entry = identities.entry(Arc::clone(&identity));
                let (share, connections) = entry.or_insert_with(|| (Share::new(Some(identity), SHARED_TURN_BYTES), 0));
                *connections += 1;
                let share = Arc::clone(share);
                update_read_shares(&identities);
                share
            }
        };
        let backlogs = [BACKLOG_OPS as usize; 3].map(Semaphore::new);
        ConnectionShare { all: Arc::clone(self), share, windows: [CONNECTION_OPS; 3].map(Window::new), backlogs }
    }

    /// Under load, a call's latency can only shrink the shared window. Otherwise a long queue would allow an even
    /// longer one.
    fn record_commit_latency(&self, time: Duration, is_calm: bool) {
        let more = time.as_micros() * u128::from(SHARED_OPS) / u128::from(SHARED_STEP_US);
        let ops = SHARED_OPS + more.min(IDENTITY_OPS.into()) as u32;
        if is_calm {
            self.shared_ops.store(ops, Relaxed);
        } else if time >= COMMIT_MIN {
            self.shared_ops.fetch_min(ops, Relaxed);
        }
    }

    /// Name, usage and limit for the connections and the member's windows.
    pub(crate) fn resources(&self) -> impl Iterator<Item = (&'static str, usize, usize)> {
        let lanes = ["acquire_queue", "release_queue", "operator_queue"].into_iter().zip(&self.windows);
        lanes.map(|(name, window)| (name, window.used(), window.size as usize)).chain([(
            "connections",
            self.connections.load(Relaxed),
            self.connections_max,
        )])
    }
}

/// Call this after every change. The bytes per turn only change when the second identity comes or goes.
fn update_read_shares(identities: &BTreeMap<Arc<str>, (Arc<Share>, usize)>) {
    let bytes = if identities.len() == 1 { SOLO_TURN_BYTES } else { SHARED_TURN_BYTES };
    for (share, _) in identities.values().take(2) {
        share.reads.set(bytes);
    }
}

impl Share {
    fn new(identity: Option<Arc<str>>, turn_bytes: usize) -> Arc<Self> {
        let windows = [IDENTITY_OPS; 3].map(Window::new);
        let queries = Window::new(QUERIES_MAX as u32 * QUERY_OPS);
        Arc::new(Share {
            identity,
            windows,
            queries,
            near_quota: Mutex::default(),
            reads: Arc::new(ReadShare::new(turn_bytes)),
        })
    }
}

impl ConnectionShare {
    pub(crate) fn reads(&self) -> Arc<ReadShare> {
        Arc::clone(&self.share.reads)
    }

    /// Takes room for these commands if no window makes them wait.
    pub(crate) fn try_reserve_room(&self, lane: Lane, commands: &[Vec<u8>]) -> Option<Room> {
        let ops = weight(commands);
        let lane = lane as usize;
        let now = Instant::now();
        let allowed = self.allowed_ops(now);
        let permits = [
            self.windows[lane].try_take(ops, allowed)?,
            self.share.windows[lane].try_take(ops, allowed)?,
            self.all.windows[lane].try_take(ops.max(CALL_OPS), u32::MAX)?,
        ];
        Some(Room::new(&self.all, ops, permits, now))
    }

    /// Waits for room for these commands.
    ///
    /// # Errors
    /// Fails if too many of this connection's ops are already waiting.
    pub(crate) async fn reserve_room(&self, lane: Lane, commands: &[Vec<u8>]) -> Result<Room, Refusal> {
        let ops = weight(commands);
        let lane = lane as usize;
        let busy = |_| Refusal::Busy(format!("this connection already has {BACKLOG_OPS} pending requests"));
        let _backlog = self.backlogs[lane].try_acquire_many(ops).map_err(busy)?;
        let permits = [
            self.windows[lane].take(ops, self.allowed_ops(Instant::now())).await,
            self.share.windows[lane].take(ops, self.allowed_ops(Instant::now())).await,
            self.all.windows[lane].take(ops.max(CALL_OPS), u32::MAX).await,
        ];
        Ok(Room::new(&self.all, ops, permits, Instant::now()))
    }

    /// Whether the identity is near its quota. This is checked at most once a second across all its connections.
    pub(crate) async fn is_near_quota(&self, look: impl Future<Output = Option<bool>>) -> bool {
        let near_quota = &self.share.near_quota;
        let now = Instant::now();
        if near_quota.lock().0.is_none_or(|looked| now - looked >= Duration::from_secs(1)) {
            near_quota.lock().0 = Some(now);
            let is_near_quota = look.await.unwrap_or(false);
            near_quota.lock().1 = is_near_quota;
        }
        near_quota.lock().1
    }

    /// Waits until the identity may have another query in flight.
    pub(crate) async fn query_turn(&self) -> OwnedSemaphorePermit {
        self.share.queries.take(QUERY_OPS, self.allowed_ops(Instant::now())).await
    }

    /// Records that the identity is working, and returns the current size of its window.
    fn allowed_ops(&self, now: Instant) -> u32 {
        let Some(own) = &self.share.identity else { return IDENTITY_OPS };
        let [latest, other] = &mut *self.all.latest.lock();
        match latest {
            Some((identity, time)) if identity == own => *time = now,
            _ => *other = latest.replace((Arc::clone(own), now)),
        }
        match other {
            Some((_, time)) if now - *time < ACTIVE_TIME => self.all.shared_ops.load(Relaxed),
            _ => IDENTITY_OPS,
        }
    }
}

/// The size of these commands in a window, in ops.
fn weight(commands: &[Vec<u8>]) -> u32 {
    commands.iter().map(|command| command.len().div_ceil(OP_BYTES)).sum::<usize>().min(BACKLOG_OPS as usize) as u32
}

impl Drop for ConnectionShare {
    fn drop(&mut self) {
        self.all.connections.fetch_sub(1, Relaxed);
        let Some(identity) = &self.share.identity else { return };
        let mut identities = self.all.identities.lock();
        match identities.get_mut(identity) {
            Some((_, connections @ 2..)) => *connections -= 1,
            _ => drop(identities.remove(identity)),
        }
        update_read_shares(&identities);
    }
}

impl Window {
    fn new(size: u32) -> Self {
        Window { size, free: Arc::new(Semaphore::new(size as usize)) }
    }

    fn used(&self) -> usize {
        self.size as usize - self.free.available_permits()
    }

    /// Counts as if the window held at most `allowed` ops. A larger call takes the whole window.
    fn permits(&self, ops: u32, allowed: u32) -> u32 {
        (ops * self.size / allowed.min(self.size)).min(self.size)
    }

    fn try_take(&self, ops: u32, allowed: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(self.permits(ops, allowed)).ok()
    }

    async fn take(&self, ops: u32, allowed: u32) -> OwnedSemaphorePermit {
        // The async version may yield even when there is room, and a cancel could then drop the call.
        if let Some(permit) = self.try_take(ops, allowed) {
            return permit;
        }
        Arc::clone(&self.free).acquire_many_owned(self.permits(ops, allowed)).await.expect("no window is closed")
    }
}

impl Room {
    fn new(all: &Arc<Shares>, weight: u32, permits: [OwnedSemaphorePermit; 3], taken_at: Instant) -> Self {
        let is_calm = all.windows.iter().map(Window::used).sum::<usize>() <= LOW_LOAD_OPS;
        Room { all: Arc::clone(all), weight, _permits: permits, taken_at, is_low_load: is_calm }
    }

    /// Frees the room, because its ops were answered at this time.
    pub(crate) fn free(self, now: Instant) {
        self.all.record_commit_latency(now - self.taken_at, self.is_low_load);
    }
}

#[cfg(test)]
mod tests;
