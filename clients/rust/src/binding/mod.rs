//! What the Python and Node libraries need on top of the engine. This module is internal and can change in any version.
//!
//! A [`Client`] survives a `fork()`. All waits are futures that own their data and run on any executor. This module's
//! threads never call into the host language, which instead reads [`Revocations`] and [`Events`] from queues.
//!
//! This module is tested through the Python and Node libraries.
//!
//! # Invariants
//!
//! See [`crate::engine`] for the other rules.
//!
//! - B4: A session runs at most one revoke hook at a time, and keeps the lock until that hook has returned.

mod acquiring;
mod client;
mod events;
mod once;
mod revocations;
mod watch;

pub use wire::readable;

pub use crate::engine::{
    CurrentUses, Error, ErrorKind, Event, EventKind, Held, Job, Loss, Mutex, Options, ProcessLocal, Purpose, Queue,
    Request, Settings, State, Wait, duration, duration_between, outage_grace,
};
pub use crate::listener;

pub use self::acquiring::Acquiring;
pub use self::client::Client;
pub use self::events::Events;
pub use self::once::{Turn, between, every};
pub use self::revocations::{PendingRevocation, Revocations};
pub use self::watch::{Edit, Update, Watch};
