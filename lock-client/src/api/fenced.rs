//! The resource's side of a lock: it refuses late writes.
//!
//! A holder can be stopped between its last call of [`crate::LockGuard::is_valid`] and the arrival
//! of its write: by the scheduler, a full network queue or a paused virtual machine. In that time
//! its lease can end, and another holder can write. Neither the lock service nor the holder can
//! prevent this. The resource can, because it sees both writes. Each grant of a lock has a greater
//! fencing token than the one before, so the resource stores the greatest token that has written,
//! and refuses smaller ones (Burrows, "The Chubby lock service for loosely-coupled distributed
//! systems", OSDI 2006, section 2.4).
//!
//! The check and the write are one step. So the writes are in the order of the grants, and no write
//! of an earlier grant follows one of a later grant. A late write that arrives *before* the next
//! grant's first write is still accepted. If that matters, the next holder writes once before it
//! reads; a [`FencedStore::write`] that changes nothing is enough.
//!
//! ```
//! use lock_client::{FencedStore, FencingToken, StaleToken};
//!
//! let balance = FencedStore::new(100);
//! // guard.token() of two grants of "accounts/7"
//! let (slow, quick) = (FencingToken(33), FencingToken(34));
//!
//! let seen = balance.write(slow, |balance| *balance).expect("the first");
//! // The holder of 33 is stopped for longer than its lease. The holder of 34 withdraws 80.
//! balance.write(quick, |balance| *balance -= 80).expect("newer");
//! // The first holder continues. Its write would restore the old balance.
//! let late = balance.write(slow, |balance| *balance = seen - 10);
//! assert_eq!(late, Err(StaleToken { token: slow, greatest: quick }));
//! assert_eq!(balance.read(quick, |balance| *balance), Ok(20));
//! ```

use std::sync::Mutex;

use lock_protocol::FencingToken;

use crate::shell::sync::unpoisoned;

/// The fencing token is older than one that has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("fencing token {token} is stale: {greatest} has written since")]
pub struct StaleToken {
    /// Token of the refused access.
    pub token: FencingToken,
    /// Greatest token that has written.
    pub greatest: FencingToken,
}

/// A resource that one lock protects, with the greatest fencing token that has written to it.
///
/// Use one store for each lock, because tokens of different locks cannot be compared. If the
/// resource outlives the process, store the greatest token with it, as durably as the resource, and
/// pass it to [`FencedStore::with_greatest`].
#[derive(Debug)]
pub struct FencedStore<T> {
    state: Mutex<(FencingToken, T)>,
}

impl<T> FencedStore<T> {
    /// A resource without writes. It accepts every token.
    pub fn new(resource: T) -> Self {
        FencedStore::with_greatest(resource, FencingToken(0))
    }

    /// A resource that was stored together with the result of [`FencedStore::greatest`].
    pub fn with_greatest(resource: T, greatest: FencingToken) -> Self {
        FencedStore { state: Mutex::new((greatest, resource)) }
    }

    /// Changes the resource under an exclusive lock. The store refuses smaller tokens from then on.
    ///
    /// # Errors
    /// A greater token has written. Nothing was changed.
    pub fn write<R>(&self, token: FencingToken, write: impl FnOnce(&mut T) -> R) -> Result<R, StaleToken> {
        let mut state = unpoisoned(self.state.lock());
        let (greatest, resource) = &mut *state;
        check(token, *greatest)?;
        *greatest = token;
        Ok(write(resource))
    }

    /// Reads the resource under a lock. This does not make the store refuse smaller tokens, because
    /// shared holders have different tokens and may all read.
    ///
    /// # Errors
    /// A greater token has written.
    pub fn read<R>(&self, token: FencingToken, read: impl FnOnce(&T) -> R) -> Result<R, StaleToken> {
        let state = unpoisoned(self.state.lock());
        check(token, state.0)?;
        Ok(read(&state.1))
    }

    /// Greatest token that has written; 0 if there was no write.
    pub fn greatest(&self) -> FencingToken {
        unpoisoned(self.state.lock()).0
    }
}

fn check(token: FencingToken, greatest: FencingToken) -> Result<(), StaleToken> {
    if token < greatest { Err(StaleToken { token, greatest }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_below_the_greatest_that_has_written_is_refused_and_changes_nothing() {
        let store = FencedStore::new(Vec::new());
        store.write(FencingToken(5), |all| all.push('a')).expect("the first");
        store.write(FencingToken(5), |all| all.push('b')).expect("the same grant");
        store.write(FencingToken(9), |all| all.push('c')).expect("a later grant");
        let stale = StaleToken { token: FencingToken(8), greatest: FencingToken(9) };
        assert_eq!(store.write(FencingToken(8), |all| all.push('d')), Err(stale));
        assert_eq!(store.read(FencingToken(8), Vec::len), Err(stale));
        assert_eq!(store.read(FencingToken(9), Clone::clone), Ok(vec!['a', 'b', 'c']));
    }

    #[test]
    fn readers_do_not_refuse_each_other() {
        let store = FencedStore::new(7);
        assert_eq!(store.read(FencingToken(6), |value| *value), Ok(7));
        assert_eq!(store.read(FencingToken(4), |value| *value), Ok(7));
        assert_eq!(store.greatest(), FencingToken(0));
    }

    #[test]
    fn a_restarted_store_refuses_the_same_tokens() {
        let before = FencedStore::new(());
        before.write(FencingToken(9), |()| ()).expect("the first");
        let after = FencedStore::with_greatest((), before.greatest());
        assert!(after.write(FencingToken(8), |()| ()).is_err());
    }
}
