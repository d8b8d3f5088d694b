//! Executes ops on the state machine. Each op gets one reply.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_protocol::phrases::AT_MOST;
use lock_protocol::{LEASE_MAX, LockName, Open, Opened, RequestNumber, SessionId, SessionOptions};
use rsm::{RunningHash, SnapshotPart, StateMachine};

use super::JobFault;
use super::effects::Effects;
use super::eviction::Evict;
use super::level;
use super::limits::Limits;
use super::marks::Marks;
use super::op::{Op, Reply};
use super::owners::quota_reached;
use super::permits::PermitStatistics;
use super::semaphores::Semaphores;
use super::sessions::Sessions;
use super::snapshot::SnapshotCursor;
use super::statistics::Statistics;
use super::table::{OpContext, Table};
use super::time::ServiceTime;

/// Exclusive upper bound on op numbers, so that fencing tokens stay exact in applications that parse JSON numbers as
/// floating point.
pub(super) const OP_END: u64 = 1 << 53;

/// The replicated state of the lock service.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub(super) limits: Limits,
    /// The last op executed. Ops at or below it are not executed again.
    pub(super) applied_op: u64,
    /// See `tokens.rs`. `None` until the offset is first raised.
    pub(super) token_offset: Option<u64>,
    pub(super) hash: RunningHash,
    pub(super) time: ServiceTime,
    /// Service time from which sessions can be opened, in µs; see `restored.rs`.
    pub(super) opens_from_us: u64,
    pub(super) sessions: Sessions,
    pub(super) table: Table,
    pub(super) semaphores: Semaphores,
    pub(super) marks: Marks,
    /// Whether the log has ever contained an op for permits or marks. If so, snapshots use a format with permits (L36).
    pub(super) has_permits_enabled: bool,
    /// See [`Machine::needed_revision`].
    pub(super) has_teams_enabled: bool,
    /// See [`Machine::needed_revision`].
    pub(super) has_level_10: bool,
    /// See [`Machine::has_published`].
    pub(super) has_published: bool,
    /// Not part of the replicated state.
    pub(super) effects: Effects,
    /// Progress of the incremental snapshot being written, if any.
    pub(super) snapshot_cursor: Option<SnapshotCursor>,
    /// Not part of the replicated state.
    pub(super) statistics: Statistics,
    /// Not part of the replicated state.
    pub(super) permit_statistics: PermitStatistics,
    /// Not part of the replicated state.
    pub(super) job_faults: Vec<(LockName, JobFault)>,
}

impl Machine {
    /// Creates an empty machine. All members of a cluster must start with the same limits.
    pub fn new(limits: Limits) -> Self {
        Machine { limits, ..Machine::default() }
    }

    /// Number of the last executed op, including [`Machine::token_offset`]; 0 before the first.
    pub fn applied_op(&self) -> u64 {
        self.applied_op
    }

    /// The shortest lease of any session, which determines the tick interval. `None` if there are no sessions, unless
    /// service time must keep running because a restored cluster is waiting or a mark can expire. In that case it is
    /// the longest possible lease.
    pub fn shortest_lease(&self) -> Option<Duration> {
        if let Some(lease) = self.sessions.leases.shortest() {
            return Some(lease);
        }
        let needs_ticks = self.waits_after_restore().is_some() || self.marks.can_expire();
        if needs_ticks { Some(LEASE_MAX) } else { None }
    }

    /// Whether there are any sessions, including dead ones that have not been swept yet.
    pub fn has_sessions(&self) -> bool {
        self.sessions.len() > 0
    }

    /// Number of sessions, including dead ones that have not been swept yet. Parking sessions do not count.
    pub fn session_count(&self) -> usize {
        self.sessions.len() - self.sessions.parking_count
    }

    /// Whether more than three quarters of the lock entries are in use.
    pub fn is_near_lock_limit(&self) -> bool {
        !self.sessions.entries.has_room_for(self.limits.entries / 4, &self.limits)
    }

    /// Whether the session limit has been reached.
    pub(crate) fn is_at_session_limit(&self) -> bool {
        self.session_count() as u64 >= self.limits.sessions
    }

    /// Whether the session is live and was opened with this nonce. The nonce is how a client proves
    /// that a session is its own.
    pub fn is_opened_by(&self, session: SessionId, nonce: u128) -> bool {
        self.sessions.live(session).is_some_and(|entry| entry.nonce == nonce && !entry.is_parking)
    }

    /// Whether the session has ended. Always false for an op number that has not been used yet, and always true for an
    /// op that did not open a session. Numbers are never reused, so once true, it stays true.
    pub fn has_ended(&self, session: SessionId) -> bool {
        session.0 <= self.applied_op && !self.is_live(session)
    }

    /// Whether the session is live.
    pub fn is_live(&self, session: SessionId) -> bool {
        self.sessions.live(session).is_some()
    }

    /// The holders of a lock, by session.
    pub fn holders_of(&self, name: &LockName) -> Vec<SessionId> {
        self.table.get(name).map(|lock| lock.holders().map(|grant| grant.session).collect()).unwrap_or_default()
    }

    /// Service time since the cluster was bootstrapped, in µs.
    pub fn service_time_us(&self) -> u64 {
        self.time.0
    }

    /// Number of locks that are held or waited for.
    pub fn lock_count(&self) -> usize {
        self.table.len()
    }

    /// A hash of the whole state, for tests and for comparing members by hand. Costs as much as a
    /// snapshot.
    pub fn digest(&self) -> u64 {
        RunningHash::of(&self.snapshot())
    }

    fn execute_op(&mut self, op: Op) -> Reply {
        let level = op.level();
        self.raise_level(level);
        let reply = self.dispatch(op);
        // Higher-level ops leave pending recoveries to the next op. An assignment contains the number of its op, so all
        // versions must make it in the same op.
        if level < level::TRANSFERS {
            self.assign();
        }
        reply
    }

    fn dispatch(&mut self, op: Op) -> Reply {
        match op {
            Op::Open(open) => self.on_open(open, SessionOptions::default(), "", None),
            Op::OpenWith(with) => self.on_open(with.open, with.options, "", None),
            Op::OpenAs { open, owner, quota } => self.on_open(open.open, open.options, &owner, quota),
            Op::Request { session, floor, request } => Reply::Outcome(self.on_request(session, floor, &request, None)),
            Op::RequestWithin { session, floor, request, quota } => {
                Reply::Outcome(self.on_request(session, floor, &request, Some(quota)))
            }
            Op::Withdraw { session, request } => Reply::Outcome(self.on_withdraw(session, &request)),
            Op::Tick { elapsed_us, keep_alives } => self.on_tick(elapsed_us, &keep_alives),
            Op::Sweep => self.on_sweep(),
            Op::Close { session } => self.on_close(session),
            Op::End { session, end } => self.on_end(session, end),
            Op::Recovery(report) => self.on_recovery(report),
            Op::ForceKept { name, token } => self.on_force_retained(&name, token),
            Op::Read(query) => Reply::Answer(self.on_read(&query)),
            Op::ForceRelease(force) => self.on_force(&force),
            Op::Publish(publish) => self.on_publish(publish, None),
            Op::PublishWithin { publish, quota } => self.on_publish(publish, Some(quota)),
            Op::EnablePermits | Op::EnableTeams | Op::EnableLevel7 | Op::EnableLevel10 { floor: None } => {
                Reply::Enabled
            }
            Op::ForcePermit(force) => self.on_force_permit(&force),
            Op::SetMark(mark) => Reply::Marked(self.on_set_mark(mark.into(), "", None, None)),
            Op::BeginRun { run, owner, quota } => self.on_begin_run(run, &owner, quota, None),
            Op::EndRun(end) => Reply::Recorded(self.on_end_run(&end)),
            Op::Evict { session, now } => self.on_evict(session, if now { Evict::Now } else { Evict::WhenSafe }),
            Op::SetParent(nesting) => Reply::Recorded(self.sessions.set_parent(self.applied_op, nesting)),
            Op::DeleteMarks { prefix, after } => Reply::DeletedMarks(self.on_delete_marks(&prefix, after.as_ref())),
            Op::DeleteMark { name, token } => Reply::DeletedMark(self.on_delete_mark(&name, token)),
            Op::Reservation { call, owner, quota } => Reply::Reservation(self.on_reservation(call, &owner, quota)),
            Op::RaiseTokens { floor } | Op::EnableLevel10 { floor: Some(floor) } => self.on_raise_tokens(floor),
            Op::BeginRunAt { run, owner, quota, time_ms } => self.on_begin_run(run, &owner, quota, Some(time_ms)),
            Op::Transfer { session, floor, request, digest, within_ms, quota } => {
                let transfer =
                    |machine: &mut Self, request: &_| machine.transfer(session, request, digest, within_ms, quota);
                Reply::Outcome(self.execute_once(session, floor, &request, transfer))
            }
            Op::Claim { session, floor, request, digest, quota } => {
                let claim = |machine: &mut Self, request: &_| machine.claim(session, request, digest, quota);
                Reply::Outcome(self.execute_once(session, floor, &request, claim))
            }
        }
    }

    /// Opens a session, or returns the one created by an earlier open with the same nonce (L3). `quota` is the maximum
    /// number of sessions for the identity `owner`.
    fn on_open(&mut self, open: Open, options: SessionOptions, owner: &str, quota: Option<u64>) -> Reply {
        if let Some(refusal) = self.refusal_after_restore() {
            return refusal;
        }
        if let Some((session, entry)) = self.sessions.by_nonce(open.nonce) {
            return Reply::Opened(Opened { session, lease_ms: lease_ms(entry.lease) });
        }

        if let Some(most) = quota
            && !self.has_room_for_session(self.sessions.owners.of(owner).sessions, most, &options)
        {
            return Reply::Refused(quota_reached("sessions", most, owner));
        }
        if !self.has_room_for_session(self.session_count() as u64, self.limits.sessions, &options) {
            return Reply::Busy(format!("{AT_MOST}{} sessions", self.limits.sessions));
        }

        self.statistics.opened_sessions += 1;
        let lease = self.sessions.open(self.applied_op, self.time, open, options, owner).lease;
        Reply::Opened(Opened { session: SessionId(self.applied_op), lease_ms: lease_ms(lease) })
    }

    /// Whether one more session may be opened. The limit counts dead sessions awaiting recovery, which could lock out
    /// the very clients that would recover them. A client may therefore exceed the limit, up to twice its value, to
    /// recover a group that has no live member.
    fn has_room_for_session(&self, count: u64, limit: u64, options: &SessionOptions) -> bool {
        let is_awaited = || options.recovery.as_ref().is_some_and(|group| self.sessions.is_awaited(&group.name));
        count < limit || (count < limit.saturating_mul(2) && is_awaited())
    }

    /// Advances service time and renews the leases in `keep_alives`. The reply lists the sessions that were not
    /// renewed, and those that must be told about a forced release (L23).
    ///
    /// The order matters for safety: time advances first, then sessions expire, then leases are renewed. Renewing first
    /// would let a lease expire earlier than the client expects, and would revive expired sessions.
    fn on_tick(&mut self, elapsed_us: u64, keep_alives: &[(SessionId, RequestNumber)]) -> Reply {
        self.advance_time(elapsed_us);

        let unclaimed = &mut self.permit_statistics.unclaimed_tickets;
        let (expired, forced) = self.sessions.expire(self.applied_op, self.time, &mut self.statistics, unclaimed);
        self.free_forced(forced);
        self.queue_due_recoveries();

        let mut gone = Vec::new();
        let mut forced = BTreeSet::new();
        for &(session, floor) in keep_alives {
            let is_renewed = self.sessions.renew(self.applied_op, session, floor, self.time);
            if !is_renewed {
                gone.push(session);
            } else if self.has_forced_release_to_confirm(session) {
                forced.insert(session);
            }
        }

        if forced.is_empty() {
            return Reply::Ticked { gone, expired };
        }
        Reply::TickedForced { gone, expired, forced: forced.into_iter().collect() }
    }

    /// Whether this session has a forcibly released lock or permit that the client has not confirmed yet.
    fn has_forced_release_to_confirm(&self, session: SessionId) -> bool {
        let has_forced_lock = self.sessions.live(session).is_some_and(|entry| !entry.forced.is_empty());
        has_forced_lock || self.forced_permit_notices(session).next().is_some()
    }

    /// The lock table, and the other parts of the machine that change with it in the current op.
    pub(super) fn table_and_context(&mut self) -> (&mut Table, OpContext<'_>) {
        let Machine { table, sessions, effects, statistics, applied_op: applied, time, .. } = self;
        let op = *applied;
        let now_us = time.0;
        let own = None;
        let sets = BTreeSet::new();
        let granted = Vec::new();
        (
            table,
            OpContext {
                sessions,
                effects,
                statistics,
                op,
                now_us,
                own_acquire: own,
                sets_to_check: sets,
                unreported_grants: granted,
            },
        )
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        let op = op.saturating_add(self.token_offset());
        assert!(op < OP_END, "op {op} is not below 2^53");
        if op <= self.applied_op {
            return Reply::Replayed.encode();
        }
        self.applied_op = op;
        let reply = match Op::decode(command) {
            Ok(op) => self.execute_op(op).encode(),
            Err(_) => Reply::Malformed.encode(),
        };
        self.hash.absorb(op, command, &reply);
        reply
    }

    fn snapshot(&self) -> Vec<u8> {
        self.write_snapshot()
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.begin_walk(budget_bytes)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.continue_walk(Vec::new(), budget_bytes)
    }

    fn abandon_snapshot(&mut self) {
        self.end_walk();
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.restore_snapshot(snapshot).map_err(|error| error.to_string())
    }

    fn hash(&self) -> u64 {
        self.hash.0
    }
}

fn lease_ms(lease: Duration) -> u64 {
    u64::try_from(lease.as_millis()).unwrap_or(u64::MAX)
}
