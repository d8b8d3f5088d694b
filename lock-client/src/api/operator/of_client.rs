//! The operator calls that are also available directly on a [`LockClient`].

use std::pin::pin;

use futures::future::{Either, select};
use lock_protocol::{
    FencingToken, ForceRelease, ForcedGrant, Listed, Listing, LockEntry, LockName, Mark, MemberStatus, Query,
    QueryAnswer, RetainedLocks, SessionEntry, SessionId, WatchedLock,
};

use super::{Operator, Via};
use crate::api::client::LockClient;
use crate::api::members::member_status;
use crate::core::permit_watch::SemaphoreEntry;
use crate::core::wait_graph::{Deadlock, WaitGraph};
use crate::error::QueryError;

/// Adds these [`Operator`] methods to the client.
macro_rules! from_operator {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)*) => {
        impl LockClient {$(
            #[doc = concat!("See [`Operator::", stringify!($name), "`], including its errors.")]
            pub async fn $name(&self, $($argument: $type),*) -> Result<$answer, QueryError> {
                self.operator().$name($($argument),*).await
            }
        )*}
    };
}

from_operator! {
    locks(prefix: &str) -> Vec<LockEntry>;
    locks_page(prefix: &str, after: Option<LockName>, limit: usize) -> (Vec<LockEntry>, bool);
    values_page(prefix: &str, after: Option<LockName>, limit: usize) -> (Vec<WatchedLock>, bool);
    inspect(name: impl AsRef<str>) -> LockEntry;
    kept_page(after: Option<SessionId>) -> (Vec<RetainedLocks>, bool);
    force_release(force: ForceRelease) -> Vec<ForcedGrant>;
    force_kept(name: impl AsRef<str>, token: FencingToken) -> Vec<ForcedGrant>;
    query(query: Query) -> QueryAnswer;
    semaphores(prefix: &str) -> Vec<SemaphoreEntry>;
    inspect_semaphore(name: impl AsRef<str>) -> SemaphoreEntry;
    force_permit(force: ForceRelease) -> Vec<ForcedGrant>;
    marks(prefix: &str) -> Vec<Mark>;
    delete_mark(name: impl AsRef<str>) -> Option<Mark>;
    sessions() -> Vec<SessionEntry>;
    wait_graph(prefix: &str) -> WaitGraph;
    deadlocks(prefix: &str) -> Vec<Deadlock>;
    list(listing: Listing) -> Listed;
}

impl LockClient {
    /// Returns the administrative API, using this client's connection. Like a clone, it keeps the
    /// session alive.
    pub fn operator(&self) -> Operator {
        Operator(Via::Session(self.clone()))
    }

    /// Returns a member's self-reported status.
    ///
    /// # Errors
    /// Fails if the member does not respond.
    pub async fn member_status(&self, endpoint: &str) -> Result<MemberStatus, QueryError> {
        self.shared().run_unless_forked(QueryError::Closed, self.ask_member(endpoint)).await
    }

    async fn ask_member(&self, endpoint: &str) -> Result<MemberStatus, QueryError> {
        let endpoint = endpoint.to_owned();
        let tls = self.tls().cloned();
        let asked = self.shared().handle.spawn(async move { member_status(&endpoint, tls.as_ref()).await });
        // The clerk's runtime runs no tasks once the session has ended.
        match select(asked, pin!(self.shared().until_ended())).await {
            Either::Left((answer, _)) => answer.unwrap_or(Err(QueryError::Closed)),
            Either::Right(_) => Err(QueryError::Closed),
        }
    }
}
