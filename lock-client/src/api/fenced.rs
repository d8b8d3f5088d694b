//! The resource's side of a lock, which rejects late writes.
//!
//! A holder can be stalled between its last call to [`crate::LockGuard::is_valid`] and the arrival of its write,
//! whether by the scheduler, a full network queue or a paused virtual machine. In that time its lease can expire, and
//! another holder can write. Neither the lock service nor the holder can prevent this, but the resource can, because it
//! sees both holders. Each grant of a lock has a higher fencing token than the one before, so the resource stores the
//! highest token it has seen and rejects lower ones (Burrows, "The Chubby lock service for loosely-coupled distributed
//! systems", OSDI 2006, section 2.4).
//!
//! **A holder presents its token with every read and every write.** Checking only the writes loses updates: 33 reads,
//! 34 reads, 33 writes, 34 writes, and both writes pass. After a read, the resource therefore also rejects writes from
//! earlier grants. It does not reject their reads, because shared holders have different tokens.
//! `docs/guides/fencing.md` gives the same rule for databases.
//!
//! ```
//! use lock_client::{FencedStore, FencingToken, StaleToken};
//!
//! let balance = FencedStore::new(100);
//! // guard.token() of two grants of "accounts/7"
//! let (slow, quick) = (FencingToken(33), FencingToken(34));
//!
//! let old = balance.read(slow, |balance| *balance).expect("the first");
//! // The holder of 33 is stopped for longer than its lease. The holder of 34 reads.
//! let current = balance.read(quick, |balance| *balance).expect("newer");
//! // The first holder continues. The second one would overwrite its withdrawal.
//! let late = balance.write(slow, |balance| *balance = old - 10);
//! assert_eq!(late, Err(StaleToken { token: slow, greatest: quick }));
//! balance.write(quick, |balance| *balance = current - 80).expect("the newest");
//! ```

use std::sync::Mutex;

use lock_protocol::FencingToken;

use crate::shell::sync::unpoisoned;

/// A conflicting holder with a higher fencing token has accessed the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("fencing token {token} is stale: {greatest} has used the resource since")]
pub struct StaleToken {
    /// The rejected token.
    pub token: FencingToken,
    /// The highest token used for a write or, if a write was rejected, for any access.
    pub greatest: FencingToken,
}

/// A resource protected by one lock, which tracks the highest fencing tokens used to access it.
///
/// Use one store per lock, because tokens from different locks are not comparable. If the resource
/// outlives the process, persist [`FencedStore::greatest`] and [`FencedStore::seen`] as durably as the
/// resource before replying to a holder, and restore them with [`FencedStore::with_tokens`].
#[derive(Debug)]
pub struct FencedStore<T> {
    state: Mutex<State<T>>,
}

#[derive(Debug)]
struct State<T> {
    /// The highest token used for a write.
    written: FencingToken,
    /// The highest token used for a read or write. It is at least `written`.
    seen: FencingToken,
    resource: T,
}

impl<T> FencedStore<T> {
    /// Wraps a resource that no holder has used yet. It accepts any token except 0, which is never issued.
    pub fn new(resource: T) -> Self {
        FencedStore::with_greatest(resource, FencingToken(0))
    }

    /// Restores a resource that was saved with only [`FencedStore::greatest`].
    ///
    /// Such a store has forgotten its reads, which is safe only if every writer also does its reading
    /// through [`FencedStore::write`]. Otherwise, use [`FencedStore::with_tokens`].
    pub fn with_greatest(resource: T, greatest: FencingToken) -> Self {
        FencedStore::with_tokens(resource, greatest, greatest)
    }

    /// Restores a resource that was saved with [`FencedStore::greatest`] and [`FencedStore::seen`].
    pub fn with_tokens(resource: T, greatest: FencingToken, seen: FencingToken) -> Self {
        FencedStore { state: Mutex::new(State { written: greatest, seen: seen.max(greatest), resource }) }
    }

    /// Modifies the resource under an exclusive lock. From then on, the store rejects lower tokens.
    ///
    /// # Errors
    /// Fails, without changing anything, if a higher token was already used for a read or write.
    pub fn write<R>(&self, token: FencingToken, write: impl FnOnce(&mut T) -> R) -> Result<R, StaleToken> {
        let mut state = unpoisoned(self.state.lock());
        check(token, state.seen)?;
        state.written = token;
        state.seen = token;
        Ok(write(&mut state.resource))
    }

    /// Reads the resource under a lock. From then on, the store rejects writes with lower tokens.
    ///
    /// # Errors
    /// Fails if a higher token was already used for a write.
    pub fn read<R>(&self, token: FencingToken, read: impl FnOnce(&T) -> R) -> Result<R, StaleToken> {
        let mut state = unpoisoned(self.state.lock());
        check(token, state.written)?;
        state.seen = state.seen.max(token);
        Ok(read(&state.resource))
    }

    /// Returns the highest token used for a write, or 0 if none.
    pub fn greatest(&self) -> FencingToken {
        unpoisoned(self.state.lock()).written
    }

    /// Returns the highest token used for a read or write, or 0 if none.
    pub fn seen(&self) -> FencingToken {
        unpoisoned(self.state.lock()).seen
    }
}

fn check(token: FencingToken, greatest: FencingToken) -> Result<(), StaleToken> {
    if token < greatest || token.0 == 0 { Err(StaleToken { token, greatest }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_below_the_highest_that_has_written_is_rejected_and_changes_nothing() {
        let store = FencedStore::new(Vec::new());
        assert!(store.write(FencingToken(0), |all| all.push('z')).is_err(), "no grant has token 0");
        store.write(FencingToken(5), |all| all.push('a')).expect("the first");
        store.write(FencingToken(5), |all| all.push('b')).expect("the same grant");
        store.write(FencingToken(9), |all| all.push('c')).expect("a later grant");
        let stale = StaleToken { token: FencingToken(8), greatest: FencingToken(9) };
        assert_eq!(store.write(FencingToken(8), |all| all.push('d')), Err(stale));
        assert_eq!(store.read(FencingToken(8), Vec::len), Err(stale));
        assert_eq!(store.read(FencingToken(9), Clone::clone), Ok(vec!['a', 'b', 'c']));
    }

    #[test]
    fn a_read_fences_off_a_late_write_from_an_earlier_grant_even_after_a_restart() {
        let slow = FencingToken(33);
        let quick = FencingToken(34);
        let store = FencedStore::new(0);
        for token in [slow, quick, slow] {
            assert_eq!(store.read(token, |value| *value), Ok(0));
        }
        let restarted = FencedStore::with_tokens(0, store.greatest(), store.seen());
        for store in [store, restarted] {
            assert_eq!(store.read(slow, |value| *value), Ok(0));
            assert_eq!(store.write(slow, |value| *value = 1), Err(StaleToken { token: slow, greatest: quick }));
            assert_eq!(store.write(quick, |value| *value = 1), Ok(()));
        }
    }

    #[test]
    fn readers_do_not_fence_each_other_off() {
        let store = FencedStore::new(7);
        assert_eq!(store.read(FencingToken(6), |value| *value), Ok(7));
        assert_eq!(store.read(FencingToken(4), |value| *value), Ok(7));
        assert_eq!(store.greatest(), FencingToken(0));
    }

    #[test]
    fn a_restarted_store_rejects_the_same_tokens() {
        let before = FencedStore::new(());
        before.write(FencingToken(9), |()| ()).expect("the first");
        let after = FencedStore::with_greatest((), before.greatest());
        assert!(after.write(FencingToken(8), |()| ()).is_err());
    }
}
