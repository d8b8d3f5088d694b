//! A member's settings: flags, environment variables and the configuration file.

pub(crate) mod bootstrap;
pub(crate) mod common;
pub(crate) mod config;
pub(crate) mod member_list;
pub(crate) mod settings;
pub(crate) mod table;
