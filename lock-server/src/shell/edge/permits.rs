//! The handlers for semaphores.

use lock_protocol::{ForceRelease, ForcedGrant, Refusal};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn on_force_permit(&self, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        self.caller.authorize(Action::ForceRelease, force.name.as_str())?;
        let name = force.name.clone();
        let op = force.token.0;
        let _turn = self.query_turn().await;
        let ended = answers::forced(&self.submit_one(Op::ForcePermit(force)).await?)?;
        for grant in &ended {
            tracing::warn!(%name, op, session = %grant.session, client = %self.caller,
                "an operator force-released a semaphore permit");
        }
        Ok(ended)
    }
}
