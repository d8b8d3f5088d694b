//! Asks for the primary's durability mode before an empty member creates its store.
//!
//! The member does not wait for a primary, because a new cluster has none.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use lock_protocol::Role;
use rsm::{Durability, NodeSettings, StartError};
use wire::Endpoint;

use crate::core::joining::may_join;
use crate::shell::probe::{PROBE_MAX, probe};

/// Returns an error if this member belongs to no cluster yet, and must not join with its mode.
pub(crate) async fn check_durability(node: &NodeSettings, previous: Option<Durability>) -> Result<(), StartError> {
    if rsm::stored_view(&node.data_dir).is_some() {
        return Ok(());
    }
    let others = node.members.iter().filter(|(member, ..)| *member != node.member);
    let answers: FuturesUnordered<_> = others.map(|(_, endpoint, _)| mode_of_primary(node, endpoint)).collect();
    match answers.filter_map(std::future::ready).next().await {
        Some(mode) if !may_join(node.durability, previous, mode) => Err(StartError::Settings(format!(
            "this member has the durability {}, but the primary has {mode}: set durability to {mode}; to change the \
             cluster's mode, set previous-durability to {mode}, and follow 'Change the durability mode' in \
             docs/operate/members.md",
            node.durability
        ))),
        _ => Ok(()),
    }
}

/// The mode of the serving primary that is at this address, or that the member there follows.
async fn mode_of_primary(node: &NodeSettings, endpoint: &Endpoint) -> Option<Durability> {
    let ask = async |endpoint: &Endpoint| {
        let (status, name) = probe(endpoint, node.tls.as_ref(), PROBE_MAX).await?;
        (status.serving && name.is_none_or(|name| name == node.cluster)).then_some(status)
    };
    let mut status = ask(endpoint).await?;
    if status.role != Role::Primary {
        // The configuration can lack a primary that was added later.
        let view = status.view?;
        status = ask(&view.members.iter().find(|member| member.id == view.primary)?.address.parse().ok()?).await?;
    }
    status.durability.split_once(':')?.0.parse().ok()
}
