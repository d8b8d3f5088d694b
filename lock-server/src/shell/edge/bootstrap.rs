//! The calls of `lockctl init`.
//!
//! **A member with a bootstrap code helps to create a cluster only for [`CONSENT`] after a client has shown
//! that code.** A new cluster needs all members (S10), so an attempt that has failed has no effect later.

use std::time::{Duration, Instant};

use lock_protocol::Refusal;

use super::access::Action;
use super::service::Service;
use crate::shell::application::LockApplication;
use crate::shell::program::PROGRAM;

/// Time for which one call lets the member create a cluster. The client repeats the call while it waits.
const CONSENT: Duration = Duration::from_secs(5);

impl Service {
    pub(super) async fn on_may_bootstrap(&self) -> Result<bool, Refusal> {
        let _turn = self.query_turn().await;
        // A member of `lock-server dev` is meant to create a cluster, so `lockctl status` shall not warn of it.
        let look =
            |application: &mut LockApplication| application.settings().bootstraps_by_itself() && !PROGRAM.has_parent();
        self.edge.handle.visit(look).await.ok_or_else(overloaded)
    }

    pub(super) async fn on_allow_bootstrap(&self, code: String) -> Result<(), Refusal> {
        self.caller.may(Action::Members, "")?;
        let allow = move |application: &mut LockApplication| {
            application.settings().check_bootstrap_code(&code)?;
            Ok(application.allow_bootstrap_until(Instant::now() + CONSENT))
        };
        if self.edge.handle.visit(allow).await.ok_or_else(overloaded)?.map_err(Refusal::Invalid)? {
            tracing::warn!(client = %self.caller, "an operator allows this member to create a cluster");
        }
        Ok(())
    }
}

fn overloaded() -> Refusal {
    Refusal::Busy("this member is overloaded".into())
}
