//! Injected bugs for the lock table. Each wraps the real table, and alters either an op on its way in or the result on
//! its way out.
//!
//! All members and the reference machine share the bug, so comparing their states reveals nothing. The invariants see
//! the original op, and must detect from their own records that its result is wrong.

use lock_protocol::reservation::{ReservationCall, Term};
use lock_protocol::{
    Command, FencingToken, LockName, LockSet, OpenWith, Outcome, PermitSize, Query, QueryAnswer, RecoveryAnswer,
    RequestNumber, SessionId,
};
use lock_server::machine::{Machine, Op, Reply};
use rsm::StateMachine;

/// A lock table bug. The L numbers refer to the rules in `lock-protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableBug {
    /// L1: a tick counts its elapsed time twice.
    ElapsedTwice,
    /// L1: a tick confirms its keep-alives, but renews no lease.
    RenewsNothing,
    /// L3: a repeated open creates a new session.
    IgnoresNonce,
    /// L7: a sweep reports that it is done, but frees nothing.
    SweepsNothing,
    /// L12: a cancel is confirmed, but its acquire remains in effect.
    CancelForgotten,
    /// L14: an acquire behind other waiters is answered with a grant.
    OvertakesWaiters,
    /// L19: a lock set whose first lock is held waits only for that lock.
    SplitsSet,
    /// L23: a lock that is released by force is freed immediately.
    ForcesAtOnce,
    /// L25: a session's lock delay is ignored.
    IgnoresDelay,
    /// L25: any session can report a recovery as done.
    AnyRecoverer,
    /// L26: watchers are not notified of releases.
    HidesReleases,
    /// L33: each permit counts as one unit, whatever its weight.
    PermitIgnoresWeights,
    /// L37: acquires are not limited by the quota.
    IgnoresQuota,
    /// L38: an evicted session loses its locks immediately.
    EvictsAtOnce,
    /// L39: any run marks a period that only a successful run may mark.
    FailureMarks,
    /// L40: a transfer frees the lock as if it were a release.
    TransferFrees,
    /// L41: a reservation expires after half its duration.
    TermEndsEarly,
    /// A raise leaves the fencing tokens unchanged.
    IgnoresRaise,
    /// A page of locks omits their waiters.
    HidesWaiters,
}

impl TableBug {
    /// Like [`StateMachine::apply`], but with this bug.
    pub(crate) fn apply(self, machine: &mut Machine, number: u64, command: &[u8]) -> Vec<u8> {
        let op = Op::decode(command).expect("the simulator submits only valid ops");
        let reply = machine.apply(number, &self.corrupt_op(machine, op.clone()).encode());
        let mut reply = Reply::decode(&reply).expect("replies decode");
        self.corrupt_result(machine, &op, &mut reply);
        reply.encode()
    }

    fn corrupt_op(self, machine: &Machine, mut op: Op) -> Op {
        match (self, &mut op) {
            (Self::ElapsedTwice, Op::Tick { elapsed_us, .. }) => *elapsed_us *= 2,
            (Self::RenewsNothing, Op::Tick { keep_alives, .. }) => keep_alives.clear(),
            (Self::IgnoresNonce, Op::Open(open) | Op::OpenWith(OpenWith { open, .. })) => {
                if has_session(machine, open.nonce) {
                    open.nonce = !open.nonce;
                }
            }
            (Self::SweepsNothing, Op::Sweep) => return Op::Read(Query::Kept { after: None, limit: 1 }),
            (Self::ForcesAtOnce, Op::ForceRelease(force)) => force.now = true,
            (Self::IgnoresDelay, Op::OpenWith(open) | Op::OpenAs { open, .. }) => open.options.lock_delay_ms = 0,
            (Self::IgnoresQuota, Op::RequestWithin { quota, .. }) => *quota = u64::MAX,
            (Self::EvictsAtOnce, Op::Evict { now, .. }) => *now = true,
            (Self::FailureMarks, Op::BeginRun { run, .. } | Op::BeginRunAt { run, .. }) => run.marks_on_success = false,
            (Self::TransferFrees, Op::Transfer { session, floor, request, .. }) => {
                return Op::Request { session: *session, floor: *floor, request: request.clone() };
            }
            (Self::TermEndsEarly, Op::Reservation { call: ReservationCall::Take(take), .. }) => {
                if let Term::Ms(term_ms) = &mut take.term {
                    *term_ms /= 2;
                }
            }
            (Self::IgnoresRaise, Op::RaiseTokens { floor }) => *floor = 0,
            (_, Op::Request { session, request, .. }) => self.corrupt_command(machine, *session, &mut request.command),
            _ => {}
        }
        op
    }

    fn corrupt_command(self, machine: &Machine, session: SessionId, command: &mut Command) {
        match (self, command) {
            (Self::CancelForgotten, Command::Cancel { acquire, .. }) => *acquire = RequestNumber(0),
            (Self::SplitsSet, Command::AcquireAll { set }) => {
                let (name, mode) = set.iter().next().expect("a set is not empty");
                if machine.holders_of(name).iter().any(|holder| *holder != session) {
                    *set = LockSet::new([(name.clone(), mode)]).expect("one lock");
                }
            }
            (Self::PermitIgnoresWeights, Command::AcquirePermit { size, .. }) => {
                *size = PermitSize::new(size.limit(), 1).expect("one unit fits each limit");
            }
            _ => {}
        }
    }

    /// Alters the reply to the original op, or the changes that watchers see.
    fn corrupt_result(self, machine: &mut Machine, op: &Op, reply: &mut Reply) {
        match (self, op, &mut *reply) {
            (Self::SweepsNothing, Op::Sweep, _) => *reply = Reply::Swept { more: false },
            (Self::OvertakesWaiters, Op::Request { request, .. }, Reply::Outcome(outcome @ Outcome::Queued)) => {
                if let Command::Acquire { name, .. } = &request.command
                    && waiter_count(machine, name) > 1
                {
                    *outcome = Outcome::Granted { token: FencingToken(machine.applied_op()), others_waiting: true };
                }
            }
            (Self::AnyRecoverer, _, Reply::Recovery(answer)) => *answer = RecoveryAnswer::Accepted,
            (Self::HidesReleases, _, Reply::Outcome(Outcome::Released { .. })) => drop(machine.take_changes()),
            (Self::HidesWaiters, _, Reply::Answer(QueryAnswer::Locks { entries, .. })) => {
                for entry in entries {
                    entry.waiters.clear();
                }
            }
            _ => {}
        }
    }
}

fn has_session(machine: &Machine, nonce: u128) -> bool {
    machine.owned_sessions(None).entries.iter().any(|owned| machine.is_opened_by(owned.entry.session, nonce))
}

fn waiter_count(machine: &Machine, name: &LockName) -> usize {
    match machine.on_read(&Query::Inspect { name: name.clone() }) {
        QueryAnswer::Inspect(entry) => entry.waiters.len(),
        other => panic!("an inspection is answered {other:?}"),
    }
}
