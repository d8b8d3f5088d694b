//! Functions for operators: whether members create a cluster, and letting them do so.

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, Refusal};
use wire::{Endpoint, Tls};

use super::Operator;
use super::level::ask;

impl Operator {
    /// Returns whether one member would help to create a cluster without an operator, if no member had data.
    ///
    /// # Errors
    /// As [`Operator::level_at`].
    pub async fn may_bootstrap_at(member: &Endpoint, tls: Option<&Tls>) -> Result<bool, Refusal> {
        match ask(member, tls, AuxiliaryCall::MayBootstrap).await? {
            AuxiliaryAnswer::MayBootstrap(may) => Ok(may),
            _ => Err(Refusal::Unknown),
        }
    }

    /// Lets a member with this bootstrap code help to create a cluster during the next seconds. It has no
    /// effect on a member that has a cluster.
    ///
    /// # Errors
    /// As [`Operator::level_at`]. Also [`Refusal::Invalid`] if the member has another code or none.
    pub async fn allow_bootstrap_at(member: &Endpoint, tls: Option<&Tls>, code: &str) -> Result<(), Refusal> {
        match ask(member, tls, AuxiliaryCall::AllowBootstrap(code.to_owned())).await? {
            AuxiliaryAnswer::BootstrapAllowed => Ok(()),
            _ => Err(Refusal::Unknown),
        }
    }
}
