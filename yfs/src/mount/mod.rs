//! A mount: its session with the lock service, its caches, its log, and the file operations.

pub(crate) mod attributes;
pub(crate) mod cache;
pub(crate) mod data;
mod durability;
pub(crate) mod edit;
pub(crate) mod file_locks;
pub(crate) mod handles;
pub(crate) mod held;
mod holes;
mod isolation;
pub(crate) mod keeper;
pub(crate) mod kernel;
pub(crate) mod kernel_cache;
pub(crate) mod listing;
pub(crate) mod log;
pub(crate) mod names;
pub(crate) mod numbers;
pub(crate) mod open_files;
mod operations;
pub(crate) mod page_cache;
pub(crate) mod privileges;
pub(crate) mod rename;
mod replies;
pub(crate) mod serving;
pub(crate) mod session;
mod tidying;
