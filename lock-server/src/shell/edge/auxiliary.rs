//! Dispatches the auxiliary calls, and answers those about the cluster's level.

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Level, Refusal};
use wire::Tls;

use super::access::{Access, Action};
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;
use crate::shell::application::LockApplication;
use crate::shell::metrics::Request;

impl Service {
    pub(super) async fn on_auxiliary(&self, call: AuxiliaryCall) -> Result<AuxiliaryAnswer, Refusal> {
        self.answer_auxiliary(call).await.map_err(|refusal| self.refusals.hide_hint_if_forwarded(refusal))
    }

    async fn answer_auxiliary(&self, call: AuxiliaryCall) -> Result<AuxiliaryAnswer, Refusal> {
        match call {
            AuxiliaryCall::Level => self.level().await.map(AuxiliaryAnswer::Level),
            AuxiliaryCall::Upgrade => self.refusals.answer(self.upgrade().await).map(AuxiliaryAnswer::Level),
            AuxiliaryCall::RetiredHistory(_) | AuxiliaryCall::RetiredHistoryWithOutages(_) => Err(Refusal::retired()),
            AuxiliaryCall::HistoryWithIdentities(asked) => {
                let (page, outages, identities) = self.count(Request::Query, self.on_history(asked.0, asked.1)).await?;
                Ok(AuxiliaryAnswer::HistoryWithIdentities(page, outages, identities))
            }
            AuxiliaryCall::PreferredPrimaries => Ok(AuxiliaryAnswer::PreferredPrimaries(self.edge.preferred.ids())),
            AuxiliaryCall::BackupView => {
                self.caller.authorize(Action::Backup, "")?;
                Ok(AuxiliaryAnswer::BackupView(self.edge.backups.view()))
            }
            AuxiliaryCall::Forwards => Ok(AuxiliaryAnswer::Forwards(self.edge.forwards)),
            AuxiliaryCall::Submit(submission, uses) => {
                self.on_submit(submission, &uses).await.map(AuxiliaryAnswer::Outcomes)
            }
            AuxiliaryCall::Parked { prefix, after } => {
                self.count(Request::Query, self.on_parked(prefix, after)).await.map(AuxiliaryAnswer::Parked)
            }
            AuxiliaryCall::MayBootstrap => self.on_may_bootstrap().await.map(AuxiliaryAnswer::MayBootstrap),
            AuxiliaryCall::AllowBootstrap(code) => {
                self.on_allow_bootstrap(code).await.map(|()| AuxiliaryAnswer::BootstrapAllowed)
            }
            AuxiliaryCall::Reservation(call) => {
                self.count(Request::Reservation, self.on_reservation(call)).await.map(AuxiliaryAnswer::Reservation)
            }
            AuxiliaryCall::Reservations { prefix, is_exact, after } => {
                let page = self.count(Request::Query, self.on_reservations(prefix, is_exact, after));
                page.await.map(AuxiliaryAnswer::Reservations)
            }
        }
    }

    async fn level(&self) -> Result<Level, Refusal> {
        let _turn = self.query_turn().await;
        let time_us = self.edge.handle.majority_time_us();
        let level = self.edge.handle.visit(move |application: &mut LockApplication| application.level(time_us)).await;
        let mut level = level.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))?;
        let access = self.edge.access.as_ref();
        let tls = self.edge.tls.as_ref();
        level.rules_fingerprint = Access::fingerprint(access);
        level.has_rejected_rules = access.is_some_and(Access::is_rejected);
        level.authorities_fingerprint = tls.map(Tls::authorities_fingerprint);
        level.has_rejected_tls = tls.is_some_and(Tls::is_rejected);
        level.listable_prefixes = self.caller.listable_prefixes();
        Ok(level)
    }

    /// Switches to clock tokens if this member's settings allow them.
    async fn upgrade(&self) -> Result<Level, Refusal> {
        self.caller.authorize(Action::Members, "")?;
        self.confirm_primary().await?;
        let can_upgrade = self.edge.handle.visit(|application: &mut LockApplication| application.can_upgrade()).await;
        if can_upgrade.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))? {
            let op = Op::RaiseTokens { floor: self.edge.handle.majority_time_us() };
            self.edge.handle.submit(op.encode(), false).await.map_err(answers::refusal_of)?;
            tracing::warn!(client = %self.caller, "an operator has upgraded this cluster to clock tokens");
        }
        self.level().await
    }
}
