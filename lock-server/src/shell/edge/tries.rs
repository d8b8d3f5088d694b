//! Tells a try-acquire whether its locks are in use (L45).
//!
//! Why this is correct: the state only says whom to ask, so it may be out of date. A holder's "yes" is true no matter
//! who the primary is. A reservation has no client to ask, so it only counts in a state that is at least as recent as
//! the call.

use std::sync::Arc;

use lock_protocol::{LockSet, Refusal, SessionId};
use tokio::sync::mpsc;

use super::access::Action;
use super::service::Service;
use crate::core::primary::CALL_TIMEOUT;
use crate::shell::application::LockApplication;

impl Service {
    pub(super) async fn on_is_in_use(&self, session: SessionId, locks: LockSet) -> Result<bool, Refusal> {
        // The acquire that follows reports the denial.
        if locks.iter().any(|(name, _)| self.caller.authorize(Action::Acquire, name.as_str()).is_err()) {
            return Ok(false);
        }
        self.edge.check_serving()?;
        // The answer omits the session's own grants, so it could reveal those of another client's session.
        self.check_owner(session).await?;

        let locks = Arc::new(locks);
        let look = || async {
            let locks = Arc::clone(&locks);
            let read = move |application: &mut LockApplication| {
                let machine = application.machine();
                (machine.is_reserved_against(session, &locks), machine.conflicting_holders(session, &locks))
            };
            self.edge.handle.visit(read).await.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))
        };
        let turn = self.query_turn().await;
        let (is_reserved, rivals) = look().await?;
        if is_reserved {
            self.confirm_primary().await?;
            return Ok(look().await?.0);
        }
        drop(turn);

        // Each "no" drops a sender, so the channel closes when all holders have said no.
        let (asker, mut yes) = mpsc::channel(1);
        for (holder, name, mode) in rivals {
            if let Some(mailbox) = self.edge.callbacks.mailbox(holder) {
                mailbox.ask(holder, name, mode, asker.clone());
            }
        }
        drop(asker);
        Ok(tokio::time::timeout(CALL_TIMEOUT, yes.recv()).await == Ok(Some(())))
    }
}
