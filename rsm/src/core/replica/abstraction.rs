//! The replica without its clock, for the model checker. Two replicas that differ only in *when*
//! something happened become equal.
//!
//! # Why it is sound
//!
//! Safety does not depend on timers, so the checker may let any timer expire at any time. [`Replica::forget_time`]
//! rewrites a replica as if everything had happened at the same instant. It changes these parts, which affect only
//! delays:
//!
//! | part | becomes |
//! |---|---|
//! | all times, and the delays of a proposal | the given time |
//! | members that were heard | all members of the view |
//! | the random generator, measured times and the counts of failed attempts | their initial values |
//! | rounds of a leaving member | one, so it never gives up |
//! | a suspicion without a proposal | dropped, because a later tick suspects again |
//! | record numbers | lowered by the last durable one, because only their order matters |
//! | requests of a store to be listed | at most as many as it needs |
//! | hashes of states, texts for people | dropped |
//! | an older snapshot that another member fetches | dropped, because the newer one is offered |
//!
//! Everything else stays the same. The checker compares the whole `Debug` text, so a field that is overlooked here can
//! only keep equal states apart, never merge different ones.

use super::election_timeout::Pauses;
use super::pace::{Backoff, Lag, Pace};
use super::random::Random;
use super::roles::{Primary, Role};
use super::{Replica, views};
use crate::{Health, Message, Micros, RecordNumber, StateMachine};

impl<M: StateMachine> Replica<M> {
    /// Rewrites the replica as if everything had happened at `now`. Returns the amount by which the record numbers were
    /// lowered, so that the caller can lower its own.
    pub fn forget_time(&mut self, now: Micros) -> RecordNumber {
        self.random = Random::new(0);
        self.state.forget_hashes();
        self.contacts.forget_time(now, self.others());
        self.election.forget_time(now);
        self.pace = Pace::default();
        self.pauses = Pauses::default();
        self.snapshot_asked_at = 0;
        if let Some(change) = &mut self.change {
            change.forget_time(now);
        }
        match &mut self.role {
            Role::Bootstrapping(bootstrap) => {
                bootstrap.asked_at = None;
                if let Some((_, since, _)) = &mut bootstrap.proposal {
                    *since = now;
                }
            }
            Role::Outsider { asked_at, rejection_reason: refused } => (*asked_at, *refused) = (None, None),
            Role::Backup(backup) => {
                backup.heard_at = now;
                backup.reported_at = now;
                backup.silent = false;
                backup.unreachable = false;
                backup.health = backup.health.map(without_time);
            }
            Role::Primary(primary) => erase_primary_timestamps(primary, now),
            Role::Leaving(leaving) => leaving.forget_time(now),
            Role::Retired { .. } => {}
        }
        let by = self.records.renumber(now);
        self.log.renumber(by);
        self.snapshots.forget_time(by);
        if let Some(transfer) = &mut self.transfer {
            transfer.forget_time(now, by);
        }
        by
    }
}

fn erase_primary_timestamps(primary: &mut Primary, now: Micros) {
    primary.heartbeat_at = now;
    primary.last_progress_at = now;
    primary.entered_at = now;
    primary.agreeing.clear();
    primary.differing.clear();
    for progress in primary.progress.values_mut() {
        progress.last_progress_at = now;
        progress.heard_at = now;
        progress.fetches_until = 0;
        progress.backoff = Backoff::default();
        progress.lag = Lag::default();
    }
    for (_, asked) in primary.joins.values_mut() {
        *asked = (*asked).min(views::JOINS_NEEDED);
    }
    if let super::roles::Phase::Fetching { asked_at, .. } = &mut primary.phase {
        *asked_at = now;
    }
}

fn without_time(health: Health) -> Health {
    Health { quorum_contact_ms: 0, stalled_ms: 0, ..health }
}

/// A message without the parts that depend on time or on the hash of the state.
#[must_use]
pub fn timeless(message: Message) -> Message {
    match message {
        Message::Heartbeat { view, commit, health } => {
            Message::Heartbeat { view, commit, health: without_time(health) }
        }
        Message::Ack { view, verified, .. } => Message::Ack { view, verified, executed: (0, 0) },
        message => message,
    }
}
