//! Reads this process's signals from a file descriptor.

use std::io;

use daemon::procfs::Status;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process::{Pid, Signal};
use rustix_libc_wrappers::process::SignalExt;

use crate::platform::processes::Sender;

/// Whether this system reports the sender of a signal.
pub(crate) const HAS_SENDERS: bool = true;

/// Reads blocked signals one at a time.
#[derive(Debug)]
pub(crate) struct SignalSource {
    descriptor: SignalFd,
    /// A bit for each signal that `lockctl`'s caller ignores.
    ignored: u128,
}

impl SignalSource {
    pub(crate) fn open(blocked: &SigSet) -> io::Result<Self> {
        let status = Status::read("self")?;
        let ignored = status
            .mask("SigIgn")
            .ok_or_else(|| io::Error::other("the kernel does not report which signals are ignored"))?;
        // The Rust runtime ignores SIGPIPE regardless of what the caller did, and `lockctl` uses SIGURG itself.
        let ignored = ignored & !bit(Signal::PIPE) & !bit(Signal::URG);
        Ok(SignalSource { descriptor: SignalFd::with_flags(blocked, SfdFlags::SFD_CLOEXEC)?, ignored })
    }

    /// Waits for a signal. Returns `None` if it has no effect.
    pub(crate) fn next(&self) -> io::Result<Option<(Signal, Sender)>> {
        let Some(info) = self.descriptor.read_signal()? else { return Ok(None) };
        let sender = match info.ssi_code {
            nix::libc::SI_KERNEL => Sender::Kernel,
            _ => info.ssi_pid.try_into().ok().and_then(Pid::from_raw).map_or(Sender::Unknown, Sender::Process),
        };
        Ok(effective(info.ssi_signo, info.ssi_pid, self.ignored).map(|signal| (signal, sender)))
    }
}

/// Whether this process ignores the signal.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    let ignored = Status::read("self").ok().and_then(|status| status.mask("SigIgn"));
    ignored.is_some_and(|mask| mask & bit(signal) != 0)
}

fn effective(number: u32, sender: u32, ignored: u128) -> Option<Signal> {
    let signal = Signal::from_raw(i32::try_from(number).ok()?)?;
    // We can trigger SIGXFSZ ourselves by writing output, which is not a request to exit.
    (sender != std::process::id() && ignored & bit(signal) == 0).then_some(signal)
}

fn bit(signal: Signal) -> u128 {
    1 << (signal.as_raw() - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_bit_of_a_mask_is_the_first_signal() {
        assert_eq!(bit(Signal::HUP) | bit(Signal::PIPE), 0x1001);
    }

    #[test]
    fn signals_have_an_effect_unless_they_are_ignored_or_come_from_this_process() {
        for signal in [Signal::HUP, Signal::POWER, Signal::rt_min(), Signal::rt_max()] {
            let number = signal.as_raw().unsigned_abs();
            assert_eq!(effective(number, 0, 0), Some(signal));
            assert_eq!(effective(number, 0, bit(signal)), None);
            assert_eq!(effective(number, std::process::id(), 0), None);
        }
    }
}
