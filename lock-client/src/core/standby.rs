//! Decides to which member the client keeps standby connections.
//!
//! If all clients dial the next primary at the same moment, they wait for each other. So a client
//! opens its two connections to the likely successor in advance. That member also reports when the
//! primary was replaced, so a thousand clients need not ask for that.
//!
//! Standby connections only save time. Without them, or if another member becomes the primary, the
//! client searches for the primary as usual.

use std::time::Duration;

use wire::Endpoint;

/// Pause before the first dial. Short sessions need no standby connections, and after a fail-over
/// these dials must not delay the requests of other clients.
const PAUSE: Duration = Duration::from_secs(2);
/// The pause doubles after each failure, at most this many times.
const DOUBLINGS_MAX: u32 = 3;

/// What happened on the standby connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyEvent {
    /// Both are open.
    Opened,
    /// They were not made, or have ended. The member also ends them if a third member has become the
    /// primary.
    Closed,
    /// Their member has become the primary.
    IsPrimary,
}

/// The standby connections while the client uses one server.
#[derive(Debug, Default)]
pub(crate) struct Standby {
    /// The member that is likely to be the next primary.
    successor: Option<Endpoint>,
    is_dialled: bool,
    is_open: bool,
    /// Successive dials that failed.
    failures: u32,
}

impl Standby {
    /// The server has reported its view. Open connections stay if it has no successor.
    pub(crate) fn on_successor(&mut self, successor: Option<Endpoint>) {
        if successor.is_some() && successor != self.successor {
            *self = Standby { successor, ..Standby::default() };
        }
    }

    /// The member to dial, and the pause before that.
    pub(crate) fn due(&mut self) -> Option<(Endpoint, Duration)> {
        let successor = self.successor.as_ref().filter(|_| !self.is_dialled)?;
        self.is_dialled = true;
        Some((successor.clone(), PAUSE * (1 << self.failures.min(DOUBLINGS_MAX))))
    }

    pub(crate) fn on_opened(&mut self) {
        (self.is_open, self.failures) = (true, 0);
    }

    /// The connections were not made, or have ended.
    pub(crate) fn on_closed(&mut self) {
        self.failures = self.failures.saturating_add(u32::from(!self.is_open));
        (self.is_dialled, self.is_open) = (false, false);
    }

    /// The member to which standby connections are open.
    pub(crate) fn open(&self) -> Option<&Endpoint> {
        self.successor.as_ref().filter(|_| self.is_open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> Option<Endpoint> {
        Some(Endpoint::Tcp(format!("h:{port}")))
    }

    #[test]
    fn a_successor_that_is_down_is_dialled_again_after_growing_pauses() {
        let mut standby = Standby::default();
        standby.on_successor(at(2));
        let mut fail = || {
            let (_, pause) = standby.due().expect("a dial");
            assert_eq!(standby.due(), None);
            standby.on_closed();
            pause.as_secs()
        };
        assert_eq!([fail(), fail(), fail(), fail(), fail()], [2, 4, 8, 16, 16]);
        standby.due();
        standby.on_opened();
        standby.on_closed();
        assert_eq!(standby.due(), at(2).zip(Some(PAUSE)));
    }

    #[test]
    fn open_connections_are_replaced_only_for_another_successor() {
        let mut standby = Standby::default();
        standby.on_successor(at(2));
        standby.due();
        standby.on_opened();
        for same in [at(2), None] {
            standby.on_successor(same);
            assert_eq!((standby.due(), standby.open().cloned()), (None, at(2)));
        }
        standby.on_successor(at(3));
        assert_eq!((standby.due(), standby.open()), (at(3).zip(Some(PAUSE)), None));
    }
}
