//! Decides which processes receive a signal that is sent to `lockctl` while the first process is running (P5).

use rustix::process::Signal;

/// The forwarding mode that the user chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// The same processes as without `lockctl`.
    Default,
    /// `--single-child`.
    FirstProcess,
    /// `--signal-group`.
    Group,
}

impl Forwarding {
    /// Whether the signal goes to the first process's whole group, rather than just to that process.
    ///
    /// By default, this applies to the signals that a terminal sends to a whole job. SIGHUP can also ask a server to
    /// reload, and we cannot tell the two apart by the sender, because shells relay a hangup to their jobs.
    pub(crate) fn reaches_group(self, signal: Signal, has_lost_terminal: bool) -> bool {
        match self {
            Forwarding::Default => {
                let is_hangup = signal == Signal::HUP && has_lost_terminal;
                is_hangup || matches!(signal, Signal::INT | Signal::QUIT)
            }
            Forwarding::FirstProcess => false,
            Forwarding::Group => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p5_only_terminal_signals_reach_the_group_unless_a_flag_says_otherwise() {
        let signals = [Signal::INT, Signal::QUIT, Signal::HUP, Signal::TERM, Signal::USR1];
        let reached = |how: Forwarding, has_lost_terminal| signals.map(|it| how.reaches_group(it, has_lost_terminal));
        assert_eq!(reached(Forwarding::Default, false), [true, true, false, false, false]);
        assert_eq!(reached(Forwarding::Default, true), [true, true, true, false, false]);
        assert_eq!(reached(Forwarding::FirstProcess, true), [false; 5]);
        assert_eq!(reached(Forwarding::Group, false), [true; 5]);
    }
}
