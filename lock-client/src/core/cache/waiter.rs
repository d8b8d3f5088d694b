//! The local users that are waiting for a lock.

use lock_protocol::{Mode, TicketSecret};

use super::{GuardKey, SetId, WaiterId};

#[derive(Debug)]
pub(super) struct LocalWaiter<W> {
    pub(super) id: WaiterId,
    pub(super) mode: Mode,
    pub(super) want: Want,
    /// Whether it must not get a grant whose token the application has read.
    pub(super) needs_unread_token: bool,
    /// The boot time at which it began to wait, in ns.
    pub(super) since_ns: u64,
    pub(super) waiter: W,
}

/// Which grant can serve a waiter.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Want {
    Any,
    /// The grant for this lock set.
    Set(SetId),
    /// The grant that this secret will obtain. Boxing it keeps the other waiters small.
    Claim(Box<TicketSecret>),
    /// The current grant, which the waiter's secret obtained.
    Claimed,
}

#[derive(Debug)]
pub(super) struct Upgrader<W> {
    pub(super) id: WaiterId,
    /// The shared guard from before the upgrade.
    pub(super) guard: GuardKey,
    pub(super) waiter: W,
}
