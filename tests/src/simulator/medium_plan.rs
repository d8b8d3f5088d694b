//! How a seed's storage media behave, and which media and machine faults it includes.
//!
//! These choices use their own random source, so that old seeds keep their other choices.

use super::dice::Dice;
use super::plan::Fault;

/// What a member's store survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// All flushed data survives.
    Durable,
    /// The host's memory, which survives a process exit but not a machine crash.
    Memory,
    /// Nothing survives the process. Each start is a new incarnation.
    Process,
    /// Like `Memory`, but another member's host holds a copy.
    Ring,
}

impl std::str::FromStr for Durability {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "durable" => Ok(Durability::Durable),
            "memory" => Ok(Durability::Memory),
            "process" => Ok(Durability::Process),
            "ring" => Ok(Durability::Ring),
            _ => Err(format!("{name} is unknown: choose durable, memory, process or ring")),
        }
    }
}

impl std::fmt::Display for Durability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Durability::Durable => "durable",
            Durability::Memory => "memory",
            Durability::Process => "process",
            Durability::Ring => "ring",
        })
    }
}

/// Properties of the media. Probabilities are per million.
#[derive(Clone, Debug)]
pub(crate) struct MediumPlan {
    pub(crate) durability: Durability,
    /// Size in bytes of the unit that the medium keeps or loses atomically: a word, a cache line, a sector or a page.
    pub(crate) unit_bytes: usize,
    /// The flush proof is flushed immediately, so that damage never looks like a torn log tail.
    pub(crate) flush_proof_is_sync: bool,
    pub(crate) log_bytes: u64,
    /// Probability that the machine dies with its process.
    pub(crate) machine_dies: u64,
    /// Probability of a crash during a flush.
    pub(crate) crash_in_flush: u64,
    /// Probability that opening a store is interrupted.
    pub(crate) interrupt: u64,
    /// Probability that a planned stop is clean.
    pub(crate) stops_clean: u64,
    /// Duration of a process or machine pause, in µs.
    pub(crate) pause_us: (u64, u64),
    /// Size of a clock jump, in µs.
    pub(crate) jump_us: (u64, u64),
}

/// Minimum and maximum log buffer size, in bytes. The buffer is small so that it fills up quickly.
const LOG_BYTES: (usize, usize) = (64 << 10, 256 << 10);
const LATER_FAULTS: [Fault; 6] =
    [Fault::Damage, Fault::StoreFails, Fault::RollingRestart, Fault::LongPause, Fault::Suspend, Fault::ClockJump];

impl MediumPlan {
    /// The random source for these choices.
    pub(crate) fn dice(seed: u64) -> Dice {
        Dice::new(seed.rotate_left(32) ^ 0x6d65_6469_756d)
    }

    fn ring_dice(seed: u64) -> Dice {
        Dice::new(seed.rotate_left(32) ^ 0x7269_6e67)
    }

    pub(crate) fn draw(dice: &mut Dice, seed: u64, durability: Option<Durability>) -> MediumPlan {
        use Durability::{Durable, Memory, Process, Ring};
        let mut drawn = *dice.pick(&[Durable, Durable, Durable, Durable, Durable, Durable, Memory, Process]);
        if drawn == Memory && Self::ring_dice(seed).chance(500_000) {
            drawn = Ring;
        }
        let durability = durability.unwrap_or(drawn);
        let units: &[usize] = if durability == Durable { &[8, 64, 512, 4096] } else { &[8] };
        MediumPlan {
            durability,
            unit_bytes: *dice.pick(units),
            flush_proof_is_sync: dice.chance(300_000),
            log_bytes: LOG_BYTES.0 as u64,
            machine_dies: *dice.pick(&[0, 300_000, 800_000]),
            crash_in_flush: if dice.chance(500_000) { dice.log_uniform((300, 20_000)) } else { 0 },
            interrupt: *dice.pick(&[0, 100_000, 400_000]),
            stops_clean: 500_000,
            pause_us: (300_000, dice.log_uniform((1_000_000, 20_000_000))),
            jump_us: (1_000, dice.log_uniform((10_000, 60_000_000))),
        }
    }

    /// Sets the log buffer size to roughly this many bytes, and returns the actual size.
    pub(crate) fn choose_log_size(&mut self, about_bytes: usize) -> usize {
        let bytes = about_bytes.next_multiple_of(4096).clamp(LOG_BYTES.0, LOG_BYTES.1);
        self.log_bytes = bytes as u64;
        bytes
    }

    /// Draws a seed's media, clock and machine faults.
    pub(crate) fn draw_faults(dice: &mut Dice) -> Vec<Fault> {
        let share = *dice.pick(&[0, 200_000, 500_000]);
        LATER_FAULTS.into_iter().filter(|_| dice.chance(share)).collect()
    }

    /// Draws faults that were added later, without changing the other choices of old seeds.
    pub(crate) fn draw_late_faults(seed: u64, damage_many: bool) -> Vec<Fault> {
        let mut dice = Dice::new(seed.rotate_left(32) ^ 0x726f_6f6d);
        let mut draw = |fault| {
            let times = if dice.chance(200_000) { dice.between((1, 3)) } else { 0 };
            vec![fault; times as usize]
        };
        let mut faults = [draw(Fault::FullDisk), draw(Fault::Rot)].concat();
        // Seeds that failed before this fault existed do not draw it, so their runs stay the same.
        let mut dice = Dice::new(seed.rotate_left(32) ^ 0x73_6d6f_6b65);
        if dice.chance(80_000) || damage_many {
            faults.extend(vec![Fault::DamageMany; dice.between((1, 3)) as usize]);
        }
        faults
    }

    /// A durable medium without faults.
    #[cfg(test)]
    pub(crate) fn quiet() -> MediumPlan {
        MediumPlan {
            durability: Durability::Durable,
            unit_bytes: 512,
            flush_proof_is_sync: false,
            log_bytes: LOG_BYTES.0 as u64,
            machine_dies: 0,
            crash_in_flush: 0,
            interrupt: 0,
            stops_clean: 0,
            pause_us: (1, 1),
            jump_us: (1, 1),
        }
    }
}
