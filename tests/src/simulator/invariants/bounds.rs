//! The output of each step is bounded.

use rsm::{Output, limits};

use super::{Check, Invariants, Violation};

/// Maximum number of messages per input: a whole window to each member, plus some headroom.
const SENDS_PER_INPUT: usize = 4 * rsm::MEMBERS_MAX * limits::WINDOW_ENTRIES;

impl Invariants {
    /// Checks the output of one step.
    pub(crate) fn check_output_bounds(&self, inputs: usize, out: &Output) -> Check {
        let records_per_message = limits::MESSAGE_MAX_BYTES / 128 + limits::WINDOW_ENTRIES;
        if out.send.len() > (inputs + 1) * SENDS_PER_INPUT || out.persist.len() > (inputs + 1) * records_per_message {
            let detail = format!("{} messages, {} records by {inputs} inputs", out.send.len(), out.persist.len());
            return Err(Violation::new("the output of each step is bounded", detail));
        }
        Ok(())
    }
}
