//! A forked child cannot use or disturb its parent's client (L29).
//!
//! The tests run sequentially, so that a child inherits only the thread state of its own test. The cluster runs in the
//! parent.
#![allow(unsafe_code, reason = "there is no safe call for fork")]

use std::assert_matches;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use libtest_mimic::{Arguments, Trial};
use lock_client::Mode::{Exclusive, Shared};
use lock_client::blocking::block_on;
use lock_client::{
    AcquireError, CloseError, LockClient, OnceError, Period, PublishError, QueryError, Retry, UpgradeError, Wait,
};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};
use test_cluster::fake::Cluster;
use test_size::short_or_long;

/// Far longer than a child takes on a busy machine.
const CHILD_TIMEOUT: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3600);

macro_rules! trials {
    ($($test:ident),* $(,)?) => {
        vec![$(Trial::test(stringify!($test), || {
            $test();
            Ok(())
        })),*]
    };
}

fn main() -> ExitCode {
    let tests = trials![
        l29_a_child_gets_no_lock_from_the_cache_of_its_parent,
        l29_inherited_guards_are_invalid,
        l29_a_child_neither_uses_nor_releases_a_permit_of_its_parent,
        l29_every_call_on_an_inherited_client_fails_at_once,
        l29_futures_that_waited_at_the_fork_fail_in_the_child_and_continue_in_the_parent,
        l29_drops_in_a_child_wait_for_no_thread_of_the_parent_and_leave_its_session_alone,
        l29_a_child_can_connect_a_client_of_its_own,
        l3_two_children_get_different_sessions_even_if_they_ask_to_share_a_connection,
        c4_a_child_stays_with_the_cluster_of_its_parent,
        c9_a_closed_and_dropped_client_leaks_no_file_descriptor,
    ];
    libtest_mimic::run(&Arguments { test_threads: Some(1), ..Arguments::from_args() }, tests).exit_code()
}

/// Runs `child` in a forked process with its copy of `inherited`, and waits for it to succeed. Returns the parent's
/// copy.
fn in_child<T>(inherited: T, child: impl FnOnce(T)) -> T {
    // SAFETY: The child allocates memory and starts threads, which the C libraries of all supported
    // systems allow. It never returns to the caller.
    let ForkResult::Parent { child: pid } = unsafe { fork() }.expect("a process") else {
        let failed = catch_unwind(AssertUnwindSafe(|| child(inherited))).is_err();
        // SAFETY: `_exit` has no preconditions.
        unsafe { nix::libc::_exit(failed.into()) }
    };
    let deadline = Instant::now() + CHILD_TIMEOUT;
    while Instant::now() < deadline {
        match waitpid(pid, Some(WaitPidFlag::WNOHANG)).expect("it is a child") {
            WaitStatus::StillAlive => std::thread::sleep(Duration::from_millis(1)),
            status => {
                assert_eq!(status, WaitStatus::Exited(pid, 0));
                return inherited;
            }
        }
    }
    kill(pid, Signal::SIGKILL).expect("it is a child");
    panic!("the child hung and ended with {:?}", waitpid(pid, None));
}

fn connect(addresses: &[String]) -> LockClient {
    block_on(LockClient::builder(addresses).lease(HOUR).connect()).expect("the cluster runs")
}

fn l29_a_child_gets_no_lock_from_the_cache_of_its_parent() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    let lock = client.lock("l").expect("a name");
    drop(block_on(lock.acquire(Exclusive)).expect("the lock"));
    in_child((), |()| {
        assert!(lock.acquire_cached(Exclusive).is_none());
        let error = block_on(client.acquire("l", Exclusive)).expect_err("the parent has it");
        assert!(error == AcquireError::SessionLost && error.to_string().contains("fork()"), "{error}");
    });
    assert!(lock.acquire_cached(Exclusive).is_some());
    assert!(!AcquireError::SessionLost.to_string().contains("fork()"));
}

fn l29_inherited_guards_are_invalid() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    let guards = ["a", "b"].map(|name| block_on(client.acquire(name, Exclusive)).expect("the lock"));
    let guards = in_child(guards, |[mut guard, other]| {
        assert!(!guard.is_valid() && other.valid_for().is_zero());
        block_on(guard.lost());
        assert_eq!(block_on(guard.publish("value")), Err(PublishError::NotHeld));
        guard.downgrade();
        assert_matches!(block_on(guard.upgrade()), Err(UpgradeError::Ended(AcquireError::SessionLost)));
        other.release();
    });
    assert!(guards.iter().all(|guard| guard.is_valid()));
}

fn l29_a_child_neither_uses_nor_releases_a_permit_of_its_parent() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    let semaphore = client.semaphore("s", 2).expect("a semaphore");
    let permits = [(); 2].map(|()| block_on(semaphore.acquire()).expect("a permit"));
    let permits = in_child(permits, |[dropped, released]| {
        assert!(dropped.is_inherited() && !dropped.is_valid() && released.valid_for().is_zero());
        block_on(dropped.lost());
        drop(dropped);
        assert_eq!(block_on(released.release()), Err(QueryError::Closed));
        let acquires = [
            block_on(semaphore.acquire()).err(),
            block_on(semaphore.try_acquire()).err(),
            block_on(semaphore.acquire_timeout(HOUR)).err(),
        ];
        assert!(acquires.iter().all(|error| *error == Some(AcquireError::SessionLost.into())), "{acquires:?}");
        let once = block_on(client.run_once("l", Period::new(0, 1).expect("a period"), Retry::Never));
        assert_eq!(once.err(), Some(OnceError::Acquire(AcquireError::SessionLost)));
        assert_eq!(block_on(client.deadlocks("")), Err(QueryError::Closed));
    });
    assert!(permits.iter().all(|permit| permit.is_valid()));
    assert!(block_on(semaphore.try_acquire()).expect("an answer").is_none());
}

fn l29_every_call_on_an_inherited_client_fails_at_once() {
    let cluster = Cluster::start(1);
    let addresses = cluster.addresses();
    let client = connect(&addresses);
    let lock = client.lock("l").expect("a name");
    let watch = client.watch("");
    let session = client.session();
    in_child(watch, |mut watch| {
        let acquires = [
            block_on(client.acquire_timeout("l", Shared, HOUR)).err(),
            block_on(client.acquire("l", Shared)).err(),
            block_on(client.try_acquire("l", Shared)).err(),
            block_on(client.acquire_all([("l", Shared)])).err(),
            block_on(client.acquire_with(&[("l", Shared), ("m", Shared)], Wait::AtMost(HOUR))).err(),
            client.lock("m").err(),
            block_on(lock.acquire(Shared)).err(),
            block_on(lock.acquire_timeout(Shared, HOUR)).err(),
            block_on(lock.try_acquire(Shared)).err(),
        ];
        assert!(acquires.iter().all(|error| *error == Some(AcquireError::SessionLost)), "{acquires:?}");
        let queries = [
            block_on(client.locks("")).err(),
            block_on(client.inspect("l")).err(),
            block_on(client.values_page("", None, 1)).err(),
            block_on(client.member_status(&addresses[0])).err(),
            block_on(watch.next()).err(),
        ];
        assert!(queries.iter().all(|error| *error == Some(QueryError::Closed)), "{queries:?}");
        assert_eq!(
            [block_on(client.close()), block_on(client.abandon_now())],
            [const { Err(CloseError::SessionLost) }; 2]
        );
        client.on_lost(|| {});
        client.abandon();
        assert_eq!((client.session(), client.lease()), (session, HOUR));
        assert!(client.is_inherited() && lock.is_inherited() && client.acquire_if_cached("l", Shared).is_none());
        assert_eq!(block_on(client.acquire_with(&[("l", Shared)], Wait::Try)).err(), Some(AcquireError::SessionLost));
    });
    assert!(block_on(lock.acquire(Shared)).is_ok());
}

fn l29_futures_that_waited_at_the_fork_fail_in_the_child_and_continue_in_the_parent() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    let guard = block_on(client.acquire("l", Exclusive)).expect("the lock");
    let mut acquires = [(); 2].map(|()| Box::pin(client.acquire_timeout("l", Shared, HOUR)));
    let mut lost = Box::pin(guard.lost());
    assert!(
        acquires.iter_mut().all(|acquire| acquire.now_or_never().is_none()) && (&mut lost).now_or_never().is_none()
    );
    let (acquires, lost) = in_child((acquires, lost), |([polled, dropped], lost)| {
        assert_eq!(polled.now_or_never().and_then(Result::err), Some(AcquireError::SessionLost));
        assert_eq!(lost.now_or_never(), Some(()));
        drop(dropped);
    });
    drop(lost);
    drop(guard);
    assert!(acquires.into_iter().all(|acquire| matches!(acquire.now_or_never(), Some(Ok(_)))));
}

fn l29_drops_in_a_child_wait_for_no_thread_of_the_parent_and_leave_its_session_alone() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    let guard = block_on(client.acquire("l", Shared)).expect("the lock");
    let is_done = AtomicBool::new(false);
    let (client, guard) = std::thread::scope(|scope| {
        // These threads hold the lock's mutex much of the time.
        for _ in 0..2 {
            let busy = block_on(client.acquire("l", Shared)).expect("the lock");
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::black_box(busy.valid_for());
                }
            });
        }
        let forks =
            AssertUnwindSafe(|| (0..short_or_long(20, 300)).fold((client, guard), |both, _| in_child(both, drop)));
        let kept = catch_unwind(forks);
        is_done.store(true, Ordering::Relaxed);
        kept.expect("every child has ended")
    });
    assert!(guard.is_valid() && block_on(client.acquire("m", Exclusive)).is_ok());
    assert_eq!((cluster.control.closes.load(Ordering::SeqCst), cluster.control.holders("l")), (0, 1));
}

fn l29_a_child_can_connect_a_client_of_its_own() {
    let cluster = Cluster::start(1);
    let addresses = [cluster.addresses()[0].replace("127.0.0.1", "localhost")];
    let client = connect(&addresses);
    let token = block_on(client.acquire("l", Exclusive)).expect("the lock").token();
    in_child(client, |inherited| {
        let own = connect(&addresses);
        let guard = block_on(own.acquire("l", Exclusive)).expect("the parent gives it back");
        assert!(guard.is_valid() && guard.token() > token && own.session() != inherited.session());
        let guard = in_child(guard, |guard| assert!(!guard.is_valid(), "a grandchild inherits nothing either"));
        drop(guard);
        block_on(own.close()).expect("a clean close");
    });
}

fn l3_two_children_get_different_sessions_even_if_they_ask_to_share_a_connection() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster.addresses());
    for holders in 1..=2 {
        in_child(&client, |inherited| {
            let builder = LockClient::builder([""; 0]).share_connection(inherited);
            let own = block_on(builder.connect()).expect("the cluster runs");
            std::mem::forget((block_on(own.acquire("l", Shared)).expect("the lock"), own));
        });
        assert_eq!(cluster.control.holders("l"), holders);
    }
}

fn c4_a_child_stays_with_the_cluster_of_its_parent() {
    let own = Cluster::start(1);
    let foreign = Cluster::start(1);
    let identity = lock_client::ClusterIdentity::default();
    let builder = |addresses| LockClient::builder(addresses).lease(HOUR).cluster(&identity);
    let _parent = block_on(builder(own.addresses()).connect()).expect("the cluster runs");
    in_child([foreign.addresses(), own.addresses()].concat(), |addresses| {
        drop(block_on(builder(addresses).connect()).expect("the second address is of its cluster"));
    });
    assert_eq!((foreign.control.hellos.load(Ordering::SeqCst), foreign.control.op_count()), (1, 0));
}

/// This runs in a child, where no other thread changes the descriptors.
fn c9_a_closed_and_dropped_client_leaks_no_file_descriptor() {
    let cluster = Cluster::start(1);
    in_child(cluster.addresses(), |addresses| {
        let after_a_client = || {
            block_on(connect(&addresses).close()).expect("a clean close");
            std::fs::read_dir("/dev/fd").expect("the system lists descriptors").count()
        };
        // Other crates in the build can make tokio open descriptors for signals, once.
        let first = after_a_client();
        assert_eq!([(); 10].map(|()| after_a_client()), [first; 10]);
    });
}
