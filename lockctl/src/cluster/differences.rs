//! Warnings about members whose version, access rules, certificates, preferred primaries or forwarding differ.
//! Such a difference often has no effect until a failover or a restart.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use lock_client::{Level, Operator, Refusal, Role, Tls, member_about};
use tokio::time::timeout;

use crate::cluster::status::Cluster;
use crate::output::text::one_line;

/// What one member reported. Its `level` also describes its access rules and TLS files.
struct Setup {
    id: u64,
    version: Option<String>,
    level: Option<Level>,
    /// Its `preferred-primaries` setting.
    preferred_primaries: Option<Vec<u64>>,
    /// Whether it has `forward-listen` set.
    forwards: Option<bool>,
    /// The member has files to compare, but did not report them.
    is_silent: bool,
}

/// Compares the members that responded.
pub(super) async fn warnings(cluster: &Cluster, tls: Option<&Tls>) -> Vec<String> {
    let members = setups(cluster, tls).await;
    let can_lead = |id: &u64| cluster.status.members.iter().any(|it| it.id == Some(*id) && it.role != Role::Witness);
    let preferred: BTreeSet<u64> =
        members.iter().flat_map(|member| member.preferred_primaries.clone()).flatten().collect();
    let unfit = preferred.into_iter().filter(|id| cluster.status.view.is_some() && !can_lead(id));
    let unfit = unfit.map(|id| {
        format!("preferred-primaries lists member {id}, which is not a replica in this cluster; correct that setting")
    });
    compare(&members).into_iter().chain(unfit).collect()
}

/// Compares only the access rules of the members that responded.
pub(crate) async fn rules_warnings(cluster: &Cluster, tls: &Tls) -> Vec<String> {
    let members = setups(cluster, Some(tls)).await;
    rules_mismatch_warning(&members).into_iter().chain(not_compared_warnings(&members)).collect()
}

async fn setups(cluster: &Cluster, tls: Option<&Tls>) -> Vec<Setup> {
    let ask = |(id, address): (u64, String)| async move {
        // Members without TLS have no files to compare.
        let level = async { Some(Operator::level_at(&address.parse().ok()?, Some(tls?)).await) };
        let preferred = async { Operator::preferred_primaries_at(&address.parse().ok()?, tls).await.ok() };
        let forwards = async { Operator::forwards_at(&address.parse().ok()?, tls).await.ok() };
        let (about, level, preferred, forwards) = tokio::join!(
            timeout(cluster.timeout, member_about(&address, tls)),
            timeout(cluster.timeout, level),
            timeout(cluster.timeout, preferred),
            timeout(cluster.timeout, forwards)
        );
        let version = about.ok().and_then(Result::ok).flatten().map(|about| about.version);
        let is_silent = !matches!(level, Ok(None | Some(Ok(_) | Err(Refusal::Invalid(_) | Refusal::Denied(_)))));
        Setup {
            id,
            version,
            level: level.ok().flatten().and_then(Result::ok),
            preferred_primaries: preferred.ok().flatten(),
            forwards: forwards.ok().flatten(),
            is_silent,
        }
    };
    join_all(cluster.responding_members().into_iter().map(ask)).await
}

/// Returns a warning if `value` is not the same for all members, ignoring members that have none.
fn mismatch_warning(
    members: &[Setup],
    what: &str,
    remedy: &str,
    value: fn(&Setup) -> Option<String>,
) -> Option<String> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (value, id) in members.iter().filter_map(|member| Some((value(member)?, member.id))) {
        groups.entry(value).or_default().push(format!("member {id}"));
    }
    let groups: Vec<_> =
        groups.iter().map(|(value, ids)| format!("{} on {}", one_line(value), ids.join(", "))).collect();
    (groups.len() > 1).then(|| format!("the members' {what} differ ({}); {remedy}", groups.join("; ")))
}

fn rules_mismatch_warning(members: &[Setup]) -> Option<String> {
    let remedy = "install the same file on all members, and set access-rules to its path";
    mismatch_warning(members, "access rules", remedy, |it| Some(it.level.as_ref()?.rules_fingerprint.clone()))
}

fn not_compared_warnings(members: &[Setup]) -> impl Iterator<Item = String> {
    let silent = members.iter().filter(|member| member.is_silent);
    silent.map(|Setup { id, .. }| format!("member {id} did not report its access rules and certificates; try again"))
}

/// Returns warnings about settings that differ, files that a member has rejected, and members that did not report.
fn compare(members: &[Setup]) -> Vec<String> {
    let differences = [
        mismatch_warning(members, "versions", "finish the upgrade", |it| it.version.clone()),
        rules_mismatch_warning(members),
        mismatch_warning(members, "CA certificates", "install the same file on all members", |it| {
            it.level.as_ref()?.authorities_fingerprint.clone()
        }),
        mismatch_warning(members, "preferred primaries", "give all members the same list", |it| {
            Some(format!("{:?}", it.preferred_primaries.as_ref()?))
        }),
        // Clients can reach the cluster through a single address, such as a load balancer. That address only routes to
        // members with `forward-listen`, so it stops working when those members are down.
        mismatch_warning(
            members,
            "forward-listen settings",
            "set forward-listen on all members, so that the cluster's shared address keeps working when a \
             member is down",
            |it| Some(if it.forwards? { "set" } else { "not set" }.into()),
        ),
    ];
    let mut warnings: Vec<String> = differences.into_iter().flatten().collect();

    for Setup { id, level, .. } in members {
        // `level` is the member's report on its access rules and TLS files, if it sent one.
        let Some(level) = level else { continue };
        for (what, is_rejected) in [("access rules", level.has_rejected_rules), ("TLS files", level.has_rejected_tls)] {
            if is_rejected {
                warnings.push(format!("member {id} rejected its {what}; see its log for the reason"));
            }
        }
    }
    warnings.extend(not_compared_warnings(members));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Setup {
        let mut level = Level::default();
        level.rules_fingerprint = "aa".into();
        level.authorities_fingerprint = Some("bb".into());
        Setup {
            id,
            version: Some("0.2.0".into()),
            level: Some(level),
            preferred_primaries: None,
            forwards: None,
            is_silent: false,
        }
    }

    #[test]
    fn a_member_that_could_not_be_compared_is_reported() {
        let warnings = compare(&[member(1), Setup { level: None, is_silent: true, ..member(2) }]);
        assert_eq!(warnings, ["member 2 did not report its access rules and certificates; try again"]);
    }

    #[test]
    fn each_difference_names_its_members() {
        assert_eq!(compare(&[member(1), member(2), Setup { version: None, level: None, ..member(3) }]), [""; 0]);
        let mut level = Level::default();
        level.rules_fingerprint = "none".into();
        level.authorities_fingerprint = Some("cc".into());
        let other = Setup { level: Some(level), ..member(2) };
        let older = Some("0.1.9".into());
        assert_eq!(
            compare(&[member(1), other, Setup { version: older, level: None, ..member(3) }]),
            [
                "the members' versions differ (0.1.9 on member 3; 0.2.0 on member 1, member 2); finish the upgrade",
                "the members' access rules differ (aa on member 1; none on member 2); install the same file on all \
                 members, and set access-rules to its path",
                "the members' CA certificates differ (bb on member 1; cc on member 2); install the same file on all \
                 members",
            ]
        );
    }
}
