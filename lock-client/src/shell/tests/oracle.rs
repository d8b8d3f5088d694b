//! Invariants that must hold in every schedule.

use std::collections::BTreeMap;
use std::sync::Mutex;

use lock_protocol::{FencingToken, Mode};

use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::local_lock::LocalLock;

/// A user's guard.
#[derive(Clone, Copy, Debug)]
struct Acquisition {
    token: FencingToken,
    mode: Mode,
    term: u64,
}

#[derive(Debug, Default)]
struct Seen {
    next: u64,
    acquisitions: BTreeMap<u64, Acquisition>,
    /// Lease terms before this one have ended.
    term: u64,
    /// The grant whose hook is running, and the mode that the session keeps.
    flushing: Option<(FencingToken, Option<Mode>)>,
}

/// All users' guards. Its mutex comes from the standard library, so the checker does not switch threads there.
#[derive(Debug, Default)]
pub(super) struct Oracle {
    seen: Mutex<Seen>,
}

impl Oracle {
    fn with_seen<R>(&self, at: impl FnOnce(&mut Seen) -> R) -> R {
        at(&mut self.seen.lock().expect("a thread that panics fails the whole schedule"))
    }

    /// A user got a guard. `held` says whether the server knew its grant a moment earlier.
    pub(super) fn begin(&self, guard: &LockGuard, held: bool) -> u64 {
        let this = Acquisition { token: guard.token(), mode: guard.mode(), term: guard.key().term };
        let (id, others, flushing) = self.with_seen(|seen| {
            let others: Vec<Acquisition> = seen.acquisitions.values().copied().collect();
            seen.next += 1;
            seen.acquisitions.insert(seen.next, this);
            (seen.next, others, seen.flushing)
        });
        if !guard.is_valid() {
            return id;
        }
        assert!(held, "a valid guard without a grant at the server");
        let is_flushed = flushing.is_some_and(|(token, to)| token == this.token && !is_kept(to, this.mode));
        assert!(!is_flushed, "{this:?} while the hook runs");
        // A guard that was forcibly released also counts until it is dropped, because its user may not know yet.
        for other in others.iter().filter(|other| !other.mode.is_compatible_with(this.mode)) {
            assert!(other.term != this.term, "{this:?} beside {other:?}");
        }
        id
    }

    /// The user is about to downgrade its guard.
    pub(super) fn begin_downgrade(&self, id: u64) {
        self.with_seen(|seen| {
            seen.acquisitions.entry(id).and_modify(|one| one.mode = Mode::Shared);
        });
    }

    /// The user has a new guard in place of the old one.
    pub(super) fn replace_guard(&self, id: u64, guard: &LockGuard, local: &LocalLock) {
        let this = Acquisition { token: guard.token(), mode: guard.mode(), term: guard.key().term };
        let others: Vec<Acquisition> = self.with_seen(|seen| {
            seen.acquisitions.insert(id, this);
            seen.acquisitions.iter().filter(|(other, _)| **other != id).map(|(_, one)| *one).collect()
        });
        for other in others.iter().filter(|other| !other.mode.is_compatible_with(this.mode)) {
            assert!(!guard.is_valid() || !is_valid(*other, local), "{this:?} beside {other:?}");
        }
    }

    /// The user is about to drop its guard.
    pub(super) fn end(&self, id: u64) {
        self.with_seen(|seen| seen.acquisitions.remove(&id));
    }

    /// Lease terms before this one have ended.
    pub(super) fn on_term_end(&self, term: u64) {
        self.with_seen(|seen| seen.term = seen.term.max(term));
    }

    /// Fails if the guard is valid even though its lease term has already ended.
    pub(super) fn assert_invalid_after_term(&self, guard: &LockGuard) {
        let ended = self.with_seen(|seen| seen.term > guard.key().term);
        let valid = guard.is_valid();
        assert!(!(ended && valid), "a guard outlived its term");
    }

    /// The server is about to end the session. Fails if a guard is still valid.
    pub(super) fn assert_all_invalid(&self, local: &LocalLock) {
        let acquisitions: Vec<Acquisition> = self.with_seen(|seen| seen.acquisitions.values().copied().collect());
        for one in acquisitions {
            assert!(!is_valid(one, local), "{one:?} is valid while its grant ends at the server");
        }
    }

    /// The hook starts. The session keeps the mode `to`.
    pub(super) fn begin_flush(&self, token: FencingToken, to: Option<Mode>, local: &LocalLock) {
        let acquisitions: Vec<Acquisition> = self.with_seen(|seen| {
            assert!(
                seen.flushing.replace((token, to)).is_none_or(|(before, _)| before != token),
                "one grant flushed twice at once"
            );
            let is_in_the_way = |one: &Acquisition| one.token == token && !is_kept(to, one.mode);
            seen.acquisitions.values().copied().filter(is_in_the_way).collect()
        });
        for one in acquisitions {
            assert!(!is_valid(one, local), "a hook while {one:?} lives");
        }
    }

    /// The hook succeeded.
    pub(super) fn end_flush(&self) {
        self.with_seen(|seen| seen.flushing = None);
    }
}

fn is_valid(one: Acquisition, local: &LocalLock) -> bool {
    let grant = crate::core::cache::GuardKey::new(one.token, one.mode, one.term);
    !local.valid_for(grant).is_zero()
}

/// Whether users in this mode may keep their guards while the hook runs.
fn is_kept(to: Option<Mode>, mode: Mode) -> bool {
    to.is_some_and(|to| to.covers(mode))
}
