//! The recoveries that the server assigned to this session.
//!
//! The server grants and withdraws the right to recover a dead session. A notice with a newer token replaces an older
//! one, and a "not assigned" answer stops the hook. A report whose answer was lost is resent.
//!
//! While a hook runs, the client reports progress, so that the server does not ask another client. It does so only for
//! a limited time, because a hung hook must not keep the dead session's locks forever. Finished recoveries are
//! remembered for a while, because a notice may arrive late.

use std::collections::BTreeMap;

use lock_protocol::{
    DeadSession, RECOVERIES_MAX, RECOVERY_TIMEOUT, RecoveryAnswer, RecoveryReport, RecoveryStep, RecoveryToken,
    SessionId,
};

/// Maximum number of concurrent recoveries. The server repeats the notices for any others.
const JOBS_MAX: usize = RECOVERIES_MAX;
/// Maximum number of finished recoveries to remember.
const ENDED_MAX: usize = 1024;
/// The interval between progress reports, in ns.
const PROGRESS_INTERVAL_NS: u64 = 10_000_000_000;
/// How long to pause before reporting a hook's outcome again to a busy server, in ns.
const RETRY_PAUSE_NS: u64 = 100_000_000;
const _: () = assert!(2 * PROGRESS_INTERVAL_NS < RECOVERY_TIMEOUT.as_nanos() as u64);

/// What the shell has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryEffect {
    /// Run the application's hook, then call `Recoveries::on_hook_ended`.
    Start(DeadSession),
    /// Stop the hook.
    Stop(SessionId, RecoveryToken),
}

#[derive(Debug)]
struct Job {
    token: RecoveryToken,
    /// How the hook ended. This is reported until the server answers.
    outcome: Option<RecoveryStep>,
    /// A report is unanswered.
    is_reporting: bool,
    /// The boot time at which the next report is due, in ns.
    due_ns: u64,
    /// The boot time at which the hook is stopped, in ns.
    limit_ns: u64,
}

impl Job {
    /// The boot time of the next report, in ns. `None` while a report is unanswered.
    fn next_report_ns(&self) -> Option<u64> {
        if self.is_reporting {
            return None;
        }
        if self.outcome.is_some() { Some(self.due_ns) } else { Some(self.due_ns.min(self.limit_ns)) }
    }

    fn finish(&mut self, step: RecoveryStep) {
        self.outcome = Some(step);
        self.due_ns = 0;
    }
}

/// The recoveries of one session.
#[derive(Debug)]
pub(crate) struct Recoveries {
    limit_ns: u64,
    jobs: BTreeMap<SessionId, Job>,
    /// The token of the latest finished recovery, by dead session.
    finished_tokens: BTreeMap<SessionId, RecoveryToken>,
    effects: Vec<RecoveryEffect>,
}

impl Recoveries {
    /// Starts with no recoveries. A hook may run for up to `limit_ns`.
    pub(crate) fn new(limit_ns: u64) -> Self {
        Recoveries { limit_ns, jobs: BTreeMap::new(), finished_tokens: BTreeMap::new(), effects: Vec::new() }
    }

    /// The effects since the last call, in order.
    pub(crate) fn take_effects(&mut self) -> Vec<RecoveryEffect> {
        std::mem::take(&mut self.effects)
    }

    /// Handles the notice that assigns a dead session's recovery to this session. The server may repeat the notice.
    pub(crate) fn on_notice(&mut self, now_ns: u64, dead: DeadSession) {
        let session = dead.session;
        let token = dead.token;
        let newest = self.jobs.get(&session).map(|job| job.token).max(self.finished_tokens.get(&session).copied());
        if newest >= Some(token) {
            return;
        }
        self.stop(session);
        if self.jobs.len() < JOBS_MAX {
            let due_ns = now_ns.saturating_add(PROGRESS_INTERVAL_NS);
            let limit_ns = now_ns.saturating_add(self.limit_ns);
            self.jobs.insert(session, Job { token, outcome: None, is_reporting: false, due_ns, limit_ns });
            self.effects.push(RecoveryEffect::Start(dead));
        }
    }

    /// Called when the application's hook has finished, having either recovered the dead session or failed.
    pub(crate) fn on_hook_ended(&mut self, dead: SessionId, token: RecoveryToken, is_recovered: bool) {
        let job = self.jobs.get_mut(&dead).filter(|job| job.token == token && job.outcome.is_none());
        if let Some(job) = job {
            job.finish(if is_recovered { RecoveryStep::Recovered } else { RecoveryStep::Declined });
        }
    }

    /// The next report to send now. Its answer goes to [`Recoveries::on_answer`].
    pub(crate) fn report(&mut self, now_ns: u64, session: SessionId) -> Option<RecoveryReport> {
        // A hung hook must not keep the dead session's locks, so the client stops it and declines the recovery.
        for (&dead, job) in &mut self.jobs {
            if job.outcome.is_none() && now_ns >= job.limit_ns {
                job.finish(RecoveryStep::Declined);
                self.effects.push(RecoveryEffect::Stop(dead, job.token));
            }
        }

        // Each recovery has at most one unanswered report. A running hook reports progress.
        let (&dead, job) = self.jobs.iter_mut().find(|(_, job)| !job.is_reporting && now_ns >= job.due_ns)?;
        job.is_reporting = true;
        job.due_ns = now_ns.saturating_add(if job.outcome.is_some() { RETRY_PAUSE_NS } else { PROGRESS_INTERVAL_NS });
        let step = job.outcome.unwrap_or(RecoveryStep::Progress);
        Some(RecoveryReport { session, dead, token: job.token, step })
    }

    /// Handles the answer to a report, which is `None` if the server did not execute it.
    pub(crate) fn on_answer(&mut self, report: &RecoveryReport, answer: Option<RecoveryAnswer>) {
        let Some(job) = self.jobs.get_mut(&report.dead).filter(|job| job.token == report.token) else { return };
        job.is_reporting = false;
        match answer {
            None => {}
            Some(RecoveryAnswer::Accepted) if report.step == RecoveryStep::Progress => {}
            Some(RecoveryAnswer::Accepted | RecoveryAnswer::NotAssigned) => self.stop(report.dead),
        }
    }

    /// Called for a new connection. Reports sent on the old one may have been lost.
    pub(crate) fn on_connected(&mut self) {
        for job in self.jobs.values_mut() {
            job.is_reporting = false;
            job.due_ns = 0;
        }
    }

    /// Stops all hooks, because the session is over.
    pub(crate) fn on_session_ended(&mut self) {
        while let Some(&dead) = self.jobs.keys().next() {
            self.stop(dead);
        }
    }

    /// The boot time at which [`Recoveries::report`] next has a report if nothing happens first, in ns.
    pub(crate) fn next_ns(&self) -> Option<u64> {
        self.jobs.values().filter_map(Job::next_report_ns).min()
    }

    fn stop(&mut self, dead: SessionId) {
        let Some(job) = self.jobs.remove(&dead) else { return };
        if job.outcome.is_none() {
            self.effects.push(RecoveryEffect::Stop(dead, job.token));
        }
        self.finished_tokens.insert(dead, job.token);
        if self.finished_tokens.len() > ENDED_MAX {
            self.finished_tokens.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use RecoveryEffect::{Start, Stop};
    use lock_protocol::{ClientIdentity, GroupName};

    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const OWN: SessionId = SessionId(9);
    const DEAD: SessionId = SessionId(3);

    fn dead(token: u64) -> DeadSession {
        let group = GroupName::new("volume-7").expect("a name");
        DeadSession { session: DEAD, token: RecoveryToken(token), group, identity: ClientIdentity::default() }
    }

    fn report(token: u64, step: RecoveryStep) -> RecoveryReport {
        RecoveryReport { session: OWN, dead: DEAD, token: RecoveryToken(token), step }
    }

    fn recoveries() -> Recoveries {
        let mut recoveries = Recoveries::new(100 * SECOND);
        recoveries.on_notice(0, dead(20));
        assert_eq!(recoveries.take_effects(), [Start(dead(20))]);
        recoveries
    }

    #[test]
    fn a_recovery_starts_once_and_is_reported_when_its_hook_has_ended() {
        let mut recoveries = recoveries();
        recoveries.on_notice(1, dead(20));
        assert_eq!((recoveries.take_effects(), recoveries.report(1, OWN)), (vec![], None));
        recoveries.on_hook_ended(DEAD, RecoveryToken(20), true);
        assert_eq!(recoveries.next_ns(), Some(0));
        let recovered = report(20, RecoveryStep::Recovered);
        assert_eq!((recoveries.report(2, OWN), recoveries.report(2, OWN)), (Some(recovered), None));
        recoveries.on_answer(&recovered, Some(RecoveryAnswer::Accepted));
        recoveries.on_notice(3, dead(20));
        assert_eq!((recoveries.take_effects(), recoveries.next_ns()), (vec![], None), "a late notice");
    }

    #[test]
    fn progress_is_reported_while_the_hook_runs_and_a_hook_that_hangs_is_stopped() {
        let mut recoveries = recoveries();
        for round in 1..10 {
            assert_eq!(recoveries.next_ns(), Some(10 * round * SECOND));
            let progress = report(20, RecoveryStep::Progress);
            assert_eq!(recoveries.report(10 * round * SECOND, OWN), Some(progress));
            recoveries.on_answer(&progress, Some(RecoveryAnswer::Accepted));
        }
        assert_eq!(recoveries.report(100 * SECOND, OWN), Some(report(20, RecoveryStep::Declined)));
        assert_eq!(recoveries.take_effects(), [Stop(DEAD, RecoveryToken(20))]);
        recoveries.on_hook_ended(DEAD, RecoveryToken(20), true);
        recoveries.on_connected();
        assert_eq!(recoveries.report(101 * SECOND, OWN), Some(report(20, RecoveryStep::Declined)), "too late");
    }

    #[test]
    fn a_hook_stops_when_its_assignment_ends_and_restarts_with_a_newer_one() {
        let mut recoveries = recoveries();
        let progress = recoveries.report(10 * SECOND, OWN).expect("it is due");
        recoveries.on_answer(&progress, Some(RecoveryAnswer::NotAssigned));
        assert_eq!(recoveries.take_effects(), [Stop(DEAD, RecoveryToken(20))]);
        recoveries.on_notice(11 * SECOND, dead(20));
        assert_eq!(recoveries.take_effects(), []);
        recoveries.on_notice(11 * SECOND, dead(30));
        recoveries.on_notice(11 * SECOND, dead(40));
        recoveries.on_notice(11 * SECOND, dead(30));
        let effects = [Start(dead(30)), Stop(DEAD, RecoveryToken(30)), Start(dead(40))];
        assert_eq!(recoveries.take_effects(), effects);
        recoveries.on_hook_ended(DEAD, RecoveryToken(30), true);
        assert_eq!(recoveries.report(12 * SECOND, OWN), None, "this hook has an older token");
        recoveries.on_session_ended();
        assert_eq!(recoveries.take_effects(), [Stop(DEAD, RecoveryToken(40))]);
    }

    #[test]
    fn a_hooks_outcome_is_resent_at_once_on_a_new_connection_and_after_a_pause_to_a_busy_server() {
        let mut recoveries = recoveries();
        recoveries.on_hook_ended(DEAD, RecoveryToken(20), false);
        let declined = report(20, RecoveryStep::Declined);
        assert_eq!(recoveries.report(1, OWN), Some(declined));
        recoveries.on_connected();
        assert_eq!(recoveries.report(2, OWN), Some(declined));
        recoveries.on_answer(&declined, None);
        let again_ns = 2 + RETRY_PAUSE_NS;
        assert_eq!((recoveries.report(3, OWN), recoveries.next_ns()), (None, Some(again_ns)), "the server was busy");
        assert_eq!(recoveries.report(again_ns, OWN), Some(declined));
        recoveries.on_answer(&declined, Some(RecoveryAnswer::NotAssigned));
        assert_eq!((recoveries.report(u64::MAX, OWN), recoveries.take_effects()), (None, vec![]));
    }
}
