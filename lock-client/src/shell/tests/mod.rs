//! Thread tests: a checker decides which thread runs next at each mutex and atomic.
//!
//! The threads are those of a client: users that acquire, give up and drop; a clerk that carries requests to a model of
//! the server, delivers notices, and lets the lease run out; a releaser with the application's hook; and a thread that
//! ends the session. [`oracle`] checks their results. The checker reports a deadlock if a thread waits forever, because
//! no timer fires that could hide a lost wake-up.
//!
//! The checker is shuttle, not loom. Five threads with several mutexes have too many interleavings
//! for an exhaustive search, and loom needs its own channels. Shuttle draws schedules at random,
//! uniformly and by PCT (Burckhardt et al., ASPLOS 2010), which finds a bug of a given depth with a
//! known probability. It treats all atomics as sequentially consistent. [`crate::shell::lease`]
//! explains why the weaker orderings are correct.

mod clerk;
mod injected_bugs;
mod oracle;
mod session;
mod users;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use lock_protocol::{ClientIdentity, DeadSession, GroupName, LockName, Notice, Opened, RecoveryToken, SessionId};
use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::thread;
use shuttle::{Config, Runner};
use test_size::short_or_long;

use crate::core::cache::reuse::Caching;
use crate::core::session::Session;
use crate::core::session_events::{CacheLimits, Stage, on_notices};
use crate::core::shared_session::SharedSession;
use crate::error::AcquireError;
use crate::shell::clock::{Clock, Clocks};
use crate::shell::hooks::recoverer::Recoverer;
use crate::shell::hooks::releaser::Releaser;
use crate::shell::parts::SessionParts;
use crate::shell::shared::ClerkContext;
use crate::shell::shared::Shared;
use crate::shell::simulated::RUNTIME;
use clerk::Clerk;
use oracle::Oracle;
use users::{Bench, run_releaser, user, yield_times};

/// The number of schedules per test and scheduler in the long run. `PLUMERIA_SCHEDULES` overrides it.
const SCHEDULES: usize = 400;
/// Depth of the bugs that PCT looks for: the number of preemptions that must occur at the right
/// moment.
const DEPTH: usize = 4;
/// The stack size for each thread, with room for a panic message.
const STACK_SIZE_BYTES: usize = 0x4_0000;
const SECOND_NS: u64 = 1_000_000_000;
const LEASE_MS: u64 = 10_000;

fn bench() -> (Arc<Bench>, crate::shell::hooks::releaser::Work) {
    let now = Clocks { boot_ns: 100 * SECOND_NS, real_ns: 0 };
    let opened = Opened { session: SessionId(7), lease_ms: LEASE_MS };
    let session = Session::opened(opened, now).expect("a lease that the protocol allows");
    let (releaser, work) = Releaser::new(Duration::from_secs(10));
    let context = ClerkContext::new(RUNTIME.with(|runtime| runtime.handle().clone()), Default::default());
    let shared = Shared::new(session, &context, Clock::simulated(now));
    let recoverer = Recoverer::new(None, Duration::ZERO);
    let limits = CacheLimits { locks: 1, idle_ns: 0, caching: Caching::Always };
    let parts = SessionParts::new(shared, releaser, recoverer, limits);
    // `users::run_releaser` acts as the hook.
    parts.releaser.on_revoke(&parts.locks.context, Arc::new(|_| Box::pin(async { Ok(()) })));
    (Arc::new(Bench::new(parts, Arc::new(Oracle::default()))), work)
}

/// Runs one schedule with users, a clerk, a releaser and `ender`.
fn run(users: usize, steps: usize, ender: fn(&Arc<Bench>)) {
    run_with_user(user, users, steps, ender);
}

/// Like [`run`], with this function in place of each user.
fn run_with_user(user: fn(&Arc<Bench>), users: usize, steps: usize, ender: fn(&Arc<Bench>)) {
    let (bench, work) = bench();
    bench.enter(users);
    let mut threads = Vec::new();
    for _ in 0..users {
        let bench = Arc::clone(&bench);
        threads.push(thread::spawn(move || user(&bench)));
    }
    let of_clerk = Arc::clone(&bench);
    threads.push(thread::spawn(move || Clerk::new(of_clerk).run(steps)));
    let of_ender = Arc::clone(&bench);
    let ending = thread::spawn(move || ender(&of_ender));
    let of_releaser = Arc::clone(&bench);
    let releasing = thread::spawn(move || run_releaser(&of_releaser, work));
    ending.join().expect("the schedule has failed");
    for thread in threads {
        thread.join().expect("the schedule has failed");
    }
    bench.stop();
    releasing.join().expect("the schedule has failed");
}

/// `PLUMERIA_REPLAY` replays the schedule that a failure printed.
fn check(test: impl Fn() + Send + Sync + Clone + 'static) {
    if let Ok(schedule) = std::env::var("PLUMERIA_REPLAY") {
        return shuttle::replay(test, &schedule);
    }
    let schedules = std::env::var("PLUMERIA_SCHEDULES")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(short_or_long(SCHEDULES / 4, SCHEDULES));
    check_with("random", RandomScheduler::new(schedules), test.clone());
    check_with("PCT", PctScheduler::new(DEPTH, schedules), test);
}

/// Prints the number of the schedule that failed.
struct ScheduleCounter(&'static str, Arc<AtomicUsize>);

impl Drop for ScheduleCounter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the {} scheduler failed at schedule {}", self.0, self.1.load(Ordering::Relaxed));
        }
    }
}

fn check_with(name: &'static str, scheduler: impl Scheduler + 'static, test: impl Fn() + Send + Sync + 'static) {
    let mut config = Config::default();
    config.stack_size = STACK_SIZE_BYTES;
    config.silence_warnings = true;
    let count = ScheduleCounter(name, Arc::new(AtomicUsize::new(0)));
    let each = Arc::clone(&count.1);
    Runner::new(scheduler, config).run(move || {
        each.fetch_add(1, Ordering::Relaxed);
        test();
    });
    drop(count);
}

#[test]
fn users_never_conflict_during_revokes_expiries_forced_releases_and_evictions() {
    check(|| run(3, 14, |_| {}));
}

#[test]
fn close_flushes_everything_and_notifies_every_waiter() {
    check(|| {
        run(2, 8, |bench| {
            shuttle::future::block_on(async {
                bench.parts.flush_all().await.expect("every hook succeeds");
                bench.parts.end(Stage::Closed);
            });
            bench.wake_clerk();
        });
    });
}

#[test]
fn an_abandoned_session_notifies_every_waiter_and_stops_every_hook() {
    check(|| {
        run(2, 8, |bench| {
            bench.let_hooks_hang();
            shuttle::future::block_on(yield_times(30));
            bench.parts.end(Stage::Closed);
            bench.wake_clerk();
        });
    });
}

#[test]
fn a_session_that_was_closed_is_not_lost_afterwards() {
    shuttle::check_random(
        || {
            let (bench, _work) = bench();
            bench.parts.end(Stage::Closed);
            bench.parts.end(Stage::Lost);
            assert_eq!(bench.shared.ending_error(), Some(AcquireError::Closed));
        },
        1,
    );
}

#[test]
fn a_recovery_that_is_assigned_after_the_end_of_the_session_does_not_start() {
    shuttle::check_random(
        || {
            let (bench, _work) = bench();
            bench.parts.end(Stage::Closed);
            let group = GroupName::new("volume-7").expect("a name");
            let session = SessionId(3);
            let token = RecoveryToken(20);
            let identity = ClientIdentity::default();
            let dead = DeadSession { session, token, group, identity };
            on_notices(&*bench.parts, vec![Notice::Recover(dead)]);
            assert_eq!(bench.parts.recoverer.core.lock().take_effects(), []);
        },
        1,
    );
}

#[test]
fn a_lost_session_notifies_every_waiter_and_no_guard_outlives_it() {
    check(|| run(2, 10, |bench| bench.allow_session_end()));
}

#[test]
fn a_session_without_handles_closes_when_no_user_has_or_wants_a_lock() {
    check(|| {
        run(2, 6, |bench| {
            bench.shared.lease.set_orphaned();
            shuttle::future::block_on(async {
                bench.parts.until_unused().await;
                bench.parts.flush_all().await.expect("every hook succeeds");
            });
            bench.parts.end(Stage::Closed);
            bench.wake_clerk();
        });
    });
}

#[test]
fn concurrent_lookups_and_a_removal_find_the_same_lock() {
    check(|| {
        let (bench, _work) = bench();
        let looks: Vec<_> = (0..2)
            .map(|_| {
                let bench = Arc::clone(&bench);
                thread::spawn(move || {
                    let local = bench.parts.locks.table.local("l").expect("a name");
                    bench.parts.locks.table.find("l").is_some_and(|found| Arc::ptr_eq(&found, &local))
                })
            })
            .collect();
        if let Some(local) = bench.parts.locks.table.find("l") {
            bench.parts.locks.table.remove_if_unused(local);
        }
        for look in looks {
            assert!(look.join().expect("the schedule has failed"), "another local took the name while one was held");
        }
    });
}

fn name() -> LockName {
    LockName::new("l").expect("a name")
}
