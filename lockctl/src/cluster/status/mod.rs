//! State of the cluster, merged from what each member reports about itself.
//!
//! A member that is cut off may report an old view, so only the highest-numbered view counts, and only its primary is
//! shown as the primary.
//!
//! A cluster can have a single address for clients, which routes to a member's forwarding port. A view obtained through
//! that port contains no addresses, so we cannot query the other members. This module calls them *hidden*.

mod table;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lock_client::{Condition, MemberStatus, RetainedLocks, Role, ViewMember, ViewSummary};
use serde::Serialize;

use crate::cluster::level::Level;
use crate::output::failure::Failure;
use crate::output::table::{BAD, GOOD, Layout};
use crate::output::text::one_line;

/// The remedy has several steps, because the clients of a stopped cluster rely on their locks until their leases
/// expire.
const TWO_CLUSTERS: &str = "follow 'Two clusters' in docs/operate/backup.md";

/// What `status --json` prints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ClusterStatus {
    pub(crate) view: Option<View>,
    pub(crate) members: Vec<Member>,
    /// The member reached through the single address, if the other members are only known from its report.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reported_by: Option<u64>,
    /// Absent if the primary does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<Level>,
    /// Members that would help bootstrap a cluster without an operator. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) may_bootstrap: Vec<u64>,
    /// Dead sessions with retained locks. Absent if there are none or the primary does not respond.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kept: Vec<RetainedLocks>,
    /// Problems that need an operator's attention, even if the cluster is serving requests. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// The latest view that any member has entered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct View {
    pub(crate) id: u64,
    pub(crate) primary: u64,
    /// The in-sync members, in ascending order. Members that do not respond are left out, unless the primary has proved
    /// that it can reach a majority.
    pub(crate) in_sync: Vec<u64>,
}

/// A member's status. Fields that only the member itself can report are null if it does not respond.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Member {
    pub(crate) id: Option<u64>,
    pub(crate) address: String,
    pub(crate) role: Role,
    pub(crate) applied_op: Option<u64>,
    pub(crate) state_hash: Option<String>,
    pub(crate) durability: Option<String>,
    pub(crate) pid: Option<u32>,
}

/// An address that was queried, and its response or the reason why there is none.
pub(crate) type Report = (String, Result<MemberStatus, String>);

/// All reports, and their summary.
#[derive(Debug)]
pub(crate) struct Cluster {
    reports: Vec<Report>,
    pub(crate) status: ClusterStatus,
    has_committed: bool,
    /// Whether the primary is running, but too old to talk to this version of `lockctl`.
    is_primary_outdated: bool,
    /// Timeout for further requests to these members. Set by `gather`.
    pub(crate) timeout: Duration,
    /// Warnings about versions, access rules and certificates. Only commands that show warnings fetch them.
    pub(crate) setup_warnings: Vec<String>,
}

/// Whether the cluster is serving requests and, if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) is_serving: bool,
    /// The first line is the summary, and each following line describes one member.
    pub(crate) lines: Vec<String>,
}

impl Verdict {
    /// Renders all lines, with the first in green or red.
    pub(crate) fn render(&self, layout: Layout) -> String {
        let style = if self.is_serving { GOOD } else { BAD };
        let line = |(index, line): (usize, &String)| {
            let wrapped = layout.wrap(line);
            if index == 0 { layout.paint(style, wrapped.trim_end()) + "\n" } else { wrapped }
        };
        self.lines.iter().enumerate().map(line).collect()
    }
}

fn statuses(reports: &[Report]) -> impl Iterator<Item = &MemberStatus> {
    reports.iter().filter_map(|(_, report)| report.as_ref().ok())
}

/// The highest-numbered view in these reports. The primary knows best which members are in sync, and an inactive member
/// knows least.
pub(crate) fn newest_view(reports: &[Report]) -> Option<&ViewSummary> {
    let views = statuses(reports).filter_map(|status| Some((status.view.as_ref()?, status)));
    let rank = |(view, status): &(&ViewSummary, &MemberStatus)| {
        (view.id, !view.members.iter().any(is_hidden), status.serving, status.role == Role::Primary)
    };
    views.max_by_key(rank).map(|(view, _)| view)
}

/// Whether the view came through a forwarding port, which reveals no addresses.
pub(crate) fn is_hidden(member: &ViewMember) -> bool {
    member.address.is_empty()
}

/// Whether this is a primary that does not open sessions yet, because its cluster was restored.
fn waits_after_restore(status: &MemberStatus) -> bool {
    Condition::AwaitsOldLeases.is_reported_by(status) || waits_for_old_members(status)
}

/// Whether this is the primary of a restored cluster whose waiting period is on hold.
fn waits_for_old_members(status: &MemberStatus) -> bool {
    Condition::AwaitsOldMembers.is_reported_by(status)
}

/// Whether the process reports the view with this number as its own.
fn is_in_view(status: &MemberStatus, view_id: u64) -> bool {
    status.view.as_ref().is_some_and(|own| own.id == view_id)
}

/// Whether the member is active and can reach its primary. A backup stays active for a while after losing contact.
fn hears_from_primary(status: &MemberStatus) -> bool {
    let Some(view) = &status.view else { return false };
    status.serving && view.members.iter().any(|member| member.id == view.primary && member.role != Role::Unreachable)
}

/// Whether the process has a view that lists its store.
fn is_listed(status: &MemberStatus) -> bool {
    status.view.is_some() && !matches!(status.role, Role::Unlisted | Role::Leaving)
}

/// Finds the report of a member of the view. A matching id is not enough, because a replaced process has the same id.
/// The process must find its store in this very view, or else respond at the listed address.
pub(crate) fn report_of<'a>(
    reports: &'a [Report],
    view: &ViewSummary,
    member: &ViewMember,
) -> Option<&'a MemberStatus> {
    let in_view = statuses(reports).filter(|status| is_listed(status) && is_in_view(status, view.id));
    let at_address = reports.iter().filter(|(address, _)| *address == member.address).flat_map(|(_, report)| report);
    in_view.chain(at_address).find(|status| status.id == member.id)
}

impl Cluster {
    pub(crate) fn new(reports: Vec<Report>) -> Self {
        let status = merge(&reports);
        Cluster {
            reports,
            status,
            has_committed: false,
            is_primary_outdated: false,
            timeout: Duration::ZERO,
            setup_warnings: Vec::new(),
        }
    }

    /// Records that the primary has committed a read for us. This proves that the primary can reach a majority, even if
    /// we cannot.
    pub(crate) fn on_committed(&mut self) {
        self.has_committed = true;
        if let (Some(view), Some(reported)) = (&mut self.status.view, newest_view(&self.reports)) {
            view.in_sync.clone_from(&reported.in_sync);
        }
    }

    /// Records that the primary is too old to talk to this version of `lockctl`. A member running our version is then
    /// cut off from it too, and may have missed any number of commits, even though its own view still lists it as in
    /// sync.
    pub(crate) fn on_outdated_primary(&mut self) {
        self.is_primary_outdated = true;
        let Some(view) = &self.status.view else { return };
        let mut in_sync = view.in_sync.clone();
        in_sync.retain(|id| self.report_of(*id).is_some_and(hears_from_primary));
        self.status.view = Some(View { in_sync, ..*view });
    }

    /// The address that the latest view lists for its primary, if the primary has not responded.
    pub(crate) fn silent_primary(&self) -> Option<&str> {
        let view = self.status.view.as_ref()?;
        let primary = self.status.members.iter().find(|member| member.id == Some(view.primary))?;
        (primary.role == Role::Unreachable).then_some(primary.address.as_str())
    }

    /// Whether any member responded.
    pub(crate) fn has_any_response(&self) -> bool {
        statuses(&self.reports).next().is_some()
    }

    /// The address at which each member responded, keyed by member id.
    pub(crate) fn responding_members(&self) -> BTreeMap<u64, String> {
        self.reports.iter().filter_map(|(address, report)| Some((report.as_ref().ok()?.id, address.clone()))).collect()
    }

    /// Like `responding_members`, but without the processes that the latest view does not list.
    pub(crate) fn responding_members_in_view(&self) -> BTreeMap<u64, &str> {
        let Some(view) = newest_view(&self.reports) else { return BTreeMap::new() };
        let answer_of = |member: &ViewMember| {
            let status = report_of(&self.reports, view, member)?;
            let (address, _) = self.reports.iter().find(|(_, report)| report.as_ref() == Ok(status))?;
            Some((member.id, address.as_str()))
        };
        view.members.iter().filter_map(answer_of).collect()
    }

    /// The report of a member of the latest view.
    pub(crate) fn report_of(&self, id: u64) -> Option<&MemberStatus> {
        let view = newest_view(&self.reports)?;
        report_of(&self.reports, view, view.members.iter().find(|member| member.id == id)?)
    }

    /// Each address that did not respond, with the reason.
    pub(crate) fn silent_addresses(&self) -> Vec<(String, String)> {
        let silent = self.reports.iter().filter_map(|(address, report)| Some((address, report.as_ref().err()?)));
        silent.map(|(address, why)| (address.clone(), why.clone())).collect()
    }

    /// The address at which the latest view's primary responded. It may differ from the address listed in the view.
    pub(crate) fn primary(&self) -> Option<&str> {
        let view = self.status.view.as_ref()?;
        for (address, report) in &self.reports {
            let Ok(status) = report else { continue };
            if status.id == view.primary && is_in_view(status, view.id) {
                return Some(address);
            }
        }
        None
    }

    /// The highest op that any member knows to be committed.
    pub(crate) fn commit_op(&self) -> u64 {
        statuses(&self.reports).map(|status| status.commit_op).max().unwrap_or(0)
    }

    pub(crate) fn is_in_sync(&self, member: &Member) -> bool {
        let view = self.status.view.as_ref();
        view.is_some_and(|view| member.id.is_some_and(|id| view.in_sync.contains(&id)))
    }

    /// The members that count towards a majority, which is all except learners.
    fn voters(&self) -> BTreeSet<u64> {
        let members = newest_view(&self.reports).into_iter().flat_map(|view| &view.members);
        members.filter(|member| member.role != Role::Learner).map(|member| member.id).collect()
    }

    fn majority(&self) -> usize {
        self.voters().len() / 2 + 1
    }

    /// Whether enough in-sync members responded to commit.
    pub(crate) fn has_majority(&self) -> bool {
        self.status.view.as_ref().is_some_and(|view| view.in_sync.len() >= self.majority())
    }

    /// Whether the cluster can handle operator calls and, if not, why.
    pub(crate) fn verdict(&self) -> Verdict {
        if !self.has_any_response() {
            return Verdict { is_serving: false, lines: vec!["not serving: no member is responding".to_owned()] };
        }
        let Some(view) = &self.status.view else {
            let lines = [vec!["not serving: the cluster has not formed yet".to_owned()], self.wait_lines()].concat();
            return Verdict { is_serving: false, lines };
        };

        // A primary that is cut off can still report that it is active, so we also need evidence of a majority.
        let primary_reports_serving = statuses(&self.reports)
            .any(|status| status.serving && status.id == view.primary && is_in_view(status, view.id));
        let can_commit = self.has_majority() || self.has_committed;
        if primary_reports_serving && can_commit {
            let lines = [vec![self.serving_summary(view)], self.restrictions(), self.silent_members()].concat();
            return Verdict { is_serving: true, lines };
        }

        // Hidden members were not queried, so counting the responses would be misleading.
        if let Some(id) = self.status.reported_by {
            let summary = format!("not serving: member {id} cannot reach an active primary");
            return Verdict {
                is_serving: false,
                lines: [vec![summary], self.silent_members(), self.wait_lines()].concat(),
            };
        }

        let summary = self.outage_summary(view);
        let lines = [vec![summary], self.silent_members(), self.wait_lines(), self.unreached_primary_lines()].concat();
        Verdict { is_serving: false, lines }
    }

    /// Returns the first line for a cluster that can commit. After a restore, it serves operators but not yet clients.
    fn serving_summary(&self, view: &View) -> String {
        let in_sync = view.in_sync.len();
        let all = self.status.members.len();
        let state = if self.is_in_waiting_period() { "not serving: waiting after a restore;" } else { "serving:" };
        format!("{state} view {}, primary {}, {in_sync} of {all} members in sync", view.id, view.primary)
    }

    /// Returns the first line for a cluster that is unavailable, stating the most basic requirement that is not met.
    fn outage_summary(&self, view: &View) -> String {
        let voters = self.voters();
        let all = voters.len();
        let majority = self.majority();
        // Only a member that responded has a process id.
        let answered = self.status.members.iter().filter(|member| member.pid.is_some());
        let answered_ids = answered.filter_map(|member| member.id).collect();
        let answering = voters.intersection(&answered_ids).count();

        if self.is_primary_outdated {
            format!(
                "not serving: the primary of view {}, member {}, is too old for this lockctl, but may still be serving \
                 older clients",
                view.id, view.primary
            )
        } else if answering < majority {
            let verb = if answering == 1 { "is responding" } else { "are responding" };
            format!("not serving: {answering} of {all} members {verb}, {majority} are needed")
        } else if self.primary().is_none() {
            format!("not serving: the primary of view {}, member {}, is not responding", view.id, view.primary)
        } else if !self.has_majority() {
            let in_sync = view.in_sync.len();
            format!("not serving: {in_sync} of {all} members in sync, {majority} are needed")
        } else {
            format!("not serving: the primary of view {}, member {}, is not ready", view.id, view.primary)
        }
    }

    /// The verdict for an operator. With two active clusters, a summary would count the members of both. The web page
    /// recognizes that case by the word "unsafe".
    pub(crate) fn verdict_for_operators(&self) -> Verdict {
        let Some(summary) = self.two_clusters_warning() else { return self.verdict() };
        // The primary of a restored cluster says which of the two to keep, but only until its waiting period starts
        // counting down.
        let advice = statuses(&self.reports).filter(|status| waits_for_old_members(status)).filter_map(wait_line);
        Verdict { is_serving: false, lines: [summary].into_iter().chain(advice).collect() }
    }

    /// The verdict shown in the status. During the waiting period after a restore, the cluster commits but has no
    /// sessions.
    pub(crate) fn verdict_for_clients(&self) -> Verdict {
        let verdict = self.verdict_for_operators();
        Verdict { is_serving: verdict.is_serving && !self.is_in_waiting_period(), ..verdict }
    }

    /// A warning for the operator if several clusters are active.
    pub(crate) fn two_clusters_warning(&self) -> Option<String> {
        let serving = statuses(&self.reports).filter(|status| status.serving);
        let count = serving.map(|status| status.cluster).collect::<BTreeSet<_>>().len();
        (count > 1).then(|| format!("unsafe: {count} clusters are active and can grant the same lock; {TWO_CLUSTERS}"))
    }

    /// Whether a primary is in its waiting period after a restore.
    pub(crate) fn is_in_waiting_period(&self) -> bool {
        statuses(&self.reports).any(waits_after_restore)
    }

    /// Problems reported by members that are nevertheless active, such as lost entries or the primary's waiting period
    /// after a restore.
    fn restrictions(&self) -> Vec<String> {
        let primary = self.status.view.as_ref().map(|view| view.primary);
        let serving = statuses(&self.reports)
            .filter(|status| status.serving && (status.role != Role::Primary || Some(status.id) == primary));
        serving.filter_map(wait_line).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// A line for each backup that is in contact with the primary while we are not.
    fn unreached_primary_lines(&self) -> Vec<String> {
        let Some(view) = &self.status.view else { return Vec::new() };
        // No other address would help with an outdated primary.
        if self.primary().is_some() || self.is_primary_outdated {
            return Vec::new();
        }
        let line = |status: &MemberStatus| {
            format!(
                "member {} can reach the primary, but this host cannot; add a reachable address for the primary \
                 to --endpoints",
                status.id
            )
        };
        statuses(&self.reports)
            .filter(|status| hears_from_primary(status) && is_in_view(status, view.id))
            .map(line)
            .collect()
    }

    /// A note that only one member was queried. That member takes 10 s to notice that another has gone down.
    pub(crate) fn one_address_note(&self) -> Option<String> {
        Some(format!(
            "this address reaches only member {}, so the status of the other members may be up to 10 s old",
            self.status.reported_by?
        ))
    }

    /// If no address returned a view, lists each one with the reason.
    pub(crate) fn without_view(&self) -> Vec<(String, String)> {
        let reason = |report: &Result<_, String>| {
            report.as_ref().err().map_or("it has not joined a cluster yet", String::as_str).into()
        };
        self.reports.iter().map(|(address, report)| (address.clone(), reason(report))).collect()
    }

    /// Fails if a command needs a response from every member, but can only reach one.
    pub(crate) fn check_direct(&self) -> Result<(), Failure> {
        let Some(id) = self.status.reported_by else { return Ok(()) };
        Err(Failure::usage(format!(
            "this command must contact every member, but the endpoint reaches only member {id}; pass the members' own \
             addresses in --endpoints"
        )))
    }

    /// Returns a line for each member that did not respond, with the reason. Hidden members share one note.
    fn silent_members(&self) -> Vec<String> {
        if let Some(note) = self.one_address_note() {
            return vec![note];
        }
        let silent = self.status.members.iter().filter(|member| member.pid.is_none());
        let line = |member: &Member| {
            let report = self.reports.iter().find(|(address, _)| *address == member.address);
            let why = report.and_then(|(_, report)| report.as_ref().err());
            let why = why.map(|why| format!(": {}", one_line(why))).unwrap_or_default();
            format!("member {} is not responding{why}", or_empty(member.id))
        };
        silent.map(line).collect()
    }

    fn wait_lines(&self) -> Vec<String> {
        statuses(&self.reports).filter_map(wait_line).collect()
    }
}

fn wait_line(status: &MemberStatus) -> Option<String> {
    Some(format!("member {}: {}", status.id, one_line(status.waits_for.as_ref()?)))
}

/// Combines the reports into one status, with the members of the latest view. If there is no view, it lists the
/// addresses that were queried.
fn merge(reports: &[Report]) -> ClusterStatus {
    let Some(view) = newest_view(reports) else {
        let members = reports.iter().map(member_without_view).collect();
        return ClusterStatus { members, ..ClusterStatus::default() };
    };
    let answers: BTreeMap<u64, &MemberStatus> =
        view.members.iter().filter_map(|listed| Some((listed.id, report_of(reports, view, listed)?))).collect();

    let mut members = Vec::new();
    for listed in &view.members {
        let answer = answers.get(&listed.id).copied();
        members.push(member(Some(listed.id), listed.address.clone(), shown_role(view, listed, answer), answer));
    }

    // Hidden members are only known through the member that reported this view.
    let has_hidden = view.members.iter().any(|listed| is_hidden(listed) && !answers.contains_key(&listed.id));
    let reporter = if has_hidden { statuses(reports).find(|status| status.view.as_ref() == Some(view)) } else { None };

    let mut in_sync = Vec::new();
    for id in &view.in_sync {
        let is_confirmed = match answers.get(id) {
            // The process that responded may have the right id, but a store that the view does not list.
            Some(status) => is_listed(status),
            // A member that did not respond may be down, so it only counts if it is hidden. The reporting member must
            // be active, because one that has lost contact with an active primary may have a stale view.
            None => reporter.is_some_and(|status| status.serving),
        };
        if is_confirmed {
            in_sync.push(*id);
        }
    }

    ClusterStatus {
        view: Some(View { id: view.id, primary: view.primary, in_sync }),
        members,
        reported_by: reporter.map(|status| status.id),
        ..ClusterStatus::default()
    }
}

/// Returns the role to show for a member of the latest view. `answer` is the member's own report.
fn shown_role(view: &ViewSummary, listed: &ViewMember, answer: Option<&MemberStatus>) -> Role {
    let Some(status) = answer else {
        // A hidden member was not queried, so its silence means nothing.
        return if is_hidden(listed) { listed.role } else { Role::Unreachable };
    };
    if !is_listed(status) || is_in_view(status, view.id) {
        return status.role;
    }

    // It has not entered this view yet, so its own role is that of an older view.
    if listed.id == view.primary { Role::Primary } else { listed.role }
}

fn member_without_view((address, report): &Report) -> Member {
    match report {
        Ok(status) => member(Some(status.id), address.clone(), status.role, Some(status)),
        Err(_) => member(None, address.clone(), Role::Unreachable, None),
    }
}

fn member(id: Option<u64>, address: String, role: Role, status: Option<&MemberStatus>) -> Member {
    Member {
        id,
        address,
        role,
        applied_op: status.map(|status| status.applied_op),
        state_hash: status.map(|status| status.state_hash.clone()),
        durability: status.map(|status| status.durability.clone()),
        pid: status.map(|status| status.pid),
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Backup => "backup",
        Role::Syncing => "syncing",
        Role::Witness => "witness",
        Role::Unreachable => "unreachable",
        Role::Learner => "learner",
        Role::Unlisted => "unlisted",
        Role::Leaving => "leaving",
    }
}

fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests;
