//! The rules for a member that uses TLS but has no rules file.
//!
//! Every client may use and list locks and reservations, but only the [`OPERATOR`] client and the members may do
//! anything else. The members are included because each of their hosts saves backups using the member's certificate.
//!
//! These rules are not written as [`Rules`](super::rules::Rules), because there a rule for a name also determines the
//! identity of a certificate with several names. Reservations belong to identities, so their holders would lose them.

use super::Action;

/// The client that manages the cluster. `lock-server setup` creates it with every new cluster.
pub(crate) const OPERATOR: &str = "operator";

/// Whether a certificate with these normalized names may do everything. Members of other clusters may not, even if they
/// share the CA.
pub(super) fn is_privileged(names: &[String], cluster: &str) -> bool {
    let member = wire::any_member_name(cluster);
    names.iter().any(|name| name == OPERATOR || name.eq_ignore_ascii_case(&member))
}

pub(super) fn is_allowed_for_all(action: Action) -> bool {
    match action {
        Action::Acquire | Action::List | Action::Reserve => true,
        Action::ForceRelease | Action::Members | Action::Promote | Action::Backup => false,
    }
}

/// The hint that ends every denial message.
pub(super) fn denial_hint() -> String {
    format!("use the credentials of the client '{OPERATOR}', or allow it in an access-rules file")
}
