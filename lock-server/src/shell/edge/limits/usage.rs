//! Reports table and queue usage, for operators and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use lock_protocol::{
    Amounts, IDENTITY_MAX_BYTES, IdentityUse, PAGE_MAX_ENTRIES, Page, Quota, Refusal, ResourceUse, Usage,
};

use super::forwarders::Forwarders;
use super::seats::Seats;
use super::shares::Shares;
use super::spares::Spares;
use crate::core::machine::Machine;
use crate::core::primary::{RetryerEvent, RevokerEvent};
use crate::shell::application::LockApplication;
use crate::shell::edge::access::{Access, Action, check_size};
use crate::shell::edge::service::Service;
use crate::shell::outlet::{EVENTS_MAX, Outlet};
use crate::shell::watches::Watches;

/// The tables and queues outside the replicated state.
pub(crate) struct Resources {
    pub(crate) seats: Arc<Seats>,
    pub(crate) shares: Arc<Shares>,
    pub(crate) spares: Arc<Spares>,
    pub(crate) forwarders: Forwarders,
    watches: Arc<Watches>,
    revoker: Outlet<RevokerEvent>,
    retryer: Outlet<RetryerEvent>,
    pub(crate) access: Option<Access>,
}

/// The replicated state's part of a [`Usage`].
pub(crate) struct StateUsage {
    resources: Vec<ResourceUse>,
    identities: BTreeMap<String, Amounts<u64>>,
    after: Option<String>,
}

impl StateUsage {
    /// Reads one page of identities, plus the first identity of the next page.
    pub(crate) fn read(machine: &Machine, after: Option<String>) -> Self {
        let resources =
            machine.resources().map(|(name, used, limit)| ResourceUse { resource: name.into(), used, limit });
        let identities = machine.usage(after.as_deref()).take(PAGE_MAX_ENTRIES + 1);
        let identities = identities.map(|(identity, used)| (identity.to_owned(), used)).collect();
        StateUsage { resources: resources.into(), identities, after }
    }
}

impl Resources {
    pub(crate) fn new(
        seats: &Arc<Seats>,
        watches: &Arc<Watches>,
        revoker: &Outlet<RevokerEvent>,
        retryer: &Outlet<RetryerEvent>,
        access: Option<Access>,
    ) -> Arc<Self> {
        Arc::new(Resources {
            seats: Arc::clone(seats),
            shares: Shares::new(rsm_service::connections_max()),
            spares: Arc::default(),
            forwarders: Forwarders::new(rsm_service::forwarded_max(rsm_service::connections_max())),
            watches: Arc::clone(watches),
            revoker: revoker.clone(),
            retryer: retryer.clone(),
            access,
        })
    }

    /// Adds the quotas, and the usage outside the replicated state.
    pub(crate) fn usage(&self, state: StateUsage) -> Usage {
        let StateUsage { mut resources, mut identities, after } = state;
        let notices = ("notice_queue", self.revoker.waiting().max(self.retryer.waiting()), EVENTS_MAX);
        let own = self.watches.resources().into_iter().chain(self.shares.resources());
        let own = own.chain([self.seats.resource(), notices, self.forwarders.resource()]);
        resources.extend(own.map(|(name, used, limit)| ResourceUse {
            resource: name.into(),
            used: used as u64,
            limit: limit as u64,
        }));
        for (identity, watches) in self.watches.usage() {
            if after.as_deref() < Some(&*identity) {
                identities.entry(identity.to_string()).or_default().watches = watches;
            }
        }
        let more = identities.len() > PAGE_MAX_ENTRIES;
        let entries = identities.into_iter().take(PAGE_MAX_ENTRIES).map(|(identity, used)| {
            let quota = match &self.access {
                Some(access) if !identity.is_empty() => access.quota(&identity),
                _ => Quota::default(),
            };
            IdentityUse { identity, used, quota }
        });
        Usage { resources, identities: Page { entries: entries.collect(), more } }
    }
}

impl Service {
    /// Whether the identity is using more than three quarters of its lock entries. Its clients then give back idle
    /// cached locks, as they do when the cluster is near its limit.
    pub(crate) async fn is_near_quota(&self) -> bool {
        let Some(most) = self.caller.quota().lock_entries else { return false };
        let identity = self.caller.identity();
        let look = move |application: &mut LockApplication| {
            application.machine().lock_entries_of(&identity) > most - most.div_ceil(4)
        };
        self.connection_state.share.is_near_quota(self.edge.handle.visit(look)).await
    }

    /// Returns the member's resource usage, and one page of the identities after `after`. A client that may not list
    /// all locks sees only its own identity.
    pub(crate) async fn on_usage(&self, mut after: Option<String>) -> Result<Usage, Refusal> {
        self.caller.check_any_permission("read the usage")?;
        check_size("an identity", after.as_deref().unwrap_or_default(), IDENTITY_MAX_BYTES)?;
        if self.caller.authorize(Action::List, "").is_ok() {
            return self.usage_page(after).await;
        }

        // The identities are sorted, so the search ends at the first page that reaches the caller's own.
        let own = self.caller.identity();
        loop {
            let mut usage = self.usage_page(after).await?;
            let page = &mut usage.identities;
            if page.more
                && let Some(last) = page.entries.last()
                && last.identity < own
            {
                after = Some(last.identity.clone());
                continue;
            }
            page.entries.retain(|entry| entry.identity == own);
            page.more = false;
            return Ok(usage);
        }
    }

    async fn usage_page(&self, after: Option<String>) -> Result<Usage, Refusal> {
        let state = self.read_page(move |application| StateUsage::read(application.machine(), after)).await?;
        Ok(self.edge.resources.usage(state))
    }
}
