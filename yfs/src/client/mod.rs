//! Connections to the members of the store.

pub(crate) mod copies;
pub(crate) mod member;
pub(crate) mod primary;
pub(crate) mod reader;
