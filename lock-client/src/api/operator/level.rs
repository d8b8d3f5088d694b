//! Operator calls that read a member's settings, and switch the cluster to clock tokens.

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Level, Refusal};
use wire::{DialError, Endpoint, Tls};

use super::{Operator, delivery};
use crate::shell::connection::calls::QUERY_TIMEOUT;
use crate::shell::connection::dial::{SLOW_DIAL_TIMEOUT, context, dial_service};

impl Operator {
    /// Returns the features enabled in a member's state, and the files it uses. Requires a tokio runtime.
    ///
    /// # Errors
    /// Fails with [`Refusal::Invalid`] if the member is too old, or [`Refusal::Unknown`] if it does not respond.
    pub async fn level_at(member: &Endpoint, tls: Option<&Tls>) -> Result<Level, Refusal> {
        ask_level(member, tls, AuxiliaryCall::Level).await
    }

    /// Returns a member's `preferred-primaries` setting.
    ///
    /// # Errors
    /// See [`Operator::level_at`].
    pub async fn preferred_primaries_at(member: &Endpoint, tls: Option<&Tls>) -> Result<Vec<u64>, Refusal> {
        match ask(member, tls, AuxiliaryCall::PreferredPrimaries).await? {
            AuxiliaryAnswer::PreferredPrimaries(ids) => Ok(ids),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Returns whether a member has `forward-listen` set.
    ///
    /// # Errors
    /// See [`Operator::level_at`].
    pub async fn forwards_at(member: &Endpoint, tls: Option<&Tls>) -> Result<bool, Refusal> {
        match ask(member, tls, AuxiliaryCall::Forwards).await? {
            AuxiliaryAnswer::Forwards(forwards) => Ok(forwards),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Permanently switches the cluster to clock tokens, unless the primary is configured with `tokens = counter`. The
    /// call is safe to retry. Requires a tokio runtime.
    ///
    /// # Errors
    /// Fails like [`Operator::level_at`], or with the primary's rejection.
    pub async fn upgrade_at(primary: &Endpoint, tls: Option<&Tls>) -> Result<Level, Refusal> {
        ask_level(primary, tls, AuxiliaryCall::Upgrade).await
    }
}

async fn ask_level(endpoint: &Endpoint, tls: Option<&Tls>, call: AuxiliaryCall) -> Result<Level, Refusal> {
    match ask(endpoint, tls, call).await? {
        AuxiliaryAnswer::Level(level) => Ok(level),
        _ => Err(Refusal::Unknown),
    }
}

/// Queries one member. Returns [`Refusal::Unknown`] if it does not respond.
pub(super) async fn ask(
    endpoint: &Endpoint,
    tls: Option<&Tls>,
    call: AuxiliaryCall,
) -> Result<AuxiliaryAnswer, Refusal> {
    let connected = dial_service(endpoint, tls, SLOW_DIAL_TIMEOUT).await.map_err(|error| match error {
        DialError::Outdated { .. } => Refusal::Invalid(error.to_string()),
        _ => Refusal::Unknown,
    })?;
    let is_change = matches!(call, AuxiliaryCall::Upgrade);
    let answer = connected.server.service.auxiliary(context(), call);
    let answer = async { if is_change { delivery::attempt(answer).await } else { answer.await } };
    match tokio::time::timeout(QUERY_TIMEOUT, answer).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) | Err(_) => Err(Refusal::Unknown),
    }
}
