//! What a client reports while no primary responds (C6, C9), and what a wait leaves behind (C7).

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use lock_client::Mode::Exclusive;
use lock_client::{AcquireError, LockClient, Loss, Mode, SessionState, Wait};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

const WAIT: Duration = Duration::from_millis(200);
const SET: [(&str, Mode); 2] = [("free", Exclusive), ("l", Exclusive)];

async fn connect(cluster: &Cluster) -> LockClient {
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(600));
    with_deadline("a session", builder.connect()).await.expect("the cluster runs")
}

/// Whether a timed wait for a lock, a set and a permit reports that the service is unavailable.
async fn are_unavailable(client: &LockClient) -> [bool; 3] {
    let is_unavailable = |error: AcquireError| {
        assert_matches!(error, AcquireError::Timeout { .. }, "{error}");
        error.is_unavailable()
    };
    let semaphore = client.semaphore("s", 1).expect("a semaphore");
    [
        is_unavailable(client.acquire_timeout("l", Exclusive, WAIT).await.expect_err("a timeout")),
        is_unavailable(client.acquire_with(&SET, Wait::AtMost(WAIT)).await.expect_err("a timeout")),
        semaphore.acquire_timeout(WAIT).await.expect_err("a timeout").is_unavailable(),
    ]
}

#[tokio::test]
async fn c6_a_timeout_means_in_use_only_if_the_server_or_a_local_user_said_so() {
    let cluster = Cluster::start(1);
    let holder = connect(&cluster).await;
    let client = connect(&cluster).await;
    let _guard = holder.acquire("l", Exclusive).await.expect("the lock");
    let _permit = holder.semaphore("s", 1).expect("a semaphore").acquire().await.expect("a permit");
    // On a busy machine, an answer can take longer than the wait.
    with_deadline("the reports", async { while are_unavailable(&client).await != [false; 3] {} }).await;

    cluster.control.submission_delay_ms.store(60_000, SeqCst);
    assert_eq!(are_unavailable(&client).await, [true; 3], "the server does not answer");
    cluster.control.kill(0);
    until("the end of the connection", || holder.state() == SessionState::Disconnected).await;
    assert_eq!(are_unavailable(&client).await, [true; 3], "the server is down");
    assert_eq!(are_unavailable(&holder).await, [true; 3], "an outage counts also behind a local user");
    assert!(holder.try_acquire("l", Exclusive).await.expect("a local user has the lock").is_none());
}

#[tokio::test]
async fn c6_a_wait_that_is_shorter_than_a_round_trip_gets_its_first_answer() {
    let cluster = Cluster::start(1);
    let holder = connect(&cluster).await;
    let client = connect(&cluster).await;
    let _guard = holder.acquire("l", Exclusive).await.expect("the lock");
    let _permit = holder.semaphore("s", 1).expect("a semaphore").acquire().await.expect("a permit");
    cluster.control.submission_delay_ms.store(10, SeqCst);
    let short = Duration::from_millis(1);
    let semaphore = client.semaphore("s", 1).expect("a semaphore");
    // Only a busy machine needs more than one attempt, and no number of attempts beats the round trip.
    let answers = async {
        while client.acquire_timeout("l", Exclusive, short).await.expect_err("it is held").is_unavailable() {
            until("the cancelled wait", || cluster.control.waiters("l") == 0).await;
        }
        while semaphore.acquire_timeout(short).await.expect_err("it is held").is_unavailable() {}
        for number in 0.. {
            if client.acquire_timeout(format!("free/{number}"), Exclusive, short).await.is_ok() {
                break;
            }
        }
    };
    with_deadline("the answers", answers).await;
}

#[tokio::test]
async fn c6_a_wait_that_was_queued_and_ends_during_an_outage_is_unavailable() {
    let cluster = Cluster::start(1);
    let holder = connect(&cluster).await;
    let client = connect(&cluster).await;
    let _guard = holder.acquire("l", Exclusive).await.expect("the lock");
    let outage = async {
        until("the waiter", || cluster.control.waiters("l") == 1).await;
        cluster.control.kill(0);
    };
    let (waited, ()) = tokio::join!(client.acquire_timeout("l", Exclusive, 10 * WAIT), outage);
    assert!(waited.is_err_and(|error| error.is_unavailable()));
}

#[tokio::test]
async fn c6_a_try_on_several_locks_gets_all_or_none_and_fails_without_an_answer() {
    let cluster = Cluster::start(1);
    let holder = connect(&cluster).await;
    let client = connect(&cluster).await;
    let guard = holder.acquire("l", Exclusive).await.expect("the lock");
    for client in [&holder, &client] {
        assert!(client.acquire_with(&SET, Wait::Try).await.is_err_and(|error| !error.is_unavailable()));
    }
    assert_eq!(cluster.control.holders("free"), 0);
    guard.release();
    until("the release", || cluster.control.holders("l") == 0).await;
    assert_eq!(client.acquire_with(&SET, Wait::Try).await.expect("both are free").len(), 2);

    cluster.control.submission_delay_ms.store(60_000, SeqCst);
    let tried = client.acquire_with(&[("l", Exclusive), ("other", Exclusive)], Wait::Try).await;
    assert!(tried.is_err_and(|error| error.is_unavailable()));
}

#[tokio::test]
async fn c7_cancelled_watches_leave_room_for_other_calls_on_the_connection() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster).await;
    for round in 0..5 {
        let mut watches: Vec<_> = (0..120).map(|number| client.watch(format!("{round}/{number}"))).collect();
        for watch in &mut watches {
            with_deadline("the state", watch.next()).await.expect("the state");
        }
        let mut changes = futures::future::join_all(watches.iter_mut().map(lock_client::Watch::next)).boxed();
        let are_waiting = until("the fetches", || cluster.control.fetched_prefixes.lock().len() == 120 * (round + 1));
        tokio::select! { _ = &mut changes => panic!("no lock has changed"), () = are_waiting => {} }
    }
    drop(with_deadline("the lock", client.acquire("l", Exclusive)).await.expect("the lock"));
    assert_eq!(cluster.control.hellos.load(SeqCst), 1);
}

#[tokio::test]
async fn c9_each_session_state_change_is_reported_and_a_loss_includes_its_cause() {
    use SessionState::{Connected, Disconnected, Lost, Suspended};
    let cluster = Cluster::start(1);
    let states = Arc::new(Mutex::new(Vec::new()));
    let of_client = Arc::clone(&states);
    let builder = LockClient::builder(cluster.addresses()).lease(Duration::from_secs(3));
    let builder = builder.on_state_change(move |change| of_client.lock().expect("no panic").push(change.state));
    let client = with_deadline("a session", builder.connect()).await.expect("the cluster runs");
    let reported = async |state| until("the report", || states.lock().expect("no panic").last() == Some(&state)).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    assert_eq!((client.state(), guard.loss()), (Connected, None));

    cluster.control.kill(0);
    reported(Suspended).await;
    assert_eq!((client.state(), guard.loss()), (Suspended, Some(Loss::LeaseEnded)));
    cluster.restart(0).await;
    reported(Connected).await;
    cluster.control.expire_all();
    reported(Lost).await;
    assert_eq!((client.state(), guard.loss()), (Lost, Some(Loss::SessionLost)));
    assert_eq!(*states.lock().expect("no panic"), [Connected, Disconnected, Suspended, Connected, Lost]);
}
