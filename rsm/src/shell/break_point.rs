//! Points in the code at which a member can be made to crash, for failover tests with real processes.
//!
//! They exist only with the `break-points` feature. Without it, each check is the constant `false`. A break point
//! aborts the process, like `kill -9`.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, Ordering};

/// A point in the code at which a member dies if the break point is armed. `Partition` and `Stuck` leave it running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakPoint {
    /// The primary has received the first acknowledgement of an entry that it appended after the
    /// break point was armed.
    AfterFirstAck,
    /// A backup has made an entry durable and not acknowledged it yet.
    BeforeAck,
    /// A member has entered a new view durably and told no other member.
    OnEnterView,
    /// A proposer has its promises and would send its first `Accept`.
    BetweenPrepareAndAccept,
    /// A majority has voted for a proposal, and the proposer would tell the first other member.
    BetweenAcceptAndDecide,
    /// Messages to and from other members are dropped, but the connections stay open.
    Partition,
    /// The replica thread stops between two rounds, while the other threads keep running.
    Stuck,
}

impl BreakPoint {
    /// All break points.
    pub const ALL: [BreakPoint; 7] = [
        BreakPoint::AfterFirstAck,
        BreakPoint::BeforeAck,
        BreakPoint::OnEnterView,
        BreakPoint::BetweenPrepareAndAccept,
        BreakPoint::BetweenAcceptAndDecide,
        BreakPoint::Partition,
        BreakPoint::Stuck,
    ];

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl fmt::Display for BreakPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BreakPoint::AfterFirstAck => "after-first-ack",
            BreakPoint::BeforeAck => "before-ack",
            BreakPoint::OnEnterView => "on-enter-view",
            BreakPoint::BetweenPrepareAndAccept => "between-prepare-and-accept",
            BreakPoint::BetweenAcceptAndDecide => "between-accept-and-decide",
            BreakPoint::Partition => "partition",
            BreakPoint::Stuck => "stuck",
        })
    }
}

impl FromStr for BreakPoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        BreakPoint::ALL.into_iter().find(|point| point.to_string() == text).ok_or_else(|| {
            let names = BreakPoint::ALL.map(|point| point.to_string()).join(", ");
            format!("'{text}' is not a break point; choose one of {names}")
        })
    }
}

/// The armed break points.
#[derive(Debug, Default)]
pub(super) struct BreakPoints(AtomicU8);

impl BreakPoints {
    pub(super) fn is_armed(&self, point: BreakPoint) -> bool {
        cfg!(feature = "break-points") && self.0.load(Ordering::Relaxed) & point.bit() != 0
    }

    /// Whether a break point that aborts the process is armed.
    pub(super) fn may_die(&self) -> bool {
        cfg!(feature = "break-points")
            && self.0.load(Ordering::Relaxed) & !(BreakPoint::Partition.bit() | BreakPoint::Stuck.bit()) != 0
    }

    #[cfg(feature = "break-points")]
    pub(super) fn arm(&self, point: BreakPoint) {
        self.0.fetch_or(point.bit(), Ordering::Relaxed);
    }

    #[cfg(feature = "break-points")]
    pub(super) fn disarm(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// Aborts the process if the break point is armed.
    pub(super) fn abort_if_armed(&self, point: BreakPoint) {
        if self.is_armed(point) {
            tracing::error!(%point, "reached a break point; killing this process");
            std::process::abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_break_point_is_found_by_its_name() {
        for point in BreakPoint::ALL {
            assert_eq!(point.to_string().parse(), Ok(point));
        }
        assert!("lunch".parse::<BreakPoint>().expect_err("no such point").contains("before-ack, on-enter-view"));
    }

    #[test]
    fn an_unarmed_break_point_has_no_effect() {
        let points = BreakPoints::default();
        for point in BreakPoint::ALL {
            points.abort_if_armed(point);
        }
        assert!(!points.may_die());
    }
}
