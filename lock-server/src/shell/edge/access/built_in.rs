//! The rules of a member that has TLS but no rules file.
//!
//! Every client may use and list locks and reservations. Only the client [`OPERATOR`] and the members may do the rest.
//! The members are included because each of their hosts saves backups with the member's certificate.
//!
//! These rules are not written as [`Rules`](super::rules::Rules), where a rule for a name also decides the identity of
//! a certificate with several names. Reservations belong to identities, so their holders would lose them.

use super::Action;

/// The client that manages the cluster. `lock-server setup` creates it with every new cluster.
pub(crate) const OPERATOR: &str = "operator";

/// Whether a certificate with these normalized names may do everything. Members of other clusters may not, even if
/// they have the same CA.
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

/// Ends each denial.
pub(super) fn remedy() -> String {
    format!("use the credentials of the client '{OPERATOR}', or allow it in an access-rules file")
}
