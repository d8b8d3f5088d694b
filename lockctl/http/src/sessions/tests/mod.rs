use std::assert_matches;
use std::cell::Cell;
use std::rc::Rc;

use lock_client::{LockName, LockValue, Mode};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

mod lifetime;
mod overtaken;

const LEASE: Duration = Duration::from_secs(10);
/// A request without a sequence number, on the first connection.
const PLAIN: Sent = Sent { sequence: None, connected_at: Duration::ZERO };

/// A grant from the fake cluster, which can be lost.
#[derive(Clone, Debug, PartialEq)]
struct Guard {
    item: Item,
    kind: GrantKind,
    token: u64,
    valid_for: Rc<Cell<Duration>>,
}

impl Grant for Guard {
    fn item(&self) -> &Item {
        &self.item
    }

    fn kind(&self) -> GrantKind {
        self.kind.clone()
    }

    fn token(&self) -> u64 {
        self.token
    }

    fn slot(&self) -> Option<u32> {
        None
    }

    fn valid_for(&self) -> Duration {
        self.valid_for.get()
    }
}

/// Sessions whose lock requests are granted immediately, unless another session holds the locks.
struct Script {
    sessions: Sessions<Guard>,
    now: Duration,
    token: u64,
    /// Requests that are waiting for the cluster.
    acquiring: Vec<(WaitId, Wanted)>,
    held: Vec<Guard>,
    ended: Vec<(SessionKey, Ending)>,
}

fn name(text: &str) -> Item {
    Item::Lock(LockName::new(text).expect("a name"))
}

fn wanted(names: &[&str]) -> Wanted {
    Wanted {
        items: names.iter().map(|text| name(text)).collect(),
        kind: GrantKind::Lock { mode: Mode::Exclusive, value: None },
    }
}

impl Script {
    fn new() -> Self {
        let acquiring = Vec::new();
        let held = Vec::new();
        Script { sessions: Sessions::new(), now: Duration::ZERO, token: 0, acquiring, held, ended: Vec::new() }
    }

    fn open(&mut self, key: u128) -> SessionKey {
        let new = NewSession { name: format!("job-{key}"), lease: LEASE, request_id: None };
        self.sessions.open(self.now, SessionKey(key), new).expect("there is room")
    }

    fn ask(&mut self, key: SessionKey, names: &[&str], earlier: Option<WaitId>) -> Result<RequestResult, Refusal> {
        let asked = self.sessions.request_locks(self.now, key, PLAIN, &wanted(names), earlier);
        self.apply_effects();
        asked
    }

    /// Acquires a lock and returns its token. The first request may only start the acquire, so a
    /// second one follows. Panics if another session holds the lock.
    fn take(&mut self, key: SessionKey, lock: &str) -> u64 {
        let earlier = match self.ask(key, &[lock], None) {
            Ok(RequestResult::Waits(id)) => Some(id),
            _ => None,
        };
        match self.ask(key, &[lock], earlier) {
            Ok(RequestResult::Held(held)) => held[0].token,
            other => panic!("{lock}: {other:?}"),
        }
    }

    /// Carries out the effects, acting as a cluster whose semaphores have no limit.
    fn apply_effects(&mut self) {
        loop {
            for effect in self.sessions.take_effects() {
                match effect {
                    Effect::Acquire(id, wanted) => self.acquiring.push((id, wanted)),
                    Effect::EndWait(id) => self.acquiring.retain(|(other, _)| *other != id),
                    Effect::Release(guard) => self.held.retain(|held| held.token != guard.token),
                    Effect::Open(..) => {}
                    Effect::End(key, ending, grants) => {
                        self.held.retain(|held| ending == Ending::Abandoned || !grants.contains(held));
                        self.ended.push((key, ending));
                    }
                }
            }
            let is_free = |wanted: &Wanted| {
                matches!(wanted.kind, GrantKind::Permit(_))
                    || self.held.iter().all(|held| !wanted.items.contains(&held.item))
            };
            let Some(place) = self.acquiring.iter().position(|(_, wanted)| is_free(wanted)) else { return };
            let (id, Wanted { items, kind }) = self.acquiring.remove(place);
            let grant = |item| {
                self.token += 1;
                let valid = Rc::new(Cell::new(Duration::from_secs(13)));
                Guard { item, kind: kind.clone(), token: self.token, valid_for: valid }
            };
            let guards: Vec<Guard> = items.into_iter().map(grant).collect();
            self.held.extend(guards.iter().cloned());
            self.sessions.on_acquired(id, Ok(guards));
        }
    }

    /// Asks for the lock `a` once. Returns it if the session gets it without waiting for a holder.
    fn try_acquire(&mut self, key: SessionKey, sent: Sent) -> Option<HeldLock> {
        let mut earlier = None;
        for _ in 0..2 {
            let asked = self.sessions.request_locks(self.now, key, sent, &wanted(&["a"]), earlier);
            self.apply_effects();
            match asked {
                Ok(RequestResult::Held(mut held)) => return held.pop(),
                Ok(RequestResult::Waits(id)) => earlier = Some(id),
                Err(_) => return None,
            }
        }
        self.sessions.leave(self.now, earlier?, false);
        self.apply_effects();
        None
    }

    /// Releases the lock `a`.
    fn release(&mut self, key: SessionKey, sent: Sent) {
        drop(self.sessions.release(self.now, key, sent, &[name("a")]));
        self.apply_effects();
    }

    fn renew(&mut self, key: SessionKey, sent: Sent) -> Locks {
        self.sessions.renew(self.now, key, sent).unwrap_or_default()
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        self.sessions.expire(self.now);
        self.apply_effects();
    }

    fn lose(&self, token: u64) {
        for held in self.held.iter().filter(|held| held.token == token) {
            held.valid_for.set(Duration::ZERO);
        }
    }
}

#[test]
fn a_repeated_request_returns_the_same_lock() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.take(key, "a");
    assert_eq!(script.take(key, "a"), token);
    let locks = script.sessions.renew(script.now, key, PLAIN).expect("it lives");
    let valid_ms = 9_000;
    assert_eq!(
        locks.held,
        [HeldLock { item: name("a"), mode: Mode::Exclusive, token, valid_ms, slot: None, period: None }]
    );
    assert!(locks.lost.is_empty());
}

#[test]
fn a_lock_passes_from_one_session_to_the_next_and_never_belongs_to_two() {
    let mut script = Script::new();
    let one = script.open(1);
    let other = script.open(2);
    let token = script.take(one, "a");
    let Ok(RequestResult::Waits(id)) = script.ask(other, &["a"], None) else { panic!("it is in use") };
    assert_eq!(script.ask(other, &["a"], Some(id)), Ok(RequestResult::Waits(id)));
    assert_eq!(script.sessions.release(script.now, one, PLAIN, &[name("a")]), Ok(vec![]));
    script.apply_effects();
    let Ok(RequestResult::Held(held)) = script.ask(other, &["a"], Some(id)) else { panic!("it is free") };
    assert!(held[0].token > token);
    assert_eq!(script.sessions.release(script.now, one, PLAIN, &[name("a")]), Ok(vec![]), "a repeated release");
    script.apply_effects();
    assert_eq!((script.held.len(), script.held[0].token), (1, held[0].token));
}

#[test]
fn a_dead_caller_loses_its_locks_after_its_lease() {
    let mut script = Script::new();
    let key = script.open(1);
    script.take(key, "a");
    script.advance(LEASE - Duration::from_millis(1));
    assert_eq!(script.held.len(), 1);
    script.advance(Duration::from_millis(1));
    assert_eq!((script.held.len(), script.ended.as_slice()), (0, [(key, Ending::Expired)].as_slice()));
    assert_eq!(script.sessions.renew(script.now, key, PLAIN), Err(Refusal::Gone));
}

#[test]
fn a_session_does_not_end_while_its_request_waits() {
    let mut script = Script::new();
    let one = script.open(1);
    let other = script.open(2);
    script.take(one, "a");
    let Ok(RequestResult::Waits(id)) = script.ask(other, &["a"], None) else { panic!("it is in use") };
    for _ in 0..3 {
        script.advance(LEASE / 2);
        script.sessions.renew(script.now, one, PLAIN).expect("it lives");
    }
    script.sessions.leave(script.now, id, false);
    assert!(script.sessions.renew(script.now, other, PLAIN).is_ok());
}

#[test]
fn a_place_in_the_queue_is_kept_for_a_while_and_then_given_up() {
    let mut script = Script::new();
    let one = script.open(1);
    let other = script.open(2);
    script.take(one, "a");
    let Ok(RequestResult::Waits(id)) = script.ask(other, &["a"], None) else { panic!("it is in use") };
    script.sessions.leave(script.now, id, true);
    script.advance(QUEUE_PLACE_TTL / 2);
    assert_eq!(script.ask(other, &["a"], None), Ok(RequestResult::Waits(id)), "the same place");
    script.sessions.leave(script.now, id, true);
    script.sessions.close(script.now, one, PLAIN).expect("it lives");
    script.apply_effects();
    assert_eq!(script.held.len(), 1, "granted, and kept for the session");
    script.advance(QUEUE_PLACE_TTL);
    assert!(script.held.is_empty(), "the session did not ask again");

    script.take(other, "a");
    let one = script.open(3);
    let Ok(RequestResult::Waits(id)) = script.ask(one, &["a"], None) else { panic!("it is in use") };
    script.sessions.leave(script.now, id, false);
    script.apply_effects();
    assert!(script.acquiring.is_empty(), "a request that does not wait keeps no place");
}

#[test]
fn a_lost_lock_is_reported_until_the_caller_confirms_it() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.take(key, "a");
    script.take(key, "b");
    script.lose(token);
    let lost = vec![LostLock { item: name("a"), token }];
    for _ in 0..2 {
        let locks = script.sessions.renew(script.now, key, PLAIN).expect("it lives");
        assert_eq!((locks.held.len(), &locks.lost), (1, &lost));
    }
    script.apply_effects();
    assert_eq!(script.held.len(), 2, "the caller may still use it");
    for _ in 0..2 {
        assert_eq!(script.sessions.release(script.now, key, PLAIN, &[name("a")]), Ok(lost.clone()));
    }
    script.apply_effects();
    assert_eq!(script.held.len(), 1);
    assert!(script.sessions.renew(script.now, key, PLAIN).expect("it lives").lost.is_empty());
    assert!(script.take(key, "a") > token);
    assert_eq!(script.sessions.release(script.now, key, PLAIN, &[name("a")]), Ok(vec![]));
}

#[test]
fn a_session_that_holds_one_lock_of_a_set_must_release_it_first() {
    let mut script = Script::new();
    let key = script.open(1);
    script.take(key, "a");
    let Err(Refusal::Conflict(reason)) = script.ask(key, &["a", "b"], None) else { panic!("it would block") };
    assert!(reason.contains("already holds 'a'"), "{reason}");
    let kind = GrantKind::Lock { mode: Mode::Exclusive, value: LockValue::new("10.0.0.7").ok() };
    let with_value = Wanted { kind, ..wanted(&["a"]) };
    let Err(Refusal::Conflict(reason)) = script.sessions.request_locks(script.now, key, PLAIN, &with_value, None)
    else {
        panic!("it is held without a value")
    };
    assert!(reason.contains("a different value"), "{reason}");
    let other = script.open(2);
    assert_matches!(script.ask(other, &["a"], None), Ok(RequestResult::Waits(_)));
    let Err(Refusal::Conflict(reason)) = script.ask(other, &["a", "b"], None) else { panic!("it would block") };
    assert!(reason.contains("waiting for 'a'"), "{reason}");
}

#[test]
fn a_repeated_open_or_close_has_the_same_result() {
    let mut script = Script::new();
    let new = || NewSession { name: "x".into(), lease: LEASE, request_id: Some("0123456789abcdef".into()) };
    let first = script.sessions.open(script.now, SessionKey(1), new()).expect("there is room");
    let again = script.sessions.open(script.now, SessionKey(2), new()).expect("there is room");
    assert_eq!((first.0, again.0), (1, 1));
    script.take(first, "a");
    assert_eq!(script.sessions.close(script.now, first, PLAIN), Ok(vec![]));
    assert_eq!(script.sessions.close(script.now, first, PLAIN), Ok(vec![]));
    script.apply_effects();
    assert!(script.held.is_empty());
    assert_eq!(script.sessions.renew(script.now, first, PLAIN), Err(Refusal::Gone));
    let next = script.sessions.open(script.now, SessionKey(3), new()).expect("there is room");
    assert_eq!(next.0, 3);
    script.advance(LEASE);
    assert_eq!(script.sessions.close(script.now, first, PLAIN), Err(Refusal::Gone));
}

#[test]
fn a_grant_for_a_session_that_has_ended_is_given_back() {
    let mut script = Script::new();
    let key = script.open(1);
    let asked = script.sessions.request_locks(script.now, key, PLAIN, &wanted(&["a"]), None);
    let Ok(RequestResult::Waits(id)) = asked else { panic!("the cluster has not answered") };
    script.sessions.close(script.now, key, PLAIN).expect("it lives");
    script.apply_effects();
    let valid = Rc::new(Cell::new(LEASE));
    let guard = Guard { item: name("a"), kind: wanted(&[]).kind, token: 7, valid_for: valid };
    script.sessions.on_acquired(id, Ok(vec![guard.clone()]));
    assert_eq!(script.sessions.take_effects(), [Effect::Release(guard)]);
}

#[test]
fn the_number_of_locks_per_session_is_limited() {
    let mut script = Script::new();
    let key = script.open(1);
    for number in 0..LOCKS_MAX {
        script.take(key, &number.to_string());
    }
    assert_matches!(script.ask(key, &["one more"], None), Err(Refusal::Limit(_)));
    script.lose(1);
    script.sessions.release(script.now, key, PLAIN, &[name("0")]).expect("it lives");
    script.take(key, "one more");
}

fn numbered(sequence: u64) -> Sent {
    Sent { sequence: Some(sequence), ..PLAIN }
}

#[test]
fn a_release_or_close_that_is_older_than_the_latest_acquire_does_nothing() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.try_acquire(key, numbered(1)).expect("it is free").token;
    assert_eq!(script.try_acquire(key, numbered(4)).map(|held| held.token), Some(token));
    script.release(key, numbered(2));
    assert_eq!(script.sessions.close(script.now, key, numbered(3)), Ok(vec![]));
    let locks = script.renew(key, numbered(5));
    assert_eq!((locks.held[0].token, locks.lost), (token, vec![]));
    script.release(key, numbered(6));
    assert!(script.held.is_empty());
}

#[test]
fn a_release_overtaken_by_a_renewal_takes_effect_when_the_guarantee_expires() {
    let mut script = Script::new();
    let key = script.open(1);
    script.try_acquire(key, numbered(1)).expect("it is free");
    script.renew(key, numbered(3));
    script.release(key, numbered(2));
    script.advance(LEASE / 2);
    assert_eq!((script.renew(key, numbered(4)), script.held.len()), (Locks::default(), 1));
    script.advance(LEASE / 2);
    assert!(script.held.is_empty());
}

#[test]
fn an_unnumbered_release_that_may_predate_a_repeated_acquire_is_reported_as_a_loss() {
    let on = |second| Sent { sequence: None, connected_at: Duration::from_secs(second) };
    // The acquire is repeated at second 2, on the connection that was opened at second 1.
    for (connection, may_be_older) in [(0, true), (1, false), (3, false)] {
        let mut script = Script::new();
        let key = script.open(1);
        let token = script.try_acquire(key, on(0)).expect("it is free").token;
        script.advance(Duration::from_secs(2));
        script.try_acquire(key, on(1)).expect("it is held");
        script.advance(Duration::from_secs(2));
        script.release(key, on(connection));
        let lost = Vec::from_iter(may_be_older.then(|| LostLock { item: name("a"), token }));
        assert_eq!(script.renew(key, on(1)), Locks { held: vec![], lost });
        assert_eq!(script.held.len(), usize::from(may_be_older), "connection {connection}");
        script.advance(LEASE - Duration::from_secs(2));
        assert!(script.held.is_empty());
    }
}

#[test]
fn a_repeated_acquire_confirms_a_loss_only_after_a_response_has_reported_it() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.try_acquire(key, numbered(1)).expect("it is free").token;
    script.lose(token);
    assert_eq!(script.try_acquire(key, numbered(2)), None);
    assert_eq!(script.renew(key, numbered(4)).lost, [LostLock { item: name("a"), token }]);
    assert_eq!(script.try_acquire(key, numbered(3)), None, "it was sent before the report");
    assert!(script.try_acquire(key, numbered(5)).expect("the loss is confirmed").token > token);
}

#[test]
fn an_unreported_loss_is_reported_after_its_guarantee_expires() {
    let mut script = Script::new();
    let key = script.open(1);
    let token = script.take(key, "a");
    script.lose(token);
    script.advance(LEASE / 2);
    assert_eq!(script.try_acquire(key, PLAIN), None);
    script.advance(LEASE / 2);
    let next = script.take(key, "a");
    let locks = script.renew(key, PLAIN);
    assert_eq!((locks.held[0].token, locks.lost), (next, vec![LostLock { item: name("a"), token }]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// One session's requests arrive in any order, while another session tries to acquire the lock.
    #[test]
    fn no_request_cuts_short_a_guarantee_given_after_it_was_sent(
        requests in prop::collection::vec((0..8u8, 0..3000u64), 1..12)
            .prop_map(|kinds| (1u64..).zip(kinds).collect::<Vec<_>>())
            .prop_shuffle(),
    ) {
        let mut script = Script::new();
        let key = script.open(1);
        // The sequence number of each request whose response included the lock, and when its `valid_ms` runs out.
        let mut guarantees: Vec<(u64, Duration)> = Vec::new();
        // Highest sequence number of a request with which the caller gave up the lock or learned of its loss.
        let mut given_up = 0;
        for (number, (kind, pause_ms)) in requests {
            let sent = numbered(number);
            let held = match kind {
                0..=2 => script.try_acquire(key, sent),
                3 => {
                    let mut locks = script.renew(key, sent);
                    if !locks.lost.is_empty() {
                        guarantees.clear();
                    }
                    locks.held.pop()
                }
                4 => {
                    script.lose(script.token);
                    None
                }
                _ => {
                    match kind {
                        5 => drop(script.sessions.close(script.now, key, sent)),
                        _ => script.release(key, sent),
                    }
                    given_up = given_up.max(number);
                    None
                }
            };
            guarantees.extend(held.map(|held| (number, script.now + Duration::from_millis(held.valid_ms))));
            script.advance(Duration::from_millis(pause_ms));
            let other = script.open(100 + u128::from(number));
            if script.try_acquire(other, PLAIN).is_some() {
                let broken = guarantees.iter().find(|(number, until)| *number > given_up && script.now < *until);
                prop_assert_eq!(broken, None);
                script.release(other, PLAIN);
            }
        }
    }
}
