//! A run with up to a thousand lock clients, whose only fault is a primary that hangs.
//!
//! The hang is shorter than all of a client's timeouts, so clients only find the next primary during the hang if an
//! overdue answer prompts them to search for it.

use rsm::Timing;

use super::dice::Dice;
use super::plan::{Fault, Plan};
use super::world::World;
use super::{Durability, Options, Workload};

/// Time until the primary hangs, and also how long it hangs, in µs.
const HANG_US: u64 = 2_000_000;
/// Message delay and flush duration, in µs.
const LATENCY_US: (u64, u64) = (100, 500);
/// Number of locks. After each op, the invariants read all of them as one page.
const NAMES: u64 = 100;

impl Plan {
    /// The plan for such a run. Leases and member timers have their default values.
    pub(crate) fn with_hung_primary(dice: &mut Dice, seed: u64, clients: usize, has_storm: bool) -> Plan {
        let workload = Some(Workload::Locks);
        let durability = Some(Durability::Durable);
        let mut plan =
            Plan::draw(dice, seed, &Options { members: Some(3), workload, durability, ..Options::default() });
        plan.spares = 0;
        plan.witness = (false, false);
        plan.timing = Timing::default();
        plan.faults = vec![Fault::HangPrimary];
        plan.fault_every_us = (HANG_US, HANG_US);
        plan.short_pauses = None;
        plan.fault_phase_us = 2 * HANG_US - 1;
        plan.bootstraps_without_faults = true;
        plan.majority_first = false;
        plan.snapshot_every_bytes = 256 << 10;
        plan.part_bytes = 64 << 10;
        plan.log_capacity_bytes = plan.medium.choose_log_size(4 << 20);
        plan.network.delay_us = LATENCY_US;
        plan.network.loss = 0;
        plan.network.late = 0;
        plan.store.flush_us = LATENCY_US;
        plan.store.report_us = LATENCY_US;
        plan.store.crash_at_flush = 0;
        plan.store.crash_in_output = 0;
        plan.medium.crash_in_flush = 0;

        let locks = &mut plan.locks;
        locks.clients = clients;
        locks.users = 1;
        locks.names = NAMES;
        locks.lease_ms = 15_000;
        locks.delay_us = LATENCY_US;
        locks.late = 0;
        locks.breaks = 0;
        locks.faults = Vec::new();
        locks.think_us = (HANG_US / 4, HANG_US / 2);
        locks.hold_us = LATENCY_US;
        locks.flush_us = LATENCY_US;
        locks.others.operators_every_us = None;
        locks.others.strangers = 0;
        locks.others.limits = Default::default();
        locks.features.options = vec![Default::default(); clients];
        locks.features.interferes = 0;
        locks.probed_max = 1;
        locks.flush_fails = 0;
        locks.gives_up = 0;
        locks.shared = 0;
        locks.features.sets = 0;
        locks.watches.watchers = 0;
        locks.jobs.jobs = 0;
        locks.jobs.marks = 0;
        locks.teams = None;
        locks.has_transfers = false;
        locks.others.companions = 0;
        locks.others.spread_us = 0;
        locks.has_storm = has_storm;
        locks.reservations = None;
        plan
    }
}

impl World {
    pub(crate) fn hang_primary(&mut self) {
        let Some(primary) = self.active_primary() else { return };
        if let Some(process) = &mut self.members[primary].process {
            process.paused_until = self.faults_end_at;
        }
        self.invariants.counters.hit("hung primaries");
        if self.plan.locks.has_storm {
            self.locks.is_storm = true;
            self.close_dead_member_lines(primary);
        }
    }
}
