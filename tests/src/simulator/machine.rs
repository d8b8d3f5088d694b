//! The state machine that a run's members replicate. It also lists the ops that it has executed since the last check.
//!
//! The list contains each op's number and the hash of the resulting state, but is not itself part of the state.

use lock_server::machine::Machine;
use rsm::{SnapshotPart, StateMachine};

use super::mutation::{Bug, Mutation};
use super::plan::{Plan, Workload};
use super::workload::kv::Kv;
use super::workload::register::Register;

/// With [`Bug::LosesOps`], one in this many ops is lost.
const LOST_ONE_IN: u64 = 8;

/// An executed op, for the checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Executed {
    pub(crate) op: u64,
    pub(crate) hash: u64,
}

/// One of three machines.
#[derive(Debug)]
pub(crate) enum Service {
    Register(Register),
    Kv(Kv),
    Locks(Box<Machine>),
}

/// A machine, and the ops that it has executed.
#[derive(Debug)]
pub(crate) struct Replicated {
    service: Service,
    /// Last op executed here, or 0 after a restore.
    op: u64,
    newly_executed: Vec<Executed>,
    /// An op that arrived out of order, as (last, next). It is only reported once.
    out_of_order: Option<(u64, u64)>,
    /// Maximum size of a snapshot part, in bytes. It is kept small so that even a run's small states have many parts.
    part_bytes: usize,
    /// The snapshot that is being taken in parts.
    pending_snapshot: Option<PendingSnapshot>,
    multipart_results: MultipartResults,
    bug: Option<Bug>,
}

/// A snapshot being taken in parts, and its expected contents.
#[derive(Debug)]
struct PendingSnapshot {
    whole: Vec<u8>,
    emitted_bytes: usize,
    start_op: u64,
}

/// The results of snapshots taken in parts since the last check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MultipartResults {
    /// The op of a snapshot that differed from the state at that op.
    pub(crate) torn_op: Option<u64>,
    /// Number of snapshots that were finished after further ops had been executed.
    pub(crate) overtaken: u64,
}

impl Replicated {
    /// An empty machine for the plan's workload. `ballast_bytes` pads a register's snapshots.
    pub(crate) fn new(plan: &Plan, ballast_bytes: usize, part_bytes: usize) -> Self {
        let service = match plan.workload {
            Workload::Register => Service::Register(Register::new(ballast_bytes)),
            Workload::Kv => Service::Kv(Kv::default()),
            Workload::Locks => Service::Locks(Box::new(Machine::new(plan.locks.others.limits))),
        };
        let parted = MultipartResults::default();
        Replicated {
            service,
            op: 0,
            newly_executed: Vec::new(),
            out_of_order: None,
            part_bytes,
            pending_snapshot: None,
            multipart_results: parted,
            bug: None,
        }
    }

    /// The same machine with the run's injected bug, if that is a state machine bug.
    pub(crate) fn with_bug(self, mutation: Mutation) -> Self {
        Replicated { bug: mutation.bug(), ..self }
    }

    /// Results of snapshots since the last call.
    pub(crate) fn take_multipart_results(&mut self) -> MultipartResults {
        std::mem::take(&mut self.multipart_results)
    }

    /// Whether a snapshot still has parts to come.
    pub(crate) fn is_in_snapshot(&self) -> bool {
        self.pending_snapshot.is_some()
    }

    /// Checks a snapshot part and passes it on. If the machine returns its snapshot whole, it is split into parts here.
    fn check_part(&mut self, part: Option<SnapshotPart>) -> SnapshotPart {
        let Some(under_way) = &mut self.pending_snapshot else {
            return SnapshotPart { bytes: Vec::new(), is_last: true };
        };
        let PendingSnapshot { whole, emitted_bytes: given, start_op: began_at } = under_way;
        let rest = &whole[*given..];
        let part = part.unwrap_or_else(|| {
            let bytes = rest[..rest.len().min(self.part_bytes)].to_vec();
            SnapshotPart { is_last: bytes.len() == rest.len(), bytes }
        });
        // The last part may be empty, because a machine may not know in advance that nothing is left.
        let is_right = rest.starts_with(&part.bytes) && (!part.is_last || part.bytes.len() == rest.len());
        if !is_right {
            self.multipart_results.torn_op.get_or_insert(*began_at);
        }
        *given = (*given + part.bytes.len()).min(whole.len());
        if part.is_last {
            self.multipart_results.overtaken += u64::from(self.op > *began_at);
            self.pending_snapshot = None;
        }
        part
    }

    /// The ops executed since the last call, and any op that arrived out of order, as (last, next).
    pub(crate) fn take_executed(&mut self) -> (Vec<Executed>, Option<(u64, u64)>) {
        (std::mem::take(&mut self.newly_executed), self.out_of_order.take())
    }

    /// Last executed op.
    pub(crate) fn op(&self) -> u64 {
        self.op
    }

    /// The lock table, if this is the lock workload.
    pub(crate) fn locks(&self) -> Option<&Machine> {
        match &self.service {
            Service::Locks(machine) => Some(machine),
            _ => None,
        }
    }

    pub(crate) fn locks_mut(&mut self) -> Option<&mut Machine> {
        match &mut self.service {
            Service::Locks(machine) => Some(machine),
            _ => None,
        }
    }
}

impl StateMachine for Replicated {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        if op <= self.op {
            self.out_of_order.get_or_insert((self.op, op));
        }
        self.op = op;
        let answer = match (&mut self.service, self.bug) {
            (Service::Register(machine), Some(Bug::LosesOps)) => apply_and_lose_some(machine, op, command),
            (Service::Kv(machine), Some(Bug::LosesOps)) => apply_and_lose_some(machine, op, command),
            (Service::Locks(machine), Some(Bug::Table(bug))) => bug.apply(machine, op, command),
            (Service::Register(machine), _) => machine.apply(op, command),
            (Service::Kv(machine), _) => machine.apply(op, command),
            (Service::Locks(machine), _) => machine.apply(op, command),
        };
        let hash = self.hash();
        self.newly_executed.push(Executed { op, hash });
        answer
    }

    fn snapshot(&self) -> Vec<u8> {
        match &self.service {
            Service::Register(machine) => machine.snapshot(),
            Service::Kv(machine) => machine.snapshot(),
            Service::Locks(machine) => machine.snapshot(),
        }
    }

    fn begin_snapshot(&mut self, budget_bytes: usize) -> SnapshotPart {
        self.pending_snapshot = Some(PendingSnapshot { whole: self.snapshot(), emitted_bytes: 0, start_op: self.op });
        let budget_bytes = budget_bytes.min(self.part_bytes);
        let part = match &mut self.service {
            Service::Locks(machine) => Some(machine.begin_snapshot(budget_bytes)),
            Service::Register(_) | Service::Kv(_) => None,
        };
        self.check_part(part)
    }

    fn next_snapshot_part(&mut self, budget_bytes: usize) -> SnapshotPart {
        let budget_bytes = budget_bytes.min(self.part_bytes);
        let part = match &mut self.service {
            Service::Locks(machine) => Some(machine.next_snapshot_part(budget_bytes)),
            Service::Register(_) | Service::Kv(_) => None,
        };
        self.check_part(part)
    }

    fn abandon_snapshot(&mut self) {
        self.pending_snapshot = None;
        if let Service::Locks(machine) = &mut self.service {
            machine.abandon_snapshot();
        }
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.op = 0;
        self.pending_snapshot = None;
        if self.bug == Some(Bug::RestoresNothing) {
            return Ok(());
        }
        match &mut self.service {
            Service::Register(machine) => machine.restore(snapshot),
            Service::Kv(machine) => machine.restore(snapshot),
            Service::Locks(machine) => machine.restore(snapshot),
        }
    }

    fn hash(&self) -> u64 {
        match &self.service {
            Service::Register(machine) => machine.hash(),
            Service::Kv(machine) => machine.hash(),
            Service::Locks(machine) => machine.hash(),
        }
    }
}

/// Executes an op with [`Bug::LosesOps`].
fn apply_and_lose_some(machine: &mut impl StateMachine, op: u64, command: &[u8]) -> Vec<u8> {
    let before = machine.snapshot();
    let answer = machine.apply(op, command);
    if op.is_multiple_of(LOST_ONE_IN) {
        machine.restore(&before).expect("its own snapshot");
    }
    answer
}
