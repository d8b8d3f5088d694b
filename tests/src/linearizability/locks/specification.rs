//! The sequential specification: how a single lock answers operations one at a time.
//!
//! The token rules follow from the service. A token is the number of the op that granted the lock, so tokens increase
//! from grant to grant, and only shared grants made by the same op have equal tokens. In a history of users, a session
//! may serve another user from a cached grant, with the same token, but only if no other session has held the lock in a
//! conflicting mode since that grant.
//!
//! An acquire with an unknown outcome may have been granted. Its token is unknown, so it is written as 0 and matches
//! any token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use lock_protocol::Mode;

use super::operation::{Action, Answer, Operation};
use crate::linearizability::search::SearchOperation;

/// Where a history was recorded. See the parent module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Between the service and the sessions. A grant starts a session's hold, and a release ends it.
    Service,
    /// Between caching clients and their users. A grant creates a guard, and a release ends it.
    Users,
}

/// A session's hold on the lock, or its users' guards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holding {
    /// 0 if unknown.
    token: u64,
    exclusive: bool,
    /// Number of guards. A session's hold counts as one.
    guards: u32,
    /// An operator has released it by force, and the service is waiting for the holder. Others may or may not be
    /// granted the lock.
    forced: bool,
}

/// State of the lock between two operations.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    /// Keyed by session.
    holdings: BTreeMap<u64, Holding>,
    /// The highest token granted.
    highest_token: u64,
    /// The highest token of an exclusive grant, and its session.
    highest_exclusive: (u64, u64),
    /// Each session's last token, unless it is lower than the last exclusive one.
    last_tokens: BTreeMap<u64, u64>,
    /// Grants that were ended without their holders' knowledge. Their guards do not conflict with
    /// others.
    voided: BTreeSet<u64>,
    /// For each grant that may be ended in this way, the number of its answered operations that have not been placed
    /// yet. After the last one, it no longer matters whether the grant was ended, so the state forgets it and the
    /// search has fewer states to visit.
    unplaced_operations: BTreeMap<u64, u32>,
    /// Ended sessions that might still be granted something.
    ended: BTreeSet<u64>,
}

/// An operation with facts from the rest of the history.
#[derive(Debug)]
pub(super) struct AnnotatedOperation<'a> {
    operation: &'a Operation,
    view: View,
    /// For the end of a session: whether an outstanding request or a guard from that session may follow.
    matters_later: bool,
    /// For a grant: whether it may have been ended without the holder's knowledge, which voids its guards.
    may_be_void: bool,
}

impl<'a> AnnotatedOperation<'a> {
    pub(super) fn all(operations: Vec<&'a Operation>, view: View) -> Vec<Self> {
        let mut last_return = BTreeMap::new();
        for operation in operations.iter().filter(|operation| operation.action != Action::Expire) {
            let last = last_return.entry(operation.session).or_insert(0);
            *last = operation.returned().unwrap_or(u64::MAX).max(*last);
        }
        let voids = operations.iter().filter_map(|operation| match operation.action {
            Action::ForceRelease { token, now: true } => Some(token),
            _ => None,
        });
        let voids: BTreeSet<u64> = voids.collect();
        let place = |operation: &'a Operation| {
            let last = last_return.get(&operation.session).copied().unwrap_or(0);
            let may_be_void = match &operation.returned {
                Some((_, Answer::Granted { token })) => voids.contains(token),
                _ => false,
            };
            AnnotatedOperation { operation, view, matters_later: operation.called <= last, may_be_void }
        };
        // A user that received no answer has no guard, so it does not matter whether its acquire took effect.
        let is_idle = |operation: &&Operation| {
            let is_unknown_acquire = matches!(operation.action, Action::Acquire { .. }) && operation.returned.is_none();
            view == View::Users && is_unknown_acquire
        };
        operations.into_iter().filter(|operation| !is_idle(operation)).map(place).collect()
    }
}

impl AnnotatedOperation<'_> {
    /// The initial state.
    pub(super) fn start(all: &[Self]) -> State {
        let may_be_voided = all.iter().filter_map(|placed| match (placed.view, placed.operation.action) {
            (View::Users, Action::ForceRelease { token, now: true }) => Some((token, 0)),
            _ => None,
        });
        let mut to_come: BTreeMap<u64, u32> = may_be_voided.collect();
        for token in all.iter().filter_map(AnnotatedOperation::answered_token) {
            to_come.entry(token).and_modify(|count| *count += 1);
        }
        to_come.retain(|_, count| *count > 0);
        State { unplaced_operations: to_come, ..State::default() }
    }

    /// Token of the grant that the operation begins, uses or ends, if its answer is known.
    fn answered_token(&self) -> Option<u64> {
        match (self.operation.action, &self.operation.returned) {
            (Action::Acquire { .. }, Some((_, Answer::Granted { token }))) => Some(*token),
            (Action::Release { token } | Action::Downgrade { token }, Some(_)) => Some(token),
            _ => None,
        }
    }

    /// Whether an operation with an unknown outcome can change anything. A release or the end of a session cannot if
    /// that session does not hold the lock.
    fn may_change(&self, state: &State) -> bool {
        match self.operation.action {
            Action::Expire | Action::Release { .. } | Action::Downgrade { .. } => {
                state.holdings.contains_key(&self.operation.session)
            }
            Action::ForceRelease { token, .. } if self.view == View::Users => {
                state.unplaced_operations.contains_key(&token)
                    || state.holdings.values().any(|held| held.token == token)
            }
            Action::Acquire { .. } | Action::ForceRelease { .. } => true,
            Action::Inspect => false,
        }
    }
}

impl Operation {
    fn returned(&self) -> Option<u64> {
        self.returned.as_ref().map(|(returned, _)| *returned)
    }
}

impl SearchOperation for AnnotatedOperation<'_> {
    type State = State;

    fn called(&self) -> u64 {
        self.operation.called
    }

    fn returned(&self) -> Option<u64> {
        self.operation.returned()
    }

    fn execute(&self, state: &State) -> Option<State> {
        let Operation { session, action, returned, .. } = self.operation;
        let answer = returned.as_ref().map(|(_, answer)| answer);
        if answer.is_none() && !self.may_change(state) {
            return None;
        }
        let mut after = state.clone();
        let fits = match *action {
            Action::Acquire { mode } => after.acquire(*session, mode, answer, self.view),
            Action::Release { token } => after.release(*session, token, answer, self.view),
            Action::Downgrade { token } => after.downgrade(*session, token, answer),
            Action::Expire => after.expire(*session, self.matters_later),
            Action::ForceRelease { token, now } => after.force_release(token, now, answer, self.view),
            Action::Inspect => after.holders_match(answer, self.view),
        };
        if let Some(token) = self.answered_token() {
            after.mark_placed(token);
        }
        fits.then_some(after)
    }

    fn is_too_late(&self, state: &State) -> bool {
        match (self.operation.action, &self.operation.returned) {
            (Action::Acquire { mode }, Some((_, Answer::Granted { token }))) => {
                let session = self.operation.session;
                let is_above = self.may_be_void || state.is_token_high_enough(session, mode, *token, self.view);
                state.ended.contains(&session) || !is_above
            }
            _ => false,
        }
    }

    fn does_as(&self, other: &Self) -> bool {
        (self.operation.session, self.operation.action) == (other.operation.session, other.operation.action)
    }
}

impl fmt::Display for AnnotatedOperation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operation.fmt(f)
    }
}

/// Each method updates the state, and returns whether the recorded answer is correct.
impl State {
    fn acquire(&mut self, session: u64, mode: Mode, answer: Option<&Answer>, view: View) -> bool {
        match answer {
            Some(Answer::Granted { token }) => match view {
                View::Service => self.begin_grant(session, mode, *token),
                View::Users => self.serve_user(session, mode, *token),
            },
            None => self.begin_grant(session, mode, 0),
            Some(Answer::Busy) => view == View::Users || self.holdings.keys().any(|other| *other != session),
            Some(Answer::Withdrawn) => true,
            Some(_) => false,
        }
    }

    fn begin_grant(&mut self, session: u64, mode: Mode, token: u64) -> bool {
        let exclusive = mode == Mode::Exclusive;
        let holds = self.holdings.get(&session).is_some_and(|own| !own.forced);
        let is_late = self.ended.contains(&session) || !self.is_token_high_enough(session, mode, token, View::Service);
        if is_late || holds || !self.admits(session, exclusive) {
            return false;
        }
        // The next grant ends all forced holds.
        self.holdings.retain(|_, other| !other.forced);
        self.holdings.insert(session, Holding { token, exclusive, guards: 1, forced: false });
        self.record_token(session, exclusive, token);
        true
    }

    fn serve_user(&mut self, session: u64, mode: Mode, token: u64) -> bool {
        let exclusive = mode == Mode::Exclusive;
        if self.ended.contains(&session) {
            return false;
        }
        if self.voided.contains(&token) {
            return true;
        }
        if !self.is_token_high_enough(session, mode, token, View::Users) || !self.admits(session, exclusive) {
            return false;
        }
        match self.holdings.get_mut(&session) {
            Some(own) if exclusive || own.exclusive || own.token != token => return false,
            Some(own) => own.guards += 1,
            None => {
                self.holdings.insert(session, Holding { token, exclusive, guards: 1, forced: false });
            }
        }
        self.record_token(session, exclusive, token);
        true
    }

    /// One of the expected operations on this grant has been placed.
    fn mark_placed(&mut self, token: u64) {
        let Some(to_come) = self.unplaced_operations.get_mut(&token) else { return };
        *to_come -= 1;
        if *to_come == 0 {
            self.unplaced_operations.remove(&token);
            self.voided.remove(&token);
        }
    }

    /// Whether the token is as high as the rules require. If not, it is too low in all later states as well.
    fn is_token_high_enough(&self, session: u64, mode: Mode, token: u64, view: View) -> bool {
        let last = self.last_tokens.get(&session).copied().unwrap_or(0);
        match (view, mode) {
            (View::Service, _) if token == 0 => true,
            (View::Service, Mode::Exclusive) => token > self.highest_token,
            (View::Service, Mode::Shared) => {
                token >= self.highest_token && token > self.highest_exclusive.0 && token > last
            }
            (View::Users, _) if self.voided.contains(&token) => true,
            (View::Users, mode) => {
                let others_are_below = token > self.highest_exclusive.0 || (token, session) == self.highest_exclusive;
                let is_alone = || self.last_tokens.iter().all(|(other, last)| *other == session || *last < token);
                others_are_below
                    && last <= token
                    && (mode == Mode::Shared || (token >= self.highest_token && is_alone()))
            }
        }
    }

    /// Whether no other session holds the lock in a conflicting mode.
    fn admits(&self, session: u64, exclusive: bool) -> bool {
        let others = self.holdings.iter().filter(|(other, _)| **other != session);
        others.into_iter().all(|(_, other)| other.forced || !(exclusive || other.exclusive))
    }

    fn record_token(&mut self, session: u64, exclusive: bool, token: u64) {
        if token == 0 {
            return;
        }
        self.highest_token = self.highest_token.max(token);
        self.last_tokens.insert(session, token);
        if exclusive {
            self.highest_exclusive = (token, session);
            self.last_tokens.retain(|_, last| *last >= token);
        }
    }

    fn release(&mut self, session: u64, token: u64, answer: Option<&Answer>, view: View) -> bool {
        let own = self.holdings.get(&session).copied().filter(|own| own.token == token || own.token == 0);
        let Some(own) = own else {
            // A guard can be dropped even if its session or grant has ended.
            let over = self.ended.contains(&session) || self.voided.contains(&token);
            return match view {
                View::Users => over,
                View::Service => matches!(answer, None | Some(Answer::NotHeld)),
            };
        };
        let fits = match answer {
            Some(Answer::NotHeld) => own.forced,
            answer => matches!(answer, None | Some(Answer::Done)),
        };
        if fits {
            self.drop_guard(session, own);
        }
        fits
    }

    fn drop_guard(&mut self, session: u64, own: Holding) {
        if own.guards > 1 {
            self.holdings.insert(session, Holding { guards: own.guards - 1, ..own });
        } else {
            self.holdings.remove(&session);
        }
    }

    fn downgrade(&mut self, session: u64, token: u64, answer: Option<&Answer>) -> bool {
        let own = self.holdings.get_mut(&session).filter(|own| !own.forced && (own.token == token || own.token == 0));
        match (own, answer) {
            (Some(own), None | Some(Answer::Done)) => {
                own.exclusive = false;
                true
            }
            (None, None | Some(Answer::NotHeld)) => true,
            _ => false,
        }
    }

    fn expire(&mut self, session: u64, matters_later: bool) -> bool {
        self.holdings.remove(&session);
        if matters_later {
            self.ended.insert(session);
        }
        true
    }

    fn force_release(&mut self, token: u64, now: bool, answer: Option<&Answer>, view: View) -> bool {
        let is_meant = |held: &Holding| !held.forced && (held.token == token || held.token == 0);
        let is_held = self.holdings.values().any(is_meant);
        let does = match (answer, view) {
            (None, _) => true,
            (Some(Answer::Done), View::Service) => is_held,
            (Some(Answer::NotHeld), View::Service) => {
                !self.holdings.values().any(|held| !held.forced && held.token == token)
            }
            // The session may have cached the lock without a user.
            (Some(Answer::Done), View::Users) => true,
            (Some(Answer::NotHeld), View::Users) => !is_held,
            _ => false,
        };
        if !does || answer == Some(&Answer::NotHeld) {
            return does;
        }
        match (view, now) {
            (View::Users, true) => {
                if self.unplaced_operations.contains_key(&token) {
                    self.voided.insert(token);
                }
                self.holdings.retain(|_, held| held.token != token);
            }
            // The holder is notified first, and its guards become invalid. Nothing changes until then.
            (View::Users, false) => {}
            (View::Service, true) => self.holdings.retain(|_, held| !is_meant(held)),
            (View::Service, false) => {
                for held in self.holdings.values_mut().filter(|held| is_meant(held)) {
                    held.forced = true;
                }
            }
        }
        true
    }

    /// Whether these are the holders. In a history of users, cached locks may also be listed.
    fn holders_match(&self, answer: Option<&Answer>, view: View) -> bool {
        let Some(Answer::Holders(listed)) = answer else { return answer.is_none() };
        let is_listed = |session: &u64, held: &Holding| {
            listed.iter().any(|(other, token, mode)| {
                let is_it = other == session && (held.token == *token || held.token == 0);
                is_it && (!held.exclusive || *mode == Mode::Exclusive)
            })
        };
        let is_held = |(session, token, mode): &(u64, u64, Mode)| {
            self.holdings.get(session).is_some_and(|held| {
                (held.token == *token || held.token == 0) && held.exclusive == (*mode == Mode::Exclusive)
            })
        };
        self.holdings.iter().all(|(session, held)| held.forced || is_listed(session, held))
            && (view == View::Users || listed.iter().all(is_held))
    }
}
