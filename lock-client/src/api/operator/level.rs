//! Functions for operators: which features a cluster has enabled, and enabling the others.

use lock_protocol::{
    AddedAnswer, AddedCall, BACKUP_VIEW_REVISION, CLOCK_REVISION, Extended, IDENTITY_REVISION, Level,
    LockServiceRequest, LockServiceResponse, Refusal,
};
use wire::{Endpoint, Expected, Hello, Role, Tls};

use super::Operator;
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::{SLOW_DIAL_TIMEOUT, context};

type Request = Extended<LockServiceRequest, AddedCall>;
type Response = Extended<LockServiceResponse, Result<AddedAnswer, Refusal>>;

impl Operator {
    /// Returns the features enabled in a member's state, and the files it uses. Requires a tokio runtime.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] if the member runs an older version, or [`Refusal::Unknown`] if it did not respond.
    pub async fn level_at(member: &Endpoint, tls: Option<&Tls>) -> Result<Level, Refusal> {
        ask_level(member, tls, AddedCall::Level).await
    }

    /// Returns one member's setting `preferred-primaries`.
    ///
    /// # Errors
    /// As [`Operator::level_at`].
    #[doc(hidden)]
    pub async fn preferred_primaries_at(member: &Endpoint, tls: Option<&Tls>) -> Result<Vec<u64>, Refusal> {
        match ask_since(IDENTITY_REVISION, member, tls, AddedCall::PreferredPrimaries).await? {
            AddedAnswer::PreferredPrimaries(ids) => Ok(ids),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Returns whether one member has the setting `forward-listen`.
    ///
    /// # Errors
    /// As [`Operator::level_at`].
    #[doc(hidden)]
    pub async fn forwards_at(member: &Endpoint, tls: Option<&Tls>) -> Result<bool, Refusal> {
        match ask_since(BACKUP_VIEW_REVISION, member, tls, AddedCall::Forwards).await? {
            AddedAnswer::Forwards(forwards) => Ok(forwards),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Enables all features of the primary's version, after which older versions cannot run the cluster. The call is
    /// safe to retry. Requires a tokio runtime.
    ///
    /// # Errors
    /// The same as for [`Operator::level_at`], or the primary's rejection.
    pub async fn upgrade_at(primary: &Endpoint, tls: Option<&Tls>) -> Result<Level, Refusal> {
        ask_level(primary, tls, AddedCall::Upgrade).await
    }
}

async fn ask_level(endpoint: &Endpoint, tls: Option<&Tls>, call: AddedCall) -> Result<Level, Refusal> {
    match ask(endpoint, tls, call).await? {
        AddedAnswer::Level(level) => Ok(level),
        _ => Err(Refusal::Unknown),
    }
}

/// Makes one call on a connection of its own.
pub(crate) async fn ask(endpoint: &Endpoint, tls: Option<&Tls>, call: AddedCall) -> Result<AddedAnswer, Refusal> {
    ask_since(CLOCK_REVISION, endpoint, tls, call).await
}

/// Like [`ask`], for a call that members know from this revision on.
pub(super) async fn ask_since(
    revision: u32,
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    call: AddedCall,
) -> Result<AddedAnswer, Refusal> {
    let hello = Hello { role: Role::Client, cluster: 0, sender: 0, secret: 0 };
    let dialled = wire::dial(tls.map(|tls| (tls, Expected::AnyMember)), endpoint, &hello, SLOW_DIAL_TIMEOUT).await;
    let (connection, _, member) = dialled.map_err(|_| Refusal::Unknown)?;
    if connection.revision() < revision {
        return Err(Refusal::Invalid(format!("member {member} has an older version: install the new one first")));
    }
    let new = tarpc::client::new::<Request, Response, _>(Default::default(), wire::transport(connection));
    let answer = tokio::select! {
        answer = tokio::time::timeout(QUERY_TIMEOUT, new.client.call(context(), Extended::Added(call))) => answer,
        _ = new.dispatch => return Err(Refusal::Unknown),
    };
    match answer {
        Ok(Ok(Extended::Added(answer))) => answer,
        _ => Err(Refusal::Unknown),
    }
}
