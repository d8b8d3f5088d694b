//! The local users that wait for a lock.

use lock_protocol::{Mode, TicketSecret};

use super::{GuardKey, SetId, WaiterId};

#[derive(Debug)]
pub(super) struct LocalWaiter<W> {
    pub(super) id: WaiterId,
    pub(super) mode: Mode,
    pub(super) want: Want,
    /// It must not get a grant whose token the program has read.
    pub(super) needs_unread_token: bool,
    /// Boot time at which it began to wait, ns.
    pub(super) since_ns: u64,
    pub(super) waiter: W,
}

/// Which grant can serve a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Want {
    Any,
    /// The grant of this lock set.
    Set(SetId),
    /// The grant that this secret will obtain. The box keeps the other waiters small.
    Claim(Box<TicketSecret>),
    /// The current grant, which the waiter's secret has obtained.
    Claimed,
}

#[derive(Debug)]
pub(super) struct Upgrader<W> {
    pub(super) id: WaiterId,
    /// Shared guard before the upgrade.
    pub(super) guard: GuardKey,
    pub(super) waiter: W,
}
