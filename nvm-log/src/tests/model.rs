//! The expected contents of a store, step by step, for the crash tests.
//!
//! Some calls are known to be durable, while later ones have only been requested. A crash may keep none of those, the
//! first few, or all, so the model keeps the log after each call. The same goes for control records.

use std::rc::Rc;

use crate::{Frame, Outcome, SnapshotMeta, StoreContents};

/// A call that changes the log.
#[derive(Clone, Debug)]
pub(super) enum LogOp {
    Append(Frame),
    Truncate(u64),
    /// The log resumes after this op, if the control record with this index takes effect.
    Drop(u64, usize),
}

/// The contents of one control record.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorded {
    pub(super) blob: Option<Vec<u8>>,
    pub(super) snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    pub(super) released: u64,
    /// Number of log calls before the record.
    pub(super) log_ops: usize,
}

/// Number of log calls and control records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) log_ops: usize,
    pub(super) record: usize,
}

#[derive(Clone, Debug)]
struct Op {
    op: u64,
    view: u64,
    body: Rc<[u8]>,
}

/// The log after some number of log calls.
#[derive(Clone, Debug, Default)]
struct Log {
    /// Op before the first one.
    base: u64,
    ops: Rc<Vec<Op>>,
}

impl Log {
    fn last_op(&self) -> u64 {
        self.ops.last().map_or(self.base, |op| op.op)
    }

    fn after(&self, log_op: &LogOp) -> Log {
        let mut next = self.clone();
        match log_op {
            LogOp::Append(frame) => {
                let body: Rc<[u8]> = frame.body.as_slice().into();
                let op_of = |op| Op { op, view: frame.view, body: Rc::clone(&body) };
                Rc::make_mut(&mut next.ops).extend((frame.first_op..=frame.last_op()).map(op_of));
            }
            LogOp::Truncate(last) => Rc::make_mut(&mut next.ops).retain(|op| op.op <= *last),
            LogOp::Drop(op, _) => next = Log { base: *op, ops: Rc::default() },
        }
        next
    }

    /// Whether the frames are the end of this log and begin no later than `kept_from`.
    fn ends_with(&self, found: &StoreContents, kept_from: u64) -> bool {
        let first = found.frames.first().map_or(self.last_op() + 1, |frame| frame.first_op);
        if found.last_op != self.last_op() || first > kept_from.max(self.base + 1) || first <= self.base {
            return false;
        }
        let mut expected = self.ops[(first - self.base - 1) as usize..].iter();
        for frame in &found.frames {
            for op in frame.first_op..=frame.last_op() {
                let Some(next) = expected.next() else { return false };
                if next.op != op || next.view != frame.view || *next.body != *frame.body {
                    return false;
                }
            }
        }
        expected.next().is_none()
    }
}

/// The end of a step: the number of events, what is known to be durable, and what was requested.
type StepEnd = (usize, Progress, Progress);

#[derive(Clone, Debug)]
pub(super) struct Model {
    log_ops: Vec<LogOp>,
    /// The log before the first log call, and after each one.
    logs: Vec<Log>,
    recorded: Vec<Recorded>,
    step_ends: Vec<StepEnd>,
}

impl Model {
    /// The model of a new store.
    pub(super) fn empty() -> Model {
        Model {
            log_ops: Vec::new(),
            logs: vec![Log::default()],
            recorded: vec![Recorded::default()],
            step_ends: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, log_op: LogOp) {
        let last = &self.logs[self.log_ops.len()];
        self.logs.push(last.after(&log_op));
        self.log_ops.push(log_op);
    }

    /// Adds a control record that differs from the previous one by `change`.
    pub(super) fn add_control_record(&mut self, change: impl FnOnce(&mut Recorded)) {
        let mut recorded = self.recorded.last().cloned().unwrap_or_default();
        change(&mut recorded);
        recorded.log_ops = self.log_ops.len();
        self.recorded.push(recorded);
    }

    /// Index of the next control record.
    pub(super) fn records(&self) -> usize {
        self.recorded.len()
    }

    pub(super) fn requested(&self) -> Progress {
        Progress { log_ops: self.log_ops.len(), record: self.recorded.len() - 1 }
    }

    pub(super) fn acked(&self) -> Progress {
        self.step_ends.last().map_or(Progress::default(), |end| end.1)
    }

    /// Records the end of a step. If `flushed` is set, everything requested is durable.
    pub(super) fn end_step(&mut self, events: usize, flushed: bool) {
        let asked = self.requested();
        self.step_ends.push((events, if flushed { asked } else { self.acked() }, asked));
    }

    /// Marks the whole model as durable, before the first event.
    pub(super) fn start(&mut self) {
        self.step_ends.clear();
        self.end_step(0, true);
    }

    /// Lower and upper bounds on what survives a crash after this many events.
    pub(super) fn bounds(&self, events: usize) -> (Progress, Progress) {
        // Data that an earlier process had not written is not in the model and cannot be on the
        // medium.
        let possible = |progress: Progress| Progress {
            log_ops: progress.log_ops.min(self.log_ops.len()),
            record: progress.record.min(self.recorded.len() - 1),
        };
        let acked = self.step_ends.iter().rev().find(|end| end.0 <= events).map_or(Progress::default(), |end| end.1);
        let last = self.step_ends.last().map_or(Progress::default(), |end| end.2);
        let asked = self.step_ends.iter().find(|end| end.0 > events).map_or(last, |end| end.2);
        (possible(acked), possible(asked))
    }

    /// Checks that a crash could have left these contents, and returns the matching state.
    pub(super) fn match_crash_state(
        &self,
        found: &StoreContents,
        (low, high): (Progress, Progress),
    ) -> Result<Progress, String> {
        if matches!(found.outcome, Outcome::Corrupt { .. }) {
            return Err(format!("a crash was taken for damage: {:?}", found.outcome));
        }
        if let Some(op) = found.left_behind_op {
            return Err(format!("a crash was taken for damage up to op {op}"));
        }
        if found.frames.windows(2).any(|pair| pair[1].first_op != pair[0].last_op() + 1) {
            return Err("the frames are not contiguous".into());
        }
        for record in (low.record..=high.record).rev() {
            let recorded = &self.recorded[record];
            if found.control != recorded.blob || found.snapshot != recorded.snapshot {
                continue;
            }
            for log_ops in (low.log_ops.max(recorded.log_ops)..=high.log_ops).rev() {
                if self.logs[log_ops].ends_with(found, recorded.released + 1) && self.drops_agree(log_ops, record) {
                    return Ok(Progress { log_ops, record });
                }
            }
        }
        Err(format!(
            "not a state between {low:?} and {high:?}: last op {}, first {:?}, control {:?}, {:?}",
            found.last_op,
            found.frames.first().map(|frame| frame.first_op),
            found.control.as_ref().map(Vec::len),
            found.outcome
        ))
    }

    /// Whether each drop of the log took effect if and only if its control record did.
    fn drops_agree(&self, log_ops: usize, record: usize) -> bool {
        self.log_ops.iter().enumerate().all(|(index, log_op)| match log_op {
            LogOp::Drop(_, dropper) => (log_ops > index) == (record >= *dropper),
            _ => true,
        })
    }

    /// Forgets everything that the store did not keep.
    pub(super) fn truncate_to(&mut self, kept: Progress) {
        self.log_ops.truncate(kept.log_ops);
        self.logs.truncate(kept.log_ops + 1);
        self.recorded.truncate(kept.record + 1);
        for recorded in &mut self.recorded {
            recorded.log_ops = recorded.log_ops.min(kept.log_ops);
        }
    }
}
