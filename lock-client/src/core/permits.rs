//! The permits that one session's users hold or are waiting for (L34).
//!
//! A permit is identified by the number of its acquire. The client tracks it from that acquire until its user drops it,
//! and then sends a release regardless of what it knows about the acquire's outcome. The server ends the permit in any
//! state, and does not execute an acquire that arrives after its release. No permit is therefore left behind, and the
//! client can ignore answers and notices about permits that it does not know.
//!
//! The client never releases a permit that a user still holds, even if the permit is invalid, so only the end of the
//! session has to wait for a guarantee (L28).

use std::collections::{BTreeMap, BTreeSet};

use lock_protocol::{Command, FencingToken, LockName, Outcome, PermitSize, Request, RequestNumber};

use crate::core::outbox::Outbox;

/// What the client knows about a permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PermitState {
    /// The acquire has not been answered.
    Requested,
    Queued,
    Granted {
        token: FencingToken,
        slot: u32,
    },
    /// An operator forcibly released it.
    Forced,
    /// It would have to wait, and its user does not want to.
    Full,
    /// The server rejected it because of this limit.
    LimitReached(String),
    /// The access rules deny it, for this reason.
    Denied(String),
}

#[derive(Debug)]
struct PermitRecord<W> {
    name: LockName,
    state: PermitState,
    waker: Option<W>,
    /// The boot time until which the user may rely on the permit, in ns.
    guaranteed_until_ns: u64,
}

/// An unanswered release: the semaphore, and the number of the first request sent for the release.
pub(crate) type Release = (LockName, RequestNumber);

/// A session's permits. `W` wakes a waiting user.
#[derive(Debug)]
pub(crate) struct Permits<W> {
    records: BTreeMap<RequestNumber, PermitRecord<W>>,
    /// Keyed by acquire number.
    releases: BTreeMap<RequestNumber, Release>,
    releases_by_name: BTreeSet<Release>,
}

impl<W> Default for Permits<W> {
    fn default() -> Self {
        Permits { records: BTreeMap::new(), releases: BTreeMap::new(), releases_by_name: BTreeSet::new() }
    }
}

impl<W> Permits<W> {
    /// Requests a permit. The user must call [`Permits::end`] with the returned number.
    pub(crate) fn acquire(
        &mut self,
        name: &LockName,
        size: PermitSize,
        wait: bool,
        outbox: &mut Outbox,
    ) -> RequestNumber {
        let acquire = outbox.send(Command::AcquirePermit { name: name.clone(), size, wait });
        let wanted =
            PermitRecord { name: name.clone(), state: PermitState::Requested, waker: None, guaranteed_until_ns: 0 };
        self.records.insert(acquire, wanted);
        acquire
    }

    /// Called when the user has dropped the permit or stopped waiting. Returns the release, if one is needed.
    pub(crate) fn end(&mut self, acquire: RequestNumber, outbox: &mut Outbox) -> Option<Release> {
        let PermitRecord { name, state, .. } = self.records.remove(&acquire)?;
        outbox.queued.remove(acquire, &name);
        if state == PermitState::Full || outbox.withdraw(acquire) {
            return None;
        }
        let release = (name.clone(), outbox.send(Command::ReleasePermit { name, acquire }));
        self.releases.insert(acquire, release.clone());
        self.releases_by_name.insert(release.clone());
        debug_assert!(self.releases.len() == self.releases_by_name.len());
        Some(release)
    }

    pub(crate) fn state(&self, acquire: RequestNumber) -> Option<&PermitState> {
        self.records.get(&acquire).map(|wanted| &wanted.state)
    }

    /// Stores the waker to be returned when the permit next changes.
    pub(crate) fn wait(&mut self, acquire: RequestNumber, waker: W) {
        if let Some(wanted) = self.records.get_mut(&acquire) {
            wanted.waker = Some(waker);
        }
    }

    /// Takes the wakers of all waiting users.
    pub(crate) fn wake_all(&mut self) -> Vec<W> {
        self.records.values_mut().filter_map(|wanted| wanted.waker.take()).collect()
    }

    /// Handles the answer to a request, or to a queued acquire that was resent.
    pub(crate) fn on_outcome(&mut self, request: Request, outcome: Outcome, outbox: &mut Outbox) -> Option<W> {
        if let Command::ReleasePermit { acquire, .. } = request.command {
            if let Some(release) = self.releases.remove(&acquire) {
                self.releases_by_name.remove(&release);
            }
            return None;
        }
        let state = match outcome {
            Outcome::Queued => PermitState::Queued,
            Outcome::PermitGranted { token, slot } => PermitState::Granted { token, slot },
            Outcome::NoPermit => PermitState::Full,
            Outcome::LimitReached { limit } => PermitState::LimitReached(limit),
            Outcome::Denied { reason } => PermitState::Denied(reason),
            // The server does not have the permit. Only an operator can have ended it.
            _ => PermitState::Forced,
        };
        let waker = self.on_answer(request.number, state, outbox);
        if self.state(request.number) == Some(&PermitState::Queued) {
            outbox.queued.insert(request.number, request.command);
        }
        waker
    }

    /// Applies the server's report on an acquire. A late answer changes nothing.
    pub(crate) fn on_answer(&mut self, acquire: RequestNumber, state: PermitState, outbox: &mut Outbox) -> Option<W> {
        let wanted = self.records.get_mut(&acquire)?;
        if !matches!(wanted.state, PermitState::Requested | PermitState::Queued) {
            return None;
        }
        if state != PermitState::Queued {
            outbox.queued.remove(acquire, &wanted.name);
        }
        wanted.state = state;
        if wanted.state == PermitState::Queued { None } else { wanted.waker.take() }
    }

    /// Handles a permit that an operator has forcibly released. Returns `None` if the client already knew or has
    /// released the permit, and otherwise its user's waker, if the user is waiting.
    pub(crate) fn on_forced(&mut self, acquire: RequestNumber, outbox: &mut Outbox) -> Option<Option<W>> {
        let wanted = self.records.get_mut(&acquire)?;
        outbox.queued.remove(acquire, &wanted.name);
        let before = std::mem::replace(&mut wanted.state, PermitState::Forced);
        (before != PermitState::Forced).then(|| wanted.waker.take())
    }

    /// Guarantees that the client keeps the session until the boot time `until_ns`.
    pub(crate) fn guarantee(&mut self, acquire: RequestNumber, until_ns: u64) {
        if let Some(wanted) = self.records.get_mut(&acquire) {
            wanted.guaranteed_until_ns = wanted.guaranteed_until_ns.max(until_ns);
        }
    }

    /// The first permit from this number on whose guarantee lasts beyond `now_ns`, and when that guarantee expires.
    pub(crate) fn next_guarantee(&self, from: RequestNumber, now_ns: u64) -> Option<(RequestNumber, u64)> {
        let mut guarantees = self.records.range(from..).map(|(&acquire, wanted)| (acquire, wanted.guaranteed_until_ns));
        guarantees.find(|(_, until_ns)| *until_ns > now_ns)
    }

    /// Whether any user holds a permit, valid or not.
    pub(crate) fn has_users(&self) -> bool {
        self.records.values().any(|wanted| matches!(wanted.state, PermitState::Granted { .. } | PermitState::Forced))
    }

    /// Whether any user holds a permit for this semaphore.
    pub(crate) fn is_granted(&self, name: &LockName) -> bool {
        self.records.values().any(|wanted| wanted.name == *name && matches!(wanted.state, PermitState::Granted { .. }))
    }

    /// Whether any release is unanswered.
    pub(crate) fn is_releasing(&self) -> bool {
        !self.releases.is_empty()
    }

    /// The latest unanswered release for this semaphore.
    pub(crate) fn last_release(&self, name: &LockName) -> Option<Release> {
        let all = (name.clone(), RequestNumber(0))..=(name.clone(), RequestNumber(u64::MAX));
        self.releases_by_name.range(all).next_back().cloned()
    }

    /// Whether this release and all earlier ones for its semaphore have been answered.
    pub(crate) fn is_released(&self, release: &Release) -> bool {
        self.releases_by_name.range((release.0.clone(), RequestNumber(0))..=release.clone()).next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRANTED: PermitState = PermitState::Granted { token: FencingToken(9), slot: 1 };

    #[derive(Default)]
    struct Script {
        permits: Permits<char>,
        outbox: Outbox,
    }

    fn name() -> LockName {
        LockName::new("encode").expect("a name")
    }

    impl Script {
        fn acquire(&mut self, wait: bool) -> RequestNumber {
            self.permits.acquire(&name(), PermitSize::new(3, 1).expect("a size"), wait, &mut self.outbox)
        }

        /// Answers all requests with this outcome. Returns them, and the users that were woken.
        fn answer(&mut self, outcome: &Outcome) -> (Vec<Command>, String) {
            let Some(batch) = self.outbox.take() else { return Default::default() };
            let commands = batch.requests.iter().map(|request| request.command.clone()).collect();
            let outcomes = vec![outcome.clone(); batch.requests.len()];
            let (answered, _) = self.outbox.on_outcomes(batch.id, batch.requests, outcomes);
            let answer = |request| self.permits.on_outcome(request, outcome.clone(), &mut self.outbox);
            (commands, answered.into_iter().filter_map(answer).collect())
        }

        fn end(&mut self, acquire: RequestNumber) -> Option<Release> {
            self.permits.end(acquire, &mut self.outbox)
        }
    }

    #[test]
    fn l34_a_user_that_stops_waiting_releases_its_permit_unless_the_server_cannot_have_it() {
        let mut script = Script::default();
        let unsent = script.acquire(true);
        assert_eq!(script.end(unsent), None);
        let tried = script.acquire(false);
        assert_eq!(script.answer(&Outcome::NoPermit).0.len(), 1);
        assert_eq!(script.end(tried), None);

        let acquire = script.acquire(true);
        script.answer(&Outcome::Queued);
        script.end(acquire).expect("a release");
        assert_eq!(script.permits.on_answer(acquire, GRANTED, &mut script.outbox), None);
        assert_eq!(script.answer(&Outcome::Cancelled).0, [Command::ReleasePermit { name: name(), acquire }]);
        assert!(script.permits.records.is_empty() && script.permits.releases.is_empty());
    }

    #[test]
    fn l11_a_queued_permit_request_is_resent_until_granted_and_a_late_answer_changes_nothing() {
        let mut script = Script::default();
        let acquire = script.acquire(true);
        script.permits.wait(acquire, 'a');
        let (asked, woken) = script.answer(&Outcome::Queued);
        assert_eq!(woken, "");
        script.outbox.queued.resend_if(|_| true);
        let repeated = script.outbox.queued.next_due().expect("it is repeated");
        assert_eq!(repeated.command, asked[0]);
        assert_eq!(script.permits.on_answer(acquire, GRANTED, &mut script.outbox), Some('a'));
        script.permits.on_outcome(repeated, Outcome::Queued, &mut script.outbox);
        assert_eq!(script.permits.state(acquire), Some(&GRANTED));
        script.outbox.queued.resend_if(|_| true);
        assert!(!script.outbox.has_unsent());
    }

    #[test]
    fn l23_a_force_released_permit_stays_released_when_its_grant_arrives_later() {
        let mut script = Script::default();
        let acquire = script.acquire(true);
        script.permits.on_forced(acquire, &mut script.outbox);
        script.answer(&Outcome::PermitGranted { token: FencingToken(9), slot: 1 });
        assert_eq!(script.permits.state(acquire), Some(&PermitState::Forced));
        assert!(!script.outbox.has_unsent(), "only the drop confirms");
    }

    #[test]
    fn a_release_beyond_the_window_of_a_full_server_is_sent_again() {
        let mut script = Script::default();
        let acquire = script.acquire(true);
        script.answer(&Outcome::Queued);
        let release = script.end(acquire).expect("a release");
        let (first, _) = script.answer(&Outcome::LimitReached { limit: "window".into() });
        assert_eq!(script.permits.last_release(&name()).as_ref(), Some(&release));
        assert!(!script.permits.is_released(&release));
        assert_eq!(script.answer(&Outcome::Cancelled).0, first);
        assert!(script.permits.is_released(&release));
    }
}
