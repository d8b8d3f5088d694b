//! The gauges of the tables, queues and quotas. They name no identity, because the port for metrics
//! has no access rules.

use lock_protocol::{Amounts, IdentityUse, ResourceUse, Usage};
use rsm::Handle;
use rsm_service::Page;

use super::families::{QUOTA_USED, RESOURCE_LIMIT, RESOURCE_USED};
use crate::shell::application::LockApplication;
use crate::shell::edge::limits::usage::{Resources, StateUse};

/// Values of the label `resource` for the fields of [`Amounts`].
pub(super) const QUOTA_RESOURCES: &[&str] = &["sessions", "lock_entries", "watches", "marks"];

pub(super) struct UsageReport {
    resources: Vec<ResourceUse>,
    /// Greatest used part of a quota, for each of [`QUOTA_RESOURCES`].
    fullest: [f64; 4],
}

impl UsageReport {
    /// Returns `None` if the replica thread is too busy.
    pub(super) async fn read(handle: &Handle, source: &Resources) -> Option<Self> {
        let (mut fullest, mut after) = ([0.0_f64; 4], None);
        loop {
            let look = move |application: &mut LockApplication| StateUse::read(application.machine(), after);
            let Usage { resources, mut identities } = source.usage(handle.visit(look).await?);
            for IdentityUse { used, quota, .. } in &identities.entries {
                for ((fullest, used), quota) in fullest.iter_mut().zip(fields(*used)).zip(fields(*quota)) {
                    *fullest = fullest.max(quota.map_or(0.0, |quota| used as f64 / quota.max(1) as f64));
                }
            }
            if !identities.more {
                return Some(UsageReport { resources, fullest });
            }
            after = identities.entries.pop().map(|last| last.identity);
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        page.labelled(&RESOURCE_USED, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.used)));
        page.labelled(&RESOURCE_LIMIT, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.limit)));
        page.labelled(&QUOTA_USED, "resource", QUOTA_RESOURCES.iter().zip(self.fullest));
    }
}

fn fields<T>(amounts: Amounts<T>) -> [T; 4] {
    [amounts.sessions, amounts.lock_entries, amounts.watches, amounts.marks]
}
