//! Compares an empty member's settings with those of the primary, before it creates its store.
//!
//! The member does not wait for a primary, because a new cluster has none.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_protocol::{MemberStatus, Role};
use rsm::{Durability, NodeSettings, StartError};
use wire::Endpoint;

use crate::core::joining::may_join;
use crate::shell::edge::access::Access;
use crate::shell::options::settings::Admission;
use crate::shell::probe::{PROBE_MAX, level, probe};

/// Returns an error if this member belongs to no cluster yet, and must not join with its settings.
pub(crate) async fn check_settings(node: &NodeSettings, admission: &Admission) -> Result<(), StartError> {
    if rsm::stored_view(&node.data_dir).is_some() {
        return Ok(());
    }
    let others = node.members.iter().filter(|(member, ..)| *member != node.member);
    let answers: FuturesUnordered<_> = others.map(|(_, endpoint, _)| primary(node, endpoint)).collect();
    let Some((endpoint, status)) = answers.filter_map(std::future::ready).next().await else { return Ok(()) };

    check_durability(node.durability, admission.added.previous_durability, &status)?;

    // As the primary, this member would let every client use the locks that the cluster's rules protect.
    if admission.access.is_none()
        && let Some(level) = level(&endpoint, node.tls.as_ref()).await
        && level.rules_fingerprint != Access::fingerprint(None)
    {
        return Err(StartError::Settings(format!(
            "this member has no access-rules file, but the primary at {endpoint} has one: copy that file to this \
             host, and set access-rules to its path"
        )));
    }
    Ok(())
}

fn check_durability(own: Durability, previous: Option<Durability>, primary: &MemberStatus) -> Result<(), StartError> {
    match primary.durability.split_once(':').and_then(|(mode, _)| mode.parse().ok()) {
        Some(mode) if !may_join(own, previous, mode) => Err(StartError::Settings(format!(
            "this member has the durability {own}, but the primary has {mode}: set durability to {mode}; to change the \
             cluster's mode, set previous-durability to {mode}, and follow 'Change the durability mode' in \
             docs/operate/members.md"
        ))),
        _ => Ok(()),
    }
}

/// The address and status of the serving primary that is at this address, or that the member there follows.
async fn primary(node: &NodeSettings, endpoint: &Endpoint) -> Option<(Endpoint, MemberStatus)> {
    let ask = async |endpoint: Endpoint| {
        let (status, name) = probe(&endpoint, node.tls.as_ref(), PROBE_MAX).await?;
        (status.serving && name.is_none_or(|name| name == node.cluster)).then_some((endpoint, status))
    };
    let (endpoint, status) = ask(endpoint.clone()).await?;
    if status.role == Role::Primary {
        return Some((endpoint, status));
    }
    // The configuration can lack a primary that was added later.
    let view = status.view?;
    ask(view.members.iter().find(|member| member.id == view.primary)?.address.parse().ok()?).await
}
