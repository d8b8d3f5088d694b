//! Byte-range locks on a file, as taken by `fcntl` and `flock`.
//!
//! An owner can lock a byte for reading or for writing. A new lock replaces the owner's existing locks in its range.
//! Write locks exclude all other owners' locks.
//!
//! The list also records blocked requests, called *waits*, in arrival order. A wait is stored as an `fcntl` lock beyond
//! the maximum offset, so a version of yfs that does not know about waits preserves it and sees no conflict.
//!
//! A *claim* reserves a file's `fcntl` locks for one mount. It is stored as a write lock on the whole file that does
//! not exclude owners on its own mount, so it also keeps out versions of yfs that do not know about claims.

use serde::{Deserialize, Serialize};

use super::change::MountId;

/// Set in a wait's start offset and owner number. `fcntl` offsets only use 63 bits.
const WAIT_BIT: u64 = 1 << 63;
/// Set in a claim's owner number.
const CLAIM_BIT: u64 = 1 << 62;

/// The system call that took a lock. Locks of different kinds do not affect each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// `fcntl`.
    Range,
    /// `flock`, which locks the whole file.
    File,
}

/// A lock owner: a process or an open file on a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) mount: MountId,
    pub(crate) kind: Kind,
    /// Identifies the owner within that mount.
    pub(crate) number: u64,
}

impl Owner {
    /// Whether this owner's only lock is a claim.
    pub(crate) fn is_claim(&self) -> bool {
        self.number & CLAIM_BIT != 0
    }
}

/// A locked range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RangeLock {
    pub(crate) owner: Owner,
    /// The process that took the lock, for display.
    pub(crate) pid: u32,
    pub(crate) is_write: bool,
    /// First byte.
    pub(crate) start: u64,
    /// Last byte.
    pub(crate) end: u64,
}

impl RangeLock {
    /// The claim for the given file handle.
    pub(crate) fn claim(mount: MountId, handle: u64) -> RangeLock {
        let owner = Owner { mount, kind: Kind::Range, number: handle | CLAIM_BIT };
        RangeLock { owner, pid: 0, is_write: true, start: 0, end: WAIT_BIT - 1 }
    }

    pub(crate) fn is_claim(&self) -> bool {
        self.owner.is_claim()
    }

    /// The entry that represents a wait for this lock.
    pub(crate) fn to_wait(self) -> RangeLock {
        let owner = Owner { kind: Kind::Range, number: self.owner.number | WAIT_BIT, ..self.owner };
        RangeLock { owner, start: self.start | WAIT_BIT, ..self }
    }

    /// The lock being waited for, if this entry is a wait. Only an `flock` lock ends at the maximum value.
    fn awaited_lock(&self) -> Option<RangeLock> {
        let kind = if self.end == u64::MAX { Kind::File } else { Kind::Range };
        let owner = Owner { kind, number: self.owner.number & !WAIT_BIT, ..self.owner };
        (self.start & WAIT_BIT != 0).then_some(RangeLock { owner, start: self.start & !WAIT_BIT, ..*self })
    }

    fn excludes(&self, other: &RangeLock) -> bool {
        if self.owner.mount == other.owner.mount && (self.is_claim() || other.is_claim()) {
            return false;
        }
        let is_rival = self.owner != other.owner && self.owner.kind == other.owner.kind;
        is_rival && self.start <= other.end && other.start <= self.end && (self.is_write || other.is_write)
    }
}

/// All byte-range locks on a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ranges(pub(crate) Vec<RangeLock>);

impl Ranges {
    /// Finds another owner's lock that conflicts with this one.
    pub(crate) fn conflict(&self, new: &RangeLock) -> Option<&RangeLock> {
        self.0.iter().find(|lock| lock.excludes(new))
    }

    /// Finds a claim held by a mount other than `mount`.
    pub(crate) fn other_mounts_claim(&self, mount: MountId) -> Option<RangeLock> {
        self.0.iter().find(|lock| lock.is_claim() && lock.owner.mount != mount).copied()
    }

    /// What a request has to wait for: a conflicting lock, or else a free lock that an earlier waiter wants. `own` is
    /// the request's own wait.
    pub(crate) fn obstacle(&self, new: &RangeLock, own: Option<RangeLock>) -> Option<RangeLock> {
        if let Some(lock) = self.conflict(new) {
            return Some(*lock);
        }
        self.waits_before(new, own).find(|wanted| self.conflict(wanted).is_none())
    }

    /// The conflicting locks that earlier requests are waiting for. `own` is the new request's own wait.
    pub(crate) fn waits_before(&self, new: &RangeLock, own: Option<RangeLock>) -> impl Iterator<Item = RangeLock> {
        let earlier = self.0.iter().take_while(move |entry| Some(**entry) != own);
        earlier.filter_map(RangeLock::awaited_lock).filter(|wanted| wanted.excludes(new))
    }

    /// The locks that requests are waiting for, even though no lock or earlier waiter is in their way.
    pub(crate) fn awaited_free_locks(&self) -> impl Iterator<Item = RangeLock> {
        let is_free = move |wanted: &RangeLock| self.conflict(wanted).is_none();
        let is_first =
            move |wanted: &RangeLock| !self.waits_before(wanted, Some(wanted.to_wait())).any(|it| is_free(&it));
        self.0.iter().filter_map(RangeLock::awaited_lock).filter(is_free).filter(is_first)
    }

    /// Whether an owner holds any lock.
    pub(crate) fn has_owner(&self, owner: Owner) -> bool {
        self.0.iter().any(|lock| lock.owner == owner)
    }

    pub(crate) fn has_write_lock(&self, owner: Owner) -> bool {
        self.0.iter().any(|lock| lock.owner == owner && lock.is_write)
    }

    /// Removes a mount's waits, but keeps its locks.
    pub(crate) fn forget_waits(&mut self, mount: MountId) {
        self.0.retain(|entry| entry.owner.mount != mount || entry.awaited_lock().is_none());
    }

    /// Number of locked ranges.
    pub(crate) fn lock_count(&self) -> usize {
        self.0.len() - self.wait_count()
    }

    pub(crate) fn wait_count(&self) -> usize {
        self.0.iter().filter_map(RangeLock::awaited_lock).count()
    }

    /// Removes all of an ended mount's locks.
    pub(crate) fn forget(&mut self, ended: MountId) {
        self.0.retain(|lock| lock.owner.mount != ended);
    }

    /// Returns the list with these owners' locks transferred from an ended mount to its next session. Returns `None` if
    /// none of them is listed, for example because another mount has removed them (Y14).
    pub(crate) fn with_locks_adopted(&self, owners: &[Owner], mount: MountId) -> Option<Ranges> {
        let is_listed = owners.iter().any(|owner| self.has_owner(*owner));
        let mut ranges = self.clone();
        for lock in ranges.0.iter_mut().filter(|lock| owners.contains(&lock.owner)) {
            lock.owner.mount = mount;
        }
        for owner in owners.iter().filter(|owner| owner.mount != mount) {
            ranges.forget(owner.mount);
        }
        is_listed.then_some(ranges)
    }

    /// Unlocks a range for an owner.
    pub(crate) fn unlock(&mut self, owner: Owner, start: u64, end: u64) {
        let mut rest = Vec::new();
        for lock in self.0.drain(..) {
            if lock.owner != owner || lock.end < start || end < lock.start {
                rest.push(lock);
                continue;
            }
            if lock.start < start {
                rest.push(RangeLock { end: start - 1, ..lock });
            }
            if end < lock.end {
                rest.push(RangeLock { start: end + 1, ..lock });
            }
        }
        self.0 = rest;
    }

    /// Locks a range. There must be no conflict.
    pub(crate) fn lock(&mut self, mut new: RangeLock) {
        self.unlock(new.owner, new.start, new.end);
        // Merge adjacent locks of the same kind, to keep the list short.
        self.0.retain(|lock| {
            let is_same = lock.owner == new.owner && lock.is_write == new.is_write;
            let touches = lock.end.checked_add(1) == Some(new.start) || new.end.checked_add(1) == Some(lock.start);
            if is_same && touches {
                new.start = new.start.min(lock.start);
                new.end = new.end.max(lock.end);
            }
            !(is_same && touches)
        });
        self.0.push(new);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BYTES: u64 = 12;

    fn owner(number: u64) -> Owner {
        Owner { mount: MountId(1), kind: Kind::Range, number }
    }

    #[test]
    fn waits_keep_their_order_and_do_not_count_as_locks() {
        for (kind, end) in [(Kind::Range, u64::MAX >> 1), (Kind::File, u64::MAX)] {
            let lock =
                |number| RangeLock { owner: Owner { kind, ..owner(number) }, pid: 1, is_write: true, start: 0, end };
            let mut ranges = Ranges(vec![lock(1).to_wait(), lock(2).to_wait()]);
            ranges.unlock(lock(1).owner, 0, u64::MAX);
            assert_eq!((ranges.conflict(&lock(3)), ranges.lock_count()), (None, 0));
            assert!(ranges.waits_before(&lock(3), None).eq([lock(1), lock(2)]));
            assert_eq!(ranges.waits_before(&lock(1), Some(lock(1).to_wait())).count(), 0);
        }
    }

    #[test]
    fn a_request_yields_only_to_a_waiter_whose_lock_is_free() {
        let lock = |number, is_write| RangeLock { owner: owner(number), pid: 1, is_write, start: 0, end: 9 };
        let holder = lock(1, false);
        let writer = lock(2, true);
        let reader = lock(3, false);
        let mut ranges = Ranges(vec![holder, writer.to_wait()]);
        assert_eq!(ranges.obstacle(&reader, None), None);
        assert_eq!(ranges.obstacle(&writer, Some(writer.to_wait())), Some(holder));
        ranges.unlock(holder.owner, 0, 9);
        assert_eq!(ranges.obstacle(&reader, None), Some(writer));
        assert_eq!(ranges.obstacle(&writer, Some(writer.to_wait())), None);
    }

    #[test]
    fn a_claim_excludes_only_the_claims_and_fcntl_locks_of_other_mounts() {
        let lock = |mount, kind| {
            let owner = Owner { mount: MountId(mount), kind, number: 1 };
            RangeLock { owner, pid: 1, is_write: false, start: 128, end: 128 }
        };
        let [own, other] = [1, 2].map(|mount| RangeLock::claim(MountId(mount), 2));
        let claimed = Ranges(vec![RangeLock::claim(MountId(1), 1)]);
        let requests = [own, lock(1, Kind::Range), lock(2, Kind::File), other, lock(2, Kind::Range)];
        assert_eq!(requests.map(|new| claimed.conflict(&new).is_some()), [false, false, false, true, true]);

        assert!(Ranges(vec![lock(2, Kind::Range)]).conflict(&own).is_some());
        assert!(Ranges(vec![lock(2, Kind::Range).to_wait()]).conflict(&own).is_none());
    }

    proptest! {
        /// Compares the list with a model that has one entry per byte and owner.
        #[test]
        fn ranges_behave_like_locks_on_single_bytes(
            steps in prop::collection::vec((0..3_u64, 0..BYTES, 0..BYTES, 0..3_u8), 1..40)
        ) {
            let mut ranges = Ranges::default();
            let mut table = [[0_u8; BYTES as usize]; 3];
            for (number, one, other, kind) in steps {
                let start = one.min(other);
                let end = one.max(other);
                let bytes = start as usize..=end as usize;
                let new = RangeLock { owner: owner(number), pid: 1, is_write: kind == 2, start, end };
                let blocks = |(other, row): (usize, &[u8; BYTES as usize])| {
                    other as u64 != number && row[bytes.clone()].iter().any(|held| held + kind > 2)
                };
                let is_free = kind == 0 || !table.iter().enumerate().any(blocks);
                prop_assert_eq!(kind == 0 || ranges.conflict(&new).is_none(), is_free);
                if is_free {
                    table[number as usize][bytes].fill(kind);
                    match kind {
                        0 => ranges.unlock(owner(number), start, end),
                        _ => ranges.lock(new),
                    }
                }
                for (number, row) in table.iter().enumerate() {
                    for (byte, kind) in (0..).zip(row) {
                        let covers = |lock: &&RangeLock| {
                            lock.owner == owner(number as u64) && (lock.start..=lock.end).contains(&byte)
                        };
                        let found: Vec<u8> = ranges.0.iter().filter(covers).map(|lock| 1 + u8::from(lock.is_write)).collect();
                        prop_assert_eq!(found, if *kind == 0 { vec![] } else { vec![*kind] });
                    }
                }
                let all: usize = table.iter().flatten().filter(|kind| **kind > 0).count();
                prop_assert!(ranges.0.len() <= all, "no lock is empty");
            }
        }
    }
}
