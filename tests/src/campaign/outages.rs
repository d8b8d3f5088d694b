//! Faults that prevent clients from renewing for longer than their lease.

use std::time::Duration;

use rustix::process::Signal;

use super::commands::LEASE_MIN;
use super::fault::Fault;
use super::nemesis::{Scene, Undo};
use crate::lab::Checked;

/// A round of at least this length starts with an outage, so that every longer run exercises suspended guards.
const ROUND_MIN: Duration = Duration::from_secs(20);

impl Scene<'_> {
    /// Makes the round's first step an outage, if the round is long enough and allows outages.
    pub(super) async fn begin_with_outage(&mut self, among: &[Fault]) -> Checked<()> {
        let outages: Vec<Fault> = among.iter().copied().filter(|fault| fault.is_outage()).collect();
        if self.fault_duration >= ROUND_MIN { self.step(&outages).await } else { Ok(()) }
    }

    /// Injects a fault for which [`Fault::is_outage`] is true.
    pub(super) async fn inject_outage(&mut self, fault: Fault) -> Checked<Vec<Undo>> {
        let mut running: Vec<u64> = self.cluster.live().into_iter().filter(|id| !self.stopped.contains(id)).collect();
        if fault == Fault::NoMajority {
            let listed = self.cluster.listed();
            running.retain(|id| listed.contains(id));
            for _ in 0..(listed.len() / 2).min(running.len()) {
                running.swap_remove(self.dice.index(running.len()));
            }
            if !Fault::Kill.destroys_log(self.cluster.durability()) {
                self.kill(&running).await?;
                return Ok(running.into_iter().map(Undo::Launch).collect());
            }
        }
        running.iter().try_for_each(|id| self.cluster.signal(*id, Signal::STOP))?;
        self.stopped.extend(&running);
        Ok(running.into_iter().map(Undo::Continue).collect())
    }

    /// A duration in ms that outlasts the leases of all clients and commands.
    pub(super) fn outage_ms(&mut self) -> u64 {
        let lease_ms = self.client_config.lease.max(LEASE_MIN).as_millis() as u64;
        self.dice.between((lease_ms, lease_ms * 2))
    }
}
