//! Message prefixes that clients use to classify a [`Refusal`](crate::Refusal), as specified in `spec/errors.txt`. They
//! must never change, because deployed clients match on them and some appear in op replies.

/// `Invalid`: a quota is used up.
pub const QUOTA: &str = "the quota ";
/// `Invalid`: the limit on client connections.
pub const CONNECTIONS: &str = "the primary has reached its limit ";
/// `Invalid`: the limit on watches per connection.
pub const CONNECTION_WATCHES: &str = "this connection has reached its limit ";
/// `Busy`: a limit on the replicated state.
pub const AT_MOST: &str = "at most ";
/// `Busy`: the limit on watches across all connections.
pub const WATCHES: &str = "the primary is limited to ";
/// `Busy`: the limit on watched prefixes.
pub const PREFIXES: &str = "clients watch ";
/// `Denied`: the access rules do not allow the call.
pub const NO_RULE: &str = "no access rule allows";
