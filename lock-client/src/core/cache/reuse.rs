//! Whether caching pays for a lock. Any answer is safe, because a client may release an idle lock at
//! any time.
//!
//! When the first acquisition of a grant ends, the client either releases the lock or starts a *trial*. The
//! next local acquisition wins the trial, and a revoke or an eviction before that loses it. A hot lock that
//! merely cools has no result. A lock that has won its last trial always gets another one. For the other
//! locks, the client's [`Score`] decides.
//!
//! A history per name alone would say nothing about new names, and hints from the primary would require it to remember
//! the last holder of every free lock.

use lock_protocol::FencingToken;

use super::{CachedLock, GuardKey, State, Step};

/// The score if all recent trials were won.
const SCORE_MAX: u16 = u16::MAX;
/// A trial makes up one part in this many of the score. So 17 lost trials halve it.
const MEMORY: u16 = 24;
/// A lower score counts as this one, which gives a trial to one grant in 64. So the client notices when
/// caching pays again.
const SCORE_LEAST: u16 = SCORE_MAX / 8;

/// When a client keeps a lock after its acquisition ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// If that has paid recently.
    Adaptive,
    /// Until the lock is revoked or evicted.
    Always,
    /// Not at all.
    Never,
}

/// The share of the recent trials that were won, as a part of [`SCORE_MAX`]. Only the trials of locks that
/// had not won their previous one count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Score(pub(crate) u16);

impl Score {
    /// Every client starts by caching.
    pub(crate) const FIRST: Score = Score(SCORE_MAX);

    pub(crate) fn after(self, is_won: bool) -> Score {
        Score(if is_won { self.0 + (SCORE_MAX - self.0) / MEMORY } else { self.0 - self.0 / MEMORY })
    }

    /// Whether this grant gets a trial. Up to one half, the probability is the square of the score. So
    /// trials are rare if all locks move, and frequent while some locks that stay are not cached yet.
    ///
    /// A hash of the token chooses the grants, because a counter could choose the same locks in each round
    /// of a loop.
    pub(crate) fn favours(self, token: FencingToken) -> bool {
        let mut hash = token.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hash = (hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 > SCORE_MAX / 2 || hash >> 32 < u64::from(self.0.max(SCORE_LEAST)).pow(2)
    }
}

/// The trials of one lock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reuse {
    /// Token of the last grant that had a trial, or 0.
    pub(super) tried: u64,
    is_on_trial: bool,
    has_won: bool,
    /// Whether the shell counts the lock as cached.
    is_counted: bool,
    /// The result of a trial that counts for the score, until the shell takes it.
    result: Option<bool>,
}

impl Reuse {
    pub(super) fn is_on_trial(self) -> bool {
        self.is_on_trial
    }

    /// Ends the trial without a result.
    pub(super) fn cancel_trial(&mut self) {
        self.is_on_trial = false;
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
        self.reuse.tried = token.0;
        self.reuse.is_on_trial = true;
    }

    /// The client releases the grant, at once or when its lease is in force again.
    pub(crate) fn give_up(&mut self, step: &mut Step<'_, W>) {
        let given_up = self.given_up();
        if let State::Held { yielding, .. } = &mut self.state {
            *yielding = Some(given_up);
        }
        self.settle(step);
    }

    /// Whether the lock counts as cached, if that has changed since the last call. It counts from the moment at which a
    /// grant becomes idle, also during further acquisitions.
    #[inline]
    pub(crate) fn recount(&mut self) -> Option<bool> {
        let is_cached = matches!(self.state, State::Held { .. }) && (self.reuse.is_counted || self.is_idle());
        (std::mem::replace(&mut self.reuse.is_counted, is_cached) != is_cached).then_some(is_cached)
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
    fn the_share_of_trials_follows_the_score_whatever_the_distance_of_the_tokens() {
        for (score, expected) in [(0, 1000), (SCORE_MAX / 4, 4000), (SCORE_MAX / 2, 16_000), (SCORE_MAX, 64_000)] {
            for distance in [1, 2, 3, 16, 32, 89, 144, 1000, 4096] {
                let tried = (1..=64_000).filter(|grant| Score(score).favours(FencingToken(grant * distance))).count();
                assert!(
                    tried.abs_diff(expected) < expected / 6,
                    "{tried} trials with {score} at a distance of {distance}"
                );
            }
        }
    }
}
