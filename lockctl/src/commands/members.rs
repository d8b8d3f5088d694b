//! `lockctl members add`, `remove`, `replace` and `promote`.
//!
//! The request is retried until the primary responds. It is not retried if the primary may have made the change, except
//! for a promotion, which is safe to repeat.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use lock_client::{Endpoint, MemberChange, Operator, QueryError, Refusal, Role, change_members};
use wire::readable;

use crate::cluster::change::Change;
use crate::cluster::observer::{gather, reason};
use crate::cluster::status::Cluster;
use crate::cluster::unreachable::no_primary_failure;
use crate::options::arguments::{Common, MembersAction};
use crate::options::values::is_local;
use crate::output::failure::{Failure, exit};
use crate::output::{ignore_closed_pipe, print, print_json};

/// Delay between rounds over all endpoints.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for a promotion that has already started. It needs several flushes on each member.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(30);
const NOT_ACCEPTED: &str = "no primary accepted the change";

/// Checks the action, and asks the primary to make its changes, one at a time. Prints the resulting view, and what the
/// operator must do next.
pub(crate) async fn change(action: &MembersAction, common: &Common) -> Result<u8, Failure> {
    // The view before a replacement. The primary returns the same view if there is nothing to change.
    let mut view_before = None;
    match action {
        MembersAction::Add { id, address, .. } => check_address(*id, address, &all_members(common).await?)?,
        MembersAction::Replace { id, address, .. } => {
            let cluster = all_members(common).await?;
            check_removal(&[*id], &cluster)?;
            check_address(*id, address, &cluster)?;
            view_before = cluster.status.view.map(|view| view.id);
        }
        MembersAction::Remove { ids, .. } => check_removal(ids, &all_members(common).await?)?,
        MembersAction::Promote { .. } => {}
    }

    let mut view = 0;
    for change in changes_of(action) {
        view = apply_change(&change, action, common).await?;
        if !common.json {
            ignore_closed_pipe(print(&report(&change, view_before, view)))?;
        }
    }

    if common.json {
        print_json(&serde_json::json!({ "view": view }))?;
    } else if !matches!(action, MembersAction::Promote { .. }) {
        print(
            "update 'cluster' in each member's configuration so that a future restore uses the new member list; no \
             restart is needed\n",
        )?;
    }
    Ok(exit::OK)
}

/// The checks need the members' addresses and, after a restore, responses from the old members, so no change is made
/// until a member has reported its view.
async fn all_members(common: &Common) -> Result<Cluster, Failure> {
    let begun = Instant::now();
    loop {
        let cluster = gather(common).await;
        if cluster.status.view.is_some() {
            return cluster.check_direct().map(|()| cluster);
        } else if begun.elapsed() > common.connect_timeout() {
            return Err(no_primary_failure(NOT_ACCEPTED, begun.elapsed(), &cluster.without_view(), common).await);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Sends the change to each endpoint in turn, until the primary makes or rejects it or the timeout expires. Returns the
/// view that includes the change.
async fn apply_change(change: &MemberChange, action: &MembersAction, common: &Common) -> Result<u64, Failure> {
    let begun = Instant::now();
    let endpoints: Vec<String> = common.endpoints.iter().map(ToString::to_string).collect();
    // Set once a promotion may have started, which then gets a longer timeout.
    let mut is_promoting = false;
    loop {
        let mut tried = Vec::new();
        let mut to_ask: VecDeque<String> = endpoints.clone().into();
        while let Some(endpoint) = to_ask.pop_front() {
            let refusal = match send(&endpoint, change.clone(), action, common).await {
                Ok(Ok(view)) => return Ok(view),
                Ok(Err(refusal)) => refusal,
                // The connection failed before the change was sent, so it is safe to ask another member.
                Err(error) => {
                    tried.push((endpoint.clone(), reason(&endpoint, &error)));
                    continue;
                }
            };

            match &refusal {
                // This rejection says nothing about the earlier request.
                Refusal::Invalid(why) | Refusal::Denied(why) if is_promoting => {
                    return Err(describe_change(change).unanswered(why));
                }
                Refusal::Invalid(why) => return Err(Failure::usage(why)),
                Refusal::Denied(why) => return Err(Failure::new(exit::DENIED, why)),
                // The primary may have made the change. Only a promotion is safe to repeat.
                Refusal::Unknown if matches!(change, MemberChange::Promote { .. }) => is_promoting = true,
                Refusal::Unknown => {
                    return Err(describe_change(change).unanswered("the primary changed or timed out"));
                }
                Refusal::NotPrimary { hint: Some(primary) } => {
                    // A member that has just stopped being the primary may redirect us to itself. Don't ask it again
                    // right away.
                    let names_itself = *primary == endpoint;
                    // Two members may redirect to each other. The limit ensures that the other endpoints are asked too.
                    let may_follow_hint = tried.len() < endpoints.len();
                    if !names_itself && may_follow_hint {
                        to_ask.push_front(primary.clone());
                    }
                }
                // For example, the member is busy or does not know the primary. It has changed nothing.
                _ => {}
            }
            tried.push((endpoint, refusal.to_string()));
        }

        if is_promoting && begun.elapsed() > PROMOTION_TIMEOUT.max(common.connect_timeout()) {
            let cause = format!("no primary confirmed it within {}", readable(begun.elapsed()));
            return Err(describe_change(change).unanswered(cause));
        }
        if !is_promoting && begun.elapsed() > common.connect_timeout() {
            return Err(no_primary_failure(NOT_ACCEPTED, begun.elapsed(), &tried, common).await);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn describe_change(change: &MemberChange) -> Change {
    let (kind, member) = match change {
        MemberChange::Add { member, .. } => ("addition", member),
        MemberChange::Remove { member } => ("removal", member),
        MemberChange::Replace { member, .. } => ("replacement", member),
        MemberChange::Promote { member } => ("promotion", member),
    };
    Change::new(format!("the {kind} of member {member}"), "lockctl members")
}

async fn send(
    endpoint: &str,
    change: MemberChange,
    action: &MembersAction,
    common: &Common,
) -> Result<Result<u64, Refusal>, QueryError> {
    match action {
        MembersAction::Remove { data_destroyed: true, .. } | MembersAction::Replace { data_destroyed: true, .. } => {
            Operator::change_members_data_destroyed(endpoint, common.tls.as_ref(), change).await
        }
        _ => change_members(endpoint, common.tls.as_ref(), change).await,
    }
}

/// Rejects an address at which the other members cannot reach member `id`.
fn check_address(id: u64, address: &Endpoint, cluster: &Cluster) -> Result<(), Failure> {
    let address = address.to_string();
    let members = cluster.status.members.iter();
    let others: Vec<_> = members.filter(|member| member.id != Some(id) && !member.address.is_empty()).collect();

    if let Some(other) = others.iter().find(|other| other.address == address) {
        let other = other.id.map(|id| format!("member {id}")).unwrap_or_default();
        return Err(Failure::usage(format!("{address} is already used by {other}; choose a different address")));
    }

    // Loopback addresses and Unix sockets are only fine if the whole cluster runs on one host.
    if is_local(&address)
        && let Some(remote) = others.iter().find(|other| !is_local(&other.address))
    {
        return Err(Failure::usage(format!(
            "{address} is a local address, which member {} at {} cannot reach; use an address that all members can \
             reach",
            remote.id.unwrap_or_default(),
            remote.address
        )));
    }
    Ok(())
}

/// Rejects a list that would fail halfway, and a removal that would let a restored cluster run alongside another one.
fn check_removal(ids: &[u64], cluster: &Cluster) -> Result<(), Failure> {
    // A restored cluster waits for its old members. Removing them would end that wait while they are still active.
    if cluster.is_in_waiting_period()
        && let Some(line) = cluster.two_clusters_warning()
    {
        return Err(Failure::usage(line));
    }
    // The primary knows more than we do, and a single change cannot fail halfway.
    if ids.len() == 1 {
        return Ok(());
    }

    // The primary removes one member at a time, so each step must be valid after the earlier ones.
    for (index, id) in ids.iter().enumerate() {
        let earlier = &ids[..index];
        if earlier.contains(id) {
            return Err(Failure::usage(format!("member {id} is specified more than once")));
        }
        let is_listed = cluster.status.members.iter().any(|member| member.id == Some(*id));
        if !is_listed {
            return Err(Failure::usage(format!(
                "the cluster has no member {id}; run 'lockctl members' to list the members"
            )));
        }
        if let Some(reason) = why_not_removable(*id, earlier, cluster) {
            return Err(Failure::usage(format!("no members were removed: after member {id} is gone, {reason}")));
        }
    }
    Ok(())
}

/// Returns why the primary would refuse to remove member `id` after the `earlier` ones, if the status shows a reason.
fn why_not_removable(id: u64, earlier: &[u64], cluster: &Cluster) -> Option<String> {
    // Only the remaining voters matter. A learner is still copying the state, and has no vote.
    let mut voters = 0;
    let mut witnesses = 0;
    let mut in_sync = 0;
    for member in &cluster.status.members {
        // An id is only missing in a status without a view, and `all_members` has waited for a view.
        let Some(member_id) = member.id else { continue };
        let is_removed = member_id == id || earlier.contains(&member_id);
        if is_removed || member.role == Role::Learner {
            continue;
        }
        voters += 1;
        witnesses += usize::from(member.role == Role::Witness);
        in_sync += usize::from(cluster.is_in_sync(member));
    }

    if voters == 0 {
        return Some("no member would be left".into());
    }
    // A witness votes but has no state, and the members with state must remain a majority.
    if 2 * witnesses >= voters {
        return Some("witnesses would no longer be a minority; remove a witness first".into());
    }

    // An outage is no reason to reject the removal, because `apply_change` waits for a primary. Other members may be in
    // sync by then, so the last check is left to that primary.
    if !cluster.verdict().is_serving {
        return None;
    }
    // Only removing an in-sync member can cost us the majority. Other removals skip this check, because `voters` can be
    // too high: a learner that is down, as after a restore, has the role `Unreachable` and was counted above.
    let removes_in_sync_member = cluster.status.view.as_ref().is_some_and(|view| view.in_sync.contains(&id));
    let keeps_majority = 2 * in_sync > voters;
    if removes_in_sync_member && !keeps_majority {
        return Some(format!(
            "only {in_sync} of {voters} members would be up and in sync, which is not a majority; first start or \
             remove the members that are down"
        ));
    }
    None
}

fn changes_of(action: &MembersAction) -> Vec<MemberChange> {
    match action {
        MembersAction::Add { id, address, witness } => {
            vec![MemberChange::Add { member: *id, address: address.to_string(), witness: *witness }]
        }
        MembersAction::Remove { ids, .. } => ids.iter().map(|id| MemberChange::Remove { member: *id }).collect(),
        MembersAction::Replace { id, address, .. } => {
            vec![MemberChange::Replace { member: *id, address: address.to_string() }]
        }
        MembersAction::Promote { id } => vec![MemberChange::Promote { member: *id }],
    }
}

fn report(change: &MemberChange, view_before: Option<u64>, view: u64) -> String {
    match change {
        MemberChange::Promote { member } => format!("member {member} is now the primary (view {view})\n"),
        MemberChange::Remove { member } => {
            format!("member {member} was removed from the cluster (view {view}); its process will exit\n")
        }
        MemberChange::Replace { member, address } if view_before == Some(view) => format!(
            "member {member} is already in the cluster at {address} (view {view})\nnothing changed; run 'lockctl \
             members' to see whether it is in sync\n"
        ),
        MemberChange::Add { member, .. } | MemberChange::Replace { member, .. } => format!(
            "member {member} was added to the cluster (view {view})\nstart it with an empty data directory, then run \
             'lockctl members' to see when it is in sync\n"
        ),
    }
}

#[cfg(test)]
mod tests {
    use lock_client::{MemberStatus, ViewMember, ViewSummary};

    use super::*;

    fn cluster(addresses: &[&str]) -> Cluster {
        let member = |(index, address): (usize, &&str)| ViewMember {
            id: index as u64 + 1,
            address: (*address).to_owned(),
            role: Role::Backup,
        };
        let members = addresses.iter().enumerate().map(member).collect();
        let status = MemberStatus {
            id: 1,
            cluster: 7,
            role: Role::Primary,
            serving: true,
            waits_for: None,
            view: Some(ViewSummary { id: 4, primary: 1, in_sync: vec![1], members }),
            applied_op: 9,
            commit_op: 9,
            last_op: 9,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        };
        Cluster::new(vec![(addresses[0].to_owned(), Ok(status))])
    }

    #[test]
    fn an_address_that_the_other_members_cannot_use_is_refused() {
        let check = |id, address: &str, cluster: &Cluster| {
            check_address(id, &address.parse().expect("an address"), cluster).err().map(|failure| failure.line)
        };
        let spread = cluster(&["10.0.0.1:7101", "db2:7101"]);
        let local = cluster(&["127.0.0.1:7101"]);
        assert_eq!(check(4, "10.0.0.4:7101", &spread), None);
        assert!(check(4, "127.0.0.1:7104", &spread).is_some_and(|line| line.contains("is a local address")));
        assert!(check(4, "unix:/run/4", &spread).is_some_and(|line| line.contains("is a local address")));
        assert_eq!(
            check(4, "10.0.0.1:7101", &spread),
            Some("10.0.0.1:7101 is already used by member 1; choose a different address".to_owned())
        );
        assert_eq!(check(4, "127.0.0.1:7104", &local), None);
        assert_eq!(check(1, "127.0.0.1:7101", &local), None, "a replaced member may keep its address");
    }
}
