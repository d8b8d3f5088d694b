//! Compares an empty member's settings with those of the other members, before it creates its store.
//!
//! The member does not wait for them, because some members of a new cluster must start first.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_protocol::Role;
use rsm::{Durability, NodeSettings, StartError};
use wire::Endpoint;

use crate::core::joining::may_join;
use crate::shell::edge::access::Access;
use crate::shell::options::settings::ResolvedLockSettings;
use crate::shell::probe::{PROBE_MAX, level, probe};

/// Fails if this member does not belong to a cluster yet, and must not join with its settings.
pub(crate) async fn check_settings(node: &NodeSettings, admission: &ResolvedLockSettings) -> Result<(), StartError> {
    if rsm::stored_view(&node.data_dir).is_some() {
        return Ok(());
    }
    let has_rules = admission.access.is_some();
    tokio::try_join!(check_durability(node, admission.table.previous_durability), check_rules(node, has_rules))?;
    Ok(())
}

async fn check_durability(node: &NodeSettings, previous: Option<Durability>) -> Result<(), StartError> {
    let answers: FuturesUnordered<_> = others(node).map(|endpoint| primary_durability(node, endpoint)).collect();
    match answers.filter_map(std::future::ready).next().await {
        Some(mode) if !may_join(node.durability, previous, mode) => Err(StartError::Settings(format!(
            "this member's durability is {}, but the primary's is {mode}; set durability to {mode}. To change the \
             cluster's mode instead, set previous-durability to {mode}, and follow 'Change the durability mode' in \
             docs/operate/members.md",
            node.durability
        ))),
        _ => Ok(()),
    }
}

/// As the primary, a member without the cluster's rules file would let every client use the locks that it protects.
async fn check_rules(node: &NodeSettings, has_rules: bool) -> Result<(), StartError> {
    // A rules file needs TLS.
    let Some(tls) = &node.tls else { return Ok(()) };
    if has_rules {
        return Ok(());
    }
    let ask = async |endpoint| (endpoint, level(endpoint, tls).await);
    let mut answers: FuturesUnordered<_> = others(node).map(ask).collect();
    while let Some((endpoint, level)) = answers.next().await {
        if level.is_some_and(|level| level.rules_fingerprint != Access::fingerprint(None)) {
            return Err(StartError::Settings(format!(
                "this member has no access-rules file, but the member at {endpoint} has one; copy that file to this \
                 host, and set access-rules to its path"
            )));
        }
    }
    Ok(())
}

fn others(node: &NodeSettings) -> impl Iterator<Item = &Endpoint> {
    node.members.iter().filter(|(member, ..)| *member != node.member).map(|(_, endpoint, _)| endpoint)
}

/// The mode of the active primary at this address, or of the one that the member there follows.
async fn primary_durability(node: &NodeSettings, endpoint: &Endpoint) -> Option<Durability> {
    let ask = async |endpoint: &Endpoint| {
        let (status, name) = probe(endpoint, node.tls.as_ref(), PROBE_MAX).await?;
        (status.serving && name == node.cluster).then_some(status)
    };
    let mut status = ask(endpoint).await?;
    if status.role != Role::Primary {
        // The configuration may be missing a primary that was added later.
        let view = status.view?;
        status = ask(&view.members.iter().find(|member| member.id == view.primary)?.address.parse().ok()?).await?;
    }
    status.durability.split_once(':')?.0.parse().ok()
}
