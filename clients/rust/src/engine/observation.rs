//! Observes the calls that begin an acquisition, for the listener, for tracing spans, and for long-wait warnings (C15).

use std::collections::HashSet;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use lock_client::library::{has_lock, has_permit};
use lock_client::{LockClient, LockName, Mode, SessionState};
use tracing::Instrument;
use tracing::field::Empty;

use super::status::Reporter;
use super::{Error, EventKind, Held, Sessions};
use crate::listener::{CurrentUse, Kind, Outcome, Use};

const LONG_WAIT: Duration = Duration::from_secs(5);
/// Minimum interval between two warnings from one client.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of names that [`LongWaits`] remembers.
const NAMES_MAX: usize = 1000;

/// Reports one acquisition when it is dropped.
pub(super) struct Record {
    reporter: Reporter,
    /// Its key in the list of current acquisitions.
    key: u64,
    started: Instant,
    granted_at: Option<Instant>,
    pub(super) outcome: Outcome,
}

impl Drop for Record {
    fn drop(&mut self) {
        let now = Instant::now();
        let granted = self.granted_at.unwrap_or(now);
        let wait = granted - self.started;
        let hold = now - granted;
        let outcome = self.outcome;
        if let Some(CurrentUse { name, kind, .. }) = self.reporter.current_uses().remove(self.key) {
            self.reporter.on_use(Use { name, kind, wait, hold, outcome });
        }
    }
}

/// Tracks long-wait warnings, so that a leadership candidate that waits repeatedly gets only one.
#[derive(Default)]
pub(super) struct LongWaits {
    /// The names that have been warned about, until the client acquires them.
    names: HashSet<LockName>,
    last_warning_at: Option<Instant>,
}

impl LongWaits {
    /// Returns whether a warning about this name is due, and if so records it.
    fn admit_warning(&mut self, name: &LockName) -> bool {
        if self.names.contains(name) || self.last_warning_at.is_some_and(|last| last.elapsed() < WARNING_INTERVAL) {
            return false;
        }
        if self.names.len() == NAMES_MAX {
            self.names.clear();
        }
        self.last_warning_at = Some(Instant::now());
        self.names.insert(name.clone())
    }

    pub(super) fn forget(&mut self, obtained: &[(LockName, Mode)]) {
        if !self.names.is_empty() {
            for (name, _) in obtained {
                self.names.remove(name);
            }
        }
    }
}

impl Sessions {
    /// Runs a call for these names and returns its result unchanged. `acquisitions` extracts what the call acquired.
    ///
    /// A listener gets one event per name: when the acquisition ends, or immediately if the call acquired nothing.
    pub(super) async fn observe<T>(
        &self,
        locks: &[(LockName, Mode)],
        kind: Kind,
        mut call: Pin<&mut impl Future<Output = Result<T, Error>>>,
        acquisitions: fn(&T) -> &[Held],
    ) -> Result<T, Error> {
        // If the caller drops this future, the records report their initial outcome, `Cancelled`.
        let observed = if self.reporter.is_observed() { locks } else { &[] };
        let records: Vec<_> = observed.iter().map(|(name, _)| self.record(name, kind, false)).collect();

        // Only a call that has to wait gets a span and a timer.
        let result = match futures::poll!(call.as_mut()) {
            Poll::Ready(result) => result,
            Poll::Pending => {
                let span = tracing::info_span!(
                    target: "plumeria",
                    "plumeria.wait",
                    plumeria.name = locks[0].0.as_str(),
                    plumeria.kind = kind.as_str(),
                    otel.status_code = Empty,
                );
                let result = self.warn_if_long(locks, kind, call).instrument(span.clone()).await;
                // Finding the lock in use is a normal outcome.
                if result.as_ref().is_err_and(|error| !error.is_in_use()) {
                    span.record("otel.status_code", "error");
                }
                result
            }
        };

        self.record_result(locks, records, result.as_ref().map(acquisitions));
        result
    }

    /// Attaches a record to each new acquisition, to be reported when the acquisition ends. If there is no acquisition,
    /// reports the records immediately.
    fn record_result(&self, locks: &[(LockName, Mode)], mut records: Vec<Record>, result: Result<&[Held], &Error>) {
        let outcome = match result {
            Ok([]) => Outcome::Skipped,
            Ok(held) => {
                self.long_waits.lock().forget(locks);
                for (held, mut record) in held.iter().zip(records) {
                    record.granted_at = Some(Instant::now());
                    self.reporter.current_uses().grant(record.key);
                    held.report_to(record);
                }
                return;
            }
            Err(error) if error.is_unavailable() => Outcome::Unavailable,
            Err(error) if error.is_timeout() => Outcome::Timeout,
            Err(_) => Outcome::Error,
        };
        for record in &mut records {
            record.outcome = outcome;
        }
    }

    /// Observes the acquisition of a cached lock.
    #[inline]
    pub(super) fn observe_cached(&self, held: &Held) {
        if self.reporter.is_observed() {
            held.report_to(self.record(held.name(), Kind::Lock, true));
        }
    }

    fn record(&self, name: &LockName, kind: Kind, is_granted: bool) -> Record {
        let key = self.reporter.current_uses().add(name.clone(), kind, is_granted);
        let started = Instant::now();
        Record {
            reporter: self.reporter.clone(),
            key,
            started,
            granted_at: is_granted.then_some(started),
            outcome: Outcome::Cancelled,
        }
    }

    /// Runs the call to completion. If that takes longer than [`LONG_WAIT`], logs a warning with the likely cause.
    async fn warn_if_long<T>(&self, locks: &[(LockName, Mode)], kind: Kind, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let Ok(timer) = self.timer() else { return call.await };
        if let Some(result) = timer.within(LONG_WAIT, call.as_mut()).await {
            return result;
        }

        let (name, cause) = match self.current() {
            Some(session) if session.client.state() == SessionState::Connected => {
                cause_of_wait(&session.client, locks, kind)
            }
            _ => (&locks[0].0, "no primary is available"),
        };
        let may_warn = self.long_waits.lock().admit_warning(name);
        if may_warn {
            let message = format!("'{name}': still waiting after {}; {cause}", wire::readable(LONG_WAIT));
            self.reporter.report(EventKind::Blocked, message);
        }
        call.await
    }
}

/// Returns the name and cause to put in a connected client's warning, preferring a name that the client holds.
fn cause_of_wait<'a>(client: &LockClient, locks: &'a [(LockName, Mode)], kind: Kind) -> (&'a LockName, &'static str) {
    for (name, _) in locks {
        let is_held_here = match kind {
            Kind::Permit => has_permit(client, name),
            Kind::Lock | Kind::Run => has_lock(client, name.as_str()),
        };
        if is_held_here {
            return (name, "it is held elsewhere in this client");
        }
    }
    (&locks[0].0, "another client holds it or is ahead in the queue")
}
