//! The gauges of the tables, queues and quotas.

use lock_protocol::{Amounts, IdentityUse, ResourceUse, Usage};
use rsm::Handle;
use rsm_service::Page;

use super::families::{IDENTITY_QUOTA_USED, QUOTA_USED, RESOURCE_LIMIT, RESOURCE_USED};
use super::named::Named;
use crate::shell::application::LockApplication;
use crate::shell::edge::limits::usage::{Resources, StateUse};

/// Values of the label `resource` for the fields of [`Amounts`].
pub(super) const QUOTA_RESOURCES: &[&str] = &["sessions", "lock_entries", "watches", "marks"];
/// Used part of a quota from which the metrics name its identity.
const NAMED_RATIO_MIN: f64 = 0.5;

pub(super) struct UsageReport {
    resources: Vec<ResourceUse>,
    /// Greatest used part of a quota, for each of [`QUOTA_RESOURCES`].
    fullest: [f64; 4],
    named: Named<f64>,
}

impl UsageReport {
    /// Returns `None` if the replica thread is too busy.
    pub(super) async fn read(handle: &Handle, source: &Resources, names_max: usize) -> Option<Self> {
        let (mut fullest, mut named, mut after) = ([0.0_f64; 4], Named::new(names_max), None);
        loop {
            let look = move |application: &mut LockApplication| StateUse::read(application.machine(), after);
            let Usage { resources, mut identities } = source.usage(handle.visit(look).await?);
            for IdentityUse { identity, used, quota } in &identities.entries {
                for (index, (used, quota)) in fields(*used).into_iter().zip(fields(*quota)).enumerate() {
                    let ratio = quota.map_or(0.0, |quota| used as f64 / quota.max(1) as f64);
                    fullest[index] = fullest[index].max(ratio);
                    if ratio >= NAMED_RATIO_MIN {
                        named.set(QUOTA_RESOURCES[index], identity, ratio);
                    }
                }
            }
            if !identities.more {
                return Some(UsageReport { resources, fullest, named });
            }
            after = identities.entries.pop().map(|last| last.identity);
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        page.labelled(&RESOURCE_USED, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.used)));
        page.labelled(&RESOURCE_LIMIT, "resource", self.resources.iter().map(|entry| (&entry.resource, entry.limit)));
        page.labelled(&QUOTA_USED, "resource", QUOTA_RESOURCES.iter().zip(self.fullest));
        page.paired(&IDENTITY_QUOTA_USED, ["identity", "resource"], self.named.samples());
    }
}

fn fields<T>(amounts: Amounts<T>) -> [T; 4] {
    [amounts.sessions, amounts.lock_entries, amounts.watches, amounts.marks]
}
