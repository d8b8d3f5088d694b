//! What the lock table and the edge report on the metrics page.

use std::sync::Arc;
use std::time::Duration;

use rsm::Handle;
use rsm_service::{Families, Family, Page};
use tokio::sync::watch;
use tokio::time::timeout;

use super::backup_file::BackupFile;
use super::counters::Counters;
use super::families::*;
use super::jobs::JobCounter;
use super::usage::UsageReport;
use crate::core::machine::{DURATION_BOUNDS_US, Durations, PermitCounts, PermitStatistics, RetainedCounts, Statistics};
use crate::shell::admission::RejectionReason;
use crate::shell::application::{LockApplication, StateSummary};
use crate::shell::edge::access::Access;
use crate::shell::edge::limits::usage::Resources;
use crate::shell::history::History;

/// The page leaves out the machine's metrics if the replica thread does not answer within this
/// time.
const VISIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of revokes examined in one visit to the replica thread, which takes about a millisecond.
const VISIT_MAX_REVOKES: usize = 1024;

/// The source of the lock and session metrics.
pub(crate) struct LockFamilies {
    pub(crate) backup_file: Arc<BackupFile>,
    pub(crate) history: Arc<History>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) jobs: JobCounter,
    pub(crate) state_summary: watch::Receiver<StateSummary>,
    pub(crate) resources: Arc<Resources>,
}

/// What the machine reports.
struct MachineReport {
    is_replaying: bool,
    statistics: Statistics,
    sessions: usize,
    locks: usize,
    parked: usize,
    reservations: usize,
    reservation_wait: Duration,
    shortest_lease: Option<Duration>,
    retained: RetainedCounts,
    terms: u64,
    has_clock_tokens: bool,
    newest_token: u64,
    semaphores: (usize, PermitCounts),
    marks: usize,
    oldest_permit_wait: Duration,
    permits: PermitStatistics,
}

impl MachineReport {
    fn read(application: &LockApplication) -> Self {
        let machine = application.machine();
        MachineReport {
            is_replaying: application.is_replaying(),
            statistics: machine.statistics().clone(),
            sessions: machine.session_count(),
            locks: machine.lock_count(),
            parked: machine.parked_count(),
            reservations: machine.reservation_count(),
            reservation_wait: machine.oldest_reservation_wait(),
            shortest_lease: machine.shortest_client_lease(),
            retained: machine.retained_counts(),
            terms: application.times_primary(),
            has_clock_tokens: machine.has_clock_tokens(),
            newest_token: machine.applied_op(),
            semaphores: machine.semaphore_counts(),
            marks: machine.mark_count(),
            oldest_permit_wait: machine.oldest_permit_wait(),
            permits: machine.permit_statistics().clone(),
        }
    }
}

impl Families for LockFamilies {
    /// While the store is being opened, only the edge's metrics are available.
    async fn report(&self, page: &mut Page, handle: Option<&Handle>) {
        if let Some(handle) = handle {
            self.report_replica(page, handle).await;
        }
        self.report_edge(page);
    }
}

impl LockFamilies {
    /// Adds the metrics that need the running replica. Omits any part that the replica thread does not deliver within
    /// [`VISIT_TIMEOUT`].
    async fn report_replica(&self, page: &mut Page, handle: &Handle) {
        let visit = handle.visit(|application: &mut LockApplication| MachineReport::read(application));
        let (report, oldest, usage) = tokio::join!(
            timeout(VISIT_TIMEOUT, visit),
            timeout(VISIT_TIMEOUT, oldest_revoke(handle)),
            timeout(VISIT_TIMEOUT, UsageReport::read(handle, &self.resources, &self.counters.shown_names))
        );

        // The summary of the replica's state needs no visit. Its shortest lease is only a fallback,
        // because it includes the ticker's leases for marks and parked locks.
        let state_summary = *self.state_summary.borrow();
        let mut shortest_lease = state_summary.shortest_lease;
        if let Ok(Some(mut report)) = report {
            // Ops replayed after a start are not new events. `waiters` is a gauge, so it is kept.
            if report.is_replaying {
                report.statistics = Statistics { waiters: report.statistics.waiters, ..Statistics::default() };
                report.permits = PermitStatistics::default();
            }
            report_machine(page, &report);
            add_tokens(page, &report, &state_summary, handle);
            shortest_lease = report.shortest_lease;
        }
        if let Ok(Some(oldest)) = oldest {
            page.value(&OLDEST_REVOKE, oldest.as_secs_f64());
        }
        page.value(&SHORTEST_LEASE, shortest_lease.unwrap_or_default().as_secs_f64());

        let term = state_summary.serving.map(|serving| serving.term);
        self.jobs.write(page, handle, term, &self.counters.shown_names).await;
        if let Ok(Some(usage)) = usage {
            usage.write(page);
        }

        // Each possible reason for rejecting new sessions has a series, and the current reason's is 1.
        let obstacle = RejectionReason::find(&self.state_summary.borrow(), &handle.status(), &self.resources.seats)
            .map(RejectionReason::label);
        let reasons = RejectionReason::LABELS.map(|label| (label, u8::from(obstacle == Some(label))));
        page.labelled(&REFUSES_SESSIONS, "reason", reasons);
    }

    /// Adds the metrics that do not need the replica.
    fn report_edge(&self, page: &mut Page) {
        let counters = &self.counters;
        counters.outages.write(page);
        page.value(&REVOKES, counters.revoke_count());
        page.labelled(&REQUESTS, "kind", counters.requests.iter());
        page.labelled(&REFUSALS, "reason", counters.refusals.iter());
        page.value(
            &RULES_REJECTED,
            u8::from(self.resources.access.as_ref().is_some_and(|access| access.is_rejected())),
        );
        page.labelled(&QUOTA_REFUSALS, "resource", counters.quota_refusals.iter());
        counters.refused_identities.write(page, &QUOTA_REFUSAL_AGE, ["identity", "resource"]);
        counters.job_faults.write(page, &JOB_FAULT_AGE, ["name", "fault"]);
        page.info(&RULES, &[("fingerprint", &Access::fingerprint(self.resources.access.as_ref()))]);
        add_durations(page, &ACQUIRE, &counters.acquire_latencies());
        page.labelled(&CALLBACKS, "result", counters.callbacks.iter());
        page.labelled(&HISTORY_RECORDS, "result", self.history.counts());
        self.backup_file.write(page);
    }
}

/// Returns the highest [`Machine::revoke_age`](crate::core::machine::Machine::revoke_age), or the wait for a parked
/// lock if that is longer. `None` if the replica thread is too busy.
async fn oldest_revoke(handle: &Handle) -> Option<Duration> {
    let mut oldest = Duration::ZERO;
    let mut after = None;
    loop {
        let look = move |application: &mut LockApplication| {
            let machine = application.machine();
            let revokes = machine.outstanding_revokes(after.as_ref(), VISIT_MAX_REVOKES);
            let parked = after.is_none().then(|| machine.oldest_parked_wait());
            let age = revokes.iter().filter_map(|revoke| machine.revoke_age(revoke)).chain(parked).max();
            let last = revokes.get(VISIT_MAX_REVOKES - 1).map(|last| (last.session, last.name.clone()));
            (age.unwrap_or_default(), last)
        };
        let (age, last) = handle.visit(look).await?;
        oldest = oldest.max(age);
        after = last;
        if after.is_none() {
            return Some(oldest);
        }
    }
}

fn report_machine(page: &mut Page, report: &MachineReport) {
    let MachineReport {
        statistics,
        sessions,
        locks,
        retained,
        terms,
        semaphores: (semaphores, counts),
        marks,
        oldest_permit_wait,
        permits,
        ..
    } = report;
    page.value(&TERMS, terms);
    page.value(&SESSIONS, sessions);
    page.value(&LOCKS, locks);
    page.value(&WAITERS, statistics.waiters);
    let reasons = [
        ("delay", retained.awaiting_delay),
        ("recovery", retained.awaiting_recovery),
        ("recoverer", retained.awaiting_recoverer),
    ];
    page.labelled(&DEAD_SESSIONS, "waits_for", reasons);
    page.value(&OPENED, statistics.opened_sessions);
    page.value(&CLOSED, statistics.closed_sessions);
    page.value(&EXPIRED, statistics.expired_sessions);
    page.value(&PARKED, report.parked);
    page.value(&RESERVATIONS, report.reservations);
    page.value(&RESERVATION_WAIT, report.reservation_wait.as_secs_f64());
    page.value(&UNCLAIMED, permits.unclaimed_tickets);
    page.value(&LOST, statistics.lost_locks);
    page.value(&FORCED, statistics.forced_grants);
    let grants = [("at_once", statistics.granted_at_once), ("queued", statistics.waits.count())];
    page.labelled(&GRANTS, "how", grants);
    add_durations(page, &WAIT, &statistics.waits);
    add_durations(page, &HOLD, &statistics.holds);
    page.value(&SEMAPHORES, semaphores);
    page.labelled(&PERMITS, "state", [("held", counts.held), ("waiting", counts.waiting)]);
    page.labelled(&PERMIT_GRANTS, "how", [("at_once", permits.granted_at_once), ("queued", permits.waits.count())]);
    page.value(&PERMITS_LOST, permits.lost);
    add_durations(page, &PERMIT_WAIT, &permits.waits);
    page.value(&MARKS, marks);
    page.value(&MARKED, permits.stored_marks);
    page.value(&OLDEST_PERMIT_WAIT, oldest_permit_wait.as_secs_f64());
    page.value(&RUNS_FAILED, permits.failed_runs);
    page.value(&MISSED_STARTS, permits.missed_starts);
}

/// Reports whether fencing tokens follow wall-clock time. The primary also reports how far ahead of it they are.
fn add_tokens(page: &mut Page, report: &MachineReport, state_summary: &StateSummary, handle: &Handle) {
    page.value(&CLOCK_TOKENS, u8::from(report.has_clock_tokens));
    let ahead_us = if report.has_clock_tokens && state_summary.serving.is_some() {
        report.newest_token.saturating_sub(handle.majority_time_us())
    } else {
        0
    };
    page.value(&TOKENS_AHEAD, Duration::from_micros(ahead_us).as_secs());
}

/// Adds a histogram of durations.
fn add_durations(page: &mut Page, family: &Family, durations: &Durations) {
    let bounds = DURATION_BOUNDS_US.iter().map(|us| *us as f64 / 1e6);
    page.histogram(family, bounds.zip(durations.counts), durations.count(), durations.sum_us as f64 / 1e6);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_reported_in_seconds() {
        let mut durations = Durations::default();
        durations.record_many(90, 2);
        durations.record(u64::MAX / 2);
        let mut page = Page::new("a");
        add_durations(&mut page, &WAIT, &durations);
        let text = page.text();
        for line in [
            "a_wait_seconds_bucket{le=\"0.00005\"} 0",
            "a_wait_seconds_bucket{le=\"0.0001\"} 2",
            "a_wait_seconds_bucket{le=\"3600\"} 2",
        ] {
            assert!(text.lines().any(|other| other == line), "{text}");
        }
        assert!(text.contains("a_wait_seconds_bucket{le=\"+Inf\"} 3\n"), "{text}");
    }
}
