//! Many clients with TLS and access rules. Each has its own connection and lock, and runs at the same priority as the
//! members.
//!
//! After each disturbance, every client acquires a new lock. The benchmark counts all connections accepted until the
//! next disturbance, which gives an upper bound on the number of handshakes.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::crowd::{ClientProcesses, Clients, Library};
use super::crowd_process::Order;
use super::many_clients::{describe_failures, latest_view};
use super::outage::{HANG_MIN, PrimaryChange, any_primary};
use super::probe::Latencies;
use super::run::{REPLICAS, Scale, start};
use super::table::Outcome;
use super::usage::{IdleUsage, accepted_connections, cpu_time, memory_bytes, metric};
use plumeria_tests::lab::{Checked, Cluster, StopSignal};

const RULES: &str = "[[rule]]\nclient = '*'\nmay = ['acquire', 'list']";
/// Extra delay between failures for each client, so that they all have time to open their spare connection.
const PAUSE_PER_CLIENT: Duration = Duration::from_micros(7000);
/// Maximum duration of a CPU measurement. With the default lease, each session is renewed twice in this time.
const CPU_SAMPLE_MAX: Duration = Duration::from_secs(6);
const HANDSHAKES_MAX: f64 = 1.1;
const GRACE: Duration = Duration::from_secs(600);
/// Time between two failovers in quick succession.
const FAILOVER_INTERVAL: Duration = Duration::from_secs(5);

/// A cluster and the clients that hold locks in it.
struct Fixture {
    cluster: Cluster,
    clients: ClientProcesses,
    holders: u64,
    title: String,
    /// Memory usage of the first primary before any clients connect.
    baseline_memory_bytes: u64,
    _rules: NamedTempFile,
}

impl Fixture {
    async fn open(scale: &Scale, clients: Clients, report: &mut impl FnMut(Outcome)) -> Checked<Fixture> {
        let rules = NamedTempFile::new()?;
        std::fs::write(rules.path(), RULES)?;
        let cluster = start(&scale.server, scale.log_mib, |cluster| {
            cluster.add_flag(&format!("--access-rules={}", rules.path().display()));
            cluster.enable_tls()
        })?;
        let empty_bytes = memory_bytes(&cluster, cluster.agree(&any_primary()).await?.primary).await?;
        let (crowd, opened) = ClientProcesses::open(&cluster, clients).await?;
        let title = format!("{} clients with TLS in {:?}", clients.connections, clients.library);
        let figure = format!("{} hold a lock{}", opened.succeeded, describe_failures(&opened));
        report(Outcome::new(format!("{title}, start"), "all get a lock", figure, opened.failed == 0));
        Ok(Fixture {
            cluster,
            clients: crowd,
            holders: opened.succeeded.max(1),
            title,
            baseline_memory_bytes: empty_bytes,
            _rules: rules,
        })
    }

    /// Waits until all members are active and all clients have their spare connection. Returns the primary.
    async fn wait_until_ready(&self, scale: &Scale) -> Checked<u64> {
        self.cluster.agree(&any_primary()).await?;
        sleep(scale.pause + PAUSE_PER_CLIENT.mul_f64(self.holders as f64)).await;
        Ok(self.cluster.agree(&any_primary()).await?.primary)
    }

    fn per_client(&self, total: f64) -> f64 {
        total / self.holders as f64
    }

    async fn measure_idle(&self, scale: &Scale, primary: u64) -> Checked<Outcome> {
        let kib = async |id| {
            let bytes = memory_bytes(&self.cluster, id).await?.saturating_sub(self.baseline_memory_bytes);
            Checked::Ok(self.per_client(bytes as f64 / 1024.0))
        };
        let spares =
            self.per_client(metric(&self.cluster, primary % REPLICAS + 1, "plumeria_connections{peer=\"client\"}")?);
        let share =
            IdleUsage::measure(&self.cluster, primary, scale.measurement_time.min(CPU_SAMPLE_MAX)).await?.core_share;
        let figure = format!(
            "for each client {:.0} µs of CPU time per second and {:.0} KiB; the successor has {:.0} KiB and \
             {spares:.2} connections",
            self.per_client(share * 1e6),
            kib(primary).await?,
            kib(primary % REPLICAS + 1).await?
        );
        Ok(Outcome::new(format!("{}, idle primary", self.title), "less than a core", figure, share < 1.0))
    }

    async fn fail_over(&mut self, scale: &Scale, change: PrimaryChange, times: u64) -> Checked<Outcome> {
        let mut took = Vec::new();
        let mut cpu_times = Vec::new();
        let mut dials = 0;
        let mut views = 0;
        let mut failed = String::new();
        for _ in 0..times {
            let before = self.cluster.agree(&any_primary()).await?;
            let others: Vec<u64> = (1..=REPLICAS).filter(|id| *id != before.primary).collect();
            let cpu_before = others.iter().map(|id| cpu_time(&self.cluster, *id)).collect::<Checked<Vec<_>>>()?;
            let began = Instant::now();
            let accepted = accepted_connections()?;
            self.cluster
                .signal(before.primary, if change == PrimaryChange::Kill { Signal::KILL } else { Signal::STOP })?;
            failed += &describe_failures(&self.clients.execute(Order::Acquire).await?);
            took.push(began.elapsed());
            let used = others.iter().zip(cpu_before).map(|(id, before)| Ok(cpu_time(&self.cluster, *id)? - before));
            cpu_times.extend(used.collect::<Checked<Vec<_>>>()?.into_iter().max());
            views = views.max(latest_view(&self.cluster, &others).await.saturating_sub(before.view));
            if change == PrimaryChange::Kill {
                self.cluster.wait_for_exit(before.primary).await?;
                self.cluster.launch(before.primary)?;
            } else {
                sleep(HANG_MIN.saturating_sub(began.elapsed())).await;
                self.cluster.signal(before.primary, Signal::CONT)?;
            }
            self.wait_until_ready(scale).await?;
            let accepted = accepted_connections()? - accepted;
            eprintln!("{}: served after {:.1?}, {accepted} connections", change.name(), took[took.len() - 1]);
            dials = dials.max(accepted);
        }
        let dials = self.per_client(dials as f64);
        let cpu_time = Latencies::new(cpu_times).longest();
        let figure = format!(
            "served after {}; at most {dials:.2} handshakes and {:.0} µs of the new primary for each client; \
             view changes: {views}{failed}",
            Latencies::new(took).median_and_max(),
            self.per_client(cpu_time.as_secs_f64() * 1e6),
        );
        let goal = format!("at most {HANDSHAKES_MAX} handshakes for each client");
        let met = failed.is_empty() && dials <= HANDSHAKES_MAX;
        Ok(Outcome::new(format!("{}, {}", self.title, change.name()), goal, figure, met))
    }

    /// Checks the guards. Only renewals after the disturbance can have kept them valid.
    async fn check_locks_kept(
        &mut self,
        scale: &Scale,
        when: &str,
        disturbed: Instant,
        details: &str,
    ) -> Checked<Outcome> {
        sleep(scale.lease.saturating_sub(disturbed.elapsed())).await;
        let lost = self.clients.execute(Order::CheckGuard).await?.failed;
        let figure = format!("{lost} of {} lost{details}", self.holders);
        Ok(Outcome::new(format!("{}, {when}", self.title), "no lock is lost", figure, lost == 0))
    }

    /// Waits until the clients are served after a disturbance, and checks their guards.
    async fn check_recovery(&mut self, scale: &Scale, when: &str, accepted: u64) -> Checked<Outcome> {
        let began = Instant::now();
        let served = self.clients.execute(Order::Acquire).await?;
        let dials = self.per_client((accepted_connections()? - accepted) as f64);
        let details =
            format!("; served after {:.1?}, {dials:.2} handshakes each{}", began.elapsed(), describe_failures(&served));
        let outcome = self.check_locks_kept(scale, when, began, &details).await?;
        Ok(Outcome { meets_goal: outcome.meets_goal && served.failed == 0, ..outcome })
    }
}

/// Kills and pauses the primary, `scale.kills` times each. The locks have no grace period.
///
/// # Errors
/// Fails if a process fails or the members do not agree on a view. A missed goal is not an error.
pub async fn run_tls(scale: &Scale, library: Library, count: u64, report: &mut impl FnMut(Outcome)) -> Checked<()> {
    let mut stage = Fixture::open(scale, Clients::new(library, count, scale.lease), report).await?;
    let primary = stage.wait_until_ready(scale).await?;
    report(stage.measure_idle(scale, primary).await?);
    if scale.kills > 0 {
        for change in [PrimaryChange::Kill, PrimaryChange::Hang] {
            report(stage.fail_over(scale, change, scale.kills).await?);
        }
    }
    report(stage.check_locks_kept(scale, "at the end", Instant::now(), "").await?);
    Ok(())
}

/// Kills two primaries in quick succession, and later all members. The locks have a grace period.
///
/// # Errors
/// See [`run_tls`].
pub async fn run_cold_failovers(
    scale: &Scale,
    library: Library,
    count: u64,
    report: &mut impl FnMut(Outcome),
) -> Checked<()> {
    let clients = Clients { grace: GRACE, ..Clients::new(library, count, scale.lease) };
    let mut stage = Fixture::open(scale, clients, report).await?;
    let first = stage.wait_until_ready(scale).await?;
    let accepted = accepted_connections()?;
    stage.cluster.stop(first, StopSignal::Kill).await?;
    stage.cluster.launch(first)?;
    sleep(FAILOVER_INTERVAL).await;
    let second = stage.cluster.agree(&any_primary()).await?.primary;
    stage.cluster.stop(second, StopSignal::Kill).await?;
    stage.cluster.launch(second)?;
    report(stage.check_recovery(scale, "two failovers", accepted).await?);
    let accepted = accepted_connections()?;
    (1..=REPLICAS).try_for_each(|id| stage.cluster.send(id, StopSignal::Kill))?;
    for id in 1..=REPLICAS {
        stage.cluster.wait_for_exit(id).await?;
    }
    sleep(scale.pause).await;
    (1..=REPLICAS).try_for_each(|id| stage.cluster.launch(id))?;
    report(stage.check_recovery(scale, "restart of all members", accepted).await?);
    Ok(())
}

/// A third of the clients hold locks without a grace period, while the rest all connect at once.
///
/// # Errors
/// See [`run_tls`].
pub async fn run_connection_storm(
    scale: &Scale,
    library: Library,
    count: u64,
    report: &mut impl FnMut(Outcome),
) -> Checked<()> {
    let mut stage = Fixture::open(scale, Clients::new(library, count.div_ceil(3), scale.lease), report).await?;
    stage.wait_until_ready(scale).await?;
    let clients = Clients { connects_at_once: true, ..Clients::new(library, count - count.div_ceil(3), scale.lease) };
    let began = Instant::now();
    let accepted = accepted_connections()?;
    let (_newcomers, opened) = ClientProcesses::open(&stage.cluster, clients).await?;
    let dials = (accepted_connections()? - accepted) as f64 / clients.connections as f64;
    let served = opened.succeeded;
    let took = began.elapsed();
    let details =
        format!("; {served} are served after {took:.1?}, {dials:.2} handshakes each{}", describe_failures(&opened));
    let outcome =
        stage.check_locks_kept(scale, &format!("{} new ones at once", clients.connections), began, &details).await?;
    report(Outcome { meets_goal: outcome.meets_goal && opened.failed == 0, ..outcome });
    Ok(())
}
