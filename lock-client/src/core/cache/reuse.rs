//! Decides whether caching a lock pays off. Any answer is safe, because a client may release an idle lock at any time.
//!
//! When a grant's first acquisition ends, the client either releases the lock or starts a *trial*. The trial is won by
//! the next local acquisition, and lost if a revoke or an eviction comes first. It has no result if a hot lock merely
//! cools down. A lock that won its last trial always gets another one. For other locks, the client's [`Score`] decides.
//!
//! Per-name history alone would say nothing about new names, and hints from the primary would require it to remember
//! the last holder of every free lock.

use lock_protocol::FencingToken;

use super::{CachedLock, GuardKey, State, Step};

/// The score if all recent trials were won.
const SCORE_MAX: u16 = u16::MAX;
/// Each trial makes up one part in this many of the score, so 17 lost trials halve it.
const SCORE_WINDOW: u16 = 24;
/// Lower scores are raised to this one, which gives one grant in 64 a trial, so that the client notices when caching
/// pays off again.
const SCORE_FLOOR: u16 = SCORE_MAX / 8;

/// When a client keeps a lock after its acquisition ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// If that has paid off recently.
    Adaptive,
    /// Until the lock is revoked or evicted.
    Always,
    /// Not at all.
    Never,
}

/// The share of recent trials that were won, as a fraction of [`SCORE_MAX`]. A trial counts only if its lock had not
/// won the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Score(pub(crate) u16);

impl Score {
    /// Every client starts out caching.
    pub(crate) const FIRST: Score = Score(SCORE_MAX);

    pub(crate) fn after(self, is_won: bool) -> Score {
        Score(if is_won { self.0 + (SCORE_MAX - self.0) / SCORE_WINDOW } else { self.0 - self.0 / SCORE_WINDOW })
    }

    /// Whether this grant gets a trial. Up to a score of one half, the probability is the square of the score. Trials
    /// are therefore rare if all locks move between clients, and frequent while some locks that stay put are not cached
    /// yet.
    ///
    /// Grants are chosen by a hash of the token, because a counter could pick the same locks in every iteration of a
    /// loop.
    pub(crate) fn selects_for_trial(self, token: FencingToken) -> bool {
        let mut hash = token.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hash = (hash ^ hash >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.0 > SCORE_MAX / 2 || hash >> 32 < u64::from(self.0.max(SCORE_FLOOR)).pow(2)
    }
}

/// The trials of one lock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reuse {
    /// The token of the last grant that had a trial, or 0.
    pub(super) last_trial_token: u64,
    is_on_trial: bool,
    has_won: bool,
    /// Whether the shell counts the lock as cached.
    is_counted: bool,
    /// The result of a trial that counts towards the score, until the shell takes it.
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
    /// Whether the lock has become idle under this guard's grant, and the client has yet to decide whether to keep it.
    /// If so, the shell calls [`CachedLock::begin_trial`] or [`CachedLock::give_up`].
    pub(crate) fn is_undecided(&self, guard: GuardKey) -> bool {
        let is_held = matches!(self.state, State::Held { grant, .. } if grant.token == guard.token);
        is_held && self.reuse.last_trial_token != guard.token.0 && self.is_idle()
    }

    /// Keeps this grant in the client's cache.
    pub(crate) fn begin_trial(&mut self, token: FencingToken) {
        self.reuse.last_trial_token = token.0;
        self.reuse.is_on_trial = true;
    }

    /// Releases the grant, either immediately or once the lease is in force again.
    pub(crate) fn give_up(&mut self, step: &mut Step<'_, W>) {
        let given_up = self.fully_yielded();
        if let State::Held { yielding, .. } = &mut self.state {
            *yielding = Some(given_up);
        }
        self.settle(step);
    }

    /// Whether the lock counts as cached, if that has changed since the last call. It counts from the moment a grant
    /// becomes idle, including during further acquisitions.
    #[inline]
    pub(crate) fn update_is_counted(&mut self) -> Option<bool> {
        let is_cached = matches!(self.state, State::Held { .. }) && (self.reuse.is_counted || self.is_idle());
        (std::mem::replace(&mut self.reuse.is_counted, is_cached) != is_cached).then_some(is_cached)
    }

    /// Whether the lock was reused the last time it was cached.
    pub(crate) fn has_won_trial(&self) -> bool {
        self.reuse.has_won
    }

    /// Whether a trial that counts towards the score was won, if one has ended since the last call.
    #[inline]
    pub(crate) fn take_trial_result(&mut self) -> Option<bool> {
        self.reuse.result.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trial_rate_follows_the_score_regardless_of_token_spacing() {
        for (score, expected) in [(0, 1000), (SCORE_MAX / 4, 4000), (SCORE_MAX / 2, 16_000), (SCORE_MAX, 64_000)] {
            for distance in [1, 2, 3, 16, 32, 89, 144, 1000, 4096] {
                let tried =
                    (1..=64_000).filter(|grant| Score(score).selects_for_trial(FencingToken(grant * distance))).count();
                assert!(
                    tried.abs_diff(expected) < expected / 6,
                    "{tried} trials with {score} at a distance of {distance}"
                );
            }
        }
    }
}
