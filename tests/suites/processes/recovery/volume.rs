//! A volume that several clients share: files, a log for each client, and fences.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use lock_client::{FencingToken, FlushError, RecoveryToken, SessionId};

/// The volume, whose contents outlive every client.
#[derive(Default)]
pub(crate) struct Volume {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Value of each file, with the fencing token under which it was written.
    files: BTreeMap<String, (FencingToken, u64)>,
    logs: BTreeMap<SessionId, Vec<Record>>,
    /// The fenced clients, each with its newest recovery.
    fences: BTreeMap<SessionId, RecoveryToken>,
}

#[derive(Clone)]
struct Record {
    file: String,
    token: FencingToken,
    value: u64,
}

impl Volume {
    /// Writes to the client's log. The file changes at the next flush.
    pub(crate) fn write(
        &self,
        mount: SessionId,
        file: &str,
        token: FencingToken,
        value: u64,
    ) -> Result<(), &'static str> {
        let mut state = self.state();
        state.check(mount)?;
        state.logs.entry(mount).or_default().push(Record { file: file.to_owned(), token, value });
        Ok(())
    }

    /// Applies the client's log to the files.
    pub(crate) fn flush(&self, mount: SessionId) -> Result<(), FlushError> {
        let mut state = self.state();
        state.check(mount).map_err(FlushError::new)?;
        state.apply_log(mount);
        Ok(())
    }

    /// Value of the file.
    pub(crate) fn read(&self, file: &str) -> Option<u64> {
        self.state().files.get(file).map(|(_, value)| *value)
    }

    /// Rejects the client from now on, along with all older recoveries of it.
    pub(crate) fn fence(&self, mount: SessionId, token: RecoveryToken) -> Result<(), &'static str> {
        let mut state = self.state();
        if state.fences.get(&mount).is_some_and(|newest| *newest > token) {
            return Err("another recovers it");
        }
        state.fences.insert(mount, token);
        Ok(())
    }

    /// Applies a fenced client's log to the files.
    pub(crate) fn replay(&self, mount: SessionId, token: RecoveryToken) -> Result<(), &'static str> {
        let mut state = self.state();
        if state.fences.get(&mount) != Some(&token) {
            return Err("another recovers it");
        }
        state.apply_log(mount);
        Ok(())
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn check(&self, mount: SessionId) -> Result<(), &'static str> {
        if self.fences.contains_key(&mount) { Err("this mount is being recovered") } else { Ok(()) }
    }

    /// Applies the client's log to the files, without overwriting values from later holders of the lock.
    fn apply_log(&mut self, mount: SessionId) {
        for Record { file, token, value } in self.logs.remove(&mount).unwrap_or_default() {
            let written = self.files.entry(file).or_insert((token, value));
            if written.0 <= token {
                *written = (token, value);
            }
        }
    }
}
