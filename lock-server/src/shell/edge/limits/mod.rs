//! Limits on clients' use of a member: seats, fair shares, and reporting of usage and quotas.

pub(crate) mod forwarders;
pub(crate) mod seats;
pub(super) mod shares;
pub(crate) mod spares;
pub(crate) mod usage;
