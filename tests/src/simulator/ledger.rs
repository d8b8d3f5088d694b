//! The committed history and the result of executing it, which members and clients are checked against.
//!
//! A commit is added when the first member reports it, and nothing is ever removed. All later reports, executions and
//! answers must agree with it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rsm::{Entry, Incarnation, StateMachine, Viewstamp};

use super::invariants::{Check, Violation};
use super::machine::Replicated;
use super::mutation::Mutation;
use super::plan::{Plan, Workload};
use super::workload::register::{CommandId, Register, decode_command};

/// An op in the committed history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Op {
    /// Hash of the state after the op.
    pub(crate) hash: u64,
    /// The command, or `None` for a barrier.
    pub(crate) command: Option<CommandId>,
}

#[derive(Debug)]
struct KnownEntry {
    entry: Arc<Entry>,
    /// Incarnations that ever held the entry durably in their logs.
    holders: Vec<Incarnation>,
}

/// Entries by viewstamp, and the committed history.
#[derive(Debug)]
pub(crate) struct Ledger {
    plan: Plan,
    entries: BTreeMap<Viewstamp, KnownEntry>,
    /// The last op of each incarnation's installed snapshots. The incarnation holds everything below that op.
    installed: BTreeMap<Incarnation, u64>,
    /// Committed entries, ascending.
    committed: Vec<Viewstamp>,
    /// The ops of those entries, starting with op 1.
    ops: Vec<Op>,
    /// The reference machine, which is only absent while an entry is being executed.
    reference: Option<Replicated>,
    /// Hash of the empty machine.
    first_hash: u64,
    op_by_command: BTreeMap<CommandId, u64>,
}

impl Ledger {
    pub(crate) fn new(plan: &Plan, mutation: Mutation) -> Self {
        let mut reference = Replicated::new(plan, 0, usize::MAX).with_bug(mutation);
        // A machine only collects effects while it is serving, and the checks need to read them.
        if let Some(machine) = reference.locks_mut() {
            machine.set_serving(true);
            if plan.locks.watches.watchers > 0 {
                machine.watch("");
            }
        }
        Ledger {
            plan: plan.clone(),
            entries: BTreeMap::new(),
            installed: BTreeMap::new(),
            committed: Vec::new(),
            ops: Vec::new(),
            first_hash: reference.hash(),
            reference: Some(reference),
            op_by_command: BTreeMap::new(),
        }
    }

    /// Whether clients watch the locks.
    pub(crate) fn has_watchers(&self) -> bool {
        self.plan.locks.watches.watchers > 0
    }

    pub(crate) fn has_reservations(&self) -> bool {
        self.plan.locks.reservations.is_some()
    }

    /// State after everything committed.
    pub(crate) fn reference(&self) -> &Replicated {
        self.reference.as_ref().expect("it is away only while an entry is executed")
    }

    /// Hash of the state in a snapshot, or `None` if it is not a snapshot.
    pub(crate) fn hash_of(&self, snapshot: &[u8]) -> Option<u64> {
        if self.plan.workload == Workload::Register {
            return Register::peek(snapshot).map(|peek| peek.hash);
        }
        let mut machine = Replicated::new(&self.plan, 0, usize::MAX);
        machine.restore(snapshot).ok().map(|()| machine.hash())
    }

    /// Records that a member holds or sends an entry.
    ///
    /// # Errors
    /// Fails if a different entry with this viewstamp has been seen.
    pub(crate) fn note_entry(&mut self, entry: &Arc<Entry>) -> Check {
        let known = self
            .entries
            .entry(entry.viewstamp)
            .or_insert_with(|| KnownEntry { entry: Arc::clone(entry), holders: Vec::new() });
        if !Arc::ptr_eq(&known.entry, entry) && known.entry != *entry {
            return Err(Violation::new(
                "equal viewstamps have equal bytes",
                format!(
                    "{} exists twice: after {} and after {}",
                    entry.viewstamp, known.entry.previous, entry.previous
                ),
            ));
        }
        Ok(())
    }

    /// Records that a store holds an entry durably.
    pub(crate) fn note_held(&mut self, holder: Incarnation, viewstamp: Viewstamp) {
        if let Some(known) = self.entries.get_mut(&viewstamp)
            && !known.holders.contains(&holder)
        {
            known.holders.push(holder);
        }
    }

    /// Records that a store holds another member's snapshot durably.
    pub(crate) fn note_installed(&mut self, holder: Incarnation, op: u64) {
        let last = self.installed.entry(holder).or_default();
        *last = op.max(*last);
    }

    /// Whether a store ever held everything up to this viewstamp durably.
    pub(crate) fn ever_held(&self, holder: Incarnation, viewstamp: Viewstamp) -> bool {
        viewstamp == Viewstamp::default()
            || self.entries.get(&viewstamp).is_some_and(|known| known.holders.contains(&holder))
            || self.installed.get(&holder).is_some_and(|op| *op >= viewstamp.op && self.is_committed(viewstamp))
    }

    /// Whether an entry is committed.
    pub(crate) fn is_committed(&self, viewstamp: Viewstamp) -> bool {
        viewstamp == Viewstamp::default() || self.committed.binary_search(&viewstamp).is_ok()
    }

    /// Last committed entry.
    pub(crate) fn last_committed(&self) -> Viewstamp {
        self.committed.last().copied().unwrap_or_default()
    }

    /// Committed entries above an op, ascending.
    pub(crate) fn committed_above(&self, op: u64) -> &[Viewstamp] {
        &self.committed[self.committed.partition_point(|viewstamp| viewstamp.op <= op)..]
    }

    /// An op in the history. Op 0 is the empty state.
    pub(crate) fn op(&self, op: u64) -> Option<Op> {
        match op.checked_sub(1) {
            None => Some(Op { hash: self.first_hash, command: None }),
            Some(at) => self.ops.get(usize::try_from(at).ok()?).copied(),
        }
    }

    /// First entry of a view, if it was seen.
    pub(crate) fn barrier(&self, view: u64) -> Option<Viewstamp> {
        let from = Viewstamp { view, op: 0 };
        self.entries.range(from..).next().map(|(viewstamp, _)| *viewstamp).filter(|first| first.view == view)
    }

    /// Whether `viewstamp` equals `top` or precedes it in its log.
    pub(crate) fn is_at_or_before(&self, viewstamp: Viewstamp, top: Viewstamp) -> bool {
        let mut at = top;
        while at.op > viewstamp.op {
            match self.entries.get(&at) {
                Some(known) => at = known.entry.previous,
                None => return false,
            }
        }
        at == viewstamp
    }

    /// Handles a primary's report that everything up to this viewstamp is committed. Returns the entries to execute, in
    /// order.
    ///
    /// # Errors
    /// Fails if the viewstamp does not extend the committed history.
    pub(crate) fn commit(&self, viewstamp: Viewstamp) -> Result<Vec<Arc<Entry>>, Violation> {
        let top = self.last_committed();
        let mut fresh = Vec::new();
        let mut at = viewstamp;
        while at.op > top.op {
            let Some(known) = self.entries.get(&at) else {
                return Err(Violation::new("committed entries never change", format!("{at} was never in a log")));
            };
            fresh.push(Arc::clone(&known.entry));
            at = known.entry.previous;
        }
        if !self.is_committed(at) {
            let detail = format!("{viewstamp} is said to be committed; below it is {at}, but {top} was committed");
            return Err(Violation::new("committed entries never change", detail));
        }
        fresh.reverse();
        Ok(fresh)
    }

    /// Lends the reference machine to the caller, who executes this entry on it.
    pub(crate) fn take_reference(&mut self, entry: &Entry) -> Replicated {
        self.committed.push(entry.viewstamp);
        self.reference.take().expect("one entry is executed at a time")
    }

    /// Takes the reference machine back.
    pub(crate) fn return_reference(&mut self, reference: Replicated) {
        self.reference = Some(reference);
    }

    /// Records that an op was executed. `command` is `None` for a barrier.
    ///
    /// # Errors
    /// Fails if the command has been executed before.
    pub(crate) fn note_executed(&mut self, op: u64, hash: u64, command: Option<&[u8]>) -> Check {
        let id = if self.plan.workload == Workload::Register { command.and_then(decode_command) } else { None };
        self.ops.push(Op { hash, command: id });
        match id.and_then(|id| self.op_by_command.insert(id, op)) {
            None => Ok(()),
            Some(before) => {
                let detail = format!("command {id:?} is op {before} and op {op}");
                Err(Violation::new("a command is executed at most once", detail))
            }
        }
    }

    /// Op that executed this command.
    pub(crate) fn op_of(&self, command: CommandId) -> Option<u64> {
        self.op_by_command.get(&command).copied()
    }
}
