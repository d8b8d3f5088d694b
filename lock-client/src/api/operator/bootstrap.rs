//! Operator calls that check whether members would create a cluster, and allow them to do so.

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Refusal};
use wire::{Endpoint, Tls};

use super::Operator;
use super::level::ask;

impl Operator {
    /// Returns whether this member would help create a cluster without an operator, if no member had data.
    ///
    /// # Errors
    /// See [`Operator::level_at`].
    pub async fn may_bootstrap_at(member: &Endpoint, tls: Option<&Tls>) -> Result<bool, Refusal> {
        match ask(member, tls, AuxiliaryCall::MayBootstrap).await? {
            AuxiliaryAnswer::MayBootstrap(may) => Ok(may),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Lets a member with this bootstrap code help create a cluster in the next few seconds. This has no effect on a
    /// member that already has a cluster.
    ///
    /// # Errors
    /// See [`Operator::level_at`]. Also fails with [`Refusal::Invalid`] if the member has a different code or none.
    pub async fn allow_bootstrap_at(member: &Endpoint, tls: Option<&Tls>, code: &str) -> Result<(), Refusal> {
        match ask(member, tls, AuxiliaryCall::AllowBootstrap(code.to_owned())).await? {
            AuxiliaryAnswer::BootstrapAllowed => Ok(()),
            _ => Err(Refusal::Unknown),
        }
    }
}
