//! Runs the measurements of the many-locks case in order.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt, TryStreamExt};
use lock_client::{LockClient, Mode};

use super::expiry::{measure_expiry, member_activity};
use super::outage::{PrimaryChange, any_primary, measure_outages};
use super::probe::Probe;
use super::sessions::Sessions;
use super::table::Row;
use super::usage::{IdleUsage, memory_bytes, snapshots};
use plumeria_tests::lab::{Checked, Cluster, Failure};

/// Number of members.
pub(super) const REPLICAS: u64 = 3;
/// Concurrency of the load that triggers snapshots.
const LOAD_CONCURRENCY: u64 = 16;
/// Lock cache size for that load.
const LOAD_CACHE_SIZE: usize = 512;
const LOAD_LEASE: Duration = Duration::from_secs(60);
/// How long that load keeps running if no snapshot is taken.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(120);

/// Size of the benchmark.
#[derive(Clone, Debug)]
pub struct Scale {
    /// Path to the lock server binary.
    pub server: PathBuf,
    /// Number of sessions.
    pub sessions: u64,
    /// Locks held by each session.
    pub locks_each: u64,
    /// Locks held by the session that expires.
    pub doomed_locks: u64,
    /// The sessions' lease.
    pub lease: Duration,
    /// Log size in MiB.
    pub log_mib: u64,
    /// Duration of each CPU measurement, and minimum time spent measuring acquires during snapshots.
    pub measurement_time: Duration,
    /// Number of handovers and of clean restarts. Each is measured with one client and with all clients.
    pub hand_overs: u64,
    /// How many times the primary is killed, and how many times it is paused, with all clients.
    pub kills: u64,
    /// Delay before each change of primary, because a member that has just started does not take part in replacing a
    /// primary.
    pub pause: Duration,
}

impl Scale {
    pub(super) fn repetitions(&self, change: PrimaryChange) -> u64 {
        match change {
            PrimaryChange::Promote | PrimaryChange::Restart => self.hand_overs,
            PrimaryChange::Kill | PrimaryChange::Hang => self.kills,
        }
    }
}

/// Runs all measurements on a new cluster. `report` receives each result as soon as it is known.
///
/// # Errors
/// Fails if the service violates its guarantees.
pub async fn run_scale(scale: &Scale, report: &mut impl FnMut(&Row)) -> Checked<Vec<Row>> {
    let mut cluster = start(&scale.server, scale.log_mib, |_| Ok(()))?;
    let mut rows = Vec::new();
    let mut add = |new: Vec<Row>| {
        for row in &new {
            report(row);
        }
        rows.extend(new);
    };
    let primary = cluster.agree(&any_primary()).await?.primary;
    add(vec![IdleUsage::measure(&cluster, primary, scale.measurement_time).await?.row("without sessions")]);
    // With one client, we only measure planned changes here. Primary failures are covered by the comparison with other
    // lock services.
    for change in [PrimaryChange::Promote, PrimaryChange::Restart] {
        add(measure_outages(&mut cluster, None, change, scale, "one client").await?);
    }
    let mut sessions = fill(scale, &cluster, &mut add).await?;
    add(measure_during_snapshots(scale, &cluster).await?);
    let primary = cluster.agree(&any_primary()).await?.primary;
    add(measure_expiry(scale, &cluster, primary).await?);
    let who = format!("{} sessions", sessions.len());
    for change in [PrimaryChange::Promote, PrimaryChange::Restart, PrimaryChange::Kill, PrimaryChange::Hang] {
        add(measure_outages(&mut cluster, Some(&mut sessions), change, scale, &who).await?);
    }
    check_all_locks_held(scale, &cluster, &sessions).await?;
    sessions.abandon();
    Ok(rows)
}

/// Starts three members, after applying `configure` to their settings.
pub(super) fn start(
    server: &Path,
    log_mib: u64,
    configure: impl FnOnce(&mut Cluster) -> Checked<()>,
) -> Checked<Cluster> {
    let mut cluster = Cluster::new(server, Cluster::loopback(REPLICAS)?)?;
    cluster.omit_break_points();
    cluster.set_log_mib(log_mib);
    configure(&mut cluster)?;
    (1..=REPLICAS).try_for_each(|id| cluster.launch(id))?;
    Ok(cluster)
}

/// Opens the sessions with all their locks, and measures memory and CPU with and without them.
async fn fill(scale: &Scale, cluster: &Cluster, add: &mut impl FnMut(Vec<Row>)) -> Checked<Sessions> {
    let primary = cluster.agree(&any_primary()).await?.primary;
    let empty = memory_bytes(cluster, primary).await?;
    let sessions = Sessions::connect(&cluster.endpoints(), scale.sessions, scale.lease)?;
    let open = memory_bytes(cluster, primary).await?;
    let idle = IdleUsage::measure(cluster, primary, scale.measurement_time).await?;
    let count = sessions.len();
    let locks = sessions.len() * scale.locks_each;
    add(vec![
        Row::new(
            format!("memory of the primary for each of {count} sessions, with its connections"),
            format!("{} KiB", open.saturating_sub(empty) / count.max(1) / 1024),
        ),
        idle.row(&format!("{count} idle sessions without locks, lease {:?}", scale.lease)),
    ]);
    let began = Instant::now();
    sessions.acquire_locks(scale.locks_each).await?;
    let took = began.elapsed();
    let agreed = cluster.agree(&any_primary()).await?;
    let idle = IdleUsage::measure(cluster, agreed.primary, scale.measurement_time).await?;
    let mut backup = 0;
    for id in (1..=REPLICAS).filter(|id| *id != agreed.primary) {
        backup = backup.max(memory_bytes(cluster, id).await?);
    }
    let primary = memory_bytes(cluster, agreed.primary).await?;
    let memory = [("the primary", primary), ("a backup", backup)].map(|(member, full)| {
        Row::new(
            format!("memory of {member} for each of {locks} held locks, its copies of log and snapshot included"),
            format!("{} bytes ({} MiB in all)", full.saturating_sub(open) / locks.max(1), full >> 20),
        )
    });
    add(memory.into());
    add(vec![
        Row::new(
            format!("to take {locks} locks, one by one"),
            format!("{:.1} s, {:.0} acquires/s", took.as_secs_f64(), locks as f64 / took.as_secs_f64()),
        ),
        idle.row(&format!("{count} idle sessions with all their locks, lease {:?}", scale.lease)),
    ]);
    Ok(sessions)
}

/// Measures one client's acquires while background load triggers snapshots of all held locks.
async fn measure_during_snapshots(scale: &Scale, cluster: &Cluster) -> Checked<Vec<Row>> {
    let primary = cluster.agree(&any_primary()).await?.primary;
    let (before, _) = snapshots(cluster, primary)?;
    let builder = LockClient::builder(cluster.endpoints()).name("load").lease(LOAD_LEASE);
    let load = builder.cache(LOAD_CACHE_SIZE, LOAD_LEASE).connect().await?;
    let probe = Probe::start(&cluster.endpoints())?;
    let mark = probe.mark();
    let started = Instant::now();
    let acquire = async |number: u64| {
        let guard = load.acquire(format!("load/{number}"), Mode::Exclusive).await;
        guard.map(drop).map_err(Failure::from)
    };
    let mut numbers = 0..;
    // A slow machine needs several periods to fill the log.
    loop {
        let until = Instant::now() + scale.measurement_time;
        let period = numbers.by_ref().take_while(|_| Instant::now() < until);
        stream::iter(period).map(&acquire).buffer_unordered(LOAD_CONCURRENCY as usize).try_collect::<()>().await?;
        if snapshots(cluster, primary)?.0 > before || started.elapsed() >= SNAPSHOT_WAIT_MAX {
            break;
        }
    }
    let latencies = probe.since(mark).await?;
    probe.stop()?;
    load.close().await?;
    let (after, seconds) = snapshots(cluster, primary)?;
    if after == before {
        eprintln!("not measured: acquires beside snapshots, because none was taken; use a smaller --log-mib");
        return Ok(Vec::new());
    }
    Ok(vec![Row::new(
        format!("acquires under load while {} snapshots were taken, the last in {seconds:.1} s", after - before),
        latencies.summary(),
    )])
}

/// Checks that no session has lost a lock.
async fn check_all_locks_held(scale: &Scale, cluster: &Cluster, sessions: &Sessions) -> Checked<()> {
    let primary = cluster.agree_on_state(&any_primary()).await?.primary;
    let held = member_activity(cluster, primary).await?;
    let locks = sessions.len() * scale.locks_each + sessions.extra_locks();
    if held.sessions != sessions.len() || held.locks != locks {
        let sessions = sessions.len();
        let ours = held;
        return Err(Failure::Wrong(format!(
            "{sessions} sessions should hold {locks} locks, the service knows {ours:?}"
        )));
    }
    Ok(())
}
