//! Gauges for the tables, queues and quotas.

use lock_protocol::{Amounts, IdentityUse, ResourceUse, Usage};
use rsm::Handle;
use rsm_service::Page;

use super::families::{IDENTITY_QUOTA_USED, QUOTA_USED, RESOURCE_LIMIT, RESOURCE_USED};
use super::named::TopNames;
use crate::shell::application::LockApplication;
use crate::shell::edge::limits::usage::{Resources, StateUsage};
use crate::shell::options::metrics_names::ShownNames;

/// Values of the `resource` label for the fields of [`Amounts`].
pub(super) const QUOTA_RESOURCES: &[&str] = &["sessions", "lock_entries", "watches", "marks"];
/// Fraction of a quota that an identity must use before the metrics show it by name.
const NAMED_RATIO_MIN: f64 = 0.5;

pub(super) struct UsageReport {
    resources: Vec<ResourceUse>,
    /// Highest fraction of a quota in use, for each of [`QUOTA_RESOURCES`].
    highest_quota_fractions: [f64; 4],
    named: TopNames<f64>,
}

impl UsageReport {
    /// Reads the usage of all identities, one page per visit to the replica thread. Returns `None` if that thread is
    /// too busy.
    pub(super) async fn read(handle: &Handle, source: &Resources, shown: &ShownNames) -> Option<Self> {
        let mut report = UsageReport {
            resources: Vec::new(),
            highest_quota_fractions: [0.0; 4],
            named: TopNames::new(shown.clone()),
        };
        let mut after = None;
        loop {
            let look = move |application: &mut LockApplication| StateUsage::read(application.machine(), after);
            let Usage { resources, mut identities } = source.usage(handle.visit(look).await?);
            for entry in &identities.entries {
                report.add_identity(entry);
            }
            if !identities.more {
                // Every page includes all resources.
                report.resources = resources;
                return Some(report);
            }
            after = identities.entries.pop().map(|last| last.identity);
            tokio::task::yield_now().await;
        }
    }

    /// Records what fraction of each of its quotas an identity is using.
    fn add_identity(&mut self, IdentityUse { identity, used, quota }: &IdentityUse) {
        for (index, (used, quota)) in fields(*used).into_iter().zip(fields(*quota)).enumerate() {
            let Some(quota) = quota else { continue };
            // A quota can be 0.
            let ratio = used as f64 / quota.max(1) as f64;
            self.highest_quota_fractions[index] = self.highest_quota_fractions[index].max(ratio);
            if ratio >= NAMED_RATIO_MIN {
                self.named.set(QUOTA_RESOURCES[index], identity, ratio);
            }
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        page.labelled(&RESOURCE_USED, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.used)));
        page.labelled(&RESOURCE_LIMIT, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.limit)));
        page.labelled(&QUOTA_USED, "resource", QUOTA_RESOURCES.iter().zip(self.highest_quota_fractions));
        page.with_two_labels(&IDENTITY_QUOTA_USED, ["identity", "resource"], self.named.samples());
    }
}

fn fields<T>(amounts: Amounts<T>) -> [T; 4] {
    [amounts.sessions, amounts.lock_entries, amounts.watches, amounts.marks]
}
