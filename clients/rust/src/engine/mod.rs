//! What libraries for other languages need on top of [`lock_client`].
//!
//! A [`Client`] opens its session at first use, and opens another one after a loss or a `fork()`.
//! Guards of an earlier session stay invalid. All waits are futures that own their data and run
//! under any executor. No thread of this crate calls into the other language: the language takes
//! [`Revocations`] from a queue.
//!
//! # Invariants
//!
//! - B1: A forked child never uses or drops a value that a thread of its parent can lock.
//!   [`ProcessLocal`] contains all such values.
//! - B2: [`Held::release`] frees the lock before it returns, even if futures still refer to it.
//! - B3: A lock with a maximum hold is invalid for one margin before the client releases it.
//! - B4: At most one revoke hook of a session runs at a time, and the session keeps the lock until
//!   that hook has returned.

mod client;
mod error;
mod guard;
mod held;
mod mutex;
mod once;
mod permits;
mod process_local;
mod request;
mod revocations;
mod sessions;
mod settings;
mod timer;
mod watch;

pub use client::Client;
pub use error::{Error, ErrorKind};
pub use held::Held;
pub use mutex::Mutex;
pub use once::{Job, Turn};
pub use process_local::ProcessLocal;
pub use request::{Request, Wait};
pub use revocations::{PendingRevocation, Revocations};
pub use settings::{Options, Settings, duration};
pub use watch::{Update, Watch};
