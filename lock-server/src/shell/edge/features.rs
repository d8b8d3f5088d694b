//! Keeps an op out of the log until all members know it (L36).
//!
//! A member that does not know an op would stop. The first op of a revision records in the state that
//! all members have that revision. From then on it does not matter whether a member is connected.
//! `rsm` excludes a member that later appears with an older revision.
//!
//! A cluster whose first members all have this version has no earlier one to go back to, so it
//! records the revision at once. In any other cluster, only the operator enables a revision from 7 on.

use std::time::{Duration, Instant};

use lock_protocol::reservation::RESERVATION_REVISION;
use lock_protocol::{
    AddedAnswer, AddedCall, BACKUP_VIEW_REVISION, CLOCK_REVISION, Level, PERMIT_REVISION, Refusal, TEAM_REVISION,
};
use rsm::{Handle, MemberId};
use tokio::sync::watch;
use wire::Tls;

use super::Edge;
use super::access::{Access, Action};
use super::service::Service;
use crate::core::machine::{Machine, Op, level};
use crate::core::primary::answers;
use crate::shell::application::{LockApplication, Pulse};
use crate::shell::metrics::Request;

/// How long the first use waits for a member to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// Records the revision of a new cluster, so that it outlasts the processes that created the cluster.
pub(crate) async fn enable_in_new_cluster(handle: Handle, mut pulse: watch::Receiver<Pulse>) {
    while pulse.wait_for(|pulse| pulse.serving.is_some() && pulse.revision < TEAM_REVISION).await.is_ok() {
        if handle.founding_revision() >= Some(TEAM_REVISION)
            && handle.submit(Op::EnableTeams.encode(), true).await.is_ok()
        {
            return;
        }
        if pulse.changed().await.is_err() {
            return;
        }
    }
}

/// See [`rsm::Application::revision_of_command`].
pub(crate) fn revision_of_command(machine: &Machine, command: &[u8]) -> u32 {
    // No op has a higher level, so a current cluster decodes nothing here.
    if machine.needed_revision() == level::RESERVATIONS {
        return level::RESERVATIONS;
    }
    Op::decode(command).map_or(level::FIRST, |op| op.level())
}

/// The oldest version of the server that has this revision.
pub(crate) fn first_version_with(revision: u32) -> &'static str {
    match revision {
        0 => "0.1.0",
        1..PERMIT_REVISION => "0.1.1",
        PERMIT_REVISION..TEAM_REVISION => "0.1.2",
        TEAM_REVISION => "0.1.3",
        CLOCK_REVISION..BACKUP_VIEW_REVISION => "0.1.4",
        BACKUP_VIEW_REVISION.. => "0.1.7",
    }
}

impl Edge {
    /// Whether the cluster began with this revision or has had an op of it, so that such an op prevents
    /// no downgrade.
    pub(super) fn uses_revision(&self, revision: u32) -> bool {
        self.pulse.borrow().revision >= revision
            || (revision <= TEAM_REVISION && self.handle.founding_revision() >= Some(revision))
    }

    /// Whether an op of this revision may enter the log now.
    pub(super) fn allows_revision(&self, revision: u32) -> bool {
        self.uses_revision(revision) || (self.refusal_now().is_none() && self.member_before(revision).is_none())
    }

    /// A member that has an older revision than this, or is not connected.
    fn member_before(&self, revision: u32) -> Option<MemberId> {
        let status = self.handle.status();
        let slots = status.view.iter().flat_map(|view| &view.slots);
        let mut others = slots.map(|slot| slot.member).filter(|&member| member != self.handle.member());
        others.find(|&member| self.handle.revision_of(member) < revision)
    }
}

impl Service {
    pub(super) async fn on_added(&self, call: AddedCall) -> Result<AddedAnswer, Refusal> {
        self.answer_added(call).await.map_err(|refusal| self.refusals.hide_hint_if_forwarded(refusal))
    }

    async fn answer_added(&self, call: AddedCall) -> Result<AddedAnswer, Refusal> {
        match call {
            AddedCall::Level => self.level().await.map(AddedAnswer::Level),
            AddedCall::Upgrade => self.refusals.answer(self.upgrade().await).map(AddedAnswer::Level),
            AddedCall::History(asked) => {
                self.on_filtered_history(asked.0, asked.1).await.map(|(page, ..)| AddedAnswer::History(page))
            }
            AddedCall::HistoryWithOutages(asked) => {
                let (page, outages, _) = self.on_filtered_history(asked.0, asked.1).await?;
                Ok(AddedAnswer::HistoryWithOutages(page, outages))
            }
            AddedCall::HistoryWithIdentities(asked) => {
                let (page, outages, identities) =
                    self.count(Request::Query, self.on_filtered_history(asked.0, asked.1)).await?;
                Ok(AddedAnswer::HistoryWithIdentities(page, outages, identities))
            }
            AddedCall::PreferredPrimaries => Ok(AddedAnswer::PreferredPrimaries(self.edge.preferred.ids())),
            AddedCall::BackupView => {
                self.caller.may(Action::Backup, "")?;
                let _turn = self.query_turn().await;
                self.edge.backups.view().await.map(AddedAnswer::BackupView)
            }
            AddedCall::Forwards => Ok(AddedAnswer::Forwards(self.edge.forwards)),
            AddedCall::Submit(submission, uses) => self.on_submit(submission, &uses).await.map(AddedAnswer::Outcomes),
            AddedCall::Parked { prefix, after } => {
                self.count(Request::Query, self.on_parked(prefix, after)).await.map(AddedAnswer::Parked)
            }
            AddedCall::MayBootstrap => self.on_may_bootstrap().await.map(AddedAnswer::MayBootstrap),
            AddedCall::AllowBootstrap(code) => {
                self.on_allow_bootstrap(code).await.map(|()| AddedAnswer::BootstrapAllowed)
            }
            AddedCall::Reservation(call) => {
                self.count(Request::Reservation, self.on_reservation(call)).await.map(AddedAnswer::Reservation)
            }
            AddedCall::Reservations { prefix, is_exact, after } => {
                let page = self.count(Request::Query, self.on_reservations(prefix, is_exact, after));
                page.await.map(AddedAnswer::Reservations)
            }
            _ => Err(Refusal::Invalid("this member does not know the call".into())),
        }
    }

    async fn level(&self) -> Result<Level, Refusal> {
        let _turn = self.query_turn().await;
        let time_us = self.edge.handle.majority_time_us();
        let level = self.edge.handle.visit(move |application: &mut LockApplication| application.level(time_us)).await;
        let mut level = level.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))?;
        let (access, tls) = (self.edge.access.as_ref(), self.edge.tls.as_ref());
        level.rules_fingerprint = Access::fingerprint(access);
        level.has_rejected_rules = access.is_some_and(Access::is_rejected);
        level.authorities_fingerprint = tls.map(Tls::authorities_fingerprint);
        level.has_rejected_tls = tls.is_some_and(Tls::is_rejected);
        level.listable_prefixes = self.caller.listable();
        Ok(level)
    }

    async fn upgrade(&self) -> Result<Level, Refusal> {
        self.caller.may(Action::Members, "")?;
        self.check_revision(RESERVATION_REVISION, "the new features").await?;
        self.confirm_primary().await?;
        let time_us = self.edge.handle.majority_time_us();
        let op = self.edge.handle.visit(move |application: &mut LockApplication| application.upgrade_op(time_us)).await;
        if let Some(op) = op.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))? {
            self.edge.handle.submit(op.encode(), false).await.map_err(answers::refusal_of)?;
            tracing::warn!(?op, client = %self.caller, "an operator has upgraded this cluster: older versions refuse it");
        }
        self.level().await
    }

    /// Returns [`Refusal::Invalid`] if a member may not know the ops of this revision. `features` names
    /// them for people, in the plural.
    pub(super) async fn check_revision(&self, revision: u32, features: &str) -> Result<(), Refusal> {
        if self.edge.uses_revision(revision) {
            return Ok(());
        }
        // A member that was replaced as primary may not know that the revision is in use.
        self.confirm_primary().await?;
        let deadline = Instant::now() + CONNECT_WAIT;
        while !self.edge.uses_revision(revision)
            && let Some(member) = self.edge.member_before(revision)
        {
            if Instant::now() >= deadline {
                return Err(Refusal::Invalid(format!(
                    "{features} can first be used when all members know them: member {member} has an older version, \
                     or is not connected"
                )));
            }
            tokio::time::sleep(CONNECT_WAIT / 20).await;
        }
        Ok(())
    }

    /// Like [`Edge::allows_revision`], but returns false only if this member is still the primary.
    pub(super) async fn may_use_revision(&self, revision: u32) -> Result<bool, Refusal> {
        if !self.edge.uses_revision(revision) {
            self.confirm_primary().await?;
        }
        Ok(self.edge.allows_revision(revision))
    }
}
