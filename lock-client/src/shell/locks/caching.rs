//! Decides for a client whether it keeps a lock after its use, see
//! [`reuse`](crate::core::cache::reuse).

use std::sync::atomic::{AtomicU16, Ordering};

use lock_protocol::FencingToken;

use crate::core::cache::reuse::{Caching, Score};
use crate::shell::shared::Shared;

/// The caching of one client.
#[derive(Debug)]
pub(crate) struct CachePolicy {
    caching: Caching,
    /// A race between threads loses at most the result of a trial.
    score: AtomicU16,
}

impl CachePolicy {
    pub(crate) fn new(caching: Caching) -> Self {
        CachePolicy { caching, score: AtomicU16::new(Score::FIRST.0) }
    }

    pub(crate) fn on_trial_ended(&self, is_won: bool) {
        self.score.store(self.score().after(is_won).0, Ordering::Relaxed);
    }

    fn score(&self) -> Score {
        Score(self.score.load(Ordering::Relaxed))
    }
}

impl Shared {
    /// Whether to keep this grant after its first use. `is_promising` says that the lock has won its
    /// last trial, or that the program asks for it in the cache.
    pub(crate) fn keeps(&self, token: FencingToken, is_promising: bool) -> bool {
        match self.cache_policy.caching {
            Caching::Adaptive => {
                // A program with one of these hooks keeps data under its locks.
                let has_hook = || self.recoverer.has_group() || self.releaser.has_revoke_hook();
                is_promising || self.cache_policy.score().favours(token) || has_hook()
            }
            Caching::Always => true,
            Caching::Never => false,
        }
    }
}
