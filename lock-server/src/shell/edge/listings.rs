//! The handlers that read a page of the primary's state.

use lock_protocol::{
    Job, Listed, Listing, LockName, Nesting, OwnedSession, Page, ParkedLock, Query, Refusal, SessionId,
};

use super::access::Action;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::answers;
use crate::shell::application::LockApplication;
use crate::shell::watches::Kind;

impl Service {
    pub(super) async fn on_list(&self, listing: Listing) -> Result<Listed, Refusal> {
        let target = match &listing {
            Listing::Permits { prefix, .. } | Listing::Marks { prefix, .. } | Listing::Waits { prefix, .. } => prefix,
            Listing::Sessions { after }
                if self.caller.listable_prefixes().first().is_some_and(|first| !first.is_empty()) =>
            {
                return self.own_sessions(*after).await;
            }
            Listing::Sessions { .. } => "",
        };
        self.caller.authorize(Action::List, target)?;
        let is_watch = matches!(listing, Listing::Permits { watch: true, .. });
        let _watch = if is_watch { Some(self.begin_watch(Kind::Permits, target).await?) } else { None };
        self.read_page(move |application| application.list(&listing)).await?
    }

    /// A page of the sessions that belong to the client's identity. Only the last page can be empty.
    async fn own_sessions(&self, mut after: Option<SessionId>) -> Result<Listed, Refusal> {
        let own = self.caller.identity();
        loop {
            let Page { entries, more } =
                self.read_page(move |application| application.machine().owned_sessions(after)).await?;
            after = entries.last().map(|last| last.entry.session);
            let sessions: Vec<_> = entries.into_iter().filter(|it| it.identity == own).map(|it| it.entry).collect();
            if !more || !sessions.is_empty() {
                return Ok(Listed::Sessions { sessions, more });
            }
        }
    }

    pub(super) async fn on_jobs(&self, prefix: String, after: Option<LockName>) -> Result<Page<Job>, Refusal> {
        self.caller.authorize(Action::List, &prefix)?;
        self.read_page(move |application| application.machine().jobs(&prefix, after.as_ref())).await
    }

    pub(super) async fn on_parked(&self, prefix: String, after: Option<LockName>) -> Result<Page<ParkedLock>, Refusal> {
        self.caller.authorize(Action::List, &prefix)?;
        self.read_page(move |application| application.machine().parked(&prefix, after.as_ref())).await
    }

    pub(super) async fn on_owned_sessions(&self, after: Option<SessionId>) -> Result<Page<OwnedSession>, Refusal> {
        self.caller.authorize(Action::List, "")?;
        self.read_page(move |application| application.machine().owned_sessions(after)).await
    }

    pub(super) async fn on_nestings(&self, prefix: String, after: Option<SessionId>) -> Result<Page<Nesting>, Refusal> {
        self.caller.authorize(Action::List, &prefix)?;
        self.read_page(move |application| application.machine().nestings(after)).await
    }

    /// Reads from a state that is at least as recent as the call.
    pub(super) async fn read_page<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut LockApplication) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        self.call.large.take().await;
        let _turn = self.query_turn().await;
        self.confirm_primary().await?;
        self.edge.handle.visit(read).await.ok_or_else(|| Refusal::Busy("this member is overloaded".into()))
    }

    /// Submits an op that changes nothing. Its execution proves that this member is still the primary, and that its
    /// state is at least as recent as the call.
    pub(super) async fn confirm_primary(&self) -> Result<(), Refusal> {
        answers::answer(&self.submit_one(Op::Read(Query::Kept { after: None, limit: 1 })).await?).map(drop)
    }
}
