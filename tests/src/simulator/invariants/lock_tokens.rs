//! A lock's fencing tokens strictly increase, even across failovers. An op that grants a lock to several shared waiters
//! gives them all the same token.
//!
//! A token is an op number. A raise moves these numbers up to its floor, and never down.

use lock_server::machine::{Machine, Op};

use super::lock_truth::{CommittedOp, Granted};
use super::{Check, Invariants, Violation, ensure};

/// A raise ignores any floor at or above this value.
const FLOOR_LIMIT: u64 = 1 << 52;

impl Invariants {
    /// Checks and returns the number that the machine assigned to the op at this log position.
    pub(super) fn number_of(&mut self, position: u64, command: &[u8], machine: &Machine) -> Result<u64, Violation> {
        let mut number = position + self.locks.token_offset;
        let op = Op::decode(command).ok();
        if let Some(Op::RaiseTokens { floor } | Op::EnableLevel10 { floor: Some(floor) }) = op {
            self.counters.hit(match floor {
                FLOOR_LIMIT.. => "raises by a clock beyond the limit",
                _ if floor <= number => "raises by a slow clock",
                _ => {
                    number = floor;
                    "raises of the tokens"
                }
            });
            self.locks.token_offset = number - position;
        }
        let detail = || format!("op {position} ({op:?}) has the number {}, not {number}", machine.applied_op());
        ensure(machine.applied_op() == number, "tokens rise to each floor below 2^52, and never fall", detail)?;
        Ok(number)
    }

    pub(super) fn grant_has_a_new_token(&mut self, seen: &CommittedOp<'_>, grant: &Granted) -> Check {
        let last = self.locks.last_token.insert(grant.name.clone(), grant.token);
        let together = last == Some(grant.token) && grant.token.0 == seen.op;
        if grant.token.0 != seen.op || (last >= Some(grant.token) && !together) {
            let detail = format!("{grant:?} by op {}, after token {last:?}", seen.op);
            return Err(Violation::new("the fencing tokens of a lock increase strictly", detail));
        }
        Ok(())
    }
}
