//! What libraries for other languages need on top of the crate [`plumeria`].
//!
//! A [`Client`] survives a `fork()`. All waits are futures that own their data and run under any
//! executor. No thread of this crate calls into the other language: the language takes
//! [`Revocations`] and [`Events`] from queues.
//!
//! The tests of this crate are those of the libraries for Python and Node.
//!
//! # Invariants
//!
//! `plumeria::engine` has the others.
//!
//! - B4: At most one revoke hook of a session runs at a time, and the session keeps the lock until
//!   that hook has returned.
#![forbid(unsafe_code)]

mod acquiring;
mod client;
mod events;
mod once;
mod revocations;
mod watch;

pub use plumeria::engine::{
    Error, ErrorKind, Event, EventKind, Held, Job, Loss, Mutex, Options, ProcessLocal, Purpose, Request, Settings,
    State, Wait, duration, duration_between,
};
pub use plumeria::{engine::CurrentUses, engine::Queue, engine::outage_grace, listener};

pub use crate::acquiring::Acquiring;
pub use crate::client::Client;
pub use crate::events::Events;
pub use crate::once::{Turn, between, every};
pub use crate::revocations::{PendingRevocation, Revocations};
pub use crate::watch::{Edit, Update, Watch};
