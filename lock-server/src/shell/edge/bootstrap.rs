//! The calls made by `lockctl init`. See [`BootstrapPolicy`] for the rule.

use lock_protocol::Refusal;
use rsm_service::BootstrapPolicy;

use super::access::Action;
use super::service::Service;
use crate::shell::application::LockApplication;
use crate::shell::program::PROGRAM;

impl Service {
    pub(super) async fn on_may_bootstrap(&self) -> Result<bool, Refusal> {
        let _turn = self.query_turn().await;
        // A `lock-server dev` member is meant to create a cluster, so `lockctl status` should not warn about it.
        let look = |application: &mut LockApplication| {
            application.bootstrap == BootstrapPolicy::Automatic && !PROGRAM.has_parent()
        };
        self.edge.handle.visit(look).await.ok_or_else(overloaded)
    }

    /// `code` is empty if the operator did not provide one.
    pub(super) async fn on_allow_bootstrap(&self, code: String) -> Result<(), Refusal> {
        self.caller.authorize(Action::Members, "")?;
        let has_cluster = self.edge.handle.status().view.is_some();
        let allow = move |application: &mut LockApplication| {
            application.settings().check_bootstrap_code(&code).map_err(str::to_owned)?;
            // In an existing cluster, the call only shows whether the operator's file belongs to it.
            if has_cluster { Ok(false) } else { application.bootstrap.consent() }
        };
        if self.edge.handle.visit(allow).await.ok_or_else(overloaded)?.map_err(Refusal::Invalid)? {
            tracing::warn!(client = %self.caller, "an operator allowed this member to create a cluster");
        }
        Ok(())
    }
}

fn overloaded() -> Refusal {
    Refusal::Busy("this member is overloaded".into())
}
