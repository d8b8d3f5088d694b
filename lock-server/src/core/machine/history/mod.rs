//! Collects the holds, waits and runs that the history records, collectively called *uses*.
//!
//! Nothing here is part of the replicated state or affects a reply. The machine has no clock, so the member tells it
//! the last op that is old enough, and a use is long if it began at or before that op. A short use that ends normally
//! therefore costs only a few comparisons.

mod blockers;
mod hooks;
mod ongoing;
mod runs;

use std::collections::BTreeMap;

use lock_protocol::history::{Ended, Kind, Record};
use lock_protocol::{FencingToken, LEASE_MAX, LockName, Resource, SessionId};

use super::Machine;
use super::sessions::{Ending, Sessions};
use super::time::tick_cap_us;
use crate::core::history::{DroppedRecords, HistoryEntry, Moment, Progress};
use blockers::Blockers;
use runs::OngoingRun;

/// Maximum number of uses buffered for [`Machine::take_history_entries`]. Minor ones may only fill half of the buffer.
const HISTORY_ENTRIES_MAX: usize = 2048;

/// Determines how much of the buffer a record may fill. See [`HISTORY_ENTRIES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Importance {
    Minor,
    Major,
}

/// The uses that have ended since they were last taken.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorder {
    is_on: bool,
    /// A use that began at or before this op is long. 0 while the recorder is off.
    long_cutoff_op: u64,
    entries: Vec<HistoryEntry>,
    dropped: DroppedRecords,
    /// Forcibly released grants that have not ended yet, each with the op that made it. The state forgets a forced
    /// release when the holder confirms it, which is before the grant ends.
    forced: BTreeMap<(FencingToken, SessionId, Resource), u64>,
    /// The runs in progress, each of which holds its lock.
    runs: BTreeMap<LockName, OngoingRun>,
    blockers: Blockers,
}

impl Recorder {
    /// Whether a use that began at this op is long.
    fn is_long(&self, op: u64) -> bool {
        op <= self.long_cutoff_op
    }

    /// Records that an operator forcibly released a grant. `began` is the op that made the grant.
    pub(super) fn force(&mut self, resource: Resource, session: SessionId, token: FencingToken, began: u64) {
        if self.is_on {
            self.forced.insert((token, session, resource), began);
        }
    }

    /// Whether there is room for one more use. If not, it counts as dropped.
    fn admit(&mut self, resource: &Resource, importance: Importance) -> bool {
        let has_room = self.entries.len()
            < if importance == Importance::Minor { HISTORY_ENTRIES_MAX / 2 } else { HISTORY_ENTRIES_MAX };
        if !has_room {
            self.dropped.add(resource.name().as_str());
        }
        has_room
    }
}

impl Machine {
    /// Collects uses starting with the next op. Those that began at or before `long_cutoff_op` count as long.
    /// Installing a snapshot stops the collection.
    pub(crate) fn record_history(&mut self, long_upto: u64) {
        let recorder = &mut self.effects.history;
        recorder.long_cutoff_op = long_upto;
        if recorder.is_on {
            return;
        }
        recorder.is_on = true;

        // The recorder missed the earlier ops, but the state shows which forced locks are still held. Permits need no
        // entry, because a permit still shows that it was forced when it ends.
        for (session, entry) in self.sessions.iter() {
            for (name, forced) in &entry.forced {
                let is_still_held = forced.blocked_until_us.is_some();
                if is_still_held {
                    // A lock's token is the number of the op that granted it.
                    let granted_op = forced.token.0;
                    recorder.force(Resource::Lock(name.clone()), session, forced.token, granted_op);
                }
            }
        }

        // The state also shows which jobs are running: a run with no reported end lasts as long as its grant (L39).
        for (name, stored) in self.marks.by_name.iter() {
            if stored.run.end.is_none()
                && let Some(lock) = self.table.get(name)
                && let Some(grant) = lock.holder(stored.mark.session)
                && grant.token() == stored.mark.token
            {
                recorder.runs.insert(name.clone(), OngoingRun::new(stored, grant.since_us));
            }
        }
    }

    /// Returns the uses that have ended since the last call, and those dropped for lack of room.
    pub(crate) fn take_history_entries(&mut self) -> (Vec<HistoryEntry>, DroppedRecords) {
        let recorder = &mut self.effects.history;
        recorder.blockers.prune(|resource| match resource {
            Resource::Lock(name) => Some(self.table.get(name)?.queue()?.head()?.0),
            Resource::Semaphore(name) => Some(self.semaphores.by_name.get(name)?.waiters.first()?.0),
        });
        (std::mem::take(&mut recorder.entries), std::mem::take(&mut recorder.dropped))
    }

    /// The last op executed, and the service time after it.
    pub(crate) fn moment(&self) -> Moment {
        Moment { op: self.applied_op, service_us: self.time.0 }
    }

    /// The facts that a member needs to detect outages.
    pub(crate) fn progress(&self) -> Progress {
        Progress {
            moment: self.moment(),
            shortest_lease_ms: self.shortest_client_lease().and_then(|lease| lease.as_millis().try_into().ok()),
            oldest_session_op: self.sessions.iter().next().map(|(session, _)| session.0),
            tick_cap_ms: tick_cap_us(self.sessions.leases.longest().unwrap_or(LEASE_MAX)) / 1000,
        }
    }
}

impl Sessions {
    /// The record of an ongoing use, without timestamps.
    fn ongoing_record(&self, resource: Resource, kind: Kind, session: SessionId, number: u64) -> Record {
        let identity = self.get(session).map(|entry| entry.identity.clone()).unwrap_or_default();
        Record {
            resource,
            kind,
            session,
            identity,
            number,
            mode: None,
            value: None,
            start_ms: 0,
            is_start_estimated: false,
            end_ms: 0,
            outcome: Ended::Ongoing,
            status: None,
            blockers: Vec::new(),
        }
    }

    /// Creates a non-minor [`HistoryEntry`] from a record, with its session's owner.
    fn new_history_entry(&self, record: Record, start: Moment) -> HistoryEntry {
        let owner = self.get(record.session).map(|entry| entry.owner.clone()).unwrap_or_default();
        HistoryEntry { record, owner, start, is_minor: false }
    }

    /// How a session's uses end, if it died without closing or an operator ended it.
    fn abnormal_end(&self, session: SessionId) -> Option<Ended> {
        let entry = self.get(session)?;
        if entry.is_evicted {
            return Some(Ended::Forced);
        }
        let is_lost = entry.dead && entry.ending != Some(Ending::Closed);
        if is_lost { Some(Ended::Lost) } else { None }
    }
}
