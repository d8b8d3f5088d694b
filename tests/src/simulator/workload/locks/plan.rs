//! The parameters of a lock service run.

use std::time::Duration;

use lock_client::CacheMode;
use lock_client::cores::Caching;
use lock_server::machine::Limits;

use super::faults::ClientFault;
use super::feature_plan::FeaturePlan;
use super::jobs::JobPlan;
use super::reservers::ReservationPlan;
use super::teams::TeamPlan;
use super::watchers::WatchPlan;
use crate::simulator::dice::{Dice, MILLION};

/// Drawn once per run. Times are in µs, and probabilities are per million.
#[derive(Clone, Debug)]
pub(crate) struct LockPlan {
    pub(crate) clients: usize,
    /// Number of local users per client.
    pub(crate) users: usize,
    pub(crate) names: u64,
    /// Maximum number of locks that each client acquires at the end, to show that they are available.
    pub(crate) probed_max: usize,
    pub(crate) lease_ms: u64,
    /// Range of the clients' clock rates.
    pub(crate) clock_rate: (u64, u64),
    pub(crate) delay_us: (u64, u64),
    /// Probability that the transport retransmits a packet, which delays it and all later packets.
    pub(crate) late: u64,
    pub(crate) late_us: (u64, u64),
    /// Probability that the connection breaks after any given packet.
    pub(crate) breaks: u64,
    pub(crate) think_us: (u64, u64),
    pub(crate) hold_us: (u64, u64),
    pub(crate) shared: u64,
    /// Chance that a user reads and writes what the lock protects.
    pub(crate) uses_vault: u64,
    /// Chance that a user waits only for a limited time.
    pub(crate) gives_up: u64,
    pub(crate) timeout_us: (u64, u64),
    pub(crate) flush_us: (u64, u64),
    pub(crate) flush_fails: u64,
    /// Whether clients have a revoke hook.
    pub(crate) flushes: bool,
    /// Maximum number of locks that a client caches.
    pub(crate) cache_locks: usize,
    pub(crate) fault_every_us: (u64, u64),
    pub(crate) faults: Vec<ClientFault>,
    /// Time until a new process replaces a dead client.
    pub(crate) restart_delay_us: (u64, u64),
    /// How long a client's process or machine is paused.
    pub(crate) pause_us: (u64, u64),
    /// See [`Options::storm`](crate::simulator::Options::storm).
    pub(crate) has_storm: bool,
    /// Whether users and strangers transfer and claim locks.
    pub(crate) has_transfers: bool,
    /// Whether most users and jobs have a grace period.
    pub(crate) has_graces: bool,
    pub(crate) others: OthersPlan,
    pub(crate) features: FeaturePlan,
    pub(crate) watches: WatchPlan,
    pub(crate) jobs: JobPlan,
    pub(crate) teams: Option<TeamPlan>,
    pub(crate) reservations: Option<ReservationPlan>,
}

/// Operators, strangers and limits. They have their own random source, so that they do not change the rest of a seed's
/// run.
#[derive(Clone, Debug)]
pub(crate) struct OthersPlan {
    /// Interval between an operator's actions, or `None` if there is no operator.
    pub(crate) operators_every_us: Option<(u64, u64)>,
    /// Chance that an operator ends a grant by force.
    pub(crate) force: u64,
    pub(crate) force_now: u64,
    pub(crate) strangers: usize,
    pub(crate) stranger_think_us: (u64, u64),
    /// Chance that a user changes the mode of its guard instead of dropping it.
    pub(crate) changes_mode: u64,
    /// Maximum delay before a member's handler runs.
    pub(crate) handler_us: u64,
    pub(crate) limits: Limits,
    /// Number of extra sessions on each client's connection.
    pub(crate) companions: usize,
    /// The interval over which the primary asks its clients to spread their reconnects.
    pub(crate) spread_us: u64,
    pub(crate) caching: Caching,
    /// The cache mode for all of the clients' acquires.
    pub(crate) cache_mode: CacheMode,
}

impl OthersPlan {
    fn draw(dice: &mut Dice, clients: usize) -> OthersPlan {
        let mut limits = Limits::default();
        if dice.chance(300_000) {
            // Enough for all clients, but not for the strangers.
            limits.sessions = clients as u64 + 1;
            limits.locks_per_session = 8;
            limits.waiters_per_session = dice.between((1, 2));
        }
        OthersPlan {
            operators_every_us: dice.chance(600_000).then(|| (1_000, dice.log_uniform((20_000, 1_000_000)))),
            force: *dice.pick(&[0, 100_000, 400_000]),
            force_now: *dice.pick(&[0, 0, 300_000, MILLION]),
            strangers: *dice.pick(&[0, 0, 1, 2]),
            stranger_think_us: (500, dice.log_uniform((5_000, 300_000))),
            handler_us: *dice.pick(&[0, 0, 50, 2_000]),
            limits,
            changes_mode: *dice.pick(&[0, 200_000, 500_000]),
            companions: if limits == Limits::default() { *dice.pick(&[0, 0, 1, 3]) } else { 0 },
            spread_us: *dice.pick(&[0, 0, 20_000, 1_000_000]),
            caching: *dice.pick(&[
                Caching::Adaptive,
                Caching::Adaptive,
                Caching::Always,
                Caching::Always,
                Caching::Never,
            ]),
            cache_mode: if dice.chance(150_000) { CacheMode::Hot } else { CacheMode::Explicit },
        }
    }
}

impl LockPlan {
    pub(crate) fn draw(dice: &mut Dice, seed: u64) -> LockPlan {
        let has_many_clients = dice.chance(60_000);
        let lease_ms = *dice.pick(&[500, 500, 700, 1_000, 1_000, 2_000, 4_000]);
        let faults = Self::draw_faults(dice);
        let has_graces = seed > 130 && seed % 3 == 2;
        // A machine pause uses up the safety margin, so in such a run the clocks run at the correct rate. See
        // `clock.rs`.
        let right = faults.contains(&ClientFault::StopMachine);
        let wrong_by = if right { 0 } else { *dice.pick(&[0, 10_000, 40_000]) };
        let fast = dice.log_uniform((20, 2_000));
        let sometimes =
            |dice: &mut Dice, most: u64| if dice.chance(500_000) { dice.log_uniform((1_000, most)) } else { 0 };
        let clients = if has_many_clients { dice.between((12, 30)) } else { dice.between((1, 5)) } as usize;
        let others = OthersPlan::draw(&mut Dice::new(seed.rotate_left(23)), clients);
        let teams = TeamPlan::draw(seed);
        let features = FeaturePlan::draw(&mut FeaturePlan::dice(seed), clients, teams.is_some());
        LockPlan {
            clients,
            users: if has_many_clients { 1 } else { dice.between((1, 4)) as usize },
            names: dice.between((1, 4)),
            probed_max: usize::MAX,
            lease_ms,
            clock_rate: (MILLION - wrong_by, MILLION + wrong_by),
            delay_us: (fast, fast * dice.log_uniform((1, 16)) + 1),
            late: sometimes(dice, 100_000),
            late_us: (10_000, dice.log_uniform((20_000, 2_000_000))),
            breaks: if dice.chance(300_000) { dice.log_uniform((100, 10_000)) } else { 0 },
            think_us: (0, dice.log_uniform((1_000, 1_000_000))),
            // Locks must be held long enough for an outage to hit a holder.
            hold_us: if has_graces { (10_000, lease_ms * 1_000) } else { (0, dice.log_uniform((100, 500_000))) },
            shared: *dice.pick(&[0, 200_000, 500_000, 900_000]),
            uses_vault: *dice.pick(&[0, 300_000, MILLION]),
            gives_up: *dice.pick(&[0, 100_000, 500_000]),
            timeout_us: (100, dice.log_uniform((1_000, 1_000_000))),
            flush_us: (0, dice.log_uniform((10, 200_000))),
            flush_fails: sometimes(dice, 300_000),
            flushes: dice.chance(700_000),
            cache_locks: if dice.chance(200_000) { 1 } else { 100 },
            fault_every_us: (1_000, dice.log_uniform((50_000, 3_000_000))),
            faults,
            restart_delay_us: (1_000, dice.log_uniform((20_000, 4_000_000))),
            pause_us: (1_000, dice.log_uniform((20_000, lease_ms * 3_000))),
            has_storm: false,
            // The list of injected bugs relies on the runs of the first seeds.
            has_transfers: seed > 20 && seed % 5 == 4,
            has_graces,
            others,
            features,
            watches: WatchPlan::draw(seed),
            jobs: JobPlan::draw(seed, clients, teams.is_some()),
            teams,
            reservations: None,
        }
    }

    /// An acquisition's grace period, ranging from none to many leases. This draws no random number, so other runs are
    /// unaffected.
    pub(super) fn grace(&self, now: u64) -> Duration {
        let tenths = if self.has_graces { [0, 3, 20, 200, 200][now as usize % 5] } else { 0 };
        Duration::from_millis(self.lease_ms * tenths / 10)
    }

    fn draw_faults(dice: &mut Dice) -> Vec<ClientFault> {
        let share = *dice.pick(&[0, 150_000, 350_000, 600_000, MILLION]);
        let mut faults = Vec::new();
        for fault in ClientFault::ALL {
            if dice.chance(share) {
                let times = dice.between((1, 3)) as usize;
                faults.extend(std::iter::repeat_n(fault, times));
            }
        }
        if faults.iter().any(|fault| fault.cuts()) {
            faults.extend([ClientFault::Heal, ClientFault::Heal]);
        }
        faults
    }
}
