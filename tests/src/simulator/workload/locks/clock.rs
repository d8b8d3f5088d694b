//! A client machine's clocks.
//!
//! If the process is paused, both clocks keep running. If the machine is paused (during a virtual machine migration,
//! for example), its boot clock stops and its wall clock is corrected afterwards. The client notices this if the wall
//! clock's lead grew by more than the safety margin. A shorter pause uses up part of the margin, which is also needed
//! for clock rate errors, so a run's clocks either stop or run at the wrong rate, but not both.

use lock_client::cores::Clocks;

use crate::simulator::dice::{Dice, MILLION};

/// The boot clock and the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientClock {
    boot_offset_us: u64,
    real_offset_us: u64,
    rate: u64,
    stopped_us: u64,
    /// Start and end of the last stop.
    last_stop: (u64, u64),
}

impl ClientClock {
    pub(crate) fn new(dice: &mut Dice, rate: (u64, u64)) -> Self {
        ClientClock {
            boot_offset_us: dice.below(1_000 * MILLION),
            real_offset_us: dice.below(1_000_000 * MILLION) + 1_000 * MILLION,
            rate: dice.between(rate),
            stopped_us: 0,
            last_stop: (0, 0),
        }
    }

    /// Both clocks at a true time in µs.
    pub(crate) fn read(&self, now: u64) -> Clocks {
        let (from, until) = self.last_stop;
        let stopped = self.stopped_us + now.min(until).saturating_sub(from);
        let boot_us = self.boot_offset_us + (now - stopped) * self.rate / MILLION;
        let real_us = self.real_offset_us + now * self.rate / MILLION;
        Clocks { boot_ns: boot_us * 1_000, real_ns: real_us * 1_000 }
    }

    /// Pauses the machine for this long. Does nothing if it is already paused.
    pub(crate) fn stop(&mut self, now: u64, for_us: u64) {
        let (from, until) = self.last_stop;
        if until <= now {
            self.stopped_us += until - from;
            self.last_stop = (now, now + for_us);
        }
    }

    /// Resumes the machine.
    pub(crate) fn resume(&mut self, now: u64) {
        self.last_stop.1 = self.last_stop.1.min(now).max(self.last_stop.0);
    }

    /// Steps the wall clock forward.
    pub(crate) fn jump(&mut self, by_us: u64) {
        self.real_offset_us += by_us;
    }

    /// Steps the wall clock back.
    pub(crate) fn jump_back(&mut self, by_us: u64) {
        self.real_offset_us = self.real_offset_us.saturating_sub(by_us);
    }

    /// The true time in µs until the boot clock reaches this value. Always at least 1.
    pub(crate) fn time_until(&self, now: u64, boot_ns: u64) -> u64 {
        let left_us = boot_ns.saturating_sub(self.read(now).boot_ns).div_ceil(1_000);
        (left_us * MILLION).div_ceil(self.rate).max(1)
    }
}
