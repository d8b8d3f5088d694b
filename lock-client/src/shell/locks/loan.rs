//! Lets one user at a time use a cached lock without locking its mutex.
//!
//! When the last user of a cached lock finishes, the core *lends* the grant. The next user takes it with one atomic
//! operation, and gives it back with another.
//!
//! **The core never makes a decision while its grant is on loan.** Any thread that locks the core's mutex first recalls
//! the loan, and the core counts the user that has taken it. That user can then no longer give the loan back, so it
//! ends its acquisition under the mutex.
//!
//! **One word describes the whole loan:** grant, lease term and user. A thread that was paused may find the same word
//! again after any number of recalls, in which case its step is as valid as before.

use lock_protocol::{FencingToken, Mode};

use crate::core::cache::GuardKey;
use crate::shell::sync::atomic::{AtomicU64, Ordering};

/// The word's value while nothing is on loan. No grant has fencing token 0.
const NONE: u64 = 0;
/// The bit that is set if the session holds the lock exclusively.
const HELD_EXCLUSIVE: u64 = 1;
/// The bits for the user's mode. Both are 0 while the loan has no user.
const USED_SHARED: u64 = 2;
const USED_EXCLUSIVE: u64 = 4;
const USED: u64 = USED_SHARED | USED_EXCLUSIVE;
/// Lowest bit of the lease term.
const TERM_SHIFT: u32 = 3;
/// Lowest bit of the fencing token. Tokens are below 2^53.
const TOKEN_SHIFT: u32 = 11;
/// The first lease term that does not fit. After its lease has lapsed 256 times, a session uses the mutex for every
/// acquire.
const TERM_LIMIT: u64 = 1 << (TOKEN_SHIFT - TERM_SHIFT);

/// The loan of one lock.
#[derive(Debug, Default)]
pub(crate) struct Loan {
    word: AtomicU64,
    /// The boot time at which a user last took the loan, in ns.
    last_used_ns: AtomicU64,
}

impl Loan {
    /// Lends a grant, unless its numbers do not fit into the word. The caller holds the core's
    /// mutex.
    pub(crate) fn lend(&self, grant: GuardKey) {
        if let Some(word) = word_of(grant) {
            let held = if grant.mode == Mode::Exclusive { HELD_EXCLUSIVE } else { 0 };
            self.word.store(word | held, Ordering::Release);
        }
    }

    /// Takes the loan, if it is free, belongs to this lease term and covers this mode.
    #[inline]
    pub(crate) fn take(&self, mode: Mode, term: u64, now_ns: u64) -> Option<FencingToken> {
        let word = self.word.load(Ordering::Relaxed);
        let covers = mode == Mode::Shared || word & HELD_EXCLUSIVE != 0;
        if word == NONE || word & USED != 0 || (word >> TERM_SHIFT) % TERM_LIMIT != term || !covers {
            return None;
        }
        self.last_used_ns.store(now_ns, Ordering::Relaxed);
        self.replace(word, word | used_bit(mode)).then_some(FencingToken(word >> TOKEN_SHIFT))
    }

    /// Gives the loan back. Returns false if the guard does not hold it.
    #[inline]
    pub(crate) fn give_back(&self, guard: GuardKey) -> bool {
        let word = self.word.load(Ordering::Relaxed);
        word_of(guard).is_some_and(|free| word & !HELD_EXCLUSIVE == free | used_bit(guard.mode))
            && self.replace(word, word & !USED)
    }

    /// Ends the loan, if there is one. Returns its user's mode, if it has a user, and the boot time of its last use in
    /// ns. The caller holds the core's mutex.
    #[inline]
    pub(crate) fn recall(&self) -> Option<(Option<Mode>, u64)> {
        // Only a thread that holds the mutex changes the word to or from `NONE`.
        if self.word.load(Ordering::Relaxed) == NONE {
            return None;
        }
        let user = match self.word.swap(NONE, Ordering::AcqRel) & USED {
            0 => None,
            USED_SHARED => Some(Mode::Shared),
            _ => Some(Mode::Exclusive),
        };
        Some((user, self.last_used_ns.load(Ordering::Relaxed)))
    }

    /// Orders memory accesses like a mutex, because applications protect their own data with a lock.
    #[inline]
    fn replace(&self, old: u64, new: u64) -> bool {
        self.word.compare_exchange(old, new, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }
}

/// The bits for the token and the lease term, or `None` if they do not fit.
#[inline]
fn word_of(GuardKey { token, term, .. }: GuardKey) -> Option<u64> {
    let fits = (1..=u64::MAX >> TOKEN_SHIFT).contains(&token.0) && term < TERM_LIMIT;
    fits.then_some(token.0 << TOKEN_SHIFT | term << TERM_SHIFT)
}

#[inline]
fn used_bit(mode: Mode) -> u64 {
    match mode {
        Mode::Shared => USED_SHARED,
        Mode::Exclusive => USED_EXCLUSIVE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Mode::{Exclusive, Shared};

    fn key(token: u64, mode: Mode, term: u64) -> GuardKey {
        GuardKey::new(FencingToken(token), mode, term)
    }

    fn with_loan(grant: GuardKey, test: fn(&Loan)) {
        let run = move || {
            let loan = Loan::default();
            loan.lend(grant);
            test(&loan);
        };
        shuttle::check_random(run, 1);
    }

    #[test]
    fn a_loan_serves_one_user_of_its_term_and_mode() {
        with_loan(key(7, Shared, 2), |loan| {
            assert_eq!(loan.take(Exclusive, 2, 10), None);
            assert_eq!([1, 3, 2 + TERM_LIMIT].map(|term| loan.take(Shared, term, 10)), [None; 3]);
            assert_eq!(loan.take(Shared, 2, 10), Some(FencingToken(7)));
            assert_eq!(loan.take(Shared, 2, 11), None);
        });
    }

    #[test]
    fn only_the_guard_that_took_a_loan_gives_it_back() {
        with_loan(key(7, Exclusive, 2), |loan| {
            assert!(!loan.give_back(key(7, Exclusive, 2)), "it is not taken");
            loan.take(Exclusive, 2, 10).expect("it is free");
            for other in [key(6, Exclusive, 2), key(7, Exclusive, 1), key(7, Shared, 2)] {
                assert!(!loan.give_back(other), "{other:?}");
            }
            assert!(loan.give_back(key(7, Exclusive, 2)));
            assert_eq!(loan.recall(), Some((None, 10)));
        });
    }

    #[test]
    fn a_recall_reports_the_user_and_ends_the_loan() {
        with_loan(key(7, Exclusive, 0), |loan| {
            loan.take(Shared, 0, 10).expect("it is free");
            assert_eq!((loan.recall(), loan.recall()), (Some((Some(Shared), 10)), None));
            assert!(!loan.give_back(key(7, Shared, 0)));
            assert_eq!(loan.take(Shared, 0, 11), None);
        });
    }

    #[test]
    fn numbers_that_do_not_fit_into_the_word_are_not_lent() {
        with_loan(key(1 << 53, Shared, 0), |loan| assert_eq!(loan.recall(), None));
        with_loan(key(7, Shared, TERM_LIMIT), |loan| assert_eq!(loan.recall(), None));
        with_loan(key((1 << 53) - 1, Shared, TERM_LIMIT - 1), |loan| {
            assert_eq!(loan.take(Shared, TERM_LIMIT - 1, 10), Some(FencingToken((1 << 53) - 1)));
        });
    }
}
