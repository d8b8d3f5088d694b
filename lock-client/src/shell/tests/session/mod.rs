//! Scripted tests that drive one client, event by event. The script acts as the server and sets the clock.

mod caching;
mod grace;
mod hot;
mod loan;
mod promises;
mod sharing;
mod silence;
mod slow;
mod spares;
mod waits;

use std::assert_matches;
use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt};
use lock_protocol::{
    Command, FencingToken, Load, LockName, LockSet, Mode, Notice, Opened, Outcome, Refusal, Renewed, RenewedSessions,
    RenewedWaits, RequestNumber, Role, SessionId, SessionNotices, ViewMember, ViewSummary,
};
use wire::Endpoint;

use super::name;
use crate::core::addresses::{Addresses, Peer};
use crate::core::cache::acquisitions::CacheMode;
use crate::core::cache::reuse::Caching;
use crate::core::clerk::{ClerkEffect, ClerkEvent};
use crate::core::clock::Clocks;
use crate::core::outbox::BatchId;
use crate::core::pool::{PoolEffect, PoolEvent, SocketId};
use crate::core::session::Session;
use crate::core::session_events::{CacheLimits, SessionEvent, Stage};
use crate::error::{AcquireError, CloseError};
use crate::shell::locks::guard::LockGuard;
use crate::shell::locks::table::FULL_SCAN_COUNT;
use crate::shell::simulated::{ClientEffect, SimulatedClient};
use Mode::{Exclusive, Shared};

const MS: u64 = 1_000_000;
const SESSION: SessionId = SessionId(7);
const LIMITS: CacheLimits = CacheLimits { locks: 100, idle_ns: u64::MAX, caching: Caching::Adaptive };

struct Script {
    client: SimulatedClient,
    now: Clocks,
    effects: Vec<ClientEffect>,
    /// The addresses of all dials so far.
    dialled: Vec<Endpoint>,
    dials: BTreeMap<SocketId, Endpoint>,
    spares: BTreeMap<SocketId, Peer>,
    /// The other end of the current or last connection.
    current: Peer,
    waiting: BTreeMap<char, BoxFuture<'static, Result<Vec<LockGuard>, AcquireError>>>,
    guards: BTreeMap<char, Vec<LockGuard>>,
    errors: BTreeMap<char, AcquireError>,
}

/// Runs a script under the thread tests' checker, because the mutexes in this crate's unit tests work only there.
fn script(run: impl Fn(Script) + Send + Sync + 'static) {
    shuttle::check_random(move || run(Script::new(LIMITS, true)), 1);
}

fn endpoint(port: u16) -> Endpoint {
    Endpoint::Tcp(format!("h:{port}"))
}

/// Each member's address uses its id as the port.
fn port_of(endpoint: &Endpoint) -> u64 {
    endpoint.to_string()[2..].parse().expect("a port")
}

fn granted(token: u64) -> Outcome {
    Outcome::Granted { token: FencingToken(token), others_waiting: false }
}

fn renewed(answer: Result<Renewed, Refusal>, load: Load) -> ClerkEvent {
    renewed_all(vec![(SESSION, answer)], load)
}

fn renewed_all(answers: Vec<(SessionId, Result<Renewed, Refusal>)>, load: Load) -> ClerkEvent {
    let versions = vec![None; answers.len()];
    ClerkEvent::Renewed(Ok(RenewedWaits { renewed: RenewedSessions { answers, load }, versions }))
}

fn revoke(token: u64) -> Vec<Notice> {
    vec![Notice::Revoke { name: name(), token: FencingToken(token), target: None }]
}

impl Script {
    /// A session with a lease of 10 s (9 s without the margin), opened and connected at 100 s.
    fn new(limits: CacheLimits, flushes: bool) -> Self {
        Script::with_lease(limits, flushes, 10_000)
    }

    fn with_lease(limits: CacheLimits, flushes: bool, lease_ms: u64) -> Self {
        let mut script = Script::unattached(limits, flushes, lease_ms);
        script.attach();
        script
    }

    fn unattached(limits: CacheLimits, flushes: bool, lease_ms: u64) -> Self {
        Script::at(&[1, 2, 3], limits, flushes, lease_ms)
    }

    /// A client with these addresses, the first of which led it to member 1.
    fn at(ports: &[u16], limits: CacheLimits, flushes: bool, lease_ms: u64) -> Self {
        let now = Clocks { boot_ns: 100_000 * MS, real_ns: 0 };
        let opened = Opened { session: SESSION, lease_ms };
        let session = Session::opened(opened, now).expect("a lease that the protocol allows");
        let addresses = Addresses::new(ports.iter().copied().map(endpoint).collect()).expect("there are some");
        let current = Peer { endpoint: endpoint(ports[0]), member: 1, allows_spares: true };
        let client = SimulatedClient::new(now, (session, 1), current.clone(), addresses, limits, flushes, None);
        let mut script = Script {
            client,
            now,
            effects: Vec::new(),
            dialled: Vec::new(),
            dials: BTreeMap::new(),
            spares: BTreeMap::new(),
            current,
            waiting: BTreeMap::new(),
            guards: BTreeMap::new(),
            errors: BTreeMap::new(),
        };
        script.run_until_idle();
        script
    }

    /// Runs the users and the clerk as far as they can go.
    fn run_until_idle(&mut self) {
        self.client.set_clocks(self.now);
        loop {
            let mut answered = Vec::new();
            for (user, acquire) in &mut self.waiting {
                answered.extend(acquire.now_or_never().map(|answer| (*user, answer)));
            }
            let is_answered = !answered.is_empty();
            for (user, answer) in answered {
                self.waiting.remove(&user);
                match answer {
                    Ok(guards) => drop(self.guards.insert(user, guards)),
                    Err(error) => drop(self.errors.insert(user, error)),
                }
            }
            let effects = self.client.act(self.now);
            if effects.is_empty() && !is_answered {
                return;
            }
            for effect in &effects {
                if let ClientEffect::Clerk(effect) = effect {
                    self.track_sockets(effect);
                }
            }
            self.effects.extend(effects);
        }
    }

    fn track_sockets(&mut self, effect: &ClerkEffect) {
        match effect {
            ClerkEffect::Pool(PoolEffect::Dial { socket, endpoint, .. }) => {
                self.dialled.push(endpoint.clone());
                self.dials.insert(*socket, endpoint.clone());
            }
            ClerkEffect::Pool(PoolEffect::Close(socket)) => {
                assert!(self.dials.remove(socket).is_some() || self.spares.remove(socket).is_some());
            }
            ClerkEffect::Leave(socket) => drop(self.spares.insert(*socket, self.current.clone())),
            ClerkEffect::Adopt(socket) => self.current = self.spares.remove(socket).expect("a spare connection"),
            _ => {}
        }
    }

    fn event(&mut self, event: ClerkEvent) {
        self.client.on_event(self.now, event);
        self.run_until_idle();
    }

    fn notices(&mut self, notices: Vec<Notice>) {
        let notices = vec![SessionNotices { session: SESSION, notices }];
        self.event(ClerkEvent::Mail(Ok(lock_protocol::Mail { notices, questions: Vec::new() })));
    }

    fn advance(&mut self, ms: u64) {
        self.now.boot_ns += ms * MS;
        self.now.real_ns += ms * MS;
        self.client.set_clocks(self.now);
    }

    /// Lets time pass. The client acts whenever something is due.
    fn run(&mut self, ms: u64) {
        let end_ns = self.now.boot_ns + ms * MS;
        while let Some(next_ns) = self.client.next_ns().filter(|next_ns| *next_ns < end_ns) {
            let step_ns = next_ns.saturating_sub(self.now.boot_ns).max(MS);
            self.now.boot_ns += step_ns;
            self.now.real_ns += step_ns;
            self.run_until_idle();
        }
        let rest_ns = end_ns.saturating_sub(self.now.boot_ns);
        self.now.boot_ns += rest_ns;
        self.now.real_ns += rest_ns;
        self.run_until_idle();
    }

    /// Like [`Script::run`], with a server that answers status calls and so is not silent.
    fn run_answering_status(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            let is_status = |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::AskMembers));
            if self.effects.extract_if(.., is_status).count() > 0 {
                self.event(ClerkEvent::Members(None));
            }
            self.run(100);
        }
    }

    fn disconnect(&mut self) {
        self.event(ClerkEvent::Disconnected("gone".into()));
    }

    /// The addresses of the dials in progress, oldest first.
    fn dialling(&self) -> Vec<Endpoint> {
        self.dials.values().cloned().collect()
    }

    /// The ids of the members that have a spare connection, in ascending order.
    fn spares(&self) -> Vec<u64> {
        let mut members: Vec<u64> = self.spares.values().map(|peer| peer.member).collect();
        members.sort_unstable();
        members
    }

    /// Completes a dial with this member's welcome, or else with a failure.
    fn end_dial(&mut self, socket: SocketId, member: Option<u64>) {
        let endpoint = self.dials.remove(&socket).expect("the dial is running");
        let event = match member {
            Some(member) => {
                self.spares.insert(socket, Peer { endpoint, member, allows_spares: true });
                PoolEvent::Welcomed { member, allows_spares: true }
            }
            None => PoolEvent::DialFailed { answer: "refused".into(), cause: crate::Cause::Other, is_timeout: false },
        };
        self.event(ClerkEvent::Pool(socket, event));
    }

    fn last_dial(&self) -> Endpoint {
        self.dialling().pop().expect("it dials")
    }

    /// The latest dial succeeds.
    fn welcome(&mut self) {
        self.welcome_at(port_of(&self.last_dial()));
    }

    fn welcome_at(&mut self, member: u64) {
        let (socket, _) = self.dials.iter().find(|(_, to)| port_of(to) == member).expect("it is dialled");
        self.end_dial(*socket, Some(member));
    }

    /// The latest dial fails.
    fn fail_dial(&mut self) {
        self.end_dial(*self.dials.keys().next_back().expect("it dials"), None);
    }

    fn connect(&mut self) {
        self.welcome();
        self.attach();
    }

    /// Accepts the last request to attach sessions, and returns them.
    fn attach(&mut self) -> Vec<SessionId> {
        self.answer_attach(|count| Ok(vec![true; count])).1
    }

    /// Rejects the last request to attach sessions. Returns its address if it belongs to a search.
    fn reject_attach(&mut self, refusal: Refusal) -> Option<Endpoint> {
        self.answer_attach(|_| Err(refusal)).0
    }

    fn answer_attach(
        &mut self,
        answer: impl FnOnce(usize) -> Result<Vec<bool>, Refusal>,
    ) -> (Option<Endpoint>, Vec<SessionId>) {
        let is_attach =
            |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::Attach(_) | ClerkEffect::AttachAt(..)));
        let (to, proofs) = match self.effects.extract_if(.., is_attach).last() {
            Some(ClientEffect::Clerk(ClerkEffect::Attach(proofs))) => (None, proofs),
            Some(ClientEffect::Clerk(ClerkEffect::AttachAt(to, proofs))) => (Some(to), proofs),
            _ => panic!("no session is attached"),
        };
        let answer = answer(proofs.len());
        let endpoint = to.map(|socket| self.spares[&socket].endpoint.clone());
        self.event(match to {
            Some(socket) => ClerkEvent::AttachedAt { socket, answer },
            None => ClerkEvent::Attached(answer),
        });
        (endpoint, proofs.iter().map(|proof| proof.session).collect())
    }

    fn is_greeting(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::AttachAt(..)))
    }

    /// Answers the greeting on the spare connection to this member, and returns that connection.
    fn answer_greeting(&mut self, member: u64, answer: Result<Vec<bool>, Refusal>) -> SocketId {
        let (&socket, _) = self.spares.iter().find(|(_, peer)| peer.member == member).expect("a spare connection");
        let is_greeting =
            |effect: &mut _| matches!(effect, ClientEffect::Clerk(ClerkEffect::AttachAt(to, _)) if *to == socket);
        assert_eq!(self.effects.extract_if(.., is_greeting).count(), 1, "greetings of member {member}");
        self.event(ClerkEvent::AttachedAt { socket, answer });
        socket
    }

    fn acquire(&mut self, mode: Mode, user: char) {
        let acquire = self.client.acquire(&name(), mode);
        self.waiting.insert(user, async move { Ok(vec![acquire.await?]) }.boxed());
        self.run_until_idle();
    }

    /// One user holds the lock exclusively, with this fencing token.
    fn hold_lock(&mut self, token: u64) {
        self.acquire(Exclusive, 'a');
        let batch = self.submitted()[0].0;
        self.answer(batch, granted(token));
        assert!(self.has_guard('a'));
    }

    fn has_guard(&self, user: char) -> bool {
        self.guards.contains_key(&user)
    }

    fn is_valid(&self, user: char) -> bool {
        self.guards[&user].iter().all(|guard| {
            let grant = SimulatedClient::key_of(guard);
            !self.client.valid_for(guard.name(), grant, self.now).is_zero()
        })
    }

    fn drop_guards(&mut self, user: char) {
        self.guards.remove(&user);
        self.run_until_idle();
    }

    /// The submissions since the last call: each batch, with the number and text of each request.
    fn submitted(&mut self) -> Vec<(BatchId, Vec<(u64, String)>)> {
        let mut all = Vec::new();
        self.effects.retain(|effect| {
            let ClientEffect::Clerk(ClerkEffect::Submit { batch, submission }) = effect else { return true };
            let requests = submission.requests.iter().map(|request| {
                let text = match &request.command {
                    Command::Acquire { mode, .. } => format!("acquire {mode}"),
                    Command::Cancel { acquire, .. } => format!("cancel {acquire}"),
                    Command::Release { token, .. } => format!("release {token}"),
                    Command::Downgrade { token, .. } => format!("downgrade {token}"),
                    Command::Upgrade { token, .. } => format!("upgrade {token}"),
                    Command::AcquireAll { set } => format!("acquire {}", set.len()),
                    Command::AcquirePermit { .. } | Command::ReleasePermit { .. } => {
                        unreachable!("the test uses no permits")
                    }
                };
                (request.number.0, text)
            });
            all.push((*batch, requests.collect()));
            false
        });
        all
    }

    fn answer(&mut self, batch: BatchId, outcome: Outcome) {
        self.event(ClerkEvent::Submitted { session: SESSION, batch, answer: Ok(vec![outcome]) });
    }

    /// The stamps of the keep-alives since the last call.
    fn stamps(&mut self) -> Vec<u64> {
        let mut all = Vec::new();
        self.effects.retain(|effect| {
            let ClientEffect::Clerk(ClerkEffect::Renew(keep_alives)) = effect else { return true };
            all.extend(keep_alives.iter().map(|keep_alive| keep_alive.stamp));
            false
        });
        all
    }

    fn renew(&mut self, stamp: u64, notices: Vec<Notice>) {
        self.event(renewed(Ok(Renewed { stamp, notices, more: false }), Load::default()));
    }

    /// Answers the newest keep-alive.
    fn renew_newest(&mut self, notices: Vec<Notice>) {
        let stamp = self.stamps().pop().expect("one was sent");
        self.renew(stamp, notices);
    }

    /// Completes the hook that has been invoked since the last check, successfully.
    fn flush(&mut self) {
        let call = self.effects.extract_if(.., |effect| matches!(effect, ClientEffect::Flush(_))).next();
        let Some(ClientEffect::Flush(call)) = call else { panic!("the hook was not called") };
        call.end(&self.client, self.now);
        self.run_until_idle();
    }

    fn any(&self, which: impl Fn(&ClientEffect) -> bool) -> bool {
        self.effects.iter().any(which)
    }

    fn any_clerk(&self, which: impl Fn(&ClerkEffect) -> bool) -> bool {
        self.any(|effect| matches!(effect, ClientEffect::Clerk(effect) if which(effect)))
    }

    fn is_flushing(&self) -> bool {
        self.any(|effect| matches!(effect, ClientEffect::Flush(_)))
    }

    fn was_notified(&self, event: SessionEvent) -> bool {
        self.any(|effect| matches!(effect, ClientEffect::Tell(told) if *told == event))
    }

    fn has_left_server(&self) -> bool {
        self.any_clerk(|effect| matches!(effect, ClerkEffect::Leave(_)))
    }
}

#[test]
fn l21_a_guard_reports_its_remaining_time_and_becomes_invalid_without_any_event() {
    script(|mut script| {
        script.hold_lock(5);
        let left = |script: &Script| script.guards[&'a'][0].valid_for().as_millis();
        assert_eq!(left(&script), 9_000);
        script.advance(8_999);
        assert_eq!(left(&script), 1);
        script.advance(1);
        assert_eq!(left(&script), 0);
    });
}

#[test]
fn l9_the_client_expires_its_lease_a_safety_margin_before_the_server() {
    script(|mut script| {
        script.hold_lock(5);
        script.advance(9_500);
        assert!(!script.is_valid('a'), "a twentieth of the lease before its end");
    });
}

#[test]
fn l9_a_wall_clock_jump_invalidates_guards_only_if_it_uses_up_the_lease() {
    script(|mut script| {
        script.hold_lock(5);
        script.now.real_ns += 2_000 * MS;
        script.run_until_idle();
        assert_eq!(script.guards[&'a'][0].valid_for().as_millis(), 7_000);
        script.now.real_ns += 7_000 * MS;
        assert!(!script.is_valid('a'));
        script.run_until_idle();
        assert!(script.was_notified(SessionEvent::Suspended));
        script.stamps();
        script.run(2_000);
        script.renew_newest(Vec::new());
        assert!(script.was_notified(SessionEvent::Resumed));
        assert!(!script.is_valid('a'), "a guard that died stays dead");
    });
}

#[test]
fn l10_guards_invalidated_by_lease_expiry_stay_invalid_when_the_lease_is_renewed() {
    script(|mut script| {
        script.hold_lock(5);
        script.advance(9_000);
        script.disconnect();
        script.connect();
        script.renew_newest(Vec::new());
        assert!(!script.is_valid('a'));
        script.flush();
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn l10_a_cached_lock_that_was_in_use_when_the_lease_ran_out_is_given_back() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.acquire(Exclusive, 'b');
        script.advance(9_000);
        script.run_until_idle();
        script.drop_guards('b');
        script.disconnect();
        script.connect();
        script.renew_newest(Vec::new());
        assert!(script.is_flushing());
    });
}

#[test]
fn a_revoke_waits_for_the_user_of_a_cached_lock() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.acquire(Exclusive, 'b');
        script.notices(revoke(5));
        assert!(script.has_guard('b') && !script.is_flushing());
        script.drop_guards('b');
        assert!(script.is_flushing());
    });
}

#[test]
fn l10_a_suspended_session_serves_no_user_and_flushes_nothing() {
    script(|mut script| {
        script.hold_lock(5);
        script.drop_guards('a');
        script.advance(9_000);
        script.run_until_idle();
        script.acquire(Exclusive, 'b');
        script.notices(revoke(5));
        assert!(!script.has_guard('b') && !script.is_flushing());
        script.disconnect();
        script.connect();
        script.renew_newest(Vec::new());
        assert!(script.has_guard('b'), "it waited before the revoke came");
        script.drop_guards('b');
        assert!(script.is_flushing());
    });
}

#[test]
fn a_client_never_visits_all_its_locks_at_once_before_it_closes() {
    script(|mut script| {
        script.hold_lock(5);
        let before = FULL_SCAN_COUNT.get();
        script.advance(9_000);
        script.disconnect();
        script.connect();
        script.renew_newest(Vec::new());
        assert!(script.was_notified(SessionEvent::Suspended) && script.was_notified(SessionEvent::Resumed));
        // Long enough for a cache sweep, and for asking again about queued locks.
        for _ in 0..40 {
            script.run(2_000);
            script.renew_newest(Vec::new());
        }
        assert_eq!(FULL_SCAN_COUNT.get(), before);
        drop(script.client.close().now_or_never());
        assert!(FULL_SCAN_COUNT.get() > before);
    });
}

#[test]
fn a_request_whose_answer_was_lost_is_resent_with_the_same_number() {
    script(|mut script| {
        script.acquire(Exclusive, 'a');
        let first = script.submitted().remove(0);
        script.disconnect();
        script.connect();
        let again = script.submitted().remove(0);
        assert_eq!(again.1, first.1);
        script.answer(again.0, granted(5));
        assert!(script.has_guard('a'));
    });
}

#[test]
fn request_numbers_continue_after_a_broken_connection() {
    script(|mut script| {
        script.hold_lock(5);
        script.disconnect();
        script.connect();
        script.notices(revoke(5));
        script.drop_guards('a');
        script.flush();
        assert_eq!(script.submitted()[0].1, [(2, "release 5".to_owned())], "1 was the acquire");
    });
}

#[test]
fn a_grant_notice_that_overtakes_the_queued_answer_is_not_lost() {
    script(|mut script| {
        script.acquire(Exclusive, 'a');
        let (batch, requests) = script.submitted().remove(0);
        let acquire = RequestNumber(requests[0].0);
        let token = FencingToken(5);
        script.notices(vec![Notice::Granted { name: name(), acquire, token, others_waiting: false }]);
        assert!(script.has_guard('a'));
        script.answer(batch, Outcome::Queued);
        script.acquire(Shared, 'b');
        assert!(!script.has_guard('b') && script.submitted().is_empty(), "the lock is in use");
    });
}

#[test]
fn l16_a_session_is_attached_again_if_a_revoke_comes_only_with_a_keep_alive() {
    script(|mut script| {
        script.hold_lock(5);
        script.effects.retain(|effect| matches!(effect, ClientEffect::Clerk(ClerkEffect::Renew(_))));
        script.renew_newest(revoke(5));
        script.run(250);
        assert!(script.any_clerk(|effect| matches!(effect, ClerkEffect::Attach(_))));
    });
    script(|mut script| {
        script.hold_lock(5);
        script.effects.retain(|effect| matches!(effect, ClientEffect::Clerk(ClerkEffect::Renew(_))));
        script.renew_newest(revoke(5));
        script.notices(revoke(5));
        script.run(250);
        assert!(!script.any_clerk(|effect| matches!(effect, ClerkEffect::Attach(_))), "it is not silent");
    });
}

#[test]
fn l23_a_forced_release_invalidates_the_guard_at_once_and_is_confirmed_when_it_is_dropped() {
    script(|mut script| {
        script.hold_lock(5);
        script.renew_newest(vec![Notice::Forced { name: name(), token: FencingToken(5) }]);
        assert!(!script.is_valid('a') && !script.is_flushing());
        assert!(script.submitted().is_empty(), "its user may still write");
        script.drop_guards('a');
        assert_eq!(script.submitted()[0].1[0].1, "release 5");
    });
}

#[test]
fn l23_a_forced_release_is_confirmed_after_a_lease_if_the_guard_is_never_dropped() {
    script(|mut script| {
        script.hold_lock(5);
        let mut confirmed_ms = None;
        for ms in (1_000..15_000).step_by(1_000) {
            script.run(1_000);
            for stamp in script.stamps() {
                script.renew(stamp, vec![Notice::Forced { name: name(), token: FencingToken(5) }]);
            }
            if !script.submitted().is_empty() {
                confirmed_ms.get_or_insert(ms);
            }
        }
        assert!(confirmed_ms.is_some_and(|ms| (9_000..=12_000).contains(&ms)), "{confirmed_ms:?}");
    });
}

fn view<const N: usize>(id: u64, primary: u64, members: [u64; N]) -> ViewSummary {
    let member = |id| ViewMember { id, address: format!("h:{id}"), role: Role::Backup };
    ViewSummary { id, primary, in_sync: members.into(), members: members.map(member).into() }
}

impl Script {
    /// The server leaves a call unanswered, and member 3 replaces it.
    fn follows_view_change(&mut self) {
        self.run(149);
        assert_eq!(self.dialled, []);
        self.run(2);
        self.welcome();
        self.answer_greeting(2, Err(Refusal::NotPrimary { hint: Some("h:1".into()) }));
        self.run(100);
        self.answer_greeting(2, Err(Refusal::NotPrimary { hint: Some("h:3".into()) }));
        self.welcome();
        assert!(!self.has_left_server());
        self.answer_greeting(3, Ok(vec![true]));
        assert_eq!((self.current.member, self.spares()), (3, vec![1, 2]));
        assert_eq!(self.dialled, [2, 3].map(endpoint));
    }
}

#[test]
fn a_client_whose_primary_hangs_goes_to_the_new_one_within_half_a_second() {
    script(|mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.acquire(Exclusive, 'a');
        script.follows_view_change();
    });
}

#[test]
fn failover_is_just_as_fast_if_the_primary_hangs_before_reporting_its_view() {
    script(|mut script| script.follows_view_change());
}

#[test]
fn a_client_whose_primary_fails_first_tries_the_member_that_usually_succeeds_it() {
    script(|mut script| {
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 3]))));
        script.effects.clear();
        script.disconnect();
        assert_eq!(script.dialled, [endpoint(3)]);
    });
}

#[test]
fn a_client_that_has_reconnected_gives_its_new_primary_half_a_second() {
    script(|mut script| {
        script.renew_newest(Vec::new());
        script.event(ClerkEvent::Members(Some(view(1, 1, [1, 2, 3]))));
        script.disconnect();
        script.effects.clear();
        script.connect();
        script.acquire(Exclusive, 'a');
        script.run(549);
        assert_eq!((script.submitted().len(), script.stamps().len(), script.dialling()), (1, 0, vec![]));
        script.run(2);
        assert_eq!(script.dialling(), [endpoint(3)]);
    });
}

#[test]
fn members_reported_by_the_server_are_tried_after_the_configured_servers() {
    script(|mut script| {
        assert!(script.any_clerk(|effect| matches!(effect, ClerkEffect::AskMembers)), "asked on a new connection");
        script.event(ClerkEvent::Members(Some(view(1, 4, [4, 5]))));
        script.disconnect();
        for _ in 0..4 {
            script.fail_dial();
        }
        let mut dialled: Vec<String> = script.dialled.iter().map(Endpoint::to_string).collect();
        dialled.sort();
        assert_eq!(dialled, ["h:1", "h:2", "h:3", "h:4", "h:5"]);
    });
}

#[test]
fn a_close_flushes_first_and_follows_the_hint_of_a_server_that_is_not_the_primary() {
    script(|mut script| {
        script.hold_lock(5);
        script.acquire(Exclusive, 'b');
        let mut close = script.client.close();
        assert!((&mut close).now_or_never().is_none());
        script.run_until_idle();
        assert!(!script.is_valid('a'));
        assert_eq!(script.errors[&'b'], AcquireError::Closed);
        let closes = |effect: &_| matches!(effect, ClerkEffect::Close(_, None));
        script.flush();
        assert!((&mut close).now_or_never().is_none());
        script.run_until_idle();
        assert!(script.any_clerk(closes));
        script.effects.clear();
        script.event(ClerkEvent::Closed(SESSION, Err(Refusal::NotPrimary { hint: Some("h:3".into()) })));
        assert_eq!(script.dialled, [endpoint(3)]);
        script.connect();
        assert!(script.any_clerk(closes));
        script.event(ClerkEvent::Closed(SESSION, Ok(())));
        assert_eq!((close.now_or_never(), script.client.stage()), (Some(Ok(())), Stage::Closed));
        assert_eq!(script.client.next_ns(), None);
    });
}

#[test]
fn a_close_is_retried_on_a_busy_server_and_ends_the_session_locally_if_rejected() {
    script(|mut script| {
        let mut close = script.client.close();
        assert!((&mut close).now_or_never().is_none());
        script.run_until_idle();
        script.effects.clear();
        script.event(ClerkEvent::Closed(SESSION, Err(Refusal::Busy("full".into()))));
        let closes = |effect: &_| matches!(effect, ClerkEffect::Close(_, None));
        assert!(!script.any_clerk(closes));
        script.run(60);
        assert!(script.any_clerk(closes));
        script.event(ClerkEvent::Closed(SESSION, Err(Refusal::Denied("not yours".into()))));
        assert_eq!(script.client.stage(), Stage::Closed);
        let error = close.now_or_never().expect("the session is over").expect_err("the server refused");
        assert!(matches!(error, CloseError::Unconfirmed(_)) && error.to_string().contains("not yours"), "{error}");
    });
}

#[test]
fn a_session_that_the_server_ended_is_lost_with_its_guards_and_waiters() {
    script(|mut script| {
        script.hold_lock(5);
        script.acquire(Shared, 'b');
        script.event(renewed(Err(Refusal::SessionGone), Load::default()));
        assert!(!script.is_valid('a') && script.was_notified(SessionEvent::Lost));
        script.acquire(Shared, 'c');
        assert_eq!(
            (&script.errors[&'b'], &script.errors[&'c']),
            (&AcquireError::SessionLost, &AcquireError::SessionLost)
        );
        assert_eq!(script.client.stage(), Stage::Lost);
    });
}

#[test]
fn a_busy_server_is_asked_again_after_a_pause() {
    script(|mut script| {
        script.acquire(Exclusive, 'a');
        let (batch, requests) = script.submitted().remove(0);
        script.event(ClerkEvent::Submitted { session: SESSION, batch, answer: Err(Refusal::Busy("full".into())) });
        assert!(script.submitted().is_empty());
        script.run(25);
        assert_eq!(script.submitted()[0].1, requests);
        assert!(!script.has_left_server());
    });
}

impl Script {
    /// 'b' wants this lock and another one.
    fn acquire_both(&mut self) {
        let other = LockName::new("other").expect("a name");
        let both = LockSet::new([(name(), Exclusive), (other, Shared)]).expect("two locks");
        self.waiting.insert('b', self.client.acquire_all(&both));
        self.run_until_idle();
    }
}

#[test]
fn a_lock_set_is_requested_when_the_last_of_its_locks_is_released_and_granted_by_one_answer() {
    script(|mut script| {
        script.hold_lock(3);
        script.acquire_both();
        assert!(script.submitted().is_empty(), "one of them is in use");
        script.drop_guards('a');
        script.flush();
        let (batch, requests) = script.submitted().pop().expect("the release");
        assert_eq!(requests[0].1, "release 3");
        script.answer(batch, Outcome::Released { requeued: None });
        let (batch, requests) = script.submitted().pop().expect("the set");
        assert_eq!(requests[0].1, "acquire 2");
        script.answer(batch, granted(9));
        let tokens: Vec<u64> = script.guards[&'b'].iter().map(|guard| guard.token().0).collect();
        assert_eq!(tokens, [9, 9]);
    });
}

#[test]
fn an_abandoned_lock_set_is_not_requested() {
    script(|mut script| {
        script.hold_lock(3);
        script.acquire_both();
        script.waiting.clear();
        script.run_until_idle();
        script.drop_guards('a');
        assert!(script.submitted().is_empty());
    });
}

#[test]
fn a_lock_set_fails_at_once_if_the_server_rejects_one_of_its_later_locks() {
    script(|mut script| {
        script.hold_lock(3);
        let other = LockName::new("other").expect("a name");
        let acquire = script.client.acquire(&other, Exclusive);
        script.waiting.insert('c', async move { Ok(vec![acquire.await?]) }.boxed());
        script.run_until_idle();
        script.acquire_both();
        let (batch, _) = script.submitted().remove(0);
        script.answer(batch, Outcome::LimitReached { limit: "waiters".to_owned() });
        assert_matches!(script.errors.get(&'b'), Some(AcquireError::Limit(_)), "the first lock is still in use");
    });
}
