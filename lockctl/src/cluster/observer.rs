//! Asks the members for their state.
//!
//! The first round queries every endpoint, and the second queries any remaining members of the latest view. The
//! requests in a round run concurrently, so any number of dead members costs at most one timeout per round.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_client::{
    Activity, MemberStatus, QueryError, RetainedLocks, Role, Tls, ViewSummary, member_activity, member_kept,
    member_status,
};
use tokio::time::{timeout, timeout_at};
use wire::readable;

use crate::cluster::status::{Cluster, Report, is_hidden, newest_view, report_of};
use crate::cluster::unreachable::is_outdated;
use crate::cluster::{differences, expiry};
use crate::options::arguments::Common;

/// A member counts as unreachable if it takes this many times as long as the slowest response so far.
const SLOWDOWN_FACTOR_MAX: u32 = 3;
/// Lower bound on that timeout.
const MEMBER_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Upper bound on that timeout. A response takes four round trips, of up to a second each.
const MEMBER_TIMEOUT_MAX: Duration = Duration::from_millis(4500);
/// Interval between calls to [`setup_warnings`], which opens connections to every member.
const SETUP_INTERVAL: Duration = Duration::from_secs(15);
/// Maximum number of a view's members to query. The view comes from a member, which could list anything.
const MEMBERS_MAX: usize = 64;

/// Queries every endpoint, and then the other members of the view.
pub(crate) async fn gather(common: &Common) -> Cluster {
    let endpoints: BTreeSet<String> = common.endpoints.iter().map(ToString::to_string).collect();
    let mut round = Rounds { tls: common.tls.as_ref(), reports: Vec::new(), timeout: MEMBER_TIMEOUT_MIN };
    round.query(endpoints.clone()).await;
    if let Some(view) = newest_view(&round.reports) {
        let remaining = remaining_addresses(view, &round.reports, &endpoints);
        round.query(remaining).await;
    }
    let mut cluster = Cluster::new(round.reports);
    cluster.timeout = round.timeout;

    // The primary may be able to reach members that we cannot, for example in a container network. It only answers a
    // query after a commit, so a response proves that it can reach a majority.
    if !cluster.has_majority()
        && let Some(primary) = cluster.primary()
    {
        let answer = timeout(cluster.timeout, member_kept(primary, common.tls.as_ref())).await;
        if matches!(answer, Ok(Ok(_))) {
            cluster.on_committed();
        }
    }
    if let Some(primary) = cluster.silent_primary()
        && is_outdated(primary, common).await
    {
        cluster.on_outdated_primary();
    }
    cluster
}

/// Returns the addresses for the second round: those of the members not covered by `endpoints`.
fn remaining_addresses(view: &ViewSummary, reports: &[Report], endpoints: &BTreeSet<String>) -> BTreeSet<String> {
    let mut addresses = Vec::new();
    for member in &view.members {
        // A member may have responded at a different address from the one that the view lists.
        let was_asked = report_of(reports, view, member).is_some() || endpoints.contains(&member.address);
        let has_address = !is_hidden(member);
        if !was_asked && has_address {
            addresses.push(&member.address);
        }
    }
    addresses.into_iter().take(MEMBERS_MAX).cloned().collect()
}

/// Warnings about versions, access rules and certificates.
pub(crate) async fn setup_warnings(cluster: &Cluster, common: &Common) -> Vec<String> {
    let (ends, others) =
        tokio::join!(expiry::warnings(cluster, common), differences::warnings(cluster, common.tls.as_ref()));
    [ends, others].concat()
}

/// The responses from the rounds so far.
struct Rounds<'a> {
    tls: Option<&'a Tls>,
    reports: Vec<Report>,
    /// A timeout based on the slowest response.
    timeout: Duration,
}

impl Rounds<'_> {
    fn answers(&self) -> impl Iterator<Item = &MemberStatus> {
        self.reports.iter().filter_map(|(_, report)| report.as_ref().ok())
    }

    /// A slow link is likely if no member has responded, or if a backup hears from a primary that has not responded to
    /// us.
    fn current_timeout(&self) -> Duration {
        let is_primary = |status: &MemberStatus| status.role == Role::Primary;
        let misses_primary = self.answers().any(|status| status.serving) && !self.answers().any(is_primary);
        if self.answers().next().is_none() || misses_primary { MEMBER_TIMEOUT_MAX } else { self.timeout }
    }

    async fn query(&mut self, mut silent: BTreeSet<String>) {
        let begun = Instant::now();
        let tls = self.tls;
        let first = self.reports.len();
        let ask = |address: String| async move { (member_status(&address, tls).await, address) };
        let mut asking: FuturesUnordered<_> = silent.iter().cloned().map(ask).collect();
        while let Ok(Some((answer, address))) = timeout_at((begun + self.current_timeout()).into(), asking.next()).await
        {
            if answer.is_ok() {
                self.timeout = (SLOWDOWN_FACTOR_MAX * begun.elapsed()).clamp(self.timeout, MEMBER_TIMEOUT_MAX);
            }
            silent.remove(&address);
            let answer = answer.map_err(|error| reason(&address, &error));
            self.reports.push((address, answer));
        }
        let reason = format!("no response within {}", readable(self.current_timeout()));
        self.reports.extend(silent.into_iter().map(|address| (address, Err(reason.clone()))));
        self.reports[first..].sort_by(|(one, _), (other, _)| one.cmp(other));
    }
}

/// The error's message without the leading address.
pub(crate) fn reason(address: &str, error: &QueryError) -> String {
    let error = error.to_string();
    error.strip_prefix(&format!("{address}: ")).unwrap_or(&error).to_owned()
}

/// Dead sessions with retained locks, and whether there are more. Empty if the primary does not respond.
pub(crate) async fn retained_locks(cluster: &Cluster, tls: Option<&Tls>) -> (Vec<RetainedLocks>, bool) {
    let Some(primary) = cluster.primary() else { return Default::default() };
    if !cluster.verdict().is_serving {
        return Default::default();
    }
    match timeout(cluster.timeout, member_kept(primary, tls)).await {
        Ok(Ok(retained)) => retained,
        _ => Default::default(),
    }
}

/// A snapshot of the counters.
#[derive(Clone, Copy, Debug)]
struct Counters {
    at: Instant,
    op: u64,
    /// The primary's process counters, if it responded.
    activity: Option<Activity>,
}

/// Polls the state of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observer {
    counters: Option<Counters>,
    /// Result of the last call to [`setup_warnings`].
    setup_warnings: Vec<String>,
    setup_checked_at: Option<Instant>,
}

/// The state of the cluster at one moment.
pub(crate) struct ClusterSnapshot {
    pub(crate) cluster: Cluster,
    pub(crate) activity: Option<Activity>,
    /// Ops and grants per second since the previous poll.
    pub(crate) rates: (Option<u64>, Option<u64>),
}

impl Observer {
    pub(crate) async fn poll(&mut self, common: &Common) -> ClusterSnapshot {
        let mut cluster = gather(common).await;
        if self.setup_checked_at.is_none_or(|at| at.elapsed() > SETUP_INTERVAL) && cluster.has_any_response() {
            self.setup_warnings = setup_warnings(&cluster, common).await;
            self.setup_checked_at = Some(Instant::now());
        }
        cluster.setup_warnings.clone_from(&self.setup_warnings);
        let activity = match cluster.primary() {
            Some(primary) => {
                let asked = timeout(cluster.timeout, member_activity(primary, common.tls.as_ref())).await;
                asked.ok().and_then(Result::ok).flatten()
            }
            None => None,
        };
        let counters = Counters { at: Instant::now(), op: cluster.commit_op(), activity };
        let rates = rates(counters, self.counters.replace(counters));
        ClusterSnapshot { cluster, activity, rates }
    }
}

/// A counter's increase per second, or None if it decreased, as happens when the primary changes.
fn rate(before: u64, now: u64, elapsed: Duration) -> Option<u64> {
    let increase = now.checked_sub(before)?;
    (!elapsed.is_zero()).then(|| (increase as f64 / elapsed.as_secs_f64()).round() as u64)
}

/// Ops and grants per second.
fn rates(now: Counters, before: Option<Counters>) -> (Option<u64>, Option<u64>) {
    let Some(before) = before else { return (None, None) };
    let elapsed = now.at.duration_since(before.at);
    let grants = before.activity.zip(now.activity);
    (rate(before.op, now.op, elapsed), grants.and_then(|(before, now)| rate(before.grants, now.grants, elapsed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_increase_per_second_and_unknown_after_a_change_of_primary() {
        assert_eq!(rate(10, 40, Duration::from_secs(2)), Some(15));
        assert_eq!(rate(40, 10, Duration::from_secs(2)), None);
        assert_eq!(rate(1, 2, Duration::ZERO), None);
    }
}
