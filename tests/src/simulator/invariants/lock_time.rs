//! Service time never runs faster than true time.
//!
//! Each tick's elapsed time lies between two readings of one primary's clock, and these spans never overlap, even
//! across failovers. Between two ticks, service time therefore advances by at most the true time between them. In other
//! words, its lead over true time never grows.

use super::lock_truth::CommittedOp;
use super::{Check, Invariants, Run, Violation};
use crate::simulator::dice::MILLION;

impl Invariants {
    /// Records that a primary closed a tick.
    pub(crate) fn tick_made(&mut self, run: Run, now: u64, command: &[u8]) {
        self.locks.ticks.entry(run).or_default().push_back((now, command.to_vec()));
    }

    pub(super) fn check_tick(&mut self, seen: &CommittedOp<'_>) -> Check {
        self.locks.leases.last_tick = None;
        let run = self.primaries.get(&seen.view).map(|(_, run)| *run);
        let Some(made) = run.and_then(|run| self.locks.ticks.get_mut(&run)) else { return Ok(()) };
        // A primary has at most one uncommitted tick, so this is the newest tick with these bytes. Earlier ones were
        // either lost or executed.
        let Some(place) = made.iter().rposition(|(_, command)| command == seen.command) else { return Ok(()) };
        let Some((closed_at, _)) = made.drain(..=place).next_back() else { return Ok(()) };
        let time_us = seen.machine.service_time_us();
        self.locks.leases.last_tick = Some((closed_at, time_us));
        let rate = i128::from(self.locks.rate_max.max(MILLION));
        let ahead = i128::from(time_us) * i128::from(MILLION) - i128::from(closed_at) * rate;
        // Clock readings are rounded down to whole µs.
        let slack = 4 * i128::from(MILLION);
        if let Some(before) = self.locks.service_time_lead.filter(|before| ahead > *before + slack) {
            let gained_us = (ahead - before) / i128::from(MILLION);
            let detail = format!("op {}: at {time_us} µs it has gained {gained_us} µs", seen.op);
            return Err(Violation::new("service time is never faster than true time", detail));
        }
        self.locks.service_time_lead = Some(self.locks.service_time_lead.map_or(ahead, |before| before.min(ahead)));
        Ok(())
    }
}
