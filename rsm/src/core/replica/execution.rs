//! Executes committed entries, answers clients, and compares the members' states.
//!
//! # Why it is safe (S9)
//!
//! Only committed entries are executed, in order and exactly once, so state never has to be rolled back. The primary
//! answers a client with the result of the execution. After a restart, the state is the snapshot's, and later entries
//! are executed only once the primary says that they are committed.
//!
//! The members compare hashes of their states after the same op, which must be equal. A member whose state differs from
//! the majority's stops, even if it is the primary. If no state has a majority, all members stop, because a wrong
//! answer is worse than none.

use std::collections::VecDeque;

use super::Replica;
use super::roles::Role;
use crate::core::limits::HASHES_KEPT;
use crate::{Entry, MemberId, Message, Micros, Output, Payload, SnapshotImage, StateMachine, Viewstamp};

/// The advice for a member whose state has diverged.
const DIVERGED: &str = "keep its data directory, and see 'A member has diverged' in the troubleshooting guide";

/// If no state has a majority after this many stall times, all members stop. The *stall time* is how long a primary
/// with work may go without making progress.
const DIVERGENCE_TIMEOUT: u64 = 2;

/// The state machine, and how far it has executed the log.
#[derive(Clone, Debug)]
pub(super) struct State<M> {
    machine: M,
    /// The last entry that the state includes. A witness has no state, and uses this to record how much of its log it
    /// has dropped.
    executed: Viewstamp,
    /// The state's hash after each recent entry, keyed by the entry's last op.
    hashes: VecDeque<(u64, u64)>,
}

impl<M: StateMachine> State<M> {
    /// The state after the entry `executed`.
    pub(super) fn new(machine: M, executed: Viewstamp) -> Self {
        State { machine, executed, hashes: VecDeque::new() }
    }

    pub(super) fn machine(&self) -> &M {
        &self.machine
    }

    pub(super) fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    pub(super) fn executed(&self) -> Viewstamp {
        self.executed
    }

    pub(super) fn hash(&self) -> u64 {
        self.machine.hash()
    }

    /// Whether the state is kept outside of the snapshots, which are then only markers.
    pub(super) fn is_external(&self) -> bool {
        self.machine.external_op().is_some()
    }

    /// The last executed op and the hash after it. `None` if the state already includes later ops.
    pub(super) fn last_hash(&self) -> Option<(u64, u64)> {
        let is_ahead = self.machine.external_op().is_some_and(|op| op > self.executed.op);
        (!is_ahead).then(|| (self.executed.op, self.machine.hash()))
    }

    /// The state's hash after an op, if that is the last one of a recent entry.
    fn hash_at(&self, op: u64) -> Option<u64> {
        self.hashes.binary_search_by_key(&op, |(op, _)| *op).ok().map(|at| self.hashes[at].1)
    }

    /// Records that this entry was executed.
    fn advance(&mut self, entry: &Entry) {
        self.executed = entry.viewstamp;
        self.hashes.extend(self.last_hash());
        if self.hashes.len() > HASHES_KEPT {
            self.hashes.pop_front();
        }
    }

    /// Replaces the state with a snapshot from another member.
    pub(super) fn restore(&mut self, image: &SnapshotImage) -> Result<(), String> {
        self.machine.restore(&image.joined())
    }

    /// Records that the state now comes from an installed snapshot.
    pub(super) fn install(&mut self, snapshot: Viewstamp) {
        self.machine.abandon_snapshot();
        self.executed = snapshot;
        self.hashes = self.last_hash().into_iter().collect();
    }

    /// Records how much of its log a witness has dropped.
    pub(super) fn set_dropped(&mut self, viewstamp: Viewstamp) {
        self.executed = viewstamp;
    }

    #[cfg(any(test, feature = "model"))]
    pub(super) fn forget_hashes(&mut self) {
        self.hashes.clear();
    }
}

impl<M: StateMachine> Replica<M> {
    /// Executes all entries that are known to be committed. A primary starts serving once the barrier is executed.
    pub(super) fn execute(&mut self, out: &mut Output) {
        if self.is_witness() {
            return; // A witness has no state (S13).
        }
        while self.state.executed < self.log.commit() && self.state.machine.unknown_op().is_none() {
            let Some(entry) = self.log.next(self.state.executed).cloned() else { break };
            if entry.viewstamp > self.log.commit() {
                break;
            }
            self.execute_entry(&entry, out);
            if let Some(op) = self.state.machine.unknown_op() {
                let line = format!(
                    "log entry {op} was written by a newer version; start this member with the newest version that \
                     has run in the cluster"
                );
                return self.fail(line, out);
            }
        }
        self.serve_if_barrier_is_executed(out);
    }

    /// Applies a committed entry's commands, and on a primary answers those that were submitted to it. If an op is
    /// unknown, the entry does not count as executed, and the caller stops the member (S9).
    fn execute_entry(&mut self, entry: &Entry, out: &mut Output) {
        assert_eq!(entry.previous, self.state.executed, "entries are executed in order, without gaps");
        if let Payload::Batch(commands) = &entry.payload {
            for (op, command) in (entry.first_op()..).zip(commands) {
                let answer = self.state.machine.apply(op, command);
                if self.state.machine.unknown_op().is_some() {
                    return;
                }
                if let Role::Primary(primary) = &mut self.role
                    && let Some(tag) = primary.tags.remove(&op)
                {
                    out.answers.push((tag, Ok(answer)));
                }
            }
            out.executed_ops += commands.len() as u64;
        }
        self.state.advance(entry);
        self.snapshots.note_growth(entry.size_bytes());

        // When the log is more than half full, each entry advances the snapshot, so that it frees space in time.
        if self.is_log_half_full() {
            self.snapshots.make_part_due();
        }
    }

    fn serve_if_barrier_is_executed(&mut self, out: &mut Output) {
        let executed = self.state.executed;
        if let Role::Primary(primary) = &mut self.role
            && !primary.is_serving
            && primary.barrier().is_some_and(|barrier| executed >= barrier)
        {
            primary.is_serving = true;
            self.election.note_started();
            self.pace.note_success();
            out.serving = Some(true);
        }
    }

    /// Records whether a backup had the same state after the same op.
    pub(super) fn compare_with_backup(&mut self, now: Micros, from: MemberId, (op, hash): (u64, u64)) {
        // A witness reports op 0, for which there is no hash.
        let Some(own) = self.state.hash_at(op) else { return };
        let Role::Primary(primary) = &mut self.role else { return };
        if own == hash {
            primary.agreeing.insert(from);
        } else {
            primary.agreeing.remove(&from);
            let differing = primary.differing.entry(from).or_insert((op, hash, now));
            differing.0 = op;
            differing.1 = hash;
        }
    }

    /// Stops the members whose state differs from the majority's, this primary included.
    ///
    /// The primary calls this on every tick, using the results of [`Self::compare_with_backup`]. While neither side has
    /// a majority, it waits up to [`DIVERGENCE_TIMEOUT`] for more results.
    pub(super) fn resolve_divergence(&mut self, now: Micros, out: &mut Output) {
        let Some(view) = self.view() else { return };
        let Role::Primary(primary) = &self.role else { return };
        if primary.differing.is_empty() {
            return;
        }
        let timeout = DIVERGENCE_TIMEOUT * self.settings.timing.stall;
        let is_overdue = primary.differing.values().any(|(.., since)| now > since + timeout);
        // The primary counts itself. A learner counts for neither side (S12), but is stopped like any other member
        // whose state differs.
        let agreeing = 1 + view.voters().filter(|slot| primary.agreeing.contains(&slot.member)).count();
        let differing = view.voters().filter(|slot| primary.differing.contains_key(&slot.member)).count();
        let majority_agrees = agreeing >= view.majority();
        let majority_differs = differing >= view.majority();
        // If no majority confirms the primary's state in time, both sides stop. A wrong answer is worse than none.
        let both_sides_stop = is_overdue && !majority_agrees;

        if majority_agrees || both_sides_stop {
            // A member stops when it receives a hash that differs from its own. Only recent hashes are kept. If the one
            // for `op` is gone, 0 serves as the differing hash.
            for (member, &(op, ..)) in &primary.differing {
                let hash = self.state.hash_at(op).unwrap_or_default();
                self.send(*member, Message::Diverged { view: view.number, op, hash }, out);
            }
        }
        if majority_differs || both_sides_stop {
            let who: Vec<String> = primary.differing.keys().map(MemberId::to_string).collect();
            self.fail(format!("this member's state differs from that of members {}; {DIVERGED}", who.join(", ")), out);
        }
    }

    /// Stops this member if its state at an op differs from the majority's.
    pub(super) fn on_diverged(&mut self, from: MemberId, op: u64, hash: u64, out: &mut Output) {
        let own = match self.state.last_hash() {
            Some((last_op, last_hash)) if last_op == op => Some(last_hash),
            _ => self.state.hash_at(op),
        };
        if self.is_primary_of_view(from) && own.is_some_and(|own| own != hash) {
            self.fail(format!("this member's state at log position {op} differs from the majority's; {DIVERGED}"), out);
        }
    }
}
