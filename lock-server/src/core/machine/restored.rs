//! The initial state of a cluster restored from a backup or a data directory.
//!
//! It keeps the source's limits, service time, marks, reservations and running hash. The source's sessions have ended
//! and all other locks and permits are free, because we do not know what the clients did afterwards. The new cluster
//! has to guarantee:
//!
//! - *Its fencing tokens are higher than all of the old cluster's.* Tokens are op numbers, and the caller chooses this
//!   state's op number; see `core/restore/tokens.rs`.
//! - *No lock is granted while a client of the old cluster can still rely on a grant.* Such a client has at most the
//!   old cluster's longest lease, and last renewed it before that cluster stopped. The new cluster therefore opens no
//!   session until service time has advanced by that lease and by the lock delays in the source. Service time never
//!   runs faster than real time, and starts when the new cluster becomes active. Without a session, only a reservation
//!   can get a grant or a guarantee, and reservation calls wait too (L44).
//!
//! The waiting period is part of the state. Snapshots taken during it begin with its end time, and other snapshots omit
//! it.

use std::time::Duration;

use lock_protocol::{LEASE_MAX, LOCK_DELAY_MAX};
use rsm::StateMachine;

use super::Machine;
use super::apply::OP_END;
use super::marks::StoredMark;
use super::op::Reply;
use super::sessions::Sessions;
use super::time::ServiceTime;

/// "PLUMRS" and the format version. It precedes a snapshot, and is followed by the end of the waiting period as service
/// time in µs, little endian.
const MAGIC: [u8; 8] = *b"PLUMRS\x00\x01";
/// The longest that a session can block others after its last renewal.
const WAIT_MAX: Duration = LEASE_MAX.saturating_add(LOCK_DELAY_MAX);

impl Machine {
    /// Builds a restored cluster's initial state from a snapshot of the old cluster. `op` is the last op that counts as
    /// applied. The new cluster opens no session for at least `longest_lease`, or for the longest lease plus lock delay
    /// in the snapshot if that is longer. Each reservation uses up one more op number.
    ///
    /// # Errors
    /// Fails with a one-line message if the bytes are not a snapshot, the snapshot is of a later op than `op`, or `op`
    /// is too large.
    pub fn restored(snapshot: &[u8], op: u64, longest_lease: Duration) -> Result<Machine, String> {
        let mut old = Machine::default();
        old.restore(snapshot)?;
        old.into_restored(op, longest_lease)
    }

    /// Like [`Machine::restored`], from the old cluster's machine.
    pub(crate) fn into_restored(mut self, op: u64, longest_lease: Duration) -> Result<Machine, String> {
        if op < self.applied_op || op >= OP_END {
            return Err(format!(
                "it cannot begin after op {op}: the backup is of op {}, and the last is {OP_END}",
                self.applied_op
            ));
        }
        let opens_from_us =
            self.time.expiry_after_renewal(self.longest_possible_validity().max(longest_lease).min(WAIT_MAX));
        let marks = std::mem::take(&mut self.marks);
        let Machine { limits, hash, time, has_teams_enabled, .. } = self;
        let mut new = Machine {
            limits,
            hash,
            time,
            marks,
            has_teams_enabled,
            applied_op: op,
            opens_from_us,
            ..Machine::default()
        };
        new.recount_usage();
        if has_teams_enabled || new.mark_count() > 0 {
            new.enable_permits();
        }
        if self.reservation_count() > 0 {
            new.sessions.has_level_7 = true;
            new.has_level_10 = true;
            new.adopt_reservations(&self);
        }
        Ok(new)
    }

    /// How long after this cluster stops any client it knows about can still rely on a lock. This includes the clients
    /// of an earlier cluster that it is still waiting for.
    pub(crate) fn longest_possible_validity(&self) -> Duration {
        let clients = self.sessions.iter().filter(|(_, session)| !session.is_parking);
        let times = clients.map(|(_, session)| session.lease + session.lock_delay());
        let guarantees = self.sessions.iter().map(|(_, session)| session.longest_guarantee());
        times.chain(guarantees).chain(self.waits_after_restore()).max().unwrap_or_default()
    }

    /// Adopts every mark from another history that shows its job as done until a later time, and returns how many.
    /// Quota usage is then wrong until [`Machine::into_restored`] recounts it.
    pub(crate) fn adopt_marks(&mut self, other: &Machine) -> usize {
        let done_until_ms = |stored: &StoredMark| stored.done_mark().map(|mark| mark.period.until_ms());
        let mut count = 0;
        for (name, stored) in other.marks.by_name.iter() {
            if done_until_ms(stored) > self.marks.by_name.get(name).and_then(done_until_ms) {
                self.marks.remove(name);
                self.marks.insert(stored.clone());
                count += 1;
            }
        }
        count
    }

    /// Service time until sessions can be opened, or `None` if the cluster is not waiting.
    pub fn waits_after_restore(&self) -> Option<Duration> {
        let left_us = self.opens_from_us.saturating_sub(self.time.0);
        (left_us > 0).then(|| Duration::from_micros(left_us))
    }

    /// The answer to an open during the waiting period.
    pub(super) fn refusal_after_restore(&self) -> Option<Reply> {
        let seconds = self.waits_after_restore()?.as_millis().div_ceil(1000);
        Some(Reply::Busy(format!(
            "restored from a backup: sessions are opened in {seconds} s, when no old lease is left"
        )))
    }

    /// Encodes the waiting period for the start of a snapshot. Empty if the cluster is not waiting.
    pub(super) fn encode_waiting_period(&self) -> Vec<u8> {
        match self.waits_after_restore() {
            Some(_) => [MAGIC, self.opens_from_us.to_le_bytes()].concat(),
            None => Vec::new(),
        }
    }
}

/// Splits a snapshot into the end of its waiting period (0 if it has none) and the rest.
pub(super) fn split_waiting_period(snapshot: &[u8]) -> (u64, &[u8]) {
    let wait = snapshot.strip_prefix(&MAGIC).and_then(|rest| rest.split_first_chunk());
    wait.map_or((0, snapshot), |(until_us, rest)| (u64::from_le_bytes(*until_us), rest))
}

/// Whether a state with this time and these sessions can wait until `until_us`.
pub(super) fn is_valid_waiting_period(until_us: u64, now: ServiceTime, sessions: &Sessions) -> bool {
    let has_no_clients = || sessions.iter().all(|(_, session)| session.reservation().is_some());
    until_us == 0 || (until_us > now.0 && until_us <= now.expiry_after_renewal(WAIT_MAX) && has_no_clients())
}
