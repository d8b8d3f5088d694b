//! All replicas execute the same history. Snapshots are states of this history. Committed entries
//! stay in every log.

use rsm::{Identity, Viewstamp};

use super::{Check, Invariants, Violation};
use crate::simulator::image::Image;
use crate::simulator::machine::{Executed, MultipartResults};

impl Invariants {
    /// All replicas execute the same history, and only committed ops.
    pub(crate) fn check_executed(&self, who: Identity, executed: Executed) -> Check {
        match self.ledger.op(executed.op) {
            Some(op) if op.hash == executed.hash => Ok(()),
            found => {
                let detail = format!("member {} at op {}: {found:?} is committed", who.member, executed.op);
                Err(Violation::new("all replicas execute the same history", detail))
            }
        }
    }

    /// Each op is executed after its predecessor, once per run.
    pub(crate) fn check_execution_order(&self, who: Identity, disorder: Option<(u64, u64)>) -> Check {
        disorder.map_or(Ok(()), |(last, then)| {
            let detail = format!("member {}: op {then} after op {last}", who.member);
            Err(Violation::new("ops are executed in order, once", detail))
        })
    }

    /// A snapshot taken in parts is the state at its op, even if other ops were executed between the parts.
    pub(crate) fn check_multipart_snapshot(&mut self, who: Identity, parted: MultipartResults) -> Check {
        self.counters.add("snapshots overtaken by ops", parted.overtaken);
        parted.torn_op.map_or(Ok(()), |op| {
            let detail = format!("member {}: the parts of the snapshot at op {op}", who.member);
            Err(Violation::new("a snapshot in parts is the state at its op", detail))
        })
    }

    /// A snapshot is a state of the common history.
    pub(crate) fn check_snapshot_in_history(&self, viewstamp: Viewstamp, state: &[u8]) -> Check {
        // A witness's snapshot is just a mark, with no state (S13).
        if state.is_empty() && self.ledger.is_committed(viewstamp) {
            return Ok(());
        }
        let expected = self.ledger.op(viewstamp.op).map(|op| op.hash);
        if !self.ledger.is_committed(viewstamp) || expected.is_none() || self.ledger.hash_of(state) != expected {
            let detail = format!("a snapshot at {viewstamp} is not the state there");
            return Err(Violation::new("all replicas execute the same history", detail));
        }
        Ok(())
    }

    /// A truncation never removes a committed entry.
    pub(super) fn check_no_committed_truncated(&self, before: &Image, op: u64) -> Check {
        let gone = before.entries.iter().rev().take_while(|entry| entry.viewstamp.op > op);
        match gone.map(|entry| entry.viewstamp).find(|viewstamp| self.ledger.is_committed(*viewstamp)) {
            Some(gone) => Err(Violation::new("committed entries never change", format!("{gone} is truncated"))),
            None => Ok(()),
        }
    }
}
