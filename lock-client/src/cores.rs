//! The parts of the client that the simulator, the tests and the load generator need. **This is not an API for
//! applications**: it may change in any version.
//!
//! [`Opening`] opens a session. [`SimulatedClient`] then runs the client on one
//! thread, with a clock that its owner sets.

pub use crate::core::addresses::{Addresses, Peer};
pub use crate::core::cache::reuse::Caching;
pub use crate::core::cache::{CachedLock, GuardKey, YIELD_STARTS_MAX};
pub use crate::core::clerk::{ClerkEffect, ClerkEvent};
pub use crate::core::clock::Clocks;
pub use crate::core::grace::Grace;
pub use crate::core::opening::{OpenStep, Opening};
pub use crate::core::outbox::BatchId;
pub use crate::core::pool::{PoolEffect, PoolEvent, SocketId};
pub use crate::core::recovery::RecoveryEffect;
pub use crate::core::session::Session;
pub use crate::core::session_events::{CacheLimits, SessionEvent, Stage};
pub use crate::core::watch::{WatchQuestion, Watching};
pub use crate::shell::clerk::ClerkThread;
pub use crate::shell::drop_wait::set_drop_wait;
pub use crate::shell::permits::held::HeldPermit;
pub use crate::shell::simulated::{ClientEffect, Companion, HookCall, SimulatedClient};

/// Runs the client's clerk on this thread. The client still has its own connection.
#[must_use]
pub fn on_thread(mut builder: crate::Builder, thread: &ClerkThread) -> crate::Builder {
    builder.thread = Some(thread.clone());
    builder
}
