//! Renewals that also check the waits of their sessions (L11).

use crate::{KeepAlive, RenewedSessions};

/// The request of `renew_waits`.
pub type RenewWaits = Vec<KeepAlive>;
/// The answer to [`RenewWaits`].
pub type RenewedWaits = RenewedSessions;
