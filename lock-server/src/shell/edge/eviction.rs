//! The handler that ends a session for an operator (L38).

use lock_protocol::{Evicted, Refusal, SessionId, TEAM_REVISION};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn on_end_session(&self, session: SessionId, now: bool) -> Result<Evicted, Refusal> {
        self.caller.may(Action::ForceRelease, "")?;
        self.check_revision(TEAM_REVISION, "forced ends of sessions").await?;
        // Each op removes the session from more queues, and it joins no new ones.
        loop {
            let Some(answer) = answers::evicted(&self.submit_one(Op::Evict { session, now }).await?)? else { continue };
            if answer != Evicted::NotFound {
                tracing::warn!(%session, now, client = %self.caller, "an operator ended this session");
            }
            return Ok(answer);
        }
    }
}
