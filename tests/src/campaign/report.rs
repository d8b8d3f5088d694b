//! The campaign report.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Add;
use std::time::Duration;

use super::fault::Fault;
use super::kill_loops::summary;
use crate::lab::StartReport;

/// The grants to the clients of one language.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Granted locks.
    pub locks: u64,
    /// Granted permits.
    pub permits: u64,
    /// Started jobs.
    pub starts: u64,
    /// Guards and permits that were suspended and then became valid again.
    pub resumed: u64,
    /// Guards and permits that were invalid, and could not be confirmed.
    pub lost: u64,
}

/// What happened to the commands run under `lockctl run`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Runs {
    /// Started commands.
    pub started: u64,
    /// Commands that were paused and resumed, and then succeeded.
    pub resumed: u64,
    /// Commands that `lockctl` terminated.
    pub lost: u64,
}

impl Add for Runs {
    type Output = Runs;

    fn add(self, other: Runs) -> Runs {
        Runs {
            started: self.started + other.started,
            resumed: self.resumed + other.resumed,
            lost: self.lost + other.lost,
        }
    }
}

/// Statistics for one round, or for all rounds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of rounds.
    pub rounds: u64,
    /// Rounds in each durability mode.
    pub modes: BTreeMap<String, u64>,
    /// Rounds with TLS and quotas.
    pub with_tls: u64,
    /// Rounds with network threads.
    pub with_threads: u64,
    /// Acquires rejected by a quota.
    pub quota_rejections: u64,
    /// Reservation requests and extensions that received a guarantee.
    pub guarantees: u64,
    /// Grants to the borrowers of reservations.
    pub borrowings: u64,
    /// Hot-lock acquisitions that Rust clients served from their cache.
    pub hot_acquisitions: u64,
    /// How many times each fault was injected.
    pub faults: BTreeMap<Fault, u64>,
    /// Operations in the checked histories.
    pub operations: u64,
    /// Acquire calls by all users.
    pub calls: u64,
    /// Granted acquires.
    pub grants: u64,
    /// Grants by language.
    pub usage: BTreeMap<&'static str, Usage>,
    /// Commands run under `lockctl run`.
    pub runs: Runs,
    /// Locks that the probe acquired.
    pub probe_grants: u64,
    /// Passed checks that a client is served during short pauses, or during and after a lasting fault.
    pub availability_checks: u64,
    /// Sessions that clients opened.
    pub sessions: u64,
    /// Rounds whose history was too long for the search.
    pub undecided: u64,
    /// Rounds, by Porcupine's verdict.
    pub porcupine: BTreeMap<&'static str, u64>,
    /// Writes that the stores accepted.
    pub accepted_writes: u64,
    /// Requests that the stores rejected because their grant had ended.
    pub rejected_requests: u64,
    /// Number of views.
    pub views: u64,
    /// Packets that the switch forwarded.
    pub forwarded_packets: u64,
    /// Packets that it dropped.
    pub dropped_packets: u64,
    /// Packets that it duplicated.
    pub duplicated_packets: u64,
    /// Packets that it delayed.
    pub reordered_packets: u64,
    /// Member list changes.
    pub changes: u64,
    /// Member starts.
    pub starts: u64,
    /// The members' startup reports from kill loops.
    pub start_reports: Vec<StartReport>,
    /// Longest time without service, as seen by the probe.
    pub longest_gap: Duration,
    /// Longest time from the end of all faults until all members were in sync.
    pub longest_convergence: Duration,
}

impl Report {
    /// Adds another round's statistics.
    pub fn add(&mut self, other: &Report) {
        self.rounds += other.rounds;
        for (mode, count) in &other.modes {
            *self.modes.entry(mode.clone()).or_default() += count;
        }
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (verdict, count) in &other.porcupine {
            *self.porcupine.entry(verdict).or_default() += count;
        }
        for (language, usage) in &other.usage {
            let sum = self.usage.entry(language).or_default();
            sum.locks += usage.locks;
            sum.permits += usage.permits;
            sum.starts += usage.starts;
            sum.resumed += usage.resumed;
            sum.lost += usage.lost;
        }
        self.runs = self.runs + other.runs;
        self.operations += other.operations;
        self.with_tls += other.with_tls;
        self.with_threads += other.with_threads;
        self.quota_rejections += other.quota_rejections;
        self.guarantees += other.guarantees;
        self.borrowings += other.borrowings;
        self.hot_acquisitions += other.hot_acquisitions;
        self.calls += other.calls;
        self.grants += other.grants;
        self.probe_grants += other.probe_grants;
        self.availability_checks += other.availability_checks;
        self.sessions += other.sessions;
        self.undecided += other.undecided;
        self.accepted_writes += other.accepted_writes;
        self.rejected_requests += other.rejected_requests;
        self.views += other.views;
        self.forwarded_packets += other.forwarded_packets;
        self.dropped_packets += other.dropped_packets;
        self.duplicated_packets += other.duplicated_packets;
        self.reordered_packets += other.reordered_packets;
        self.changes += other.changes;
        self.starts += other.starts;
        self.start_reports.extend_from_slice(&other.start_reports);
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        self.longest_convergence = self.longest_convergence.max(other.longest_convergence);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let modes: Vec<String> = self.modes.iter().map(|(mode, count)| format!("{mode} {count}")).collect();
        let faults: Vec<String> = self.faults.iter().map(|(fault, count)| format!("{fault} {count}")).collect();
        write!(
            f,
            "{} rounds ({}), {} histories linearizable, {} undecided, {} operations; faults: {}; {} calls, {} granted, {} sessions; stores: {} writes, {} refused; probe: {} locks; {} checks of liveness; {} views, {} changes of the list, {} starts; \
             {} packets, {} dropped, {} duplicated, {} reordered; \
             longest without service {:.1?}, longest until in sync {:.1?}",
            self.rounds,
            modes.join(", "),
            self.rounds - self.undecided,
            self.undecided,
            self.operations,
            faults.join(", "),
            self.calls,
            self.grants,
            self.sessions,
            self.accepted_writes,
            self.rejected_requests,
            self.probe_grants,
            self.availability_checks,
            self.views,
            self.changes,
            self.starts,
            self.forwarded_packets,
            self.dropped_packets,
            self.duplicated_packets,
            self.reordered_packets,
            self.longest_gap,
            self.longest_convergence
        )?;
        write!(f, "; {} rounds with TLS, {} with network threads", self.with_tls, self.with_threads)?;
        write!(f, "; {} refusals by a quota, {} uses of hot locks", self.quota_rejections, self.hot_acquisitions)?;
        write!(f, "; reservations: {} promises, {} borrowings", self.guarantees, self.borrowings)?;
        for (verdict, count) in &self.porcupine {
            write!(f, "; Porcupine: {count} {verdict}")?;
        }
        for (language, Usage { locks, permits, starts, resumed, lost }) in &self.usage {
            write!(f, "; {language}: {locks} locks, {permits} permits, {starts} jobs, {resumed} resumed, {lost} lost")?;
        }
        let Runs { started, resumed, lost } = self.runs;
        if started > 0 {
            write!(f, "; lockctl: {started} commands, {resumed} resumed, {lost} lost")?;
        }
        if self.start_reports.is_empty() { Ok(()) } else { write!(f, "; {}", summary(&self.start_reports)) }
    }
}
