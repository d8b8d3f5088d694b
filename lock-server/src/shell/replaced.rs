//! Keeps a member from starting beside the cluster that has replaced its own (rule 5 of [`crate::core::restore`]).

use rsm::NodeSettings;

use crate::core::restore::other_clusters::{Answer, against_start};
use crate::shell::probe::ask_all;

/// Returns one line for the operator if this member must not start because of another cluster.
pub(crate) async fn other_cluster(node: &NodeSettings) -> Option<String> {
    let own = rsm::stored_view(&node.data_dir)?;
    let others = node.members.iter().filter(|(member, ..)| *member != node.member);
    let addresses = others.map(|(_, endpoint, _)| endpoint.clone()).collect();
    // An ordinary restart does not wait for the answer of a host that is down.
    let is_enough = |answer: &Answer| answer.cluster == own.cluster && answer.is_active();
    let answers = ask_all(addresses, node.tls.as_ref(), is_enough).await;
    let other = against_start(&own, &node.cluster, &answers)?;
    Some(format!(
        "another cluster ({}) serves at {}, and could grant the same locks as the one in {}: if a restore \
         has replaced this member's cluster, stop this member and start it with an empty data directory; otherwise stop \
         the member at that address, or correct the member list",
        other.cluster,
        other.address,
        node.data_dir.display()
    ))
}
