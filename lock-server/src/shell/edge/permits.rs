//! The handlers for semaphores, marks and listings.
//!
//! A member that does not know an op would stop. So no op for a permit or mark enters the log until
//! all members have a version with these ops (L36). The first such op records that in the state.
//! From then on it does not matter whether a member is connected.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lock_protocol::{
    FencingToken, ForceRelease, ForcedGrant, Listed, Listing, LockName, Mark, Marked, Outcome, PERIOD_LEAD_MAX,
    PERMIT_REVISION, Period, Query, Refusal, Request, SetMark,
};

use super::Edge;
use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;
use crate::shell::application::LockApplication;

/// How long the first use waits for a member to connect. A new cluster serves as soon as a majority
/// is connected.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

fn overloaded() -> Refusal {
    Refusal::Busy("this member is overloaded".into())
}

impl Edge {
    async fn has_permits_enabled(&self) -> Result<bool, Refusal> {
        if self.permits_enabled.load(Ordering::Relaxed) {
            return Ok(true);
        }
        let look = |application: &mut LockApplication| application.machine().has_permits_enabled();
        let is_enabled = self.handle.visit(look).await.ok_or_else(overloaded)?;
        self.permits_enabled.fetch_or(is_enabled, Ordering::Relaxed);
        Ok(is_enabled)
    }
}

impl Service {
    /// Returns whether the state already allows ops for permits and marks. If it does not, and a
    /// member may not know them, returns [`Refusal::Invalid`].
    async fn check_permits(&self) -> Result<bool, Refusal> {
        if self.edge.permits_enabled.load(Ordering::Relaxed) {
            return Ok(true);
        }
        // A member that was replaced as primary may not know that permits are in use.
        self.confirm_primary().await?;
        let deadline = Instant::now() + CONNECT_WAIT;
        while !self.edge.has_permits_enabled().await? {
            let Some(member) = self.edge.member_before(PERMIT_REVISION) else { return Ok(false) };
            if Instant::now() >= deadline {
                return Err(Refusal::Invalid(format!(
                    "semaphores and run-once can first be used when all members know them: member {member} has an \
                     older version, or is not connected"
                )));
            }
            tokio::time::sleep(CONNECT_WAIT / 20).await;
        }
        Ok(true)
    }

    /// Denies the requests for permits while a member may not know them. `denied` has an entry for
    /// each request.
    pub(super) async fn deny_permits(
        &self,
        requests: &[Request],
        denied: &mut [Option<Outcome>],
    ) -> Result<(), Refusal> {
        if !requests.iter().any(|request| request.command.is_for_permit()) {
            return Ok(());
        }
        let reason = match self.check_permits().await {
            Err(Refusal::Invalid(reason)) => reason,
            other => return other.map(drop),
        };
        for (_, denied) in requests.iter().zip(denied).filter(|(request, _)| request.command.is_for_permit()) {
            denied.get_or_insert_with(|| Outcome::Denied { reason: reason.clone() });
        }
        Ok(())
    }

    pub(super) async fn on_enable_permits(&self, name: &LockName) -> Result<(), Refusal> {
        self.caller.may(Action::Acquire, name.as_str())?;
        match self.check_permits().await? {
            true => Ok(()),
            false => answers::enabled(&self.submit_one(Op::EnablePermits).await?),
        }
    }

    pub(super) async fn on_force_permit(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        self.caller.may(Action::ForceRelease, force.name.as_str())?;
        let (name, op) = (force.name.clone(), force.token.0);
        let Some(reply) = self.submit_if_enabled(Op::ForcePermit(force)).await? else { return Ok(Vec::new()) };
        let ended = answers::forced(&reply)?;
        for grant in &ended {
            tracing::warn!(%name, op, session = %grant.session, client = %self.caller, "an operator took a permit of this semaphore by force");
        }
        Ok(ended)
    }

    pub(super) async fn on_set_mark(&self, mark: SetMark) -> Result<Marked, Refusal> {
        self.check_owner(mark.session).await?;
        self.caller.may(Action::Acquire, mark.name.as_str())?;
        self.check_permits().await?;
        check_lead(mark.period, SystemTime::now())?;
        answers::marked(&self.submit_one(Op::SetMark(mark)).await?)
    }

    pub(super) async fn on_delete_mark(&self, name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal> {
        self.caller.may(Action::ForceRelease, name.as_str())?;
        let Some(reply) = self.submit_if_enabled(Op::DeleteMark { name, token }).await? else { return Ok(None) };
        let deleted = answers::deleted_mark(&reply)?;
        if let Some(mark) = &deleted {
            tracing::warn!(name = %mark.name, client = %self.caller, "an operator deleted this mark");
        }
        Ok(deleted)
    }

    pub(super) async fn on_list(&self, listing: Listing) -> Result<Listed, Refusal> {
        let target = match &listing {
            Listing::Permits { prefix, .. } | Listing::Marks { prefix, .. } | Listing::Waits { prefix, .. } => prefix,
            Listing::Sessions { .. } => "",
        };
        self.caller.may(Action::List, target)?;
        let _turn = self.edge.queries.acquire().await.map_err(|_| Refusal::ViewChanging)?;
        self.confirm_primary().await?;
        let page = self.edge.handle.visit(move |application: &mut LockApplication| application.list(&listing));
        page.await.ok_or_else(overloaded)?
    }

    /// Submits an operator's op. Returns `None` if there has never been a permit or mark, so that an
    /// op without an effect does not prevent a downgrade of the members.
    async fn submit_if_enabled(&self, op: Op) -> Result<Option<Vec<u8>>, Refusal> {
        let _turn = self.edge.queries.acquire().await.map_err(|_| Refusal::ViewChanging)?;
        self.confirm_primary().await?;
        match self.edge.has_permits_enabled().await? {
            true => self.submit_one(op).await.map(Some),
            false => Ok(None),
        }
    }

    /// Submits an op that changes nothing. When it is executed, this member is still the primary,
    /// and its state is not older than the call.
    pub(super) async fn confirm_primary(&self) -> Result<(), Refusal> {
        answers::answer(&self.submit_one(Op::Read(Query::Kept { after: None, limit: 1 })).await?).map(drop)
    }
}

/// Refuses a period that begins too far in the future. Its mark would suppress all runs until then.
fn check_lead(period: Period, now: SystemTime) -> Result<(), Refusal> {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let lead = Duration::from_millis(period.from_ms()).saturating_sub(now);
    match lead <= PERIOD_LEAD_MAX {
        true => Ok(()),
        false => Err(Refusal::Invalid(format!(
            "the period begins {} s after the primary's time, and at most {} s are allowed: check both clocks",
            lead.as_secs(),
            PERIOD_LEAD_MAX.as_secs()
        ))),
    }
}
