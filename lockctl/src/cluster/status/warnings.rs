//! Warnings derived from the members' reports.

use std::collections::{BTreeMap, BTreeSet};

use lock_client::Role;

use super::{Cluster, Report, TWO_CLUSTERS, statuses};
use crate::output::text::one_line;

impl Cluster {
    /// Everything that needs an operator's attention even if the cluster is serving requests, for output that omits the
    /// verdict.
    pub(crate) fn restrictions_and_warnings(&self) -> Vec<String> {
        [self.restrictions(), self.warnings()].concat()
    }

    /// Warnings about the setup, about replaced processes, about members whose states differ at the
    /// same op, and about endpoints that belong to several clusters.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = [self.setup_warnings.clone(), self.stray_process_warnings()].concat();
        warnings.extend(self.status.level.as_ref().and_then(|level| level.warning.clone()));
        warnings.extend(self.mixed_modes());
        warnings.extend(self.diverged_states());
        warnings.extend(self.mixed_clusters());
        warnings
    }

    /// A line for each op at which members have different states. The same ops must give the same state, but members
    /// that have applied different numbers of ops cannot be compared.
    fn diverged_states(&self) -> Vec<String> {
        // For each op, the state hashes, each with one member that reported it.
        let mut hashes: BTreeMap<u64, BTreeMap<&str, u64>> = BTreeMap::new();
        // A witness has no state.
        for status in statuses(&self.reports).filter(|status| status.role != Role::Witness) {
            hashes.entry(status.applied_op).or_default().insert(&status.state_hash, status.id);
        }

        let mut warnings = Vec::new();
        for (op, hashes) in hashes.iter().filter(|(_, hashes)| hashes.len() > 1) {
            let members: Vec<String> = hashes.iter().map(|(hash, id)| format!("member {id} has hash {hash}")).collect();
            warnings.push(format!(
                "the members' states differ at log position {op} ({}); follow 'A member has diverged' in \
                 docs/operate/troubleshooting.md",
                members.join(", ")
            ));
        }
        warnings
    }

    /// Returns a warning if the addresses belong to members of different clusters.
    fn mixed_clusters(&self) -> Option<String> {
        let mut clusters: BTreeMap<u128, Vec<String>> = BTreeMap::new();
        for (address, report) in &self.reports {
            let Ok(status) = report else { continue };
            // Before bootstrap, a member reports the id 0.
            if status.cluster != 0 {
                clusters.entry(status.cluster).or_default().push(format!("member {} at {address}", status.id));
            }
        }
        if clusters.len() <= 1 {
            return None;
        }

        let groups: Vec<_> = clusters.values().map(|members| members.join(" and ")).collect();
        Some(format!(
            "the endpoints belong to {} different clusters, which can grant the same lock (one has {}); {TWO_CLUSTERS}",
            clusters.len(),
            groups.join(", another has ")
        ))
    }

    /// Returns a warning if the members' durability modes differ. The members themselves only compare them when they
    /// start empty.
    fn mixed_modes(&self) -> Option<String> {
        let members = self.status.members.iter();
        let modes: Vec<(u64, &str)> =
            members.filter_map(|member| Some((member.id?, member.durability.as_ref()?.split_once(':')?.0))).collect();
        // These two modes survive the same crashes.
        let kinds: BTreeSet<&str> =
            modes.iter().map(|&(_, mode)| if mode == "full-ss" { "nvm" } else { mode }).collect();
        (kinds.len() > 1).then(|| {
            let modes: Vec<String> = modes.iter().map(|(id, mode)| format!("member {id} uses {mode}")).collect();
            format!(
                "the members' durability modes differ ({}), which can lose data or stop commits; follow 'Change the \
                 durability mode' in docs/operate/members.md",
                modes.join(", ")
            )
        })
    }

    /// A line for each process that has a member's id, but does not count as that member.
    fn stray_process_warnings(&self) -> Vec<String> {
        let line = |(address, report): &Report| {
            let status = report.as_ref().ok()?;
            let member = self.status.members.iter().find(|member| member.id == Some(status.id))?;
            (member.pid != Some(status.pid)).then(|| {
                let id = status.id;
                let listed = one_line(&member.address);
                format!(
                    "{address} responds as member {id}, but the cluster lists that member at {listed}; if the member \
                     was replaced, stop the old process"
                )
            })
        };
        self.reports.iter().filter_map(line).collect()
    }
}
