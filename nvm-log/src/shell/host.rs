//! What a store reads from the machine: a monotonic clock and random numbers.

use std::hash::{BuildHasher, Hasher};
use std::sync::LazyLock;
use std::time::Instant;

/// Monotonic time since an arbitrary moment in this process, in ns.
pub(crate) fn clock_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(START.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// A random number, from the seed of the standard library's hash maps.
pub(crate) fn random_salt() -> u64 {
    std::hash::RandomState::new().build_hasher().finish()
}
