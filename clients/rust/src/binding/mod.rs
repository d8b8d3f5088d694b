//! What the libraries for Python and Node need on top of the engine. It is internal, and can change in any version.
//!
//! A [`Client`] survives a `fork()`. All waits are futures that own their data and run under any
//! executor. No thread of this module calls into the other language: the language takes
//! [`Revocations`] and [`Events`] from queues.
//!
//! The tests of this module are those of the libraries for Python and Node.
//!
//! # Invariants
//!
//! [`crate::engine`] has the others.
//!
//! - B4: At most one revoke hook of a session runs at a time, and the session keeps the lock until
//!   that hook has returned.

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
