//! A session's locks.
//!
//! [`table`] looks up a [`local_lock`] by name. [`acquire`] and [`sets`] wait for locks, and return a [`guard`] for
//! each. [`tries`] ends that wait if a lock is in use, and [`pending_tries`] ends it if another local caller gets the
//! lock. A [`loan`] is the fast path for a cached lock. [`caching`] decides whether a lock stays cached, and
//! [`maintenance`] is the clerk's periodic work.

pub(crate) mod acquire;
mod acquisitions;
pub(crate) mod caching;
mod first_question;
mod grace;
pub(crate) mod guard;
pub(crate) mod loan;
pub(crate) mod local_lock;
pub(crate) mod maintenance;
pub(crate) mod pending_tries;
pub(crate) mod receipt;
mod refusals;
pub(crate) mod sections;
pub(crate) mod sets;
pub(crate) mod table;
pub(crate) mod transfer;
pub(crate) mod tries;
pub(crate) mod unused;
mod wins;
