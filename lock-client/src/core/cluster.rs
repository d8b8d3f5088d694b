//! When a client may leave its cluster for another one (C4).

/// A short form of a cluster's id that fits into an atomic. Ids are random, so it differs between clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(pub(crate) u64);

impl Fingerprint {
    /// The fingerprint of the id in a welcome message. `None` for id 0, which a member without a cluster reports.
    pub(crate) fn of(id: u128) -> Option<Self> {
        (id != 0).then(|| Fingerprint(((id >> 64) as u64 ^ id as u64).max(1)))
    }
}

/// The cluster that has replaced `own`, if any. `configured` holds the answer from each configured endpoint, and
/// `members` the answer from every other known address. The caller checks that its lease has expired.
pub(crate) fn replacement(
    own: Fingerprint,
    configured: &[Option<Fingerprint>],
    members: &[Option<Fingerprint>],
) -> Option<Fingerprint> {
    if configured.iter().chain(members).any(|answer| *answer == Some(own)) {
        return None;
    }
    let votes = |id: Fingerprint| configured.iter().filter(|answer| **answer == Some(id)).count();
    configured.iter().flatten().copied().find(|id| 2 * votes(*id) > configured.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replacement_of_1(configured: &[u128], members: &[u128]) -> Option<u64> {
        let answers = |ids: &[u128]| ids.iter().map(|id| Fingerprint::of(*id)).collect::<Vec<_>>();
        replacement(Fingerprint(1), &answers(configured), &answers(members)).map(|id| id.0)
    }

    #[test]
    fn c4_a_client_switches_clusters_if_most_configured_endpoints_report_the_same_new_id() {
        assert_eq!(replacement_of_1(&[2], &[]), Some(2));
        assert_eq!(replacement_of_1(&[3, 2, 2], &[0]), Some(2));
        for configured in [&[2, 0][..], &[2, 3, 0], &[0, 0, 0], &[2, 2, 3, 3]] {
            assert_eq!(replacement_of_1(configured, &[2, 2]), None, "{configured:?}");
        }
    }

    #[test]
    fn c4_a_client_stays_while_any_known_address_reports_the_old_id() {
        assert_eq!([replacement_of_1(&[2, 2, 1], &[]), replacement_of_1(&[2, 2, 2], &[0, 1])], [None; 2]);
    }
}
