//! Violations that can be proved without a search: overlapping holders, decreasing tokens, and releases without a
//! grant.
//!
//! All checks follow from the specification and from real-time order, so a valid history is never rejected. A lock is
//! certainly held from when its grant returns until the operation that ends it is called. If a session has several
//! guards for one grant, the n-th return is paired with the n-th release. If one grant returned before another was
//! called, the service executed it first.
//!
//! The checks do not combine facts, so they miss some violations. They run in O(n log n).

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::Mode;

use super::View;
use super::operation::{Action, Answer, History, Operation};
use super::permits::HeldPermit;
use super::promises::Guarantee;
use super::starts::Start;

/// A violation, with the operations that prove it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertainViolation {
    /// Two sessions hold the lock in conflicting modes.
    #[error("lock {lock:?} is held twice:\n  {first}\n  {second}")]
    HeldTwice {
        /// Name of the lock.
        lock: String,
        /// First grant.
        first: String,
        /// Second grant.
        second: String,
    },
    /// A lock was granted while an earlier guard's guarantee was still in force.
    #[error("lock {lock:?} was granted against a promise:\n  {guarantee:?}\n  {grant}")]
    BrokenGuarantee {
        /// Name of the lock.
        lock: String,
        /// The guarantee.
        guarantee: Guarantee,
        /// The grant that came too early.
        grant: String,
    },
    /// A grant's token is not greater than that of an earlier grant.
    #[error("lock {lock:?} was granted with a token that is not above {above}:\n  {grant}")]
    TokenNotAbove {
        /// Name of the lock.
        lock: String,
        /// Earlier token.
        above: u64,
        /// Later grant.
        grant: String,
    },
    /// More successful releases than grants with this token.
    #[error("lock {lock:?} was released without a matching grant:\n  {release}")]
    NoSuchGrant {
        /// Name of the lock.
        lock: String,
        /// The release.
        release: String,
    },
    /// A session was granted a lock after it had ended.
    #[error("lock {lock:?} was granted to a session that had ended by {ended}:\n  {grant}")]
    GrantedAfterEnd {
        /// Name of the lock.
        lock: String,
        /// The time by which the session had certainly ended.
        ended: u64,
        /// The grant.
        grant: String,
    },
    /// A semaphore granted an invalid permit.
    #[error("semaphore {semaphore:?} granted {fault}:\n  {permit:?}\n  after {others:?}")]
    Permit {
        /// Name of the semaphore.
        semaphore: String,
        /// What is wrong.
        fault: &'static str,
        /// The permit.
        permit: HeldPermit,
        /// Permits that it conflicts with.
        others: Vec<HeldPermit>,
    },
    /// A transfer or claim violated a rule.
    #[error("the ticket for lock {lock:?} from the grant {from} {fault}")]
    Ticket {
        /// Name of the lock.
        lock: String,
        /// Token of the sender's grant.
        from: u64,
        /// What is wrong.
        fault: &'static str,
    },
    /// A job started twice in one period.
    #[error("job {job:?} started twice in one period:\n  {first:?}\n  {second:?}")]
    StartedTwice {
        /// Name of the job.
        job: String,
        /// One start.
        first: Start,
        /// The other start.
        second: Start,
    },
}

/// Checks a history without a search.
///
/// # Errors
/// Returns the first violation found. Locks are checked in name order.
pub fn check_certain(history: &History, view: View) -> Result<(), CertainViolation> {
    for (lock, operations) in history.locks() {
        let grants = LockGrants::new(lock, view, operations);
        grants.check_no_conflicting_overlap()?;
        grants.check_tokens_increase()?;
        grants.check_releases_have_grants()?;
        grants.check_grants_end_with_sessions()?;
    }
    Ok(())
}

/// A known grant.
#[derive(Clone, Copy, Debug)]
struct Grant<'a> {
    operation: &'a Operation,
    exclusive: bool,
    token: u64,
    returned_at: u64,
}

/// One lock's history.
#[derive(Debug)]
struct LockGrants<'a> {
    lock: &'a str,
    view: View,
    operations: Vec<&'a Operation>,
    /// Sorted by return time.
    grants: Vec<Grant<'a>>,
    /// Tokens of grants that an operator may have ended without waiting for the holder.
    voided: BTreeSet<u64>,
}

impl<'a> LockGrants<'a> {
    fn new(lock: &'a str, view: View, operations: Vec<&'a Operation>) -> Self {
        let mut grants: Vec<_> = operations.iter().filter_map(|operation| grant(operation)).collect();
        grants.sort_by_key(|grant| grant.returned_at);
        let voided = operations.iter().filter_map(|operation| match operation.action {
            Action::ForceRelease { token, now: true } => Some(token),
            _ => None,
        });
        LockGrants { lock, view, voided: voided.collect(), grants, operations }
    }

    fn check_no_conflicting_overlap(&self) -> Result<(), CertainViolation> {
        let mut holds = self.holds();
        holds.sort_by_key(|hold| hold.from);
        let mut exclusive: Option<Hold<'_>> = None;
        let mut any: Option<Hold<'_>> = None;
        for hold in holds {
            let before = if hold.exclusive { any } else { exclusive };
            if let Some(before) = before.filter(|before| before.until > hold.from) {
                let first = before.grant.to_string();
                let second = hold.grant.to_string();
                return Err(CertainViolation::HeldTwice { lock: self.lock.to_owned(), first, second });
            }
            let later = |one: Option<Hold<'a>>| one.filter(|one| one.until >= hold.until).or(Some(hold));
            any = later(any);
            exclusive = if hold.exclusive { later(exclusive) } else { exclusive };
        }
        Ok(())
    }

    /// Periods in which the lock was certainly held.
    fn holds(&self) -> Vec<Hold<'a>> {
        let mut releases: BTreeMap<(u64, u64), Vec<u64>> = BTreeMap::new();
        let mut downgrades = BTreeMap::new();
        let mut ended = BTreeMap::new();
        let mut forced = BTreeMap::new();
        for operation in &self.operations {
            let Operation { session, action, called, .. } = **operation;
            match action {
                Action::Release { token } => releases.entry((session, token)).or_default().push(called),
                Action::Downgrade { token } => keep_earliest(&mut downgrades, (session, token), called),
                Action::Expire => keep_earliest(&mut ended, session, called),
                Action::ForceRelease { token, now } if now || self.view == View::Service => {
                    keep_earliest(&mut forced, token, called);
                }
                _ => {}
            }
        }
        for times in releases.values_mut() {
            times.sort_unstable_by(|one, other| other.cmp(one));
        }
        let mut holds = Vec::new();
        for Grant { operation, exclusive, token, returned_at: from } in self.grants.iter().copied() {
            let key = (operation.session, token);
            let released = releases.get_mut(&key).and_then(Vec::pop);
            let ends = [released, ended.get(&operation.session).copied(), forced.get(&token).copied()];
            let until = ends.into_iter().flatten().min().unwrap_or(u64::MAX);
            let downgraded = downgrades.get(&key).copied().filter(|at| exclusive && *at < until);
            let exclusive_until = downgraded.unwrap_or(until);
            if from < exclusive_until {
                holds.push(Hold { grant: operation, exclusive, from, until: exclusive_until });
            }
            if let Some(at) = downgraded.map(|at| at.max(from)).filter(|at| *at < until) {
                holds.push(Hold { grant: operation, exclusive: false, from: at, until });
            }
        }
        holds
    }

    fn check_tokens_increase(&self) -> Result<(), CertainViolation> {
        let mut by_call: Vec<_> = self.grants.iter().filter(|grant| !self.voided.contains(&grant.token)).collect();
        let mut returned = by_call.clone().into_iter().peekable();
        by_call.sort_by_key(|grant| grant.operation.called);
        let mut any = HighestTokens::default();
        let mut exclusive = HighestTokens::default();
        let mut own = BTreeMap::new();
        for grant in by_call {
            let session = grant.operation.session;
            while let Some(before) = returned.next_if(|before| before.returned_at < grant.operation.called) {
                any.raise(before.operation.session, before.token);
                if before.exclusive {
                    exclusive.raise(before.operation.session, before.token);
                }
                let own: &mut u64 = own.entry(before.operation.session).or_default();
                *own = before.token.max(*own);
            }
            let own = own.get(&session).copied();
            // The grant's token must be greater than `above`. If it is also allowed to equal an earlier token, `above`
            // is that token minus 1.
            let above = match (self.view, grant.exclusive) {
                (View::Users, true) => any.of_others(session).max(own.map(|own| own.saturating_sub(1))),
                (View::Users, false) => exclusive.of_others(session).max(own.map(|own| own.saturating_sub(1))),
                (View::Service, true) => any.of_all(),
                (View::Service, false) => {
                    any.of_all().map(|top| top.saturating_sub(1)).max(exclusive.of_all()).max(own)
                }
            };
            if let Some(above) = above.filter(|above| grant.token <= *above) {
                let lock = self.lock.to_owned();
                let grant = grant.operation.to_string();
                return Err(CertainViolation::TokenNotAbove { lock, above, grant });
            }
        }
        Ok(())
    }

    fn check_releases_have_grants(&self) -> Result<(), CertainViolation> {
        let mut left: BTreeMap<(u64, u64), u64> = BTreeMap::new();
        for grant in &self.grants {
            *left.entry((grant.operation.session, grant.token)).or_default() += 1;
        }
        let is_unknown = |operation: &&&Operation| {
            matches!(operation.action, Action::Acquire { .. }) && operation.returned.is_none()
        };
        let perhaps: BTreeSet<u64> = self.operations.iter().filter(is_unknown).map(|acquire| acquire.session).collect();
        for release in &self.operations {
            let (Action::Release { token }, Some((_, Answer::Done))) = (release.action, &release.returned) else {
                continue;
            };
            let left = left.get_mut(&(release.session, token)).filter(|left| **left > 0);
            match left {
                Some(left) => *left -= 1,
                None if perhaps.contains(&release.session) => {}
                None => {
                    let lock = self.lock.to_owned();
                    let release = release.to_string();
                    return Err(CertainViolation::NoSuchGrant { lock, release });
                }
            }
        }
        Ok(())
    }

    fn check_grants_end_with_sessions(&self) -> Result<(), CertainViolation> {
        let mut ends = BTreeMap::new();
        for end in self.operations.iter().filter(|operation| operation.action == Action::Expire) {
            if let Some((returned, _)) = end.returned {
                keep_earliest(&mut ends, end.session, returned);
            }
        }
        for grant in &self.grants {
            let ended = ends.get(&grant.operation.session).copied();
            if let Some(ended) = ended.filter(|ended| *ended < grant.operation.called) {
                let lock = self.lock.to_owned();
                let grant = grant.operation.to_string();
                return Err(CertainViolation::GrantedAfterEnd { lock, ended, grant });
            }
        }
        Ok(())
    }
}

fn grant(operation: &Operation) -> Option<Grant<'_>> {
    match (operation.action, &operation.returned) {
        (Action::Acquire { mode }, Some((returned, Answer::Granted { token }))) => {
            let exclusive = mode == Mode::Exclusive;
            Some(Grant { operation, exclusive, token: *token, returned_at: *returned })
        }
        _ => None,
    }
}

fn keep_earliest<K: Ord>(times: &mut BTreeMap<K, u64>, key: K, time: u64) {
    let known = times.entry(key).or_insert(time);
    *known = time.min(*known);
}

/// A period in which a lock is certainly held. The end is exclusive.
#[derive(Clone, Copy, Debug)]
struct Hold<'a> {
    grant: &'a Operation,
    exclusive: bool,
    from: u64,
    until: u64,
}

/// The highest token, and the highest token from a different session.
#[derive(Debug, Default)]
struct HighestTokens {
    first: Option<(u64, u64)>,
    of_another: Option<u64>,
}

impl HighestTokens {
    fn raise(&mut self, session: u64, token: u64) {
        match self.first {
            Some((holder, first)) if holder == session => self.first = Some((session, first.max(token))),
            Some((_, first)) if token >= first => {
                self.first = Some((session, token));
                self.of_another = Some(first);
            }
            Some(_) => self.of_another = self.of_another.max(Some(token)),
            None => self.first = Some((session, token)),
        }
    }

    fn of_all(&self) -> Option<u64> {
        self.first.map(|(_, token)| token)
    }

    fn of_others(&self, session: u64) -> Option<u64> {
        match self.first {
            Some((holder, token)) if holder != session => Some(token),
            _ => self.of_another,
        }
    }
}
