//! Converts the users' reports into a lock history, one guard at a time.
//!
//! A guard counts as held from the moment its user received it until it was dropped, or until its reported validity ran
//! out if that is earlier. The same applies to a client that was killed or cut off. A killed client's session may
//! expire at any time after its last guard's validity runs out, and until then the service may still grant its
//! outstanding calls.
//!
//! The latest validity that a guard reported is also recorded as its guarantee, so a guard that becomes valid again
//! counts as held throughout its suspension.

use std::collections::BTreeMap;

use lock_client::{FencingToken, Mode, SessionId};

use super::diary::{ClientMessage, SEMAPHORE, StoreRequest};
use crate::linearizability::locks::{Call, Guard, HeldPermit, History, Recorder};

/// A call that has not been answered, or a guard that has not been dropped yet.
#[derive(Debug)]
enum InFlight {
    Called { session: u64, at: u64, call: Call },
    Held(Held),
}

#[derive(Debug)]
struct Held {
    session: u64,
    called_at: u64,
    returned_at: u64,
    /// Latest reported end of the guard's validity.
    valid_until: u64,
    freed_at: Option<u64>,
    guard: Guard,
}

impl Held {
    /// The time until which the guard was certainly valid and in use. If the guard was already invalid when the call
    /// returned, this is the start of the call, because it could have expired at any time since.
    fn last_valid(&self) -> u64 {
        let until = self.valid_until.min(self.freed_at.unwrap_or(u64::MAX));
        if self.returned_at < until { until } else { self.called_at }
    }
}

/// All outstanding calls in a round. Finished calls are kept only in the recorder.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    recorder: Recorder,
    /// Keyed by client and call number.
    in_flight: BTreeMap<(u64, u64), InFlight>,
    /// All permits, keyed by client and call number.
    permits: BTreeMap<(u64, u64), HeldPermit>,
    /// The history of job starts.
    starts: History,
    /// Time of the last grant for each client.
    granted_at: BTreeMap<u64, u64>,
    /// Number of calls.
    pub(crate) count: u64,
    /// Number of granted calls.
    pub(crate) grants: u64,
}

impl Calls {
    /// Adds a client's report.
    pub(crate) fn record(&mut self, client: u64, said: &ClientMessage) {
        match *said {
            ClientMessage::Called { op, session, at, lock, options } => {
                self.count += 1;
                let mode = if options.exclusive { Mode::Exclusive } else { Mode::Shared };
                let call = self.recorder.acquire_at(format!("campaign/{lock}"), SessionId(session), mode, at);
                self.in_flight.insert((client, op), InFlight::Called { session, at, call });
            }
            ClientMessage::Granted { op, at, token, until } => {
                let Some(InFlight::Called { session, at: called, call }) = self.in_flight.remove(&(client, op)) else {
                    return;
                };
                self.grants += 1;
                self.granted_at.insert(client, at);
                let guard = call.granted_at(FencingToken(token), at);
                let held =
                    Held { session, called_at: called, returned_at: at, valid_until: until, freed_at: None, guard };
                self.in_flight.insert((client, op), InFlight::Held(held));
            }
            ClientMessage::NotGranted { op, at, .. } => {
                if let Some(InFlight::Called { call, .. }) = self.in_flight.remove(&(client, op)) {
                    call.withdrawn_at(at);
                }
            }
            ClientMessage::Permit { op, permit } => drop(self.permits.insert((client, op), permit)),
            ClientMessage::Started { ref job, start } => self.starts.add_start(job, start),
            ClientMessage::Valid { op, until } | ClientMessage::Ask(StoreRequest { op, until, .. }) => {
                self.permits.entry((client, op)).and_modify(|permit| permit.until = permit.until.max(until));
                if let Some(InFlight::Held(held)) = self.in_flight.get_mut(&(client, op)) {
                    held.valid_until = held.valid_until.max(until);
                }
            }
            ClientMessage::Freed { op, at } => {
                self.permits.entry((client, op)).and_modify(|permit| permit.until = permit.until.min(at));
                if let Some(InFlight::Held(held)) = self.in_flight.get_mut(&(client, op)) {
                    held.freed_at = Some(at);
                }
            }
            ClientMessage::Dropped { op, at } => {
                if let Some(InFlight::Held(held)) = self.in_flight.remove(&(client, op)) {
                    let last_valid = held.last_valid();
                    held.guard.guaranteed(held.valid_until, held.freed_at);
                    held.guard.lapsed_at(last_valid, at);
                }
            }
            ClientMessage::Opened { .. }
            | ClientMessage::Heated { .. }
            | ClientMessage::Confirmed { .. }
            | ClientMessage::Trouble(_)
            | ClientMessage::Ended => {}
        }
    }

    /// Whether the client was granted a lock after this time.
    pub(crate) fn was_granted(&self, client: u64, since: u64) -> bool {
        self.granted_at.get(&client).is_some_and(|at| *at > since)
    }

    /// Returns the complete history. All clients must have exited, so that any outstanding call belongs to a killed
    /// client.
    pub(crate) fn finish_history(&mut self) -> History {
        let mut guaranteed = BTreeMap::new();
        let mut asked = BTreeMap::new();
        for (_, under_way) in std::mem::take(&mut self.in_flight) {
            match under_way {
                InFlight::Called { session, at, call } => {
                    let first: &mut u64 = asked.entry(session).or_insert(at);
                    *first = at.min(*first);
                    drop(call);
                }
                InFlight::Held(held) => {
                    let last: &mut u64 = guaranteed.entry(held.session).or_default();
                    *last = held.last_valid().max(*last);
                    let last_valid = held.last_valid();
                    held.guard.guaranteed(held.valid_until, held.freed_at);
                    held.guard.lost(last_valid);
                }
            }
        }
        asked.extend(guaranteed);
        for (session, since) in asked {
            self.recorder.end(SessionId(session), since, false);
        }
        let mut history = self.recorder.history();
        for permit in self.permits.values() {
            history.add_permit(SEMAPHORE, *permit);
        }
        history.merge(self.starts.clone());
        history
    }
}

#[cfg(test)]
mod tests {
    use super::super::diary::AcquireOptions;
    use super::*;
    use crate::linearizability::locks::{View, check};

    /// Client, whether exclusive, token, start and end of the validity, and the time it was dropped.
    type HeldLock = (u64, bool, u64, (u64, u64), Option<u64>);

    fn check_held_locks(held: &[HeldLock]) -> Result<(), String> {
        let mut calls = Calls::default();
        for (op, (client, exclusive, token, (from, until), dropped)) in (0..).zip(held.iter().copied()) {
            let options = AcquireOptions { exclusive, timeout_ms: None };
            calls.record(client, &ClientMessage::Called { op, session: client, at: from - 1, lock: 7, options });
            calls.record(client, &ClientMessage::Granted { op, at: from, token, until });
            if let Some(at) = dropped {
                calls.record(client, &ClientMessage::Freed { op, at });
                calls.record(client, &ClientMessage::Dropped { op, at: at + 1 });
            }
        }
        check(&calls.finish_history(), View::Users).map_err(|violation| violation.to_string())
    }

    #[test]
    fn consecutive_writers_and_concurrent_readers_are_accepted() {
        assert_eq!(check_held_locks(&[(1, true, 5, (10, 90), Some(20)), (2, true, 6, (25, 90), None)]), Ok(()));
        assert_eq!(check_held_locks(&[(1, false, 5, (10, 90), None), (2, false, 6, (20, 90), None)]), Ok(()));
        // Another user of the same session uses the cached lock.
        assert_eq!(check_held_locks(&[(1, true, 5, (10, 90), Some(20)), (1, false, 5, (25, 90), None)]), Ok(()));
        // The guard was invalid when it arrived.
        assert_eq!(check_held_locks(&[(2, true, 4, (20, 0), None), (1, true, 5, (20, 90), None)]), Ok(()));
    }

    #[test]
    fn a_grant_before_a_killed_holders_lease_expires_is_detected() {
        let violation =
            check_held_locks(&[(1, true, 5, (10, 90), None), (2, true, 6, (89, 200), None)]).expect_err("too early");
        assert!(violation.contains("\"campaign/7\" was granted against a promise"), "{violation}");
        assert_eq!(check_held_locks(&[(1, true, 5, (10, 90), None), (2, true, 6, (91, 200), None)]), Ok(()));
        assert!(check_held_locks(&[(1, false, 5, (10, 90), None), (2, true, 6, (50, 200), None)]).is_err());
        assert!(check_held_locks(&[(1, true, 5, (10, 90), None), (2, false, 6, (50, 200), None)]).is_err());
    }

    #[test]
    fn a_guard_that_is_valid_again_after_another_holder_is_detected() {
        let judged = |until| {
            let mut calls = Calls::default();
            let options = AcquireOptions { exclusive: true, timeout_ms: None };
            for (client, token, at) in [(1, 5, 10), (2, 6, 40)] {
                calls.record(client, &ClientMessage::Called { op: 0, session: client, at, lock: 7, options });
                calls.record(client, &ClientMessage::Granted { op: 0, at: at + 1, token, until: at + 20 });
            }
            calls.record(1, &ClientMessage::Valid { op: 0, until: 0 });
            calls.record(1, &ClientMessage::Valid { op: 0, until });
            check(&calls.finish_history(), View::Users).is_ok()
        };
        assert_eq!([judged(0), judged(90)], [true, false]);
    }

    #[test]
    fn a_killed_clients_last_guard_does_not_extend_its_other_guards() {
        let mut calls = Calls::default();
        let options = AcquireOptions { exclusive: true, timeout_ms: None };
        for (client, op, lock, token, at, until) in [(1, 0, 7, 5, 10, 30), (1, 1, 8, 5, 20, 90), (2, 2, 7, 6, 40, 90)] {
            calls.record(client, &ClientMessage::Called { op, session: client, at, lock, options });
            calls.record(client, &ClientMessage::Granted { op, at: at + 1, token, until });
        }
        assert_eq!(check(&calls.finish_history(), View::Users), Ok(()));
    }

    #[test]
    fn a_call_of_a_killed_client_may_have_been_granted_or_not() {
        for second in [6, 7] {
            let mut calls = Calls::default();
            let options = AcquireOptions { exclusive: true, timeout_ms: None };
            calls.record(1, &ClientMessage::Called { op: 0, session: 1, at: 10, lock: 7, options });
            calls.record(2, &ClientMessage::Called { op: 0, session: 2, at: 20, lock: 7, options });
            calls.record(2, &ClientMessage::Granted { op: 0, at: 21, token: second, until: 90 });
            assert_eq!(check(&calls.finish_history(), View::Users), Ok(()));
        }
    }

    #[test]
    fn a_permit_counts_until_it_is_dropped_or_its_latest_validity_expires() {
        let permit = |token, returned, until| HeldPermit {
            session: token,
            limit: 1,
            weight: 1,
            token,
            slot: 0,
            called: 0,
            returned,
            until,
        };
        let judged = |freed: Option<u64>, next| {
            let mut calls = Calls::default();
            calls.record(1, &ClientMessage::Permit { op: 0, permit: permit(5, 10, 30) });
            calls.record(1, &ClientMessage::Valid { op: 0, until: 90 });
            if let Some(at) = freed {
                calls.record(1, &ClientMessage::Freed { op: 0, at });
            }
            calls.record(2, &ClientMessage::Permit { op: 0, permit: permit(6, next, 200) });
            check(&calls.finish_history(), View::Users).is_ok()
        };
        assert_eq!([judged(None, 89), judged(None, 90)], [false, true]);
        assert_eq!([judged(Some(50), 49), judged(Some(50), 50)], [false, true]);
    }

    #[test]
    fn a_token_that_does_not_increase_is_detected() {
        assert!(check_held_locks(&[(1, true, 5, (10, 20), Some(15)), (2, true, 5, (30, 40), None)]).is_err());
        assert!(check_held_locks(&[(1, true, 5, (10, 20), None), (2, true, 4, (30, 40), None)]).is_err());
        assert!(check_held_locks(&[(1, true, 5, (10, 20), None), (2, false, 4, (30, 40), None)]).is_err());
    }
}
