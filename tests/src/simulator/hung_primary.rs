//! A run with up to a thousand lock clients, whose only fault is a primary that hangs.
//!
//! The hang is shorter than all time limits of a client. So clients find the next primary during
//! the hang only if a late answer makes them search for it.

use rsm::Timing;

use super::dice::Dice;
use super::plan::{Fault, Plan};
use super::world::World;
use super::{Durability, Options, Workload};

/// Time until the primary hangs, and then for which it hangs, in µs.
const HALF_US: u64 = 2_000_000;
/// Delay of a message and duration of a flush, in µs.
const QUICK_US: (u64, u64) = (100, 500);
/// Number of locks. After each op, the invariants read all of them as one page.
const NAMES: u64 = 100;

impl Plan {
    /// The plan of such a run. Leases and the timers of members have their default values.
    pub(crate) fn with_hung_primary(dice: &mut Dice, seed: u64, clients: usize, has_storm: bool) -> Plan {
        let (workload, durability) = (Some(Workload::Locks), Some(Durability::Durable));
        let mut plan =
            Plan::draw(dice, seed, &Options { members: Some(3), workload, durability, ..Options::default() });
        (plan.spares, plan.witness, plan.timing) = (0, (false, false), Timing::default());
        (plan.faults, plan.fault_every_us) = (vec![Fault::HangPrimary], (HALF_US, HALF_US));
        plan.short_pauses = None;
        (plan.unsafe_us, plan.bootstraps_in_peace, plan.majority_first) = (2 * HALF_US - 1, true, false);
        (plan.snapshot_every_bytes, plan.part_bytes) = (256 << 10, 64 << 10);
        plan.log_capacity_bytes = plan.medium.choose_log_size(4 << 20);
        (plan.network.delay_us, plan.network.loss, plan.network.late) = (QUICK_US, 0, 0);
        (plan.store.flush_us, plan.store.report_us) = (QUICK_US, QUICK_US);
        (plan.store.crash_at_flush, plan.store.crash_in_output, plan.medium.crash_in_flush) = (0, 0, 0);

        let locks = &mut plan.locks;
        (locks.clients, locks.users, locks.names, locks.lease_ms) = (clients, 1, NAMES, 15_000);
        (locks.delay_us, locks.late, locks.breaks, locks.faults) = (QUICK_US, 0, 0, Vec::new());
        (locks.think_us, locks.hold_us, locks.flush_us) = ((HALF_US / 4, HALF_US / 2), QUICK_US, QUICK_US);
        (locks.others.operators_every_us, locks.others.strangers, locks.others.limits) = (None, 0, Default::default());
        (locks.features.options, locks.features.meddles) = (vec![Default::default(); clients], 0);
        (locks.probed_max, locks.flush_fails, locks.gives_up) = (1, 0, 0);
        (locks.shared, locks.features.sets, locks.watches.watchers) = (0, 0, 0);
        (locks.jobs.jobs, locks.jobs.marks, locks.teams, locks.has_transfers) = (0, 0, None, false);
        (locks.others.companions, locks.others.spread_us, locks.has_storm) = (0, 0, has_storm);
        locks.reservations = None;
        plan
    }
}

impl World {
    pub(crate) fn hang_primary(&mut self) {
        let Some(primary) = self.serving() else { return };
        self.members[primary].process.iter_mut().for_each(|process| process.paused_until = self.safe_at);
        self.invariants.counters.hit("hung primaries");
        if self.plan.locks.has_storm {
            self.locks.is_storm = true;
            self.lines_of_dead_member(primary);
        }
    }
}
