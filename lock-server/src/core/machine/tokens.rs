//! Op numbers, which become fencing tokens and session ids.
//!
//! **An op's number is its position in the log plus an offset that never decreases.** The numbers therefore always
//! increase, whatever floors the log contains. docs/internals/protocol.md explains where the floors come from.
//!
//! *Clock tokens* are raised to the majority's wall-clock time at the start of each view, and whenever they lag behind
//! it. *Counter tokens* are simply positions in the log.

use rsm::{Payload, StateMachine, StoredState};

use super::{Machine, Op, Reply};

/// Exclusive upper bound on a raise. It leaves 2^52 ops before floating-point numbers would round a token.
pub(super) const FLOOR_END: u64 = 1 << 52;
/// How far clock tokens may lag behind the majority's time, in µs.
const LAG_MAX_US: u64 = 2_000_000;

impl Machine {
    /// Whether the log has ever contained an [`Op::RaiseTokens`].
    pub fn has_clock_tokens(&self) -> bool {
        self.token_offset.is_some()
    }

    /// The difference between an op's number in this machine and its position in the log.
    pub fn token_offset(&self) -> u64 {
        self.token_offset.unwrap_or(0)
    }

    /// Whether the next op must be preceded by a raise to this wall-clock time.
    pub(crate) fn lags_behind(&self, time_us: u64) -> bool {
        self.has_clock_tokens() && time_us < FLOOR_END && time_us.saturating_sub(self.applied_op) > LAG_MAX_US
    }

    /// Explains why a raise to this wall-clock time would not exceed all existing tokens.
    pub(crate) fn clock_problem(&self, time_us: u64) -> Option<String> {
        if !self.has_clock_tokens() {
            return None;
        }
        let ahead_s = self.applied_op.saturating_sub(time_us) / 1_000_000;
        let cause = if time_us >= FLOOR_END {
            "the time of day is too late for a token".to_owned()
        } else if ahead_s > 1 {
            format!("tokens are {ahead_s} s ahead of the clock")
        } else {
            return None;
        };
        Some(format!("{cause}, so tokens would fall after a loss of data: check the members' clocks"))
    }

    pub(super) fn on_raise_tokens(&mut self, floor: u64) -> Reply {
        let is_plausible = floor < FLOOR_END;
        let step = if is_plausible { floor.saturating_sub(self.applied_op) } else { 0 };
        self.token_offset = Some(self.token_offset() + step);
        self.applied_op += step;
        Reply::Enabled
    }

    /// The offset after a store's last entry. A witness only knows about the raises that are still in its log.
    pub(crate) fn token_offset_in(stored: &StoredState) -> Result<u64, String> {
        let mut machine = Machine::default();
        if let Some(image) = stored.snapshot.as_ref().filter(|image| image.size_bytes() > 0) {
            machine.restore(&image.joined())?;
        }
        for entry in &stored.entries {
            let Payload::Batch(commands) = &entry.payload else { continue };
            for (op, command) in (entry.first_op()..).zip(commands) {
                if let Ok(Op::RaiseTokens { .. } | Op::EnableLevel10 { .. }) = Op::decode(command) {
                    machine.apply(op, command);
                }
            }
        }
        Ok(machine.token_offset())
    }
}
