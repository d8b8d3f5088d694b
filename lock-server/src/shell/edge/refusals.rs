//! Handles each refusal on its way to a client: counts it, logs it if it is a denial, and strips the hint on a
//! forwarded connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::{Outcome, Refusal};
use parking_lot::Mutex;

use super::access::Caller;
use crate::core::primary::wording::ExceededQuota;
use crate::shell::metrics::Counters;

/// Each identity gets at most one log line per period, so that no client can fill the disk or drown out another.
const LOG_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of identities logged in one period.
const LOGGED_IDENTITIES_MAX: usize = 100;

/// The identities whose refusals have been logged in the current period, and when it started.
#[derive(Default)]
pub(crate) struct RefusalLog(Mutex<(BTreeSet<String>, Option<Instant>)>);

/// Handles one connection's refusals.
pub(super) struct Refusals {
    pub(super) counters: Arc<Counters>,
    pub(super) log: Arc<RefusalLog>,
    pub(super) caller: Caller,
    /// The client may be unable to reach the members' addresses, or may find another cluster there.
    pub(super) is_forwarded: bool,
}

impl Refusals {
    /// Processes the answer to a call.
    pub(super) fn answer<T>(&self, answer: Result<T, Refusal>) -> Result<T, Refusal> {
        match &answer {
            Err(Refusal::Denied(reason)) => self.log(reason),
            Err(Refusal::Invalid(reason)) if ExceededQuota::parse(reason).is_some() => self.log(reason),
            _ => {}
        }
        self.counters.count_refusal(answer).map_err(|refusal| self.hide_hint_if_forwarded(refusal))
    }

    /// Processes the outcomes of a submission.
    pub(super) fn outcomes(&self, outcomes: &[Outcome]) {
        self.counters.count_rejected_outcomes(outcomes);
        let reason = outcomes.iter().find_map(|outcome| match outcome {
            Outcome::Denied { reason } => Some(reason),
            Outcome::LimitReached { limit } if ExceededQuota::parse(limit).is_some() => Some(limit),
            _ => None,
        });
        if let Some(reason) = reason {
            self.log(reason);
        }
    }

    /// Removes the primary's address from a refusal for a forwarded client, without counting the refusal.
    pub(super) fn hide_hint_if_forwarded(&self, refusal: Refusal) -> Refusal {
        match refusal {
            Refusal::NotPrimary { .. } if self.is_forwarded => Refusal::NotPrimary { hint: None },
            refusal => refusal,
        }
    }

    fn log(&self, reason: &str) {
        let identity = self.caller.identity();
        if self.log.admits(&identity, Instant::now()) {
            tracing::warn!(identity, reason = wire::secret::hide_in(reason), "a client was refused");
        }
    }
}

impl RefusalLog {
    fn admits(&self, identity: &str, now: Instant) -> bool {
        let (logged, began) = &mut *self.0.lock();
        if began.is_none_or(|began| now - began >= LOG_PERIOD) {
            *logged = BTreeSet::new();
            *began = Some(now);
        }
        logged.len() < LOGGED_IDENTITIES_MAX && logged.insert(identity.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_per_period_are_limited_to_one_per_identity_and_capped_overall() {
        let log = RefusalLog::default();
        let now = Instant::now();
        assert_eq!(["a", "a", "b"].map(|identity| log.admits(identity, now)), [true, false, true]);
        assert_eq!((0..1000).filter(|number| log.admits(&number.to_string(), now)).count(), LOGGED_IDENTITIES_MAX - 2);
        assert!(log.admits("a", now + LOG_PERIOD));
    }
}
