//! Connections to the store's members and to its bucket.

pub(crate) mod bucket;
pub(crate) mod copies;
pub(crate) mod credentials;
pub(crate) mod member;
pub(crate) mod primary;
pub(crate) mod reader;
pub(crate) mod slow_traffic;
mod transport;
mod uplink;
