//! Inode numbers for new files, with their locks.
//!
//! A new inode must be locked before another mount can see it. To avoid a request per new file, the mount acquires the
//! locks for many numbers at once. No other mount uses these numbers.

use std::collections::VecDeque;
use std::ops::Range;

use lock_client::{LOCK_SET_MAX, Mode, Wait};
use rustix::io::Errno;
use tokio::sync::Mutex;

use super::session::{Session, lock_errno, store_errno};
use crate::model::change::{Command, Done};
use crate::model::inode::Ino;
use crate::model::limits::{INODE_NUMBERS_PER_BATCH, OPERATION_TIMEOUT};

/// A mount's unused inode numbers.
#[derive(Debug, Default)]
pub(crate) struct InodeNumbers {
    free: Mutex<Free>,
}

#[derive(Debug, Default)]
struct Free {
    /// Numbers whose locks this mount holds.
    locked: VecDeque<Ino>,
    /// Reserved numbers.
    reserved: Range<u64>,
}

impl InodeNumbers {
    /// Returns an unused number whose lock the mount holds.
    pub(crate) async fn next(&self, session: &Session) -> Result<Ino, Errno> {
        let mut free = self.free.lock().await;
        if let Some(ino) = free.locked.pop_front() {
            return Ok(ino);
        }
        if free.reserved.is_empty() {
            let reserve = Command::Reserve { mount: session.mount, count: INODE_NUMBERS_PER_BATCH };
            match session.store.execute(&reserve).await {
                Ok(Done::Reserved(first)) => free.reserved = first.0..first.0 + INODE_NUMBERS_PER_BATCH,
                Ok(_) => return Err(Errno::IO),
                Err(error) => return Err(store_errno(&error)),
            }
        }
        let end = free.reserved.end.min(free.reserved.start + LOCK_SET_MAX as u64);
        let numbers: Vec<Ino> = (free.reserved.start..end).map(Ino).collect();
        let locks: Vec<_> = numbers.iter().map(|ino| (session.lock_name(*ino), Mode::Exclusive)).collect();
        let guards = session.locks.acquire_with(&locks, Wait::AtMost(OPERATION_TIMEOUT)).await;
        // The locks stay cached when the guards are dropped.
        drop(guards.map_err(|error| lock_errno("new files", &error))?);
        free.reserved.start = end;
        free.locked = numbers.into();
        free.locked.pop_front().ok_or(Errno::IO)
    }
}
