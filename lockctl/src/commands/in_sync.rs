//! `lockctl members wait`.

use std::sync::Once;
use std::time::{Duration, Instant};

use lock_client::{ConnectionFault, Role};
use wire::readable;

use crate::cluster::differences::rules_warnings;
use crate::cluster::observer::gather;
use crate::cluster::status::Cluster;
use crate::cluster::unreachable::{no_primary_failure, permanent_endpoint_fault};
use crate::options::arguments::Common;
use crate::options::deployment::Wait;
use crate::output::failure::{Failure, exit};
use crate::output::text::one_line;
use crate::output::{print, print_json, say};

/// Interval for polling the members.
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// How long a command waits before saying what it is waiting for.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);

/// Waits until the given member, or every member, is in sync, and then prints the cluster's summary.
pub(crate) async fn wait(options: &Wait, common: &Common) -> Result<u8, Failure> {
    wait_for(options, false, common).await
}

/// Like [`wait`]. On timeout, fails with a list of what is still missing.
///
/// Each member must respond for itself, unless the cluster `is_new`. A new cluster's primary can speak for the other
/// members, because none of them has been restarted.
pub(super) async fn wait_for(options: &Wait, is_new: bool, common: &Common) -> Result<u8, Failure> {
    let begun = Instant::now();
    let mut needed_op = None;
    loop {
        let cluster = gather(common).await;
        if !is_new {
            cluster.check_direct()?;
        }

        let verdict = cluster.verdict_for_operators();
        let missing = if verdict.is_serving {
            // Set the target only once, because a backup in a busy cluster is always slightly behind.
            let needed_op = *needed_op.get_or_insert(cluster.commit_op());
            members_not_in_sync(&cluster, options.id, needed_op)?
        } else {
            verdict.lines.clone()
        };
        if missing.is_empty() {
            report_success(&cluster, &verdict.lines[0], common).await?;
            return Ok(exit::OK);
        }

        check_timeout(&cluster, &missing, begun, options.timeout, common).await?;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns a line for each member that is not in sync. With `only`, it checks just that member, which must exist.
fn members_not_in_sync(cluster: &Cluster, only: Option<u64>, needed_op: u64) -> Result<Vec<String>, Failure> {
    let mut ids: Vec<u64> = cluster.status.members.iter().filter_map(|member| member.id).collect();
    if let Some(id) = only {
        ids.retain(|listed| *listed == id);
        if ids.is_empty() {
            return Err(Failure::usage(format!(
                "the cluster has no member {id}; run 'lockctl members' to list the members"
            )));
        }
    }

    let mut lines = Vec::new();
    for id in ids {
        if let Some(reason) = why_not_in_sync(cluster, id, needed_op) {
            lines.push(format!("member {id} {reason}"));
        }
    }
    Ok(lines)
}

/// Warns if the members' access rules differ, and prints the summary or the view.
async fn report_success(cluster: &Cluster, summary: &str, common: &Common) -> Result<(), Failure> {
    // A new member's directory has no access rules. Without this warning, an operator who replaces the members one by
    // one could end up with no rules at all.
    if let Some(tls) = &common.tls {
        for warning in rules_warnings(cluster, tls).await {
            say(&format!("warning: {warning}"));
        }
    }
    if common.json { print_json(&cluster.status.view) } else { print(&format!("{summary}\n")) }
}

/// Fails with the lines in `missing` if the timeout has passed, or immediately if no member can ever respond. During a
/// long wait, prints those lines once.
pub(super) async fn check_timeout(
    cluster: &Cluster,
    missing: &[String],
    begun: Instant,
    timeout: Duration,
    common: &Common,
) -> Result<(), Failure> {
    static SAID: Once = Once::new();
    let is_over = begun.elapsed() >= timeout;
    if !cluster.has_any_response() && (is_over || has_permanent_fault(common).await) {
        return Err(
            no_primary_failure("no member responded", begun.elapsed(), &cluster.silent_addresses(), common).await
        );
    }
    if is_over {
        return Err(Failure::new(
            exit::UNAVAILABLE,
            format!("timed out after {}: {}", readable(timeout), missing.join("; ")),
        )
        .with_hint("check the members with 'lockctl status', or raise --timeout"));
    }
    if begun.elapsed() >= PROGRESS_DELAY {
        SAID.call_once(|| say(&format!("waiting up to {} for the cluster: {}", readable(timeout), missing.join("; "))));
    }
    Ok(())
}

/// Whether a member needs a certificate that this client lacks, or is too old for it.
async fn has_permanent_fault(common: &Common) -> bool {
    matches!(
        permanent_endpoint_fault(common).await,
        Some(ConnectionFault::CertificateMissing | ConnectionFault::Outdated(_))
    )
}

/// Returns why member `id` of an active cluster is not in sync yet, as a phrase that can follow "member 2". Returns
/// `None` if the member is active, counts towards commits, and knows that `needed_op` is committed.
fn why_not_in_sync(cluster: &Cluster, id: u64, needed_op: u64) -> Option<String> {
    // An active cluster always has a view, so this `?` never returns.
    let view = cluster.status.view.as_ref()?;
    let is_in_sync_by_cluster = view.in_sync.contains(&id);
    let Some(status) = cluster.report_of(id) else {
        // Through a forwarding port, only the `reported_by` member responds, and its report stands in for the other
        // members.
        if cluster.status.reported_by.is_some() && is_in_sync_by_cluster {
            return None;
        }
        return Some("is not responding".into());
    };
    if !status.serving {
        let why = status.waits_for.as_deref().map_or_else(|| " to serve requests".to_owned(), |why| format!(": {why}"));
        return Some(one_line(&format!("is not ready{why}")));
    }

    // The member must have entered the view, and agree that it is in sync. `in_sync` only contains ids, so it can refer
    // to the old data directory of a member that has restarted with a new one. In that case, the role is `Unlisted`.
    let is_in_sync_by_own_view = status.view.as_ref().is_some_and(|own| own.id == view.id && own.in_sync.contains(&id));
    let has_counting_role = matches!(status.role, Role::Primary | Role::Backup | Role::Witness);
    if !is_in_sync_by_cluster || !is_in_sync_by_own_view || !has_counting_role {
        return Some("does not count towards the majority yet".into());
    }

    if status.commit_op < needed_op {
        return Some(format!("is still catching up (log entry {} of {needed_op})", status.commit_op));
    }
    None
}

#[cfg(test)]
mod tests {
    use lock_client::{MemberStatus, ViewMember, ViewSummary};

    use super::*;

    fn status(id: u64, role: Role) -> MemberStatus {
        let member = |id| ViewMember { id, address: format!("m{id}:1"), role: Role::Backup };
        let view = ViewSummary { id: 4, primary: 1, in_sync: vec![1, 2], members: vec![member(1), member(2)] };
        MemberStatus {
            id,
            cluster: 7,
            role,
            serving: true,
            waits_for: None,
            view: Some(view),
            applied_op: 9,
            commit_op: 9,
            last_op: 9,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        }
    }

    #[test]
    fn a_member_listed_as_in_sync_must_also_respond_be_active_and_have_the_ops() {
        let why = |second| {
            let reports = vec![("m1:1".into(), Ok(status(1, Role::Primary))), ("m2:1".into(), second)];
            why_not_in_sync(&Cluster::new(reports), 2, 9).unwrap_or_default()
        };
        let backup = status(2, Role::Backup);
        assert_eq!(why(Ok(backup.clone())), "");
        assert_eq!(why(Err("refused".into())), "is not responding");
        assert_eq!(why(Ok(MemberStatus { serving: false, ..backup.clone() })), "is not ready to serve requests");
        assert_eq!(why(Ok(status(2, Role::Unlisted))), "does not count towards the majority yet");
        assert_eq!(why(Ok(MemberStatus { commit_op: 3, ..backup })), "is still catching up (log entry 3 of 9)");
    }
}
