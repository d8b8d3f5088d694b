//! Beginnings of the texts by which clients classify a [`Refusal`](crate::Refusal). `spec/errors.txt` specifies them.
//! Deployed clients match them, and some are part of the replies of ops, so they never change.

/// `Invalid`: a quota is used up.
pub const QUOTA: &str = "the quota ";
/// `Invalid`: the limit on client connections.
pub const CONNECTIONS: &str = "the primary has reached its limit ";
/// `Invalid`: the limit on the watches of one connection.
pub const CONNECTION_WATCHES: &str = "this connection has reached its limit ";
/// `Busy`: a limit of the replicated state.
pub const AT_MOST: &str = "at most ";
/// `Busy`: the limit on the watches of all connections.
pub const WATCHES: &str = "the primary is limited to ";
/// `Busy`: the limit on watched prefixes.
pub const PREFIXES: &str = "clients watch ";
/// `Denied`: the access rules do not allow the call.
pub const NO_RULE: &str = "no access rule allows";
