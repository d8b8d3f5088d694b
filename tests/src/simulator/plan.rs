//! A run's plan: which faults it includes, and how severe they are.
//!
//! Each seed draws its own selection ("swarm testing", Groce et al., 2012), because a run with all faults rarely
//! reaches deep states, and one fault often masks what another would reveal.

use rsm::{Kind, Timing};

use super::Options;
use super::dice::{Dice, MILLION};
use super::medium_plan::{Durability, MediumPlan};
use super::short_pauses::ShortPauses;
use super::slowness::Slowness;
use super::workload::locks::LockPlan;

/// What is replicated, and what clients do with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// A register that stores its whole history.
    Register,
    /// The key-value example.
    Kv,
    /// The lock service.
    Locks,
}

impl Workload {
    /// All of them.
    pub const ALL: [Workload; 3] = [Workload::Register, Workload::Kv, Workload::Locks];
}

impl std::fmt::Display for Workload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Workload::Register => "register",
            Workload::Kv => "kv",
            Workload::Locks => "locks",
        })
    }
}

impl std::str::FromStr for Workload {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Workload::ALL.into_iter().find(|workload| workload.to_string() == name);
        found.ok_or_else(|| format!("{name} is unknown: choose register, kv or locks"))
    }
}

/// A fault, or an operator request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A member's process crashes and restarts.
    Crash,
    /// The same for the primary.
    CrashPrimary,
    /// All processes die at once.
    PowerFailure,
    /// A member dies and comes back with an empty store.
    Wipe,
    /// A process pauses.
    Pause,
    /// One member is cut off from all others.
    Isolate,
    /// Some links drop everything in one direction.
    OneWay,
    /// Two groups cannot reach each other.
    Split,
    /// Each member reaches only its neighbours.
    Chain,
    /// One link repeatedly goes down and comes back.
    Flap,
    /// All links are restored.
    Heal,
    /// The primary is asked to hand over.
    HandOver,
    /// The primary is asked to hand over, and its process exits shortly afterwards.
    PlannedStop,
    /// A store becomes slow, or fast again.
    SlowStore,
    /// A member dies and finds its medium damaged.
    Damage,
    /// A medium fails all writes, which makes the process exit.
    StoreFails,
    /// The medium is damaged in one or two places while the member is running.
    Rot,
    /// All members die, and most media are damaged, each in different places.
    DamageMany,
    /// A member's disk fills up, or has space again. While it is full, the log continues but no snapshot can be
    /// written.
    FullDisk,
    /// All members restart, one after the other.
    RollingRestart,
    /// A process pauses for much longer than any timer, while its clock keeps running.
    LongPause,
    /// A machine is suspended, and the member's clock stops.
    Suspend,
    /// A member's clock jumps ahead.
    ClockJump,
    /// An operator adds a member.
    Add,
    /// An operator removes a member.
    Remove,
    /// A member loses its store, and an operator replaces it.
    Replace,
    /// The primary's process pauses until all faults end.
    HangPrimary,
}

const ALL_FAULTS: [Fault; 14] = [
    Fault::Crash,
    Fault::CrashPrimary,
    Fault::PowerFailure,
    Fault::Wipe,
    Fault::Pause,
    Fault::Isolate,
    Fault::OneWay,
    Fault::Split,
    Fault::Chain,
    Fault::Flap,
    Fault::Heal,
    Fault::HandOver,
    Fault::PlannedStop,
    Fault::SlowStore,
];

/// Properties of the network. Times are in µs, probabilities per million.
#[derive(Clone, Debug)]
pub(crate) struct NetworkPlan {
    pub(crate) delay_us: (u64, u64),
    pub(crate) loss: u64,
    pub(crate) duplicate: u64,
    /// Probability that a message or its duplicate arrives very late, several view changes later.
    pub(crate) late: u64,
    pub(crate) late_us: (u64, u64),
    /// Probability that the others immediately notice that a process has died.
    pub(crate) unreachable: u64,
}

/// The stores' speed and crash behaviour.
#[derive(Clone, Debug)]
pub(crate) struct StorePlan {
    pub(crate) flush_us: (u64, u64),
    pub(crate) slow_flush_us: (u64, u64),
    /// Delay between a record becoming durable and the core being told.
    pub(crate) report_us: (u64, u64),
    /// Probability of a crash right after a flush, before the messages that waited for it are sent.
    pub(crate) crash_at_flush: u64,
    /// Probability of a crash while an output is being carried out.
    pub(crate) crash_in_output: u64,
}

/// The plan for one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    /// The plan for the lock workload.
    pub(crate) locks: LockPlan,
    /// Members that bootstrap the cluster.
    pub(crate) members: usize,
    /// Machines that can be added later.
    pub(crate) spares: usize,
    /// Whether the last bootstrap member and the last spare are witnesses.
    pub(crate) witness: (bool, bool),
    pub(crate) clients: usize,
    /// Duration of the first half in µs.
    pub(crate) fault_phase_us: u64,
    /// No fault happens until a primary is active.
    pub(crate) bootstraps_without_faults: bool,
    pub(crate) timing: Timing,
    pub(crate) snapshot_every_bytes: usize,
    pub(crate) log_capacity_bytes: usize,
    /// Additional state in bytes, which makes snapshots larger than one chunk.
    pub(crate) padding_bytes: usize,
    /// Maximum size of a snapshot part, in bytes.
    pub(crate) part_bytes: usize,
    pub(crate) command_bytes: (u64, u64),
    pub(crate) think_us: (u64, u64),
    pub(crate) network: NetworkPlan,
    pub(crate) store: StorePlan,
    pub(crate) medium: MediumPlan,
    /// Time between faults in µs.
    pub(crate) fault_every_us: (u64, u64),
    /// Faults to draw from. A fault that is listed twice is twice as likely.
    pub(crate) faults: Vec<Fault>,
    /// Time in µs until a crashed process restarts.
    pub(crate) down_us: (u64, u64),
    /// Rate of the local clocks, in parts per million of true time.
    pub(crate) clock_rate: (u64, u64),
    /// Time in µs between an input and the step that processes it. Inputs that arrive in between share that step.
    pub(crate) batch_delay_us: (u64, u64),
    /// After the faults, only a majority comes back at first, and must serve clients.
    pub(crate) majority_first: bool,
    /// Slow disks and links, which outlast the other faults.
    pub(crate) slowness: Option<Slowness>,
    /// Short, repeated pauses of members during the other faults.
    pub(crate) short_pauses: Option<ShortPauses>,
}

/// Maximum number of parts in a large snapshot. With more, it would never finish.
const LARGE_SNAPSHOT_PARTS_MAX: usize = 64;

impl Plan {
    /// All machines, including spares.
    pub(crate) fn machines(&self) -> usize {
        self.members + self.spares
    }

    /// Kind of member on a machine.
    pub(crate) fn kind_of(&self, index: usize) -> Kind {
        let (initial, spare) = self.witness;
        let is_witness =
            (initial && index + 1 == self.members) || (spare && index + 1 == self.machines() && self.spares > 0);
        if is_witness { Kind::Witness } else { Kind::Replica }
    }

    /// Draws a seed's plan, subject to the overrides in the options. Choices that were added later use their own random
    /// source, so that old seeds keep their meaning.
    pub(crate) fn draw(dice: &mut Dice, seed: u64, options: &Options) -> Plan {
        let mut later = Dice::new(!seed);
        let mut media = MediumPlan::dice(seed);
        let workload = *later.pick(&[Workload::Register, Workload::Kv, Workload::Locks, Workload::Locks]);
        let workload = options.workload.unwrap_or(workload);
        let locks = LockPlan::draw(&mut later, seed);
        let members = options.members;
        let drawn = [3, 3, 3, 3, 3, 3, 5, 5, 5, 1][dice.index(10)];
        let snapshot_every_bytes = dice.log_uniform((2 << 10, 256 << 10)) as usize;
        let mut plan = Plan {
            workload,
            locks,
            members: members.unwrap_or(drawn),
            spares: 0,
            witness: (false, false),
            clients: dice.between((1, 5)) as usize,
            fault_phase_us: dice.between((2_000_000, 12_000_000)),
            bootstraps_without_faults: dice.chance(700_000),
            timing: Self::draw_timing(dice),
            snapshot_every_bytes,
            log_capacity_bytes: snapshot_every_bytes * dice.between((6, 20)) as usize,
            padding_bytes: if dice.chance(60_000) { 600 << 10 } else { 0 },
            part_bytes: 0,
            command_bytes: (16, dice.log_uniform((16, 600))),
            think_us: (0, dice.log_uniform((200, 100_000))),
            network: Self::draw_network(dice),
            store: Self::draw_store(dice),
            medium: MediumPlan::draw(&mut media, seed, options.durability),
            fault_every_us: (1_000, dice.log_uniform((20_000, 1_500_000))),
            faults: Self::draw_faults(dice),
            down_us: (1_000, dice.log_uniform((20_000, 3_000_000))),
            clock_rate: if dice.chance(500_000) { (900_000, 1_100_000) } else { (MILLION, MILLION) },
            batch_delay_us: (0, dice.log_uniform((1, 2_000))),
            majority_first: dice.chance(500_000),
            slowness: None,
            short_pauses: None,
        };
        plan.log_capacity_bytes = plan.medium.choose_log_size(plan.log_capacity_bytes);
        plan.faults.extend(MediumPlan::draw_faults(&mut media));
        plan.faults.extend(MediumPlan::draw_late_faults(seed, options.damage_many));
        if later.chance(300_000) {
            let times = later.between((1, 4)) as usize;
            plan.faults.extend([Fault::Add, Fault::Remove, Fault::Replace].repeat(times));
            plan.spares = later.between((1, 2)) as usize;
            plan.fault_phase_us *= 2;
        }
        plan.witness = (plan.members >= 3 && later.chance(150_000), later.chance(300_000));
        if workload == Workload::Locks {
            plan.clock_rate = plan.locks.clock_rate;
            plan.padding_bytes = 0;
            plan.make_room_for_transfers(seed);
            plan.draw_reservations(seed);
            // Leases rely on clocks that run at about the right rate.
            plan.faults.retain(|fault| *fault != Fault::ClockJump);
        }
        plan.part_bytes = later.log_uniform((64, 64 << 10)) as usize + plan.padding_bytes / LARGE_SNAPSHOT_PARTS_MAX;
        // If a restart loses the store, a rolling restart rarely finishes amid other faults.
        let is_volatile = plan.medium.durability != Durability::Durable;
        if is_volatile && plan.faults.contains(&Fault::RollingRestart) && media.chance(500_000) {
            plan.faults = vec![Fault::RollingRestart];
        }
        plan.draw_slowness(seed);
        plan.draw_short_pauses(seed);
        plan
    }

    fn draw_timing(dice: &mut Dice) -> Timing {
        let usual = Timing::default();
        if dice.chance(700_000) {
            return usual;
        }
        Timing {
            tick: dice.between((2_000, 20_000)),
            heartbeat: dice.between((20_000, 60_000)),
            suspect: dice.between((150_000, 500_000)),
            step_down: dice.between((300_000, 1_000_000)),
            stall: dice.between((800_000, 2_000_000)),
            retransmit: dice.between((30_000, 200_000)),
            ..usual
        }
    }

    fn draw_network(dice: &mut Dice) -> NetworkPlan {
        let fast = dice.log_uniform((20, 2_000));
        let sometimes =
            |dice: &mut Dice, most: u64| if dice.chance(500_000) { dice.log_uniform((1_000, most)) } else { 0 };
        NetworkPlan {
            delay_us: (fast, fast * dice.log_uniform((1, 16)) + 1),
            loss: sometimes(dice, 200_000),
            duplicate: sometimes(dice, 200_000),
            late: sometimes(dice, 50_000),
            late_us: (10_000, dice.log_uniform((20_000, 5_000_000))),
            unreachable: *dice.pick(&[0, 500_000, MILLION]),
        }
    }

    fn draw_store(dice: &mut Dice) -> StorePlan {
        let fast = dice.log_uniform((2, 2_000));
        let seldom = |dice: &mut Dice| if dice.chance(300_000) { dice.log_uniform((30, 3_000)) } else { 0 };
        StorePlan {
            flush_us: (fast, fast * dice.log_uniform((1, 32)) + 1),
            slow_flush_us: (1_000, dice.log_uniform((20_000, 4_000_000))),
            report_us: (0, dice.log_uniform((1, 3_000))),
            crash_at_flush: {
                // This number is unused, but drawing it preserves the meaning of old seeds.
                dice.number();
                seldom(dice)
            },
            crash_in_output: seldom(dice),
        }
    }

    fn draw_faults(dice: &mut Dice) -> Vec<Fault> {
        let share = *dice.pick(&[150_000, 350_000, 600_000, MILLION]);
        let mut faults = Vec::new();
        for fault in ALL_FAULTS {
            if dice.chance(share) {
                let times = dice.between((1, 3)) as usize;
                faults.extend(std::iter::repeat_n(fault, times));
            }
        }
        let breaks_links =
            [Fault::Isolate, Fault::OneWay, Fault::Split, Fault::Chain].iter().any(|fault| faults.contains(fault));
        if breaks_links {
            faults.extend([Fault::Heal, Fault::Heal]);
        }
        faults
    }
}
