//! Whether caching pays for a lock. Any answer is safe, because a client may release an idle lock at
//! any time.
//!
//! When the first use of a grant ends, the client either releases the lock or starts a *trial*. The
//! next local use wins the trial, and a revoke or an eviction before that loses it. A lock that has
//! won its last trial always gets another one. For the other locks, the client's [`Score`] decides.

use lock_protocol::FencingToken;

use super::{CachedLock, GuardKey, State, Step};

/// Greatest score. A client changes its habit after half as many trials with the same result.
const SCORE_MAX: u8 = 32;
/// With a low score, one grant in 2^5 gets a trial. So the client notices when caching pays again.
const PROBE_BITS: u32 = 5;

/// When a client keeps a lock after its use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// If that has paid recently.
    Adaptive,
    /// Until the lock is revoked or evicted.
    Always,
    /// Not at all.
    Never,
}

/// The recent trials of all locks that had not won their previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Score(pub(crate) u8);

impl Score {
    /// Every client starts by caching.
    pub(crate) const FIRST: Score = Score(SCORE_MAX);

    pub(crate) fn after(self, is_won: bool) -> Score {
        Score(if is_won { (self.0 + 1).min(SCORE_MAX) } else { self.0.saturating_sub(1) })
    }

    /// Whether this grant gets a trial. A hash of the token chooses the probes, because a counter could
    /// choose the same locks in each round of a loop.
    pub(crate) fn favours(self, token: FencingToken) -> bool {
        let mut hash = token.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hash = (hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 > SCORE_MAX / 2 || hash >> (u64::BITS - PROBE_BITS) == 0
    }
}

/// The trials of one lock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reuse {
    /// Token of the last grant that had a trial, or 0.
    tried: u64,
    is_on_trial: bool,
    has_won: bool,
    /// The result of a trial that counts for the score, until the shell takes it.
    result: Option<bool>,
}

impl Reuse {
    pub(super) fn is_on_trial(self) -> bool {
        self.is_on_trial
    }

    #[inline]
    pub(super) fn end_trial(&mut self, is_won: bool) {
        if std::mem::take(&mut self.is_on_trial) {
            self.result = (!self.has_won).then_some(is_won);
            self.has_won = is_won;
        }
    }
}

impl<W> CachedLock<W> {
    /// Whether the lock has become idle under this guard's grant, and the client has not decided yet
    /// whether to keep it. The shell then calls [`CachedLock::begin_trial`] or [`CachedLock::give_up`].
    pub(crate) fn is_undecided(&self, guard: GuardKey) -> bool {
        let is_held = matches!(self.state, State::Held { grant, .. } if grant.token == guard.token);
        is_held && self.reuse.tried != guard.token.0 && self.is_idle()
    }

    /// The client keeps this grant in its cache.
    pub(crate) fn begin_trial(&mut self, token: FencingToken) {
        (self.reuse.tried, self.reuse.is_on_trial) = (token.0, true);
    }

    /// The client releases the grant, at once or when its lease is in force again.
    pub(crate) fn give_up(&mut self, step: &mut Step<'_, W>) {
        let given_up = self.given_up();
        if let State::Held { yielding, .. } = &mut self.state {
            *yielding = Some(given_up);
        }
        self.settle(step);
    }

    /// Whether the lock was used again when it was last cached.
    pub(crate) fn has_won_trial(&self) -> bool {
        self.reuse.has_won
    }

    /// Whether a trial that counts for the score was won, if one has ended since the last call.
    #[inline]
    pub(crate) fn take_trial_result(&mut self) -> Option<bool> {
        self.reuse.result.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_low_score_gives_a_trial_to_one_grant_in_32_whatever_the_distance_of_the_tokens() {
        for distance in [1, 2, 3, 16, 32, 89, 144, 1000, 4096] {
            let tried = (1..=32_000).filter(|grant| Score(0).favours(FencingToken(grant * distance))).count();
            assert!((850..1150).contains(&tried), "{tried} trials at a distance of {distance}");
        }
    }
}
