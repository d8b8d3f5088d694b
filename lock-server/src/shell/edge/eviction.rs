//! The handler that ends a session on behalf of an operator (L38).

use lock_protocol::{Evicted, ForceRelease, Refusal, SessionId};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;

impl Service {
    pub(super) async fn on_end_session(&self, session: SessionId, now: bool) -> Result<Evicted, Refusal> {
        self.caller.authorize(Action::ForceRelease, "")?;
        // Each op removes the session from more queues, and it joins no new ones.
        loop {
            let Some(answer) = answers::evicted(&self.submit_one(Op::Evict { session, now }).await?)? else { continue };
            if answer != Evicted::NotFound {
                tracing::warn!(%session, now, client = %self.caller, "an operator ended this session");
            }
            return Ok(answer);
        }
    }

    /// Rejects a forced release that can only be made safe by ending the holder's session (L25).
    ///
    /// A forced release runs neither the holder's revoke hook nor a recovery, so the next holder would miss its
    /// unfinished work. The answer cannot change before the op runs, because a token belongs to a single grant.
    pub(super) async fn check_no_recovery_is_skipped(&self, force: &ForceRelease) -> Result<(), Refusal> {
        let name = force.name.clone();
        let token = force.token;
        let holder = self.read_page(move |application| application.machine().recoverable_holder(&name, token)).await?;
        let Some(session) = holder else { return Ok(()) };
        Err(Refusal::Invalid(format!(
            "the holder is in a recovery group, so a forced release would lose its unfinished work; run \
             'lockctl end-session {session}' instead, which frees its locks once the group has recovered that work"
        )))
    }
}
