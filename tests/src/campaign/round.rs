//! One round, in which a cluster is started, subjected to faults, healed and checked.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use rsm::Durability;
use tokio::time::{Instant, sleep};

use super::commands::Commands;
use super::fault::Fault;
use super::fleet::{ClientConfig, SharedReports, wait_until_all_granted};
use super::kill_loops::KillLoops;
use super::languages::Languages;
use super::many_clients::{self, ManyClients};
use super::nemesis::Scene;
use super::network::Network;
use super::porcupine;
use super::probe::{self, Probe};
use super::report::{Report, Runs};
use super::reservers::Reservers;
use super::restores;
use super::testbed::{CLIENTS, Testbed};
use crate::lab::{Checked, Cluster, Failure, Hosts, has_shared_memory, log_tail, views};
use crate::simulator::dice::Dice;

/// Minimum and maximum number of locks.
const LOCKS: (u64, u64) = (2, 5);
const LEASE_MS: (u64, u64) = (1000, 4000);
/// Words that must not appear in a member's log.
const FORBIDDEN_LOG_PHRASES: [&str; 3] = [" ERROR ", "panicked at", "this is a bug"];

/// A round's settings.
#[derive(Clone, Debug)]
pub struct RoundSettings {
    /// Lock server to test.
    pub server: PathBuf,
    /// The binary that provides the `client` subcommand.
    pub program: PathBuf,
    /// The client languages.
    pub languages: Languages,
    /// The binary built from `tests/porcupine`, which checks the history a second time.
    pub porcupine: Option<PathBuf>,
    /// The path of `lockctl`, if commands should run under it.
    pub lockctl: Option<PathBuf>,
    /// Seed for all random choices.
    pub seed: u64,
    /// Number of members, or `None` for a random one.
    pub members: Option<u64>,
    /// Whether the last of three or more members is a witness, or `None` for a random choice.
    pub witness: Option<bool>,
    /// Durability mode, or `None` for a random one.
    pub durability: Option<Durability>,
    /// Whether the cluster uses TLS, access rules and quotas, or `None` for a random choice.
    pub tls: Option<bool>,
    /// Network threads per member, or `None` for a random number.
    pub network_threads: Option<u8>,
    /// Whether each client reaches the members only through a load balancer.
    pub one_address: bool,
    /// Faults to inject. Empty for all.
    pub only: Vec<Fault>,
    /// Duration of the random faults.
    pub fault_duration: Duration,
    /// Kill loops that run before the random faults.
    pub kill_loops: Option<KillLoops>,
    /// Whether to print each fault.
    pub verbose: bool,
    /// Directory for the data of failed rounds.
    pub evidence: PathBuf,
}

/// A round's initial random choices.
struct Setup {
    size: u64,
    has_tls: bool,
    /// Network threads per member.
    threads: u8,
}

/// A failed round.
#[derive(Debug)]
pub struct Violation {
    /// What was violated, in one line.
    pub description: String,
    /// Directory with its history and logs.
    pub evidence: PathBuf,
}

/// Runs a round.
///
/// # Errors
/// Fails if the service violates an invariant, or if the round cannot be set up.
pub async fn run_round(settings: &RoundSettings, testbed: &Testbed) -> Result<Report, Violation> {
    let mut dice = Dice::new(settings.seed);
    let size = settings.members.unwrap_or(*dice.pick(&[1, 3, 3, 3, 5, 5]));
    let has_tls = settings.tls.unwrap_or(dice.below(2) == 0);
    let threads = settings.network_threads.unwrap_or(*dice.pick(&[0, 0, 1, 3]));
    let mut scene = match create_scene(settings, testbed, Setup { size, has_tls, threads }, &mut dice).await {
        Ok(scene) => scene,
        Err(failure) => return Err(Violation { description: failure.to_string(), evidence: PathBuf::new() }),
    };
    let traffic = || testbed.network().map(Network::traffic).unwrap_or_default();
    let before = traffic();
    let outcome = inject_faults(settings, &mut scene, has_tls || threads > 0).await;
    let after = traffic();
    if let Some(network) = testbed.network() {
        network.heal();
    }
    let outcome = outcome.map(|report| Report {
        with_tls: has_tls.into(),
        with_threads: (threads > 0).into(),
        forwarded_packets: after.passed - before.passed,
        dropped_packets: after.dropped - before.dropped,
        duplicated_packets: after.duplicated - before.duplicated,
        reordered_packets: after.reordered - before.reordered,
        ..report
    });
    outcome.map_err(|failure| {
        let evidence = settings.evidence.join(format!("seed-{}", settings.seed));
        let mode = scene.cluster.durability();
        let disks = scene.disks.kind;
        let network = format!("TLS {has_tls}, {threads} network threads");
        let what = format!("{failure} (seed {}, {size} members, {mode} on {disks}, {network})", settings.seed);
        if let Err(error) = save_evidence(&evidence, &what, &scene) {
            eprintln!("the data of the failed round cannot be stored in {}: {error}", evidence.display());
        }
        Violation { description: what, evidence }
    })
}

async fn create_scene<'a>(
    settings: &RoundSettings,
    testbed: &'a Testbed,
    setup: Setup,
    dice: &mut Dice,
) -> Checked<Scene<'a>> {
    let Setup { size, has_tls, threads } = setup;
    let witness = settings.witness.unwrap_or(dice.below(3) == 0) && size >= 3;
    let mut cluster = Cluster::new(&settings.server, testbed.places(size, witness)?)?;
    cluster.set_listed(1..=size);
    cluster.set_durability(settings.durability.unwrap_or(draw_mode(dice)))?;
    cluster.add_flag(&format!("--network-threads={threads}"));
    if has_tls {
        cluster.enable_tls_with_quotas(many_clients::QUOTA)?;
    }
    let disks = testbed.disks(&cluster, dice)?;
    cluster.pipe_outputs()?;
    let crew = ClientConfig {
        program: settings.program.clone(),
        endpoints: cluster.endpoints(),
        forwarding_ports: if settings.one_address { cluster.open_forwarding_ports() } else { Vec::new() },
        lease: Duration::from_millis(dice.between(LEASE_MS)),
        locks: dice.between(LOCKS),
        is_calm: false,
        languages: settings.languages.clone(),
        reports: SharedReports::default(),
    };
    let mut scene = Scene::new(testbed, disks, cluster, Hosts::new()?, crew, Dice::new(dice.number()));
    scene.verbose = settings.verbose;
    scene.fault_duration = settings.fault_duration;
    (1..=size).try_for_each(|id| scene.launch(id))?;
    if let Err(failure) = scene.cluster.agree_on_any_view().await {
        drop(scene);
        return Err(Failure::Wrong(format!("{failure}\n{}", log_tail())));
    }
    Ok(scene)
}

fn draw_mode(dice: &mut Dice) -> Durability {
    match *dice.pick(&Durability::ALL) {
        Durability::Ring if !has_shared_memory() => Durability::default(),
        mode => mode,
    }
}

async fn inject_faults(settings: &RoundSettings, scene: &mut Scene<'_>, has_many_clients: bool) -> Checked<Report> {
    let books = scene.client_config.reports.clone();
    let many_clients =
        if has_many_clients { Some(ManyClients::start(&scene.cluster, books.clone()).await?) } else { None };
    for slot in 0..usize::from(CLIENTS) {
        let client = scene.start_client(slot)?;
        scene.clients.push(client);
    }
    let commands = settings.lockctl.as_deref().map(|lockctl| Commands::start(lockctl, scene)).transpose()?;
    let in_namespaces = scene.testbed.network().is_some();
    let all = if settings.only.is_empty() { Fault::value_variants() } else { settings.only.as_slice() };
    let mut among: Vec<Fault> =
        all.iter().copied().filter(|fault| in_namespaces || !fault.is_network_fault()).collect();
    among.retain(|fault| !fault.is_restore() || !settings.only.is_empty());
    let has_restores = among.iter().any(|fault| fault.is_restore());
    let probe = Probe::start(scene.cluster.client(), if has_restores { restores::MAX_LEASE } else { probe::LEASE });
    let reservers = Reservers::start(scene.cluster.client(), settings.seed);
    check_all_clients_served(scene, &books).await?;
    let returns = match settings.kill_loops {
        Some(loops) => scene.kill_loops(loops).await?,
        None => Vec::new(),
    };
    let until = Instant::now() + settings.fault_duration;
    scene.begin_with_outage(&among).await?;
    while Instant::now() < until && !among.is_empty() {
        scene.step(&among).await?;
        if let Some(violation) = books.open().violation.clone() {
            return Err(Failure::Wrong(violation));
        }
    }
    scene.log_event("all faults are over");
    let healed_at = Instant::now();
    scene.converge().await?;
    let anywhere = views(1..=u64::MAX, scene.cluster.listed().iter().copied());
    let agreed = scene.cluster.agree(&anywhere).await?;
    let converged = healed_at.elapsed();
    check_all_clients_served(scene, &books).await?;
    let served = probe.count();
    let is_each_kind_served = || books.open().usage.values().any(|usage| usage.permits > 0 && usage.starts > 0);
    while probe.count() == served || !is_each_kind_served() {
        sleep(Duration::from_millis(20)).await;
        if healed_at.elapsed() > super::fleet::DEADLINE * 3 {
            return Err(Failure::Wrong(
                "a free lock is not granted after the faults, or the round had no permit or no job".into(),
            ));
        }
    }
    for client in &scene.clients {
        client.finish();
    }
    let runs = match commands {
        Some(commands) => commands.end().await?,
        None => Runs::default(),
    };
    for client in std::mem::take(&mut scene.clients) {
        client.wait_for_exit().await?;
    }
    let beyond_quota = match many_clients {
        Some(many_clients) => many_clients.end().await?,
        None => 0,
    };
    let (guarantees, borrowings) = reservers.end().await?;
    let probed = probe.count();
    let longest_gap = probe.end().await;
    scene.cluster.agree_on_state(&anywhere).await?;
    check_logs(scene)?;
    let (operations, undecided) = books.check().await?;
    let history = books.open().calls.finish_history();
    let verdicts = match &settings.porcupine {
        Some(program) => [(porcupine::check(program, &history).await?, 1)].into(),
        None => BTreeMap::new(),
    };
    let book = books.open();
    Ok(Report {
        rounds: 1,
        modes: [(scene.cluster.durability().to_string(), 1)].into(),
        faults: scene.faults.clone(),
        operations,
        calls: book.calls.count,
        grants: book.calls.grants,
        probe_grants: probed,
        quota_rejections: beyond_quota,
        guarantees,
        borrowings,
        hot_acquisitions: book.hot_acquisitions,
        availability_checks: scene.availability_checks,
        sessions: book.sessions.len() as u64,
        undecided: undecided.into(),
        porcupine: verdicts,
        usage: book.usage.clone(),
        runs,
        accepted_writes: book.stores.accepted_writes,
        rejected_requests: book.stores.rejected_requests,
        views: agreed.view,
        changes: scene.changes,
        starts: scene.starts,
        start_reports: returns,
        longest_gap,
        longest_convergence: converged,
        ..Report::default()
    })
}

async fn check_all_clients_served(scene: &Scene<'_>, books: &SharedReports) -> Checked<()> {
    let clients: Vec<u64> = scene.clients.iter().map(|client| client.number()).collect();
    wait_until_all_granted(books, &clients).await
}

fn check_logs(scene: &Scene<'_>) -> Checked<()> {
    for id in scene.cluster.places().keys().filter(|id| !scene.had_full_disk.contains(id)) {
        let log = fs::read_to_string(scene.cluster.log(*id))?;
        check_log(*id, &log, |line| scene.is_expected_removal(*id, line))?;
    }
    Ok(())
}

fn check_log(id: u64, log: &str, is_expected: impl Fn(&str) -> bool) -> Checked<()> {
    for line in log.lines() {
        if FORBIDDEN_LOG_PHRASES.iter().any(|word| line.contains(word)) && !is_expected(line) {
            return Err(Failure::Wrong(format!("member {id} logs: {line}")));
        }
    }
    Ok(())
}

/// Saves the violation, the faults, the history and the logs.
fn save_evidence(evidence: &Path, what: &str, scene: &Scene<'_>) -> std::io::Result<()> {
    fs::create_dir_all(evidence)?;
    fs::write(evidence.join("what.txt"), format!("{what}\n\n{}\n", scene.log.join("\n")))?;
    let mut book = scene.client_config.reports.open();
    fs::write(evidence.join("sessions.txt"), format!("sessions and their clients: {:?}\n", book.sessions))?;
    book.calls.finish_history().write(&mut fs::File::create(evidence.join("history.jsonl"))?)?;
    for id in scene.cluster.places().keys() {
        scene.cluster.unblock_output(*id);
        fs::copy(scene.cluster.log(*id), evidence.join(format!("member-{id}.log")))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unexpected_error_or_panic_in_a_log_is_detected() {
        let is_expected = |line: &str| line.contains("removed");
        let good = "t  INFO rsm: caught up\nt  WARN rsm: slow flush\nt ERROR rsm: removed\n";
        assert_eq!(check_log(2, good, is_expected), Ok(()));

        for line in ["t ERROR rsm: no store", "thread 'main' panicked at src/main.rs:1:1", "a gap; this is a bug"] {
            let checked = check_log(2, &format!("{good}{line}\n"), is_expected);
            assert_eq!(checked, Err(Failure::Wrong(format!("member 2 logs: {line}"))));
        }
    }
}
