//! Compares a member's configured address with the one in the view, which only an operator can change.

use rsm::{Handle, MemberId, Status};
use wire::Endpoint;

/// Warns if the cluster knows this member by a different address than the one in its member list.
pub(crate) async fn warn_if_moved(handle: Handle, configured: Endpoint, listen: Endpoint) {
    let member = handle.member();
    let known = |status: &Status| {
        let slot = status.view.as_ref()?.slot(member)?;
        (slot.incarnation == status.identity.incarnation).then(|| slot.address.clone())
    };
    let mut changes = handle.status_changes();
    let known = changes.wait_for(|status| known(status).is_some()).await.ok().and_then(|status| known(&status));
    if let Some(known) = known.filter(|known| *known != configured.to_string()) {
        let remedy = address_fix_hint(member, &known, &configured, &listen);
        tracing::warn!(
            "the cluster knows member {member} at {known}, but its configuration says {configured}; {remedy}"
        );
    }
}

fn address_fix_hint(member: MemberId, known: &str, configured: &Endpoint, listen: &Endpoint) -> String {
    let correct = format!("put {member}={known} in the member list");
    if listen.to_string() == known {
        correct
    } else {
        format!(
            "if this member has not moved, {correct}; if it has, run 'lockctl members replace {member} {configured}' \
             and restart it with an empty data directory"
        )
    }
}
