//! The handlers for semaphores.

use lock_protocol::{ForceRelease, ForcedGrant, LockName, PERMIT_REVISION, Refusal};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn check_permits(&self) -> Result<(), Refusal> {
        self.check_revision(PERMIT_REVISION, "semaphores and run-once").await
    }

    pub(super) async fn on_enable_permits(&self, name: &LockName) -> Result<(), Refusal> {
        self.caller.may(Action::Acquire, name.as_str())?;
        self.check_permits().await?;
        match self.edge.uses_revision(PERMIT_REVISION) {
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

    /// Submits an operator's op. Returns `None` if there has never been a permit or mark, so that an
    /// op without an effect does not prevent a downgrade of the members.
    pub(super) async fn submit_if_enabled(&self, op: Op) -> Result<Option<Vec<u8>>, Refusal> {
        let _turn = self.query_turn().await;
        self.confirm_primary().await?;
        match self.edge.uses_revision(PERMIT_REVISION) {
            true => self.submit_one(op).await.map(Some),
            false => Ok(None),
        }
    }
}
