//! Former names, which keep working.
#![allow(deprecated, reason = "this file exports them")]

pub use lock_protocol::{Answer, ForcedTenure, KeptLocks, Recovering};
