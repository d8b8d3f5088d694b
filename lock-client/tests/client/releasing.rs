//! Waiting until a release has left the process (C2), and users that act while their clerk is busy or idle.

use std::assert_matches;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use futures::FutureExt;
use lock_client::Mode::Exclusive;
use lock_client::{Builder, LockClient, LockGuard, Releasing, SessionState};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

/// The documented limit on the wait.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A test that expects a wait to finish before its limit gets this many attempts, because the host can stall.
const ATTEMPTS: usize = 5;

/// With this lease, only a release can free a lock during a test.
fn builder(cluster: &Cluster) -> Builder {
    LockClient::builder(cluster.addresses()).lease(Duration::from_secs(600))
}

async fn connect(cluster: &Cluster) -> LockClient {
    with_deadline("a session", builder(cluster).connect()).await.expect("the cluster runs")
}

async fn take(client: &LockClient, name: &str) -> LockGuard {
    with_deadline("the lock", client.acquire(name, Exclusive)).await.expect("the lock")
}

async fn wait(releasing: Releasing, is_blocking: bool) {
    if is_blocking {
        tokio::task::spawn_blocking(|| releasing.wait()).await.expect("no panic");
    } else {
        releasing.written().await;
    }
}

/// Makes the primary stop answering submissions.
fn hang_primary(cluster: &Cluster) {
    cluster.control.submission_delay_ms.store(600_000, SeqCst);
}

/// Returns a client whose primary is hung, and more guards than the number of releases it will send without an answer.
async fn guards_at_a_hanging_primary(cluster: &Cluster) -> (LockClient, Vec<LockGuard>) {
    let client = connect(cluster).await;
    let mut guards = Vec::new();
    for number in 0..12 {
        guards.push(take(&client, &number.to_string()).await);
    }
    hang_primary(cluster);
    (client, guards)
}

/// Opens another session, whose observer drops the guard and stops the client's clerk until the sender is dropped.
async fn block_clerk_mid_turn(
    cluster: &Cluster,
    client: &LockClient,
    guard: Option<LockGuard>,
) -> (LockClient, Sender<()>) {
    let stopped = Arc::new(Flag::default());
    let (resume, resumed) = channel();
    let first_call = Mutex::new(Some((guard, Arc::clone(&stopped), resumed)));
    let other = builder(cluster).share_connection(client).on_state_change(move |_| {
        let Some((guard, stopped, resumed)) = first_call.lock().expect("no panic").take() else { return };
        drop(guard);
        stopped.wake();
        resumed.recv().ok();
    });
    let other = with_deadline("a session", other.connect()).await.expect("the cluster runs");
    until("the observer", || stopped.0.load(SeqCst)).await;
    (other, resume)
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

/// Blocks the thread that wakes it, until the test has also passed the barrier twice.
struct BlockingWaker(std::sync::Barrier);

impl Wake for BlockingWaker {
    fn wake(self: Arc<Self>) {
        self.0.wait();
        self.0.wait();
    }
}

#[tokio::test]
async fn c2_a_user_writes_its_release_while_the_clerk_is_stalled_between_turns() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster).await;
    let guard = take(&client, "l").await;
    let _busy = take(&client, "busy").await;
    let stop = Arc::new(BlockingWaker(std::sync::Barrier::new(2)));
    // The clerk thread runs the timers between its turns.
    let (_other, resume) = block_clerk_mid_turn(&cluster, &client, None).await;
    let mut waiting = client.acquire_timeout("busy", Exclusive, Duration::from_millis(10)).boxed();
    assert!(waiting.poll_unpin(&mut Context::from_waker(&Waker::from(Arc::clone(&stop)))).is_pending());
    drop(resume);
    stop.0.wait();
    assert!(guard.finish_uncached().is_done());
    until("the release", || cluster.control.holders("l") == 0).await;
    stop.0.wait();
    assert!(waiting.await.is_err());
}

#[tokio::test]
async fn c2_the_wait_outlasts_a_starved_clerk_and_needs_no_answer() {
    'forms: for is_blocking in [false, true] {
        for _ in 0..ATTEMPTS {
            let cluster = Cluster::start(1);
            let client = connect(&cluster).await;
            let guard = take(&client, "l").await;
            let (other, resume) = block_clerk_mid_turn(&cluster, &client, None).await;
            hang_primary(&cluster);

            let began = Instant::now();
            let waiting = tokio::spawn(wait(guard.finish_uncached(), is_blocking).map(move |()| began.elapsed()));
            tokio::time::sleep(Duration::from_millis(100)).await;
            let starved_for = began.elapsed();
            drop(resume);
            let waited = waiting.await.expect("no panic");
            assert!(waited >= starved_for.min(WAIT_MAX), "the wait ended after {waited:?}, before the write");
            other.abandon();
            client.abandon();
            if waited < WAIT_MAX {
                continue 'forms;
            }
        }
        panic!("no write was reported");
    }
}

#[tokio::test]
async fn c2_a_hanging_primary_delays_only_one_release() {
    for is_blocking in [false, true] {
        let cluster = Cluster::start(1);
        let (client, guards) = guards_at_a_hanging_primary(&cluster).await;
        let mut waits = 0;
        for releasing in guards.into_iter().map(LockGuard::finish_uncached).filter(|releasing| !releasing.is_done()) {
            waits += 1;
            wait(releasing, is_blocking).await;
        }
        // Four submissions can be in flight, so the fifth wait times out.
        assert!(waits <= 5, "{waits} releases have waited");
        client.abandon();
    }
}

#[tokio::test]
async fn c2_the_wait_ends_with_the_connection_or_the_session() {
    'causes: for ends_session in [false, true] {
        for _ in 0..ATTEMPTS {
            let cluster = Cluster::start(1);
            let (client, mut guards) = guards_at_a_hanging_primary(&cluster).await;
            for guard in guards.drain(..4) {
                guard.finish_uncached().written().await;
            }
            let began = Instant::now();
            let releasing = guards.remove(0).finish_uncached();
            let end = async { if ends_session { client.abandon() } else { cluster.control.kill(0) } };
            futures::future::join(releasing.written(), end).await;
            let waited = began.elapsed();
            client.abandon();
            if waited < WAIT_MAX {
                continue 'causes;
            }
        }
        panic!("each wait has reached its limit");
    }
}

#[tokio::test]
async fn c2_there_is_no_wait_for_a_cached_lock_or_without_a_connection() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster).await;
    assert!(take(&client, "l").await.finish().is_done());
    let guard = take(&client, "l").await;
    cluster.control.kill(0);
    until("the end of the connection", || client.state() == SessionState::Disconnected).await;
    assert!(guard.finish_uncached().is_done());
}

#[tokio::test]
async fn an_idle_clerk_notices_that_a_users_request_is_unanswered() {
    let cluster = Cluster::start(2);
    let client = connect(&cluster).await;
    // The first calls' timers fire during this sleep. The next one is a minute away.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let hellos = cluster.control.hellos.load(SeqCst);
    hang_primary(&cluster);
    let mut waiting = client.acquire("l", Exclusive).boxed();
    assert!((&mut waiting).now_or_never().is_none());
    let searches = || cluster.control.hellos.load(SeqCst) > hellos || client.state() == SessionState::Disconnected;
    until("the search for another primary", searches).await;
    client.abandon();
}

#[tokio::test]
async fn c6_a_timeout_during_the_clerks_turn_finds_the_grant_of_that_turn() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster).await;
    let guard = take(&client, "l").await;
    let expired = Arc::new(Flag::default());
    // The clerk thread runs the timers, so this one cannot fire during the first poll.
    let (_first, resume) = block_clerk_mid_turn(&cluster, &client, None).await;
    let mut waiting = client.acquire_timeout("l", Exclusive, Duration::from_millis(10)).boxed();
    assert!(waiting.poll_unpin(&mut Context::from_waker(&Waker::from(Arc::clone(&expired)))).is_pending());
    drop(resume);
    until("the timeout", || expired.0.load(SeqCst)).await;

    let (_second, resume) = block_clerk_mid_turn(&cluster, &client, Some(guard)).await;
    let result = waiting.now_or_never();
    drop(resume);
    assert_matches!(result, Some(Ok(_)));
}
