//! Bugs in the server and in a guard, which the [oracle](super::oracle) must catch.
//!
//! These schedules have one user and no random steps of the clerk, so that nothing else fails first.

use std::sync::Arc;

use lock_protocol::Mode;
use shuttle::future::block_on;
use shuttle::scheduler::RandomScheduler;
use shuttle::thread;

use super::clerk::OURS;
use super::users::Bench;
use super::{check_with, run, run_with_user};
use crate::core::cache::acquisitions::CacheMode;
use crate::shell::locks::acquire::Acquire;

/// Almost every schedule reveals the bug, unless its user gives up before it has a guard.
const SCHEDULES: usize = 50;

#[test]
#[should_panic(expected = "a valid guard without a grant at the server")]
fn a_server_that_forgets_its_grants_is_caught() {
    check_with("random", RandomScheduler::new_from_seed(1, SCHEDULES), || run(1, 0, forget_grants));
}

#[test]
#[should_panic(expected = " beside Acquisition ")]
fn a_guard_that_unlocks_during_its_critical_section_is_caught() {
    check_with("random", RandomScheduler::new_from_seed(1, SCHEDULES), || run_with_user(unlock_early, 1, 0, |_| {}));
}

/// The server keeps dropping the client's grants without telling it, although its lease is valid.
fn forget_grants(bench: &Arc<Bench>) {
    while bench.users_left() > 0 {
        bench.server.lock().expect("a thread that panics fails the whole schedule").end(OURS);
        thread::yield_now();
    }
}

/// Starts two exclusive critical sections that never end. The second gets the lock because the first has let go of it.
fn unlock_early(bench: &Arc<Bench>) {
    let locks = &bench.parts.locks;
    let local = locks.table.local("l").expect("a name");
    let acquire = Acquire { locks, local: &local, mode: Mode::Exclusive, cache_mode: CacheMode::Explicit };
    for _ in 0..2 {
        let guard = block_on(acquire.unlimited()).expect("the lock is free");
        let is_held = bench.server_knows_grant(guard.token().0);
        bench.oracle.begin(&guard, is_held);
        drop(guard);
    }
    bench.leave();
}
