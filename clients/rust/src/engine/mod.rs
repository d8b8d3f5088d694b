//! What this crate shares with the libraries for other languages. This module is internal and can change in any
//! version.
//!
//! [`Sessions`] opens a session on first use, and a new one whenever that is lost. Guards from an earlier session stay
//! invalid. All futures run on any executor.
//!
//! # Invariants
//!
//! - B1: A forked child never uses or drops a value that a thread of its parent can lock.
//!   [`ProcessLocal`] contains all such values.
//! - B2: [`Held::release`] frees the lock before it returns, even if futures still refer to it.
//! - B3: A lock with a maximum hold time is invalid for one safety margin before the client releases it.
//! - B5: Either a close waits for a critical section, or the section does not begin.

mod acquire;
mod calls;
mod current_uses;
mod error;
mod guard;
mod held;
mod holder;
mod mutex;
mod observation;
mod once;
mod process_local;
mod queue;
mod request;
mod sections;
mod session;
mod sessions;
mod settings;
mod stale_sections;
mod status;
mod timer;
mod watch;

pub use current_uses::CurrentUses;
pub use error::{Error, ErrorKind, Loss};
pub(crate) use guard::transfer;
pub use held::Held;
pub use holder::Awaited;
pub use lock_client::Wait;
pub use mutex::Mutex;
pub use once::{Job, Turn, period_between};
pub use process_local::ProcessLocal;
pub use queue::Queue;
pub use request::{Request, WaitLimits, outage_grace};
pub(crate) use session::Session;
pub use sessions::{Hook, Sessions};
pub(crate) use settings::TEST_CLUSTER_CREDENTIALS;
pub use settings::{Options, Settings, duration, duration_between};
pub use stale_sections::Purpose;
pub use status::{Event, EventKind, Listener, State};
pub use watch::{Places, Step, Watching};
