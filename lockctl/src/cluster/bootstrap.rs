//! Finds the members that would help bootstrap an empty cluster after all data is lost.

use futures::future::join_all;
use lock_client::{Operator, Tls};
use tokio::time::timeout;

use crate::cluster::status::Cluster;

/// Returns the ids of those members, leaving out any that do not respond.
pub(crate) async fn members(cluster: &Cluster, tls: Option<&Tls>) -> Vec<u64> {
    let ask = |(id, address): (u64, &str)| {
        let endpoint = address.parse();
        async move {
            timeout(cluster.timeout, Operator::may_bootstrap_at(&endpoint.ok()?, tls)).await.ok()?.ok()?.then_some(id)
        }
    };
    join_all(cluster.responding_members_in_view().into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// The line that `status` prints about these members.
pub(crate) fn line(members: &[u64]) -> Option<String> {
    let ids: Vec<_> = members.iter().map(u64::to_string).collect();
    let noun = if ids.len() == 1 { "member" } else { "members" };
    (!ids.is_empty()).then(|| {
        format!(
            "{noun} {} could create an empty cluster if all data were lost; disable auto-init (on versions older than \
             0.2.0, set no-bootstrap)",
            ids.join(", ")
        )
    })
}
