//! Checks lock holders without asking the service.
//!
//! A client enters the oracle after a grant and leaves it before the release, so a client that has entered and has a
//! valid guard really does hold the lock. Tokens are compared under one mutex, in the order of entry. An exclusive
//! grant must have a higher token than all earlier grants to other clients. Shared grants overlap, so their tokens only
//! need to be higher than that of the last exclusive grant to another client. A client that reuses its cached lock
//! keeps the same token.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use lock_client::{LockGuard, Mode};

use super::failure::{Checked, wrong};

/// All the locks in a test. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Oracle(Arc<Mutex<BTreeMap<String, Lock>>>);

#[derive(Debug, Default)]
struct Lock {
    next_entry: u64,
    holders: BTreeMap<u64, (u64, Arc<LockGuard>)>,
    /// Each client's highest tokens.
    tokens: BTreeMap<u64, Tokens>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tokens {
    any: u64,
    exclusive: u64,
}

/// A lock that is registered with the oracle. Dropping it leaves the oracle and then releases the lock.
#[derive(Debug)]
pub struct Held {
    oracle: Oracle,
    name: String,
    entry: u64,
    token: u64,
}

impl Held {
    /// Fencing token of the grant.
    pub fn token(&self) -> u64 {
        self.token
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut locks = self.oracle.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Dropped under the mutex, so that the next holder enters only after this one has left.
        drop(locks.get_mut(&self.name).and_then(|lock| lock.holders.remove(&self.entry)));
    }
}

impl Oracle {
    /// Records that the client was granted a lock, and checks the grant.
    ///
    /// # Errors
    /// Fails if another client holds the lock in a conflicting mode, or if the token is too low.
    pub fn record_grant(&self, client: u64, guard: LockGuard) -> Checked<Held> {
        let name = guard.name().to_string();
        let token = guard.token().0;
        let exclusive = guard.mode() == Mode::Exclusive;
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let lock = locks.entry(name.clone()).or_default();
        let guard = Arc::new(guard);
        for (other, held) in lock.holders.values() {
            let excludes = exclusive || held.mode() == Mode::Exclusive;
            if excludes && guard.is_valid() && held.is_valid() {
                return wrong(format!(
                    "{name} is held twice: by client {other} ({}, token {}) and by client {client} ({}, token {token})",
                    held.mode(),
                    held.token(),
                    guard.mode()
                ));
            }
        }
        let others = lock.tokens.iter().filter(|(other, _)| **other != client).map(|(_, tokens)| tokens);
        let below = others.map(|tokens| if exclusive { tokens.any } else { tokens.exclusive }).max().unwrap_or(0);
        let own = lock.tokens.entry(client).or_default();
        if guard.is_valid() && token <= below {
            return wrong(format!("{name} was granted with token {token}, after another client had it with {below}"));
        }
        if guard.is_valid() && token < own.exclusive {
            return wrong(format!(
                "{name} was granted to client {client} with {token}, which had {} before",
                own.exclusive
            ));
        }
        own.any = own.any.max(token);
        if exclusive {
            own.exclusive = own.exclusive.max(token);
        }
        let entry = lock.next_entry;
        lock.next_entry += 1;
        lock.holders.insert(entry, (client, guard));
        Ok(Held { oracle: self.clone(), name, entry, token })
    }
}
