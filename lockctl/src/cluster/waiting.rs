//! Reports who holds the locks that a request is waiting for, and enforces the wait's time limit.
//!
//! A *reservation* holds a lock or permit for a named holder, without a process.

use std::cell::Cell;
use std::io::stderr;
use std::time::{Duration, Instant};

use lock_client::reservation::Reservation;
use lock_client::{
    LockClient, LockName, PermitEntry, PermitSize, QueryError, SessionId, TRY_WAIT, Wait, WatchedHolder, WatchedLock,
};
use rustix::termios::isatty;
use wire::readable;

use crate::cluster::listings::{first_permits, lock_with_values};
use crate::cluster::lock_pages::WAITERS_MAX;
use crate::cluster::lock_request::LockRequest;
use crate::cluster::session::NotAcquired;
use crate::output::failure::{Failure, SEE_STATUS, exit};
use crate::output::messages;
use crate::output::reservation::describe;
use crate::output::text::{one_line, process, quoted, readable_ms, truncate, with_value};
use crate::output::{columns, say};

/// Delay before a wait is first reported, and the interval between updates on a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long after the time limit the cluster may take to put a request in the queue.
const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of a request's locks whose holders are shown, so that the report fits on one line.
const LOCKS_SHOWN_MAX: usize = 3;

/// The progress report for one wait. On a terminal, it is a single line that is updated in place. Otherwise, it is
/// printed once.
#[derive(Debug)]
pub(crate) struct WaitProgress<'a> {
    names: &'a [LockName],
    takes_any: bool,
    /// Weight and limit of a request for a permit of a semaphore. `None` for a request for locks.
    permit: Option<PermitSize>,
    at_terminal: bool,
    is_quiet: bool,
    is_shown: Cell<bool>,
    pub(super) since: Instant,
}

/// How the primary sees a request.
#[derive(Debug, Default, PartialEq, Eq)]
struct QueueState {
    is_queued: bool,
    /// Who holds the lock, and how many waiters are ahead of this client.
    blocked_by: Option<String>,
}

impl<'a> WaitProgress<'a> {
    pub(crate) fn new(request: &LockRequest<'a>) -> Self {
        let names = request.names;
        let permit = request.permit;
        let at_terminal = isatty(stderr());
        let takes_any = request.takes_any && names.len() > 1;
        let is_quiet = request.is_quiet;
        let is_shown = Cell::new(is_quiet && !at_terminal);
        WaitProgress { names, takes_any, permit, at_terminal, is_quiet, is_shown, since: Instant::now() }
    }

    /// Time since the request.
    pub(crate) fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }

    /// Keeps showing who holds the locks. When `wait` has run out, returns why the locks were not acquired:
    ///
    /// - They are in use: two consecutive checks found the request in the queue. A client that has merely cached a lock
    ///   has time to release it between them.
    /// - The cluster is not responding: a check failed, or no two checks agreed in time.
    pub(crate) async fn report_until(&self, client: &LockClient, wait: Wait) -> NotAcquired {
        let limit = match wait {
            Wait::Unlimited => None,
            Wait::AtMost(limit) => Some(limit),
            Wait::Try => Some(Duration::ZERO),
        };
        let began = Instant::now();
        let mut was_queued = false;
        loop {
            if limit.is_none() && self.is_shown.get() && !self.at_terminal {
                // Nothing more will be printed, so further checks would only put load on the cluster.
                return std::future::pending().await;
            }
            // Even after the limit, checks are `TRY_WAIT` apart, to leave time for a cached lock to be released.
            let left = limit.map_or(REPORT_INTERVAL, |limit| limit.saturating_sub(self.elapsed()));
            tokio::time::sleep(left.clamp(TRY_WAIT, REPORT_INTERVAL)).await;

            let answer = self.inspect(client).await;
            let time_past_limit = limit.and_then(|limit| self.elapsed().checked_sub(limit));
            let queued = match answer {
                Ok(queued) => queued,
                // The session has ended, so the request will fail as well and report the reason.
                Err(QueryError::Closed) => continue,
                Err(error) if time_past_limit.is_some() => return self.unanswered_error(&error.to_string()),
                Err(_) => {
                    self.show_outage("");
                    continue;
                }
            };

            if let Some(time_past_limit) = time_past_limit {
                if was_queued
                    && queued.is_queued
                    && let Some(blockers) = &queued.blocked_by
                {
                    return self.not_acquired(blockers);
                }
                // The limit counts from the first request, whereas `began` counts from this call. A request that is
                // retried after the limit, for example after an outage, still gets `ENQUEUE_TIMEOUT`.
                if time_past_limit > ENQUEUE_TIMEOUT && began.elapsed() > ENQUEUE_TIMEOUT {
                    return self.unanswered_error("the cluster has not accepted the request");
                }
            }

            was_queued = queued.is_queued;
            let free = if self.permit.is_some() { "a permit is free" } else { "the lock is free" };
            self.show(queued.blocked_by.as_deref().unwrap_or(free));
        }
    }

    /// The error for a lock that the cluster reports as in use.
    pub(crate) async fn in_use(&self, client: &LockClient) -> NotAcquired {
        let who = self.inspect(client).await.ok().and_then(|queued| queued.blocked_by);
        self.not_acquired(who.as_deref().unwrap_or("another client held it"))
    }

    fn not_acquired(&self, who: &str) -> NotAcquired {
        if self.is_quiet {
            return NotAcquired::Failed(Failure::quiet(exit::NOT_ACQUIRED));
        }
        let waited = readable(self.elapsed());
        let what = if self.takes_any {
            format!("none of the locks {} was acquired", list(self.names))
        } else {
            format!("{} not acquired", self.subject("was", "were"))
        };
        NotAcquired::Failed(Failure::new(exit::NOT_ACQUIRED, format!("{what} within {waited}: {who}")))
    }

    /// The error for when the cluster has not said whether the locks are in use.
    pub(crate) fn unanswered_error(&self, why: &str) -> NotAcquired {
        let subject = self.subject("is", "are");
        let waited = readable(self.elapsed());
        let line = format!("could not determine within {waited} whether {subject} in use: {why}");
        NotAcquired::Unanswered(Failure::new(exit::UNAVAILABLE, line).with_hint(SEE_STATUS.trim_start_matches("; ")))
    }

    fn subject(&self, one: &str, several: &str) -> String {
        format!("{} {}", self.wanted(), if self.names.len() == 1 || self.takes_any { one } else { several })
    }

    fn wanted(&self) -> String {
        let kind = match self.names {
            _ if self.takes_any => "one of the locks",
            _ if self.permit.is_some() => "a permit of semaphore",
            [_] => "lock",
            _ => "locks",
        };
        format!("{kind} {}", list(self.names))
    }

    /// Asks the primary about each name in turn. It does not stop at the first one that another client blocks, because
    /// that client may have merely cached the lock, and be about to release it.
    async fn inspect(&self, client: &LockClient) -> Result<QueueState, QueryError> {
        let mut is_queued = false;
        let mut blockers = Vec::new();
        for name in self.names {
            let own = client.session();
            let operator = client.operator();
            // Reservations only improve the description of a holder, so ignore errors.
            let reservations = async || Ok(operator.reservations_of(name).await.unwrap_or_default());
            let answer = match self.permit {
                Some(size) => tokio::try_join!(first_permits(&operator, name.as_str()), reservations())
                    .map(|(page, reserved)| permit_queue_state(name, size, &page, own, &reserved)),
                None => tokio::try_join!(lock_with_values(&operator, name), reservations())
                    .map(|(entry, reserved)| lock_queue_state(&entry, own, &reserved)),
            };
            let queued = match answer {
                Ok(queued) => queued,
                // The primary is responding and the request has not been granted, so this counts as "in use" rather
                // than an outage.
                Err(QueryError::Denied(_)) => QueueState {
                    is_queued: true,
                    blocked_by: Some("the access rules do not let this client see the holder".into()),
                },
                Err(error) => return Err(error),
            };
            is_queued |= queued.is_queued;
            if let Some(who) = queued.blocked_by {
                let name = quoted(name.as_str());
                blockers.push(if self.names.len() == 1 { who } else { format!("{name}: {who}") });
            }
            if blockers.len() == LOCKS_SHOWN_MAX {
                break;
            }
        }
        Ok(QueueState { is_queued, blocked_by: (!blockers.is_empty()).then(|| blockers.join("; ")) })
    }

    /// Reports that the request is waiting for a primary. `cause` may be empty.
    pub(crate) fn show_outage(&self, cause: &str) {
        self.show(&format!("the cluster is not responding{}{cause}", if cause.is_empty() { "" } else { ": " }));
    }

    fn show(&self, state: &str) {
        let line = format!("waiting for {} ({}): {state}", self.wanted(), readable(self.elapsed()));
        let line = one_line(&line);
        if self.at_terminal {
            let line = truncate(&format!("lockctl: {line}"), columns(stderr()) - 1);
            messages::write(format!("\r\x1b[K{line}"));
        } else if !self.is_shown.get() {
            say(&line);
        }
        self.is_shown.set(true);
    }

    /// Removes the report from the terminal.
    pub(crate) fn clear(&self) {
        if self.at_terminal && self.is_shown.get() {
            messages::write("\r\x1b[K");
        }
    }
}

/// "'a'", "'a' and 'b'", "'a' and 4 more".
fn list(names: &[LockName]) -> String {
    match names {
        [one] => quoted(one.as_str()),
        [one, other] => format!("{} and {}", quoted(one.as_str()), quoted(other.as_str())),
        [one, rest @ ..] => format!("{} and {} more", quoted(one.as_str()), rest.len()),
        [] => String::new(),
    }
}

/// The state of session `own`'s request, according to `entry`.
fn lock_queue_state(entry: &WatchedLock, own: SessionId, reserved: &[Reservation]) -> QueueState {
    let place = entry.waiters.iter().position(|waiter| waiter.session == own);
    let before = place.unwrap_or(entry.waiters.len());
    let others = entry.holders.iter().filter(|held| held.holder.session != own);
    let holders = held_by(others.map(|WatchedHolder { holder: it, value }| {
        describe_holder(it.session, &process(&it.client, &it.host, it.pid), it.since_ms, reserved)
            + &with_value(value.as_ref())
    }));
    QueueState {
        is_queued: place.is_some() || entry.waiters.len() >= WAITERS_MAX,
        blocked_by: blocked_by(holders, before),
    }
}

/// Returns whether session `own` is waiting for a permit of the semaphore `name`, and who is blocking it.
///
/// `page` contains the first permits of all semaphores whose names start with `name`, and whether there are more. The
/// request's `size` and the semaphore's reservations in `reserved` are only needed to describe the holders.
fn permit_queue_state(
    name: &LockName,
    size: PermitSize,
    page: &(Vec<PermitEntry>, bool),
    own: SessionId,
    reserved: &[Reservation],
) -> QueueState {
    let (permits, has_more) = page;
    let of_semaphore = permits.iter().filter(|permit| permit.name == *name);
    // Only a granted permit has a slot.
    let (holders, waiters): (Vec<_>, Vec<_>) = of_semaphore.partition(|permit| permit.slot.is_some());
    if holders.iter().any(|holder| holder.session == own) {
        // The grant is on its way, so nothing blocks the request.
        return QueueState::default();
    }

    // If the page ends inside this semaphore, the request and further holders may be on a later page.
    let is_truncated = *has_more && permits.last().is_some_and(|last| last.name == *name);
    let own_position = waiters.iter().position(|waiter| waiter.session == own);
    let may_be_on_later_page = is_truncated && own_position.is_none();

    let usage = permit_usage(&holders, size.limit(), may_be_on_later_page, reserved);
    let waiters_before = own_position.unwrap_or(waiters.len());
    QueueState {
        is_queued: own_position.is_some() || may_be_on_later_page,
        blocked_by: blocked_by(usage, waiters_before),
    }
}

/// Returns a string such as "3 of 4 in use, held by ...", or `None` if there are no holders.
fn permit_usage(holders: &[&PermitEntry], limit: u32, may_have_more: bool, reserved: &[Reservation]) -> Option<String> {
    let descriptions = holders.iter().map(|holder| {
        describe_holder(holder.session, &process(&holder.client, &holder.host, holder.pid), holder.since_ms, reserved)
    });
    let held = held_by(descriptions)?;
    let used: u64 = holders.iter().map(|holder| u64::from(holder.size.weight())).sum();
    let at_least = if may_have_more { "at least " } else { "" };
    Some(format!("{at_least}{used} of {limit} in use, {held}"))
}

/// Describes one holder: a process, a reservation, or a process that has borrowed the lock from a reservation.
fn describe_holder(session: SessionId, process: &str, since_ms: u64, reserved: &[Reservation]) -> String {
    // The lock table gives a transferred lock's holder a name such as "parked for 10m by shop".
    if process.starts_with("parked for ") {
        return format!("{process} {} ago, until its transfer ticket is claimed", readable_ms(since_ms));
    }
    let held = format!("held by {process} for {}", readable_ms(since_ms));
    match reserved.iter().find(|it| it.id == session || it.borrower == Some(session)) {
        Some(reservation) if reservation.id == session => describe(reservation),
        Some(reservation) => format!("{held}, {}", describe(reservation)),
        None => held,
    }
}

/// Names the first holder, and counts the rest.
fn held_by(mut holders: impl Iterator<Item = String>) -> Option<String> {
    let first = holders.next()?;
    Some(match holders.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

fn blocked_by(holders: Option<String>, waiters_before: usize) -> Option<String> {
    let waiters = match waiters_before {
        0 => None,
        1 => Some("1 client is ahead in the queue".to_owned()),
        _ => Some(format!("{waiters_before} clients are ahead in the queue")),
    };
    let parts: Vec<String> = holders.into_iter().chain(waiters).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

#[cfg(test)]
mod tests {
    use lock_client::Holder;

    use super::*;
    use crate::cluster::lock_pages::examples::{entry, holder, permit, waiter};

    #[test]
    fn the_holder_and_the_waiters_ahead_are_reported_in_one_line() {
        let own = SessionId(7);
        let first = Holder { client: "indexer-7\u{1b}[31m".into(), since_ms: 3200, ..holder(3) };
        let who = Some("held by indexer-7 [31m (host db1, pid 42) for 3.2 s".to_owned());
        let held = entry("a", std::slice::from_ref(&first), &[]);
        assert_eq!(lock_queue_state(&held.into(), own, &[]), QueueState { is_queued: false, blocked_by: who });
        let held = entry("a", &[first, holder(4)], &[5, 6, 7].map(waiter));
        let QueueState { is_queued: true, blocked_by: Some(who) } = lock_queue_state(&held.into(), own, &[]) else {
            panic!("in the queue")
        };
        assert!(who.ends_with("for 3.2 s and 1 more; 2 clients are ahead in the queue"), "{who}");
    }

    #[test]
    fn a_wait_for_a_permit_is_described_from_the_permits_of_its_own_semaphore() {
        let first = permit("a", 3, Some(0));
        let name = first.name.clone();
        let size = first.size;
        let of = |permits: &[PermitEntry], has_more, own| {
            permit_queue_state(&name, size, &(permits.to_vec(), has_more), SessionId(own), &[])
        };
        let permits = [first, permit("a", 4, None), permit("a", 7, None), permit("ab", 9, Some(0))];
        let who = "2 of 3 in use, held by encoder (host gpu1, pid 42) for 1 min 1 s; 1 client is ahead in the queue";
        assert_eq!(of(&permits, true, 7), QueueState { is_queued: true, blocked_by: Some(who.to_owned()) });
        assert_eq!(of(&permits, true, 3), QueueState::default(), "it was just granted");
        assert!(!of(&permits, true, 9).is_queued);
        assert!(of(&permits[..3], true, 9).is_queued, "the request can be on a later page");
    }

    #[test]
    fn a_lock_that_is_free_or_just_granted_is_not_blocked() {
        assert_eq!(lock_queue_state(&entry("a", &[holder(7)], &[]).into(), SessionId(7), &[]), QueueState::default());
    }
}
