//! A member's resource usage, as reported by the operating system and by its metrics.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::table::Row;
use plumeria_tests::lab::{Checked, Cluster, Failure};

/// How long to let a member's memory usage settle before measuring it.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// Length in ms of the clock ticks in which Linux reports process times.
const TICK_MS: u64 = 10;

/// A member's CPU usage over a period, and the keep-alives that it answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleUsage {
    /// Fraction of one core.
    pub(super) core_share: f64,
    pub(super) keep_alives_per_s: f64,
}

impl IdleUsage {
    /// Measures a member for the given time.
    pub(super) async fn measure(cluster: &Cluster, id: u64, time: Duration) -> Checked<IdleUsage> {
        let began = Instant::now();
        let cpu = cpu_time(cluster, id)?;
        let keep_alives = keep_alives(cluster, id)?;
        sleep(time).await;
        let elapsed = began.elapsed().as_secs_f64();
        Ok(IdleUsage {
            core_share: (cpu_time(cluster, id)? - cpu).as_secs_f64() / elapsed,
            keep_alives_per_s: (self::keep_alives(cluster, id)? - keep_alives) / elapsed,
        })
    }

    pub(super) fn row(self, when: &str) -> Row {
        Row::new(
            format!("CPU of the primary, {when}"),
            format!("{:.1} % of a core, {:.0} keep-alives/s", self.core_share * 100.0, self.keep_alives_per_s),
        )
    }
}

/// Anonymous memory of a member in bytes, after it has settled.
pub(super) async fn memory_bytes(cluster: &Cluster, id: u64) -> Checked<u64> {
    sleep(SETTLE_TIME).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid(cluster, id)?))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().next()).and_then(|kib| kib.parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| Failure::Wrong("the system does not report the memory of a process".into()))
}

/// User and system time of a member.
pub(super) fn cpu_time(cluster: &Cluster, id: u64) -> Checked<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid(cluster, id)?))?;
    // After the process name, which may contain anything, fields 12 and 13 are utime and stime in
    // ticks.
    let fields = stat.rsplit_once(')').map(|(_, rest)| rest.split_whitespace().collect::<Vec<_>>()).unwrap_or_default();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
    match (ticks(11), ticks(12)) {
        (Some(user), Some(system)) => Ok(Duration::from_millis((user + system) * TICK_MS)),
        _ => Err(Failure::Wrong(format!("the system's account of a process is not understood: {stat}"))),
    }
}

/// TCP connections that this network namespace has accepted so far. Each TLS handshake needs one.
pub(super) fn accepted_connections() -> Checked<u64> {
    let counters = std::fs::read_to_string("/proc/net/snmp")?;
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let mut columns = lines.next().into_iter().flatten().zip(lines.next().into_iter().flatten());
    let count = columns.find(|(name, _)| *name == "PassiveOpens").and_then(|(_, count)| count.parse().ok());
    count.ok_or_else(|| Failure::Wrong("the system does not count accepted connections".into()))
}

fn pid(cluster: &Cluster, id: u64) -> Checked<u32> {
    cluster.pid(id).ok_or_else(|| Failure::Wrong(format!("member {id} does not run")))
}

fn keep_alives(cluster: &Cluster, id: u64) -> Checked<f64> {
    metric(cluster, id, "plumeria_requests_total{kind=\"keep_alive\"}")
}

/// Number of snapshots that a member has stored, and the duration of the last one.
pub(super) fn snapshots(cluster: &Cluster, id: u64) -> Checked<(f64, f64)> {
    Ok((metric(cluster, id, "plumeria_snapshots_total")?, metric(cluster, id, "plumeria_snapshot_last_seconds")?))
}

/// One sample from a member's metrics page.
pub(super) fn metric(cluster: &Cluster, id: u64, sample: &str) -> Checked<f64> {
    let page = cluster.metrics(id)?;
    let value = page.lines().find_map(|line| line.strip_prefix(sample)).and_then(|rest| rest.trim().parse().ok());
    value.ok_or_else(|| Failure::Wrong(format!("member {id} has no metric {sample}")))
}
