//! Processes that exit without [`LockClient::close`] leave no locks behind.
//!
//! Each test runs this same binary as a series of child processes. The test cluster never expires a lease, so a lock
//! that a child leaves behind stays held forever.

use std::error::Error;
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use libtest_mimic::{Arguments, Failed, Trial};
use lock_client::blocking::block_on;
use lock_client::{LockClient, LockGuard, Mode};
use test_cluster::fake::Cluster;

type AnyError = Box<dyn Error + Send + Sync>;
type Outcome = Result<(), AnyError>;

/// A child's environment variables: the program to run, and the cluster's endpoints.
const PROGRAM: &str = "PLUMERIA_TEST_PROGRAM";
const ENDPOINTS: &str = "PLUMERIA_TEST_ENDPOINTS";
/// How many times each program runs, one after the other.
const RUNS: usize = 2;
/// Far longer than it takes to acquire a free lock on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A program's name, main function and expected exit status.
type Program = (&'static str, fn() -> Outcome, i32);

const PROGRAMS: [Program; 14] = [
    ("the_main_example_under_a_current_thread_runtime", || current_thread()?.block_on(main_example()), 0),
    ("the_main_example_under_a_multi_thread_runtime", || multi_thread()?.block_on(main_example()), 0),
    ("a_blocking_client_without_a_runtime", blocking_client, 0),
    ("an_error_that_main_returns", || multi_thread()?.block_on(returns_error()), 1),
    ("a_panic_in_main", || multi_thread()?.block_on(panics()), 101),
    ("a_guard_that_is_dropped_after_the_client", || multi_thread()?.block_on(guard_last()), 0),
    ("many_guards_that_are_dropped_after_the_client", || multi_thread()?.block_on(guards_last()), 0),
    ("guards_in_tasks_that_a_multi_thread_runtime_drops", || leak_tasks(multi_thread()?), 0),
    ("guards_in_tasks_that_a_current_thread_runtime_drops", || leak_tasks(current_thread()?), 0),
    ("an_acquire_in_a_task_that_the_runtime_drops", || leak_acquire(multi_thread()?), 0),
    ("a_guard_in_a_thread_that_ends_last", guard_in_thread, 0),
    ("an_owner_with_a_flush_hook", || multi_thread()?.block_on(flushes()), 0),
    ("a_client_in_a_thread_local", thread_local_client, 0),
    (IN_USE_AT_EXIT, in_use_at_exit, 0),
];
const IN_USE_AT_EXIT: &str = "a_guard_in_a_thread_at_the_exit";

fn main() -> Result<ExitCode, AnyError> {
    if let Ok(name) = std::env::var(PROGRAM) {
        let (_, program, _) = PROGRAMS.iter().find(|(known, ..)| *known == name).ok_or("no such program")?;
        lock_client::cores::set_drop_wait(TIMEOUT);
        program()?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut tests: Vec<Trial> = PROGRAMS
        .into_iter()
        .filter(|(name, ..)| *name != IN_USE_AT_EXIT)
        .map(|(name, _, status)| {
            Trial::test(format!("{name}_leaves_no_lock_behind"), move || leaves_no_lock_behind(name, status))
        })
        .collect();
    tests.push(Trial::test("a_lock_in_use_at_the_exit_is_left_to_the_lease", a_lock_in_use_at_the_exit));
    tests.push(Trial::test("a_drop_without_an_answer_returns_soon", a_drop_without_an_answer_returns_soon));
    tests.push(Trial::test(
        "dropping_a_client_does_not_invalidate_a_guard_in_use",
        dropping_a_client_does_not_invalidate_a_guard_in_use,
    ));
    Ok(libtest_mimic::run(&Arguments::from_args(), tests).exit_code())
}

fn run(name: &str, cluster: &Cluster, status: i32) -> Result<(), Failed> {
    let child = Command::new(std::env::current_exe()?)
        .env(PROGRAM, name)
        .env(ENDPOINTS, cluster.addresses().join(","))
        .stderr(Stdio::piped())
        .output()?;
    let stderr = String::from_utf8_lossy(&child.stderr);
    if child.status.code() != Some(status) {
        return Err(format!("the program ended with {}: {stderr}", child.status).into());
    }
    Ok(())
}

fn leaves_no_lock_behind(name: &str, status: i32) -> Result<(), Failed> {
    let cluster = Cluster::start(1);
    for ended in 0..RUNS {
        run(name, &cluster, status)?;
        // What was sent may arrive after the process has exited.
        let sent = Instant::now();
        while cluster.control.closes.load(Ordering::SeqCst) <= ended {
            if sent.elapsed() > TIMEOUT {
                return Err(format!("run {ended} left its lock behind").into());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    Ok(())
}

/// A thread may write under the lock until the process has exited, so the session is not ended before that.
fn a_lock_in_use_at_the_exit() -> Result<(), Failed> {
    let cluster = Cluster::start(1);
    run(IN_USE_AT_EXIT, &cluster, 0)?;
    if cluster.control.holders("l") != 1 || cluster.control.closes.load(Ordering::SeqCst) != 0 {
        return Err("the lock was released while a thread used it".into());
    }
    Ok(())
}

/// The server receives the request to end the session, but does not answer.
fn a_drop_without_an_answer_returns_soon() -> Result<(), Failed> {
    let cluster = Cluster::start(1);
    let client = block_on(LockClient::builder(cluster.addresses()).connect())?;
    let guard = block_on(client.acquire("l", Mode::Exclusive))?;
    cluster.control.freeze.store(true, Ordering::SeqCst);
    let started = Instant::now();
    drop((guard, client));
    // The drop waits at most 50 ms, but a busy machine can delay the thread.
    if started.elapsed() > TIMEOUT / 4 {
        return Err(format!("it took {:?}", started.elapsed()).into());
    }
    Ok(())
}

fn dropping_a_client_does_not_invalidate_a_guard_in_use() -> Result<(), Failed> {
    let cluster = Cluster::start(1);
    let client = block_on(LockClient::builder(cluster.addresses()).connect())?;
    let first = block_on(client.acquire("a", Mode::Exclusive))?;
    let second = block_on(client.acquire("b", Mode::Exclusive))?;
    drop(client);
    drop(first);
    let closes = || cluster.control.closes.load(Ordering::SeqCst);
    if !second.is_valid() || closes() != 0 {
        return Err("the session ended while a guard was in use".into());
    }
    drop(second);
    let dropped = Instant::now();
    while closes() == 0 {
        if dropped.elapsed() > TIMEOUT {
            return Err("the session did not end with its last guard".into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn current_thread() -> Result<tokio::runtime::Runtime, AnyError> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

fn multi_thread() -> Result<tokio::runtime::Runtime, AnyError> {
    Ok(tokio::runtime::Builder::new_multi_thread().enable_all().build()?)
}

fn endpoints() -> Result<Vec<String>, AnyError> {
    Ok(std::env::var(ENDPOINTS)?.split(',').map(str::to_owned).collect())
}

async fn connect() -> Result<LockClient, AnyError> {
    Ok(LockClient::builder(endpoints()?).connect().await?)
}

async fn acquire(client: &LockClient, name: &str) -> Result<LockGuard, AnyError> {
    Ok(client.acquire_timeout(name, Mode::Exclusive, TIMEOUT).await?)
}

async fn main_example() -> Outcome {
    let client = connect().await?;
    let guard = acquire(&client, "orders/42").await?;
    assert!(guard.is_valid());
    drop(guard);
    Ok(())
}

fn blocking_client() -> Outcome {
    let client = block_on(LockClient::builder(endpoints()?).connect())?;
    let _guard = block_on(client.acquire_timeout("l", Mode::Exclusive, TIMEOUT))?;
    Ok(())
}

async fn returns_error() -> Outcome {
    let client = connect().await?;
    let _guard = acquire(&client, "l").await?;
    Err("the work failed".into())
}

async fn panics() -> Outcome {
    let client = connect().await?;
    let _guard = acquire(&client, "l").await?;
    panic!("the work failed");
}

async fn guard_last() -> Outcome {
    let client = connect().await?;
    let guard = acquire(&client, "l").await?;
    drop(client);
    assert!(guard.is_valid());
    Ok(())
}

async fn guards_last() -> Outcome {
    let client = connect().await?;
    let mut guards = Vec::new();
    for lock in 0..100 {
        guards.push(acquire(&client, &format!("l{lock}")).await?);
    }
    drop(client);
    Ok(())
}

/// Tasks that never finish own handles and guards.
fn leak_tasks(runtime: tokio::runtime::Runtime) -> Outcome {
    runtime.block_on(async {
        let client = connect().await?;
        for task in 0..8 {
            let client = client.clone();
            let guard = acquire(&client, &format!("l{task}")).await?;
            tokio::spawn(async move {
                let _owned = (guard, client);
                std::future::pending::<()>().await;
            });
        }
        Ok(())
    })
}

/// A task waits for a lock that another user of the same client holds.
fn leak_acquire(runtime: tokio::runtime::Runtime) -> Outcome {
    runtime.block_on(async {
        let client = connect().await?;
        let _guard = acquire(&client, "l").await?;
        tokio::spawn(async move { acquire(&client, "l").await.map(drop) });
        tokio::task::yield_now().await;
        Ok(())
    })
}

fn guard_in_thread() -> Outcome {
    let client = block_on(LockClient::builder(endpoints()?).connect())?;
    let guard = block_on(client.acquire_timeout("l", Mode::Exclusive, TIMEOUT))?;
    let thread = std::thread::spawn(move || drop(guard));
    drop(client);
    thread.join().map_err(|_| "the thread panicked".into())
}

fn in_use_at_exit() -> Outcome {
    let client = block_on(LockClient::builder(endpoints()?).connect())?;
    let guard = block_on(client.acquire_timeout("l", Mode::Exclusive, TIMEOUT))?;
    std::thread::spawn(move || {
        let _guard = guard;
        loop {
            std::thread::park();
        }
    });
    Ok(())
}

async fn flushes() -> Outcome {
    let client = connect().await?;
    client.on_revoke(|_| async { Ok(()) });
    let _guard = acquire(&client, "l").await?;
    Ok(())
}

fn thread_local_client() -> Outcome {
    thread_local! {
        static CLIENT: std::cell::RefCell<Option<LockClient>> = const { std::cell::RefCell::new(None) };
    }
    let client = block_on(LockClient::builder(endpoints()?).connect())?;
    drop(block_on(client.acquire_timeout("l", Mode::Exclusive, TIMEOUT))?);
    let thread = std::thread::spawn(move || CLIENT.set(Some(client)));
    thread.join().map_err(|_| "the thread panicked".into())
}
