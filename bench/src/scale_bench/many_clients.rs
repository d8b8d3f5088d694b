//! The cases with many clients. Each session holds one lock throughout.
//!
//! Right after the primary fails, each session acquires a new lock. The sessions count as *served* once the last of
//! these locks is granted. The guards are checked one lease after the last failure, so only renewals at the new primary
//! can have kept them valid.
//!
//! *Idle* sessions acquire nothing, so they only notice a hung primary when they renew. For them, each failure lasts a
//! whole lease.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::time::sleep;

use super::crowd::{ClientProcesses, Clients, Library};
use super::crowd_process::{Order, Tally};
use super::outage::{HANG_MIN, PrimaryChange, any_primary};
use super::probe::{Latencies, format_ms};
use super::run::{Scale, start};
use super::table::Outcome;
use super::usage::{IdleUsage, memory_bytes};
use plumeria_tests::lab::{Checked, Cluster};

/// Sessions per shared connection.
const SESSIONS_PER_CONNECTION: u64 = 1000;
/// Maximum duration of a CPU measurement. With the default lease, each session is renewed twice in this time.
const CPU_SAMPLE_MAX: Duration = Duration::from_secs(6);
const IDLE_SHARE_MAX: f64 = 0.5;
const IDLE_BYTES_MAX: u64 = 1 << 30;

/// Size and goals of a case.
#[derive(Clone, Debug)]
pub struct ManyClients {
    library: Library,
    is_idle: bool,
    connections: u64,
    sessions_each: u64,
    /// Value of the members' `--max-connections`.
    limit: Option<u64>,
    failures: &'static [PrimaryChange],
    /// How many times each kind of failure is injected.
    repetitions: u64,
    served_within: Duration,
}

impl ManyClients {
    /// Clients with one connection each. The primary is killed, and its successor is paused.
    pub fn own_connections(clients: u64) -> ManyClients {
        ManyClients {
            library: Library::Rust,
            is_idle: false,
            connections: clients,
            sessions_each: 1,
            limit: None,
            failures: &[PrimaryChange::Kill, PrimaryChange::Hang],
            repetitions: 5,
            served_within: Duration::from_secs(5),
        }
    }

    /// The same failures with a thousand sessions on each connection.
    pub fn shared_connections(sessions: u64) -> ManyClients {
        let connections = sessions.div_ceil(SESSIONS_PER_CONNECTION);
        ManyClients { sessions_each: sessions / connections, ..ManyClients::own_connections(connections) }
    }

    /// Twice as many clients as the members accept. The primary fails only if [`ManyClients::repetitions`] is set.
    pub fn beyond_limit(clients: u64) -> ManyClients {
        ManyClients { limit: Some(clients / 2), repetitions: 0, ..ManyClients::own_connections(clients) }
    }

    /// Fewer clients, which must be served sooner after a kill.
    pub fn quick_failover(clients: u64) -> ManyClients {
        let served_within = Duration::from_millis(600);
        ManyClients { failures: &[PrimaryChange::Kill], served_within, ..ManyClients::own_connections(clients) }
    }

    /// Sets how many times each kind of failure is injected. `None` keeps the default.
    #[must_use]
    pub fn with_repetitions(self, times: Option<u64>) -> ManyClients {
        ManyClients { repetitions: times.unwrap_or(self.repetitions), ..self }
    }

    /// Sets the client library. Only the Rust library can share connections.
    #[must_use]
    pub fn with_library(self, library: Library) -> ManyClients {
        ManyClients { library, ..self }
    }

    /// Sets whether the sessions stay idle while the primary fails.
    #[must_use]
    pub fn with_idle(self, is_idle: bool) -> ManyClients {
        ManyClients { is_idle, ..self }
    }

    fn sessions(&self) -> u64 {
        self.connections * self.sessions_each
    }

    fn title(&self) -> String {
        let size = match self.limit {
            Some(limit) => format!("{} clients with a limit of {limit}", self.connections),
            None if self.sessions_each == 1 => format!("{} clients", self.connections),
            None => format!("{} sessions on {} connections", self.sessions(), self.connections),
        };
        if self.library == Library::Rust { size } else { format!("{size} in {:?}", self.library) }
    }
}

/// Runs a case on a new cluster. `report` receives each outcome as soon as it is known.
///
/// # Errors
/// Fails if a process fails or the members do not agree on a view. A missed goal is not an error.
pub async fn run_many_clients(scale: &Scale, case: &ManyClients, report: &mut impl FnMut(Outcome)) -> Checked<()> {
    let mut cluster = start(&scale.server, scale.log_mib, |cluster| {
        if let Some(limit) = case.limit {
            cluster.add_flag(&format!("--max-connections={limit}"));
        }
        Ok(())
    })?;
    cluster.agree(&any_primary()).await?;
    let began = Instant::now();
    let clients = Clients::new(case.library, case.connections, scale.lease);
    let clients = Clients { sessions_each: case.sessions_each, has_low_priority: true, ..clients };
    let (mut crowd, opened) = ClientProcesses::open(&cluster, clients).await?;
    report(admission_outcome(case, &opened, began.elapsed()));
    let mut disturbed = Instant::now();
    if case.sessions_each > 1 {
        report(measure_idle(scale, case, &cluster).await?);
    }
    let changes: &[PrimaryChange] = if case.repetitions > 0 { case.failures } else { &[] };
    for change in changes {
        let mut times = Vec::new();
        let mut served = Tally::default();
        let mut views = 0;
        for _ in 0..case.repetitions {
            cluster.agree(&any_primary()).await?;
            sleep(scale.pause).await;
            let before = cluster.agree(&any_primary()).await?;
            disturbed = Instant::now();
            cluster.signal(before.primary, if *change == PrimaryChange::Kill { Signal::KILL } else { Signal::STOP })?;
            if case.is_idle {
                sleep(scale.lease).await;
                served = crowd.execute(Order::CheckGuard).await?;
            } else {
                served = served.add(crowd.execute(Order::Acquire).await?);
            }
            times.push(disturbed.elapsed());
            let others: Vec<u64> = cluster.live().into_iter().filter(|id| *id != before.primary).collect();
            views = views.max(latest_view(&cluster, &others).await.saturating_sub(before.view));
            if *change == PrimaryChange::Kill {
                cluster.wait_for_exit(before.primary).await?;
                cluster.launch(before.primary)?;
            } else {
                sleep(HANG_MIN.saturating_sub(disturbed.elapsed())).await;
                cluster.signal(before.primary, Signal::CONT)?;
            }
        }
        let what = format!("{}, {}", case.title(), change.name());
        if case.is_idle {
            let figure = format!("{} of {} lost so far; view changes: {views}", served.failed, opened.succeeded);
            report(Outcome::new(what, "idle clients keep their locks", figure, served.failed == 0));
            continue;
        }
        let times = Latencies::new(times);
        let time = if case.repetitions == 1 { format_ms(times.longest()) } else { times.median_and_max() };
        report(Outcome::new(
            what,
            format!("all are served within {}", format_ms(case.served_within)),
            format!("{time}; view changes: {views}{}", describe_failures(&served)),
            served.failed == 0 && times.longest() <= case.served_within,
        ));
    }
    sleep(scale.lease.saturating_sub(disturbed.elapsed())).await;
    let held = crowd.execute(Order::CheckGuard).await?;
    let figure = format!("{} of {} lost", held.failed, opened.succeeded);
    report(Outcome::new(format!("{}, at the end", case.title()), "no lock is lost", figure, held.failed == 0));
    Ok(())
}

/// The latest view known to any of these members.
pub(super) async fn latest_view(cluster: &Cluster, members: &[u64]) -> u64 {
    let statuses = futures::future::join_all(members.iter().map(|id| cluster.status(*id))).await;
    statuses.into_iter().filter_map(|status| Some(status?.view?.id)).max().unwrap_or_default()
}

fn admission_outcome(case: &ManyClients, opened: &Tally, took: Duration) -> Outcome {
    let what = format!("{}, start", case.title());
    let figure = format!("{} hold a lock after {:.1} s", opened.succeeded, took.as_secs_f64());
    let Some(limit) = case.limit else {
        return Outcome::new(
            what,
            "all get a lock",
            figure + &describe_failures(opened),
            opened.succeeded == case.sessions(),
        );
    };
    let figure = format!(
        "{figure}; {} are refused within {}, {} of them with a message that names the limit",
        opened.failed,
        format_ms(Duration::from_millis(opened.slowest_failure_ms)),
        opened.limited
    );
    if let Some(example) = &opened.example {
        eprintln!("one of the refusals: {example}");
    }
    let met = (1..=limit).contains(&opened.succeeded) && opened.limited == opened.failed;
    Outcome::new(what, "the extra ones get a clear refusal", figure, met)
}

async fn measure_idle(scale: &Scale, case: &ManyClients, cluster: &Cluster) -> Checked<Outcome> {
    let primary = cluster.agree(&any_primary()).await?.primary;
    let bytes = memory_bytes(cluster, primary).await?;
    let share = IdleUsage::measure(cluster, primary, scale.measurement_time.min(CPU_SAMPLE_MAX)).await?.core_share;
    Ok(Outcome::new(
        format!("{}, idle primary", case.title()),
        format!("less than {:.0} % of a core and {} MiB", IDLE_SHARE_MAX * 100.0, IDLE_BYTES_MAX >> 20),
        format!("{:.1} % and {} MiB", share * 100.0, bytes >> 20),
        share < IDLE_SHARE_MAX && bytes < IDLE_BYTES_MAX,
    ))
}

pub(super) fn describe_failures(tally: &Tally) -> String {
    tally.example.as_ref().map(|why| format!("; {} failed, for example: {why}", tally.failed)).unwrap_or_default()
}
