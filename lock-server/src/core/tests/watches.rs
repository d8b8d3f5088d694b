//! Scenarios for a client that watches locks.

use std::collections::BTreeMap;
use std::time::Duration;

use lock_protocol::{
    Changes, FencingToken, LockEvent, LockName, LockValue, Publish, Published, SessionId, WatchPosition, WatchedLock,
};

use super::{Primary, X, ms, name, token};
use crate::core::machine::{Machine, Op, Reply};
use crate::core::primary::ChangeLog;

/// A client that watches all locks, and the log from which it fetches the changes.
struct Watcher {
    log: ChangeLog<()>,
    position: WatchPosition,
    /// The state that it has read, with all changes since then applied.
    view: BTreeMap<LockName, WatchedLock>,
    events: Vec<LockEvent>,
}

impl Watcher {
    fn new(machine: &mut Machine) -> Watcher {
        let mut log = ChangeLog::default();
        log.begin(7);
        let position = log.watch("", Duration::ZERO, || ()).expect("it serves");
        machine.watch("");
        let mut watcher = Watcher { log, position, view: BTreeMap::new(), events: Vec::new() };
        watcher.view = state(machine);
        watcher
    }

    /// Fetches all changes so far, and reads the state again if any are missing.
    fn fetch(&mut self, machine: &mut Machine, now: Duration) {
        self.log.append(machine.take_changes());
        for _ in 0..3 {
            match self.log.fetch("", self.position, now) {
                Changes::Next { events, position } => {
                    self.position = position;
                    for event in events {
                        let free = || WatchedLock::free(event.name.clone());
                        self.view.entry(event.name.clone()).or_insert_with(free).apply(&event.change);
                        self.events.push(event);
                    }
                    self.view.retain(|_, lock| !lock.is_free());
                }
                Changes::Lost => {
                    self.position = self.log.watch("", now, || ()).expect("it serves");
                    self.view = state(machine);
                }
            }
        }
    }
}

/// All locks, without their timestamps.
fn state(machine: &Machine) -> BTreeMap<LockName, WatchedLock> {
    let (mut locks, _) = machine.watched_page("", None, 1000);
    for lock in &mut locks {
        for held in &mut lock.holders {
            held.holder.since_ms = 0;
        }
        for waiter in &mut lock.waiters {
            waiter.since_ms = 0;
        }
    }
    locks.into_iter().map(|lock| (lock.name.clone(), lock)).collect()
}

fn publish(primary: &mut Primary, session: SessionId, lock: &str, token: u64, value: &str) -> Reply {
    let value = LockValue::new(value).expect("it is short enough");
    let token = FencingToken(token);
    primary.apply(&Op::Publish(Publish { session, name: name(lock), token, number: 1, value }))
}

/// L26: a watcher does not fetch until the server deletes its prefix. Then a session takes a lock.
#[test]
fn l26_a_watcher_whose_prefix_was_deleted_misses_no_change() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let mut watcher = Watcher::new(&mut primary.machine);
    for prefix in watcher.log.forget_idle(ms(90_000)).iter() {
        primary.machine.unwatch(prefix);
    }
    primary.acquire(session, "a", X);
    watcher.log.watch("", ms(90_000), || ());
    primary.machine.watch("");
    watcher.fetch(&mut primary.machine, ms(90_000));
    assert_eq!(watcher.view, state(&primary.machine));
}

/// L26: a session acquires three locks, and a watcher fetches the changes after each acquire.
#[test]
fn l26_a_watcher_gets_each_change_once() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let mut watcher = Watcher::new(&mut primary.machine);
    for lock in ["a", "b", "c"] {
        primary.acquire(session, lock, X);
        watcher.fetch(&mut primary.machine, ms(1));
    }
    assert!(watcher.events.is_sorted_by(|one, next| one.op < next.op));
}

/// L26: a session waits for a lock that another one holds.
#[test]
fn l26_a_watcher_does_not_see_a_waiter_as_a_holder() {
    let mut primary = Primary::new();
    let [one, two] = [1, 2].map(|nonce| primary.open(nonce, 60_000));
    let mut watcher = Watcher::new(&mut primary.machine);
    primary.acquire(one, "a", X);
    primary.acquire(two, "a", X);
    watcher.fetch(&mut primary.machine, ms(1));
    assert_eq!(watcher.view, state(&primary.machine));
}

/// L27: a leader publishes its address and resigns. Later it is the leader again and has published
/// nothing yet.
#[test]
fn l27_a_value_ends_with_its_grant() {
    let mut primary = Primary::new();
    let [one, two] = [1, 2].map(|nonce| primary.open(nonce, 60_000));
    let first = token(&primary.acquire(one, "a", X));
    assert_eq!(publish(&mut primary, one, "a", first.0, "10.0.0.1:80"), Reply::Published(Published::Done));
    primary.acquire(two, "a", X);
    primary.release(one, "a", first);
    let second = state(&primary.machine)[&name("a")].holders[0].holder.token;
    primary.acquire(one, "a", X);
    primary.release(two, "a", second);
    assert!(state(&primary.machine)[&name("a")].holders[0].value.is_none());
}

#[test]
fn l27_a_late_value_neither_replaces_a_later_one_nor_goes_to_another_grant() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let held = token(&primary.acquire(session, "a", X));
    let mut put = |number, token, text: &str| {
        let value = LockValue::new(text).expect("it is short enough");
        primary.apply(&Op::Publish(Publish { session, name: name("a"), token, number, value }));
        let value = state(&primary.machine)[&name("a")].holders[0].value.clone();
        value.map(|value| value.as_str().to_owned())
    };
    assert_eq!(put(2, held, "new").as_deref(), Some("new"));
    assert_eq!(put(1, held, "old").as_deref(), Some("new"));
    assert_eq!(put(3, FencingToken(held.0 - 1), "other grant").as_deref(), Some("new"));
    assert_eq!(put(4, held, "").as_deref(), Some(""));
}

#[test]
fn a_page_with_long_values_ends_early() {
    let mut primary = Primary::new();
    let session = primary.open(1, 60_000);
    let value = "x".repeat(LockValue::MAX_BYTES);
    for lock in 0..1000 {
        let lock = format!("{lock:03}");
        let held = token(&primary.acquire(session, &lock, X));
        publish(&mut primary, session, &lock, held.0, &value);
    }
    let (first, more) = primary.machine.watched_page("", None, 1000);
    assert!(more && first.len() < 200, "{} locks with 1 KiB each", first.len());
    let last = first.last().map(|lock| &lock.name);
    let (second, _) = primary.machine.watched_page("", last, 1000);
    assert_eq!(second[0].name, name(&format!("{:03}", first.len())));
}
