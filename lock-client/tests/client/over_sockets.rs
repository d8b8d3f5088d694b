//! The client on a small test cluster over loopback sockets.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lock_client::blocking::block_on;
use lock_client::{AcquireError, ConnectError, LockClient, LockGuard, Mode, QueryError, Wait};

use Mode::{Exclusive, Shared};
use test_cluster::fake::Cluster;
use test_cluster::wait::{until, with_deadline};

const HOUR: Duration = Duration::from_secs(3600);

async fn connect(cluster: &Cluster, lease_ms: u64) -> LockClient {
    let lease = Duration::from_millis(lease_ms);
    let builder = LockClient::builder(cluster.addresses()).name("test").lease(lease);
    with_deadline("a session", builder.connect()).await.expect("the cluster runs")
}

#[tokio::test]
async fn a_cached_lock_is_acquired_without_a_request() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    let first = client.acquire("orders/42", Exclusive).await.expect("the lock");
    assert!(first.is_valid() && first.name().as_str() == "orders/42" && first.mode() == Exclusive);
    let token = first.token();
    drop(first);
    let lock = client.lock("orders/42").expect("a name");
    for _ in 0..100 {
        assert_eq!(lock.acquire(Exclusive).await.expect("the lock").token(), token);
        assert_eq!(client.acquire("orders/42", Shared).await.expect("the lock").token(), token);
    }
    assert_eq!(cluster.control.submissions.load(Ordering::SeqCst), 1);
    with_deadline("the close", client.close()).await.expect("a clean close");
    assert_eq!(cluster.control.holders("orders/42"), 0);
    assert_eq!(client.acquire("orders/42", Shared).await.expect_err("it is refused"), AcquireError::Closed);
}

#[tokio::test]
async fn a_released_lock_has_a_higher_token_for_the_next_user_in_the_same_client() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    let first = client.acquire("l", Exclusive).await.expect("the lock");
    let token = first.token();
    first.release();
    let next = with_deadline("the lock", client.acquire("l", Exclusive)).await.expect("the lock");
    assert!(next.token() > token);
}

#[tokio::test]
async fn a_cached_lock_is_flushed_before_another_client_gets_it() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 10_000).await;
    let two = connect(&cluster, 10_000).await;
    let flushed = Arc::new(AtomicUsize::new(0));
    let in_hook = Arc::clone(&flushed);
    one.on_revoke(move |revocation| {
        let in_hook = Arc::clone(&in_hook);
        async move {
            assert_eq!((revocation.name.as_str(), revocation.from, revocation.to), ("l", Exclusive, None));
            in_hook.fetch_add(1, Ordering::SeqCst);
            Ok(())
        }
    });
    let token = one.acquire("l", Exclusive).await.expect("the lock").token();
    let guard = with_deadline("the lock", two.acquire("l", Exclusive)).await.expect("the lock");
    assert_eq!(flushed.load(Ordering::SeqCst), 1);
    assert!(guard.token() > token);
    assert!(one.try_acquire("l", Shared).await.expect("an answer").is_none(), "in use");
    until("the try leaves the queue", || cluster.control.waiters("l") == 0).await;
}

#[tokio::test]
async fn a_client_finds_the_primary_from_a_backup_and_after_a_change() {
    let cluster = Cluster::start(3);
    cluster.control.set_primary(2);
    let builder = LockClient::builder([cluster.addresses()[0].clone()]).lease(Duration::from_secs(5));
    let client = with_deadline("a session", builder.connect()).await.expect("a session");
    let guard = client.acquire("a", Exclusive).await.expect("the lock");
    let other = connect(&cluster, 1000).await;
    let waiting = tokio::spawn(async move { other.acquire("a", Exclusive).await.map(|guard| guard.token()) });
    until("the other waits", || cluster.control.waiters("a") == 1).await;
    cluster.control.set_primary(1);
    drop(with_deadline("a lock of the new primary", client.acquire("b", Exclusive)).await.expect("the lock"));
    assert!(guard.is_valid(), "guards survive a change of the primary");
    let token = guard.token();
    drop(guard);
    assert!(
        with_deadline("the other's lock", waiting).await.expect("the task ends").expect("what it waited for") > token
    );
}

#[tokio::test]
async fn a_request_whose_answer_was_lost_is_executed_once() {
    let cluster = Cluster::start(2);
    let client = connect(&cluster, 10_000).await;
    for round in 0..5 {
        cluster.control.lose_answers.store(1, Ordering::SeqCst);
        let guard = with_deadline("the lock", client.acquire(format!("l{round}"), Exclusive)).await.expect("the lock");
        assert!(guard.is_valid());
    }
    assert_eq!(cluster.control.lose_answers.load(Ordering::SeqCst), 0);
    assert_eq!(cluster.control.op_count(), 6, "one session and five locks, each granted once");
}

#[tokio::test]
async fn guards_survive_a_restart_of_the_server_within_the_lease() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    let guard = client.acquire("a", Exclusive).await.expect("the lock");
    cluster.control.kill(0);
    let late = client.clone();
    let waiting = tokio::spawn(async move { late.acquire("b", Exclusive).await.map(|guard| guard.is_valid()) });
    let error = client.acquire_timeout("c", Exclusive, Duration::from_millis(50)).await.expect_err("it is refused");
    assert!(error.to_string().starts_with("the lock was not acquired within 50 ms"), "{error}");
    cluster.restart(0).await;
    assert!(with_deadline("the lock", waiting).await.expect("the task ends").expect("what it waited for"));
    assert!(guard.is_valid());
}

#[tokio::test]
async fn l10_lease_expiry_invalidates_guards_and_a_later_renewal_resumes_the_session() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 600).await;
    let events = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let suspended = Arc::clone(&events);
    let resumed = Arc::clone(&events);
    client.on_suspend(move || suspended.lock().push("suspended"));
    client.on_resume(move || resumed.lock().push("resumed"));
    let guard = client.acquire("used", Exclusive).await.expect("the lock");
    let idle = client.acquire("idle", Exclusive).await.expect("the lock").token();
    cluster.control.freeze.store(true, Ordering::SeqCst);
    with_deadline("the loss", guard.lost()).await;
    assert!(!guard.is_valid() && guard.valid_for().is_zero());
    assert!(client.acquire_timeout("idle", Exclusive, Duration::from_millis(20)).await.is_err());
    cluster.control.freeze.store(false, Ordering::SeqCst);
    let again = with_deadline("the used lock", client.acquire("used", Exclusive)).await.expect("the lock");
    assert!(again.token() > guard.token(), "a new grant");
    assert!(!guard.is_valid() && again.is_valid());
    assert_eq!(
        with_deadline("the idle lock", client.acquire("idle", Exclusive)).await.expect("the lock").token(),
        idle
    );
    drop(guard);
    assert!(again.is_valid());
    until("both hooks", || events.lock().len() == 2).await;
    assert_eq!(*events.lock(), ["suspended", "resumed"]);
}

#[tokio::test]
async fn a_session_that_the_server_ended_is_lost_with_its_guards_and_waiters() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 600).await;
    let other = connect(&cluster, 600).await;
    let lost = Arc::new(AtomicUsize::new(0));
    let in_hook = Arc::clone(&lost);
    client.on_lost(move || {
        in_hook.fetch_add(1, Ordering::SeqCst);
    });
    let guard = client.acquire("a", Exclusive).await.expect("the lock");
    let _held = other.acquire("b", Exclusive).await.expect("the lock");
    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.acquire("b", Exclusive).await.map(drop) });
    until("it waits", || cluster.control.waiters("b") == 1).await;
    cluster.control.expire_all();
    with_deadline("the loss", guard.lost()).await;
    assert_eq!(with_deadline("the waiter", waiting).await.expect("the task ends"), Err(AcquireError::SessionLost));
    assert_eq!(client.acquire("c", Shared).await.expect_err("it is refused"), AcquireError::SessionLost);
    until("the hook", || lost.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test]
async fn a_client_learns_after_a_reconnect_that_its_session_has_ended() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 600).await;
    let guard = client.acquire("a", Exclusive).await.expect("the lock");
    cluster.control.kill(0);
    cluster.control.expire_all();
    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.acquire("b", Exclusive).await.map(drop) });
    with_deadline("the loss", guard.lost()).await;
    cluster.restart(0).await;
    assert_eq!(with_deadline("the waiter", waiting).await.expect("the task ends"), Err(AcquireError::SessionLost));
}

#[tokio::test]
async fn a_connect_gives_up_only_at_its_timeout() {
    let cluster = Cluster::start(1);
    cluster.control.set_primary(9);
    let fails_in_time = async |ms| {
        let began = std::time::Instant::now();
        let timeout = Duration::from_millis(ms);
        let connecting = LockClient::builder(cluster.addresses()).connect_timeout(timeout).connect();
        let error = with_deadline("the error", connecting).await.expect_err("there is no primary");
        assert!(began.elapsed() >= timeout, "{error}");
    };
    futures::future::join_all([100, 700, 1500].map(fails_in_time)).await;
}

#[tokio::test]
async fn a_failed_connect_reports_the_answer_of_each_server() {
    let cluster = Cluster::start(2);
    cluster.control.set_primary(9);
    let mut addresses = cluster.addresses();
    cluster.control.kill(1);
    addresses.push("127.0.0.1:1".into());
    let builder = LockClient::builder(addresses.clone()).connect_timeout(Duration::from_millis(300));
    let error = with_deadline("the error", builder.connect()).await.expect_err("it is refused");
    let text = error.to_string();
    assert_matches!(error, ConnectError::NoPrimary { tried, .. } if tried.len() == 3, "{text}");
    assert!(addresses.iter().all(|address| text.contains(address)), "{text}");
    assert!(text.contains("not the primary") && !text.contains('\n'), "{text}");
    let error = LockClient::builder(["nonsense"]).connect().await.expect_err("it is refused").to_string();
    assert!(error.contains("HOST:PORT"), "{error}");
}

#[tokio::test]
async fn l12_a_dropped_acquire_leaves_the_queue() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 10_000).await;
    let two = connect(&cluster, 10_000).await;
    let guard = one.acquire("l", Exclusive).await.expect("the lock");
    let waiting = tokio::spawn(async move { two.acquire("l", Exclusive).await.map(drop) });
    until("it waits", || cluster.control.waiters("l") == 1).await;
    waiting.abort();
    until("it has left", || cluster.control.waiters("l") == 0).await;
    drop(guard);
}

#[tokio::test]
async fn l18_a_try_gets_a_lock_that_is_idle_in_another_cache() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 10_000).await;
    let two = connect(&cluster, 10_000).await;
    drop(one.acquire("l", Exclusive).await.expect("the lock"));
    // On a busy machine, the other client can take longer than a try-acquire waits. The next attempt then finds the
    // lock free.
    for _ in 0..20 {
        if two.try_acquire("l", Exclusive).await.expect("an answer").is_some() {
            return;
        }
        drop(one.acquire("l", Exclusive).await.expect("the lock"));
    }
    panic!("no try has the lock");
}

#[tokio::test]
async fn l23_a_force_released_lock_is_granted_to_another_client_after_its_guard_is_dropped() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 5000).await;
    let two = connect(&cluster, 5000).await;
    one.on_revoke(|_| async { panic!("no hook runs for a grant that has ended") });
    let guard = one.acquire("l", Exclusive).await.expect("the lock");
    let kept = one.acquire("kept", Exclusive).await.expect("the lock");
    let waiting = tokio::spawn(async move { two.acquire("l", Exclusive).await.map(|guard| guard.token()) });
    until("the other waits", || cluster.control.waiters("l") == 1).await;
    cluster.control.force("l", HOUR);
    with_deadline("the loss", guard.lost()).await;
    assert!(!guard.is_valid() && kept.is_valid());
    // Once this acquire is answered, the server has also received all earlier requests.
    drop(with_deadline("another lock", one.acquire("other", Exclusive)).await.expect("the lock"));
    assert_eq!((cluster.control.unconfirmed("l"), cluster.control.holders("l")), (1, 0), "its user may still write");
    let forced = guard.token();
    drop(guard);
    let token = with_deadline("the other's lock", waiting).await.expect("the task ends").expect("what it waited for");
    let again = with_deadline("a new grant", one.acquire("l", Exclusive)).await.expect("the lock");
    assert!(token > forced && again.token() > token);
}

#[tokio::test]
async fn l23_an_application_that_keeps_a_lost_guard_can_reacquire_the_lock_after_a_lease() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 1000).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    cluster.control.force("l", HOUR);
    with_deadline("the loss", guard.lost()).await;
    let again = with_deadline("a new grant", client.acquire("l", Exclusive)).await.expect("the lock");
    assert!(again.token() > guard.token());
    drop(guard);
    assert!(again.is_valid() && client.lock("l").expect("a name").acquire_cached(Shared).is_none(), "still in use");
}

#[tokio::test]
async fn the_session_ends_with_the_last_handle_and_the_last_guard() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    let guard = client.acquire("l", Exclusive).await.expect("the lock");
    drop(client);
    assert!(guard.is_valid());
    assert_eq!(cluster.control.closes.load(Ordering::SeqCst), 0);
    drop(guard);
    until("the close", || cluster.control.closes.load(Ordering::SeqCst) == 1).await;
}

#[tokio::test]
async fn a_full_cache_releases_the_locks_that_were_idle_the_longest() {
    let cluster = Cluster::start(1);
    let builder = LockClient::builder(cluster.addresses()).cache(10, Duration::from_secs(3600));
    let client = builder.lease(Duration::from_secs(1)).connect().await.expect("a session");
    let kept = client.acquire("kept", Exclusive).await.expect("the lock");
    for i in 0..40 {
        drop(client.acquire(format!("l{i}"), Exclusive).await.expect("the lock"));
    }
    let held = |i: usize| cluster.control.holders(&format!("l{i}"));
    until("the oldest are released", || (0..30).all(|i| held(i) == 0)).await;
    assert_eq!(held(39), 1);
    assert!(kept.is_valid() && cluster.control.holders("kept") == 1);
}

#[tokio::test]
async fn a_client_reports_the_holders_of_locks_and_the_status_of_members() {
    let cluster = Cluster::start(2);
    let client = connect(&cluster, 10_000).await;
    let guards = [
        client.acquire("p/1", Exclusive).await.expect("the lock"),
        client.acquire("p/2", Shared).await.expect("the lock"),
    ];
    let _other = client.acquire("q", Shared).await.expect("the lock");
    let entry = with_deadline("the answer", client.inspect("p/1")).await.expect("an answer");
    assert_eq!((entry.holders[0].token, entry.holders[0].session), (guards[0].token(), client.session()));
    let names: Vec<String> =
        client.locks("p/").await.expect("an answer").into_iter().map(|entry| entry.name.to_string()).collect();
    assert_eq!(names, ["p/1", "p/2"]);
    let backup = with_deadline("the status", client.member_status(&cluster.addresses()[1])).await.expect("an answer");
    assert_eq!(backup.id, 1);
    let error = client.member_status("127.0.0.1:1").await.expect_err("it is refused");
    assert_matches!(error, QueryError::Refused(_), "{error}");
}

#[tokio::test]
async fn a_client_checks_for_a_holder_before_a_try_unless_its_recent_tries_succeeded() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 600_000).await;
    let questions = || cluster.control.in_use_queries.load(Ordering::SeqCst);
    let try_lock =
        async |name: &str| with_deadline("an answer", client.try_acquire(name, Exclusive)).await.expect("it serves");
    let mut guards = Vec::new();
    for number in 0..20 {
        guards.push(try_lock(&number.to_string()).await.expect("it is free"));
    }
    // A question that timed out may never have been sent.
    assert!(questions() <= 8, "{}", questions());

    assert!(try_lock("0").await.is_none());
    let before = questions();
    for number in 20..28 {
        guards.push(try_lock(&number.to_string()).await.expect("it is free"));
    }
    assert!(questions() > before);
}

#[tokio::test]
async fn hundreds_of_concurrent_queries_take_turns() {
    const QUERIES: usize = 270;
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 4000).await;
    cluster.control.page_delay_ms.store(100, Ordering::SeqCst);
    let mut questions = tokio::task::JoinSet::new();
    for _ in 0..QUERIES {
        let asking = client.clone();
        questions.spawn(async move { asking.values_page("", None, 1).await.map(drop) });
    }
    while let Some(answered) = with_deadline("an answer", questions.join_next()).await {
        assert_eq!(answered.expect("no panic"), Ok(()));
    }
    drop(with_deadline("the lock", client.acquire("l", Exclusive)).await.expect("the lock"));
    assert_eq!(cluster.control.callbacks_opened.load(Ordering::SeqCst), 1, "the client has not connected again");
}

#[test]
fn the_client_needs_no_runtime() {
    let cluster = Cluster::start(1);
    let connect = || block_on(LockClient::builder(cluster.addresses()).name("test").connect()).expect("a session");
    let one = connect();
    let two = connect();
    let flushed = Arc::new(AtomicUsize::new(0));
    let in_hook = Arc::clone(&flushed);
    one.on_revoke(move |_| {
        in_hook.fetch_add(1, Ordering::SeqCst);
        std::future::ready(Ok(()))
    });
    let guard = block_on(one.acquire("l", Exclusive)).expect("the lock");
    let started = Instant::now();
    assert!(block_on(two.try_acquire("l", Exclusive)).expect("an answer").is_none());
    assert!(started.elapsed() >= lock_client::TRY_WAIT);
    drop(guard);
    let lock = two.lock("l").expect("a name");
    drop(block_on(lock.acquire(Exclusive)).expect("the lock"));
    assert!(block_on(lock.try_acquire(Shared)).expect("an answer").is_some() && lock.acquire_cached(Shared).is_some());
    let set = vec![("l".to_owned(), Exclusive)];
    assert_eq!(block_on(two.acquire_all(&set)).expect("cached").len(), 1);
    assert_eq!(block_on(two.acquire_with(&set, Wait::AtMost(Duration::from_secs(1)))).expect("cached").len(), 1);
    let (locks, _) = block_on(two.locks_page("", None, 1)).expect("an answer");
    assert_eq!((locks.len(), locks[0].holders[0].session), (1, two.session()));
    assert_eq!(flushed.load(Ordering::SeqCst), 1);
    block_on(one.close()).expect("a clean close");
    block_on(two.close()).expect("a clean close");
}

#[tokio::test]
async fn tasks_of_three_clients_use_one_busy_lock_one_at_a_time() {
    let cluster = Cluster::start(1);
    let inside = Arc::new(AtomicUsize::new(0));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let client = connect(&cluster, 10_000).await;
        for _ in 0..20 {
            let client = client.clone();
            let inside = Arc::clone(&inside);
            tasks.spawn(async move {
                for _ in 0..5 {
                    let guard = client.acquire("hot", Exclusive).await.expect("the lock");
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                    drop(guard);
                }
            });
        }
    }
    while let Some(done) = with_deadline("a task", tasks.join_next()).await {
        done.expect("no task fails");
    }
}

#[tokio::test]
async fn a_try_with_a_long_round_trip_reports_in_use_only_for_a_used_lock() {
    let cluster = Cluster::start(1);
    let one = connect(&cluster, 10_000).await;
    let two = connect(&cluster, 10_000).await;
    drop(one.acquire("idle", Exclusive).await.expect("the lock"));
    let _guard = one.acquire("used", Exclusive).await.expect("the lock");
    cluster.control.submission_delay_ms.store(2 * lock_client::TRY_WAIT.as_millis() as u64, Ordering::SeqCst);
    for (name, is_had) in [("free", true), ("idle", true), ("used", false)] {
        // On a busy machine, the other client can take longer than a try-acquire waits. The next attempt then finds the
        // lock free.
        let mut had = None;
        for _ in 0..if is_had { 20 } else { 1 } {
            had = had.or(with_deadline("the answer", two.try_acquire(name, Exclusive)).await.expect("an answer"));
        }
        assert_eq!(had.is_some(), is_had, "{name}");
    }
}

#[tokio::test]
async fn a_client_finds_the_primary_after_all_configured_servers_were_replaced() {
    let cluster = Cluster::start(2);
    let builder = LockClient::builder([cluster.addresses()[0].clone()]).lease(Duration::from_secs(10));
    let client = with_deadline("a session", builder.connect()).await.expect("a session");
    until("it asks who the members are", || cluster.control.statuses.load(Ordering::SeqCst) > 0).await;
    // Once this acquire is answered, the client has also received the member list.
    let guard = client.acquire("a", Exclusive).await.expect("the lock");
    cluster.control.set_primary(1);
    cluster.control.kill(0);
    drop(with_deadline("a lock of the new primary", client.acquire("b", Exclusive)).await.expect("the lock"));
    assert!(guard.is_valid());
}

#[tokio::test]
async fn a_lock_set_can_be_passed_by_value_or_by_reference() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    for name in ["a", "b"] {
        drop(client.acquire(name, Exclusive).await.expect("the lock"));
    }
    let list = vec![("a".to_owned(), Exclusive), ("b".to_owned(), Shared)];
    let within = Duration::from_secs(5);
    let had = |taken: Result<Vec<LockGuard>, AcquireError>| assert_eq!(taken.expect("cached").len(), 2);
    had(client.acquire_all(&list).await);
    had(client.acquire_all(&[("a", Exclusive), ("b", Shared)]).await);
    had(client.acquire_all([("a", Exclusive), ("b", Shared)]).await);
    had(client.acquire_all(list.iter().map(|(name, _)| (name, Shared))).await);
    had(client.acquire_with(&list, Wait::AtMost(within)).await);
}

#[tokio::test]
async fn l18_a_fast_try_reports_a_conflicting_local_user_without_waiting() {
    use futures::FutureExt;
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 60_000).await;
    let other = connect(&cluster, 60_000).await;
    assert!(client.acquire_if_cached("l", Shared).is_none() && client.acquire_if_cached("", Shared).is_none());
    let try_lock = async |client: &LockClient, name, mode| client.acquire_with(&[(name, mode)], Wait::Try).await;
    let is_in_use = |error: AcquireError| matches!(error, AcquireError::Timeout { .. }) && !error.is_unavailable();
    let at_once = |name, mode| try_lock(&client, name, mode).now_or_never().expect("an answer without a wait");
    let writer = with_deadline("the lock", try_lock(&client, "l", Exclusive)).await.expect("it is free");
    assert!(at_once("l", Shared).is_err_and(is_in_use) && at_once("l", Exclusive).is_err_and(is_in_use));
    assert!(try_lock(&other, "l", Shared).await.is_err_and(is_in_use));
    drop(writer);
    drop(with_deadline("the lock", client.acquire("m", Exclusive)).await.expect("the lock"));
    let _reader = client.acquire_if_cached("m", Shared).expect("it is cached");
    assert!(at_once("m", Shared).is_ok() && at_once("m", Exclusive).is_err_and(is_in_use));
    client.abandon();
    assert_eq!(try_lock(&client, "m", Exclusive).await.expect_err("it is closed"), AcquireError::Closed);
}

#[tokio::test]
async fn a_try_without_a_primary_is_an_error() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    cluster.control.kill(0);
    let error = client.try_acquire("l", Exclusive).await.expect_err("no primary answers");
    assert!(error.to_string().contains("no connection to a primary"), "{error}");
}

#[tokio::test]
async fn a_closed_client_does_not_ask_members() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 10_000).await;
    with_deadline("the close", client.close()).await.expect("a clean close");
    let asked = with_deadline("the answer", client.member_status(&cluster.addresses()[0])).await;
    assert_eq!(asked.expect_err("it is refused"), QueryError::Closed);
}

#[test]
fn block_on_works_within_a_task() {
    let cluster = Cluster::start(1);
    let addresses = cluster.addresses();
    let (done, result) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let builder = LockClient::builder(addresses).lease(Duration::from_secs(600));
            let client = block_on(builder.connect()).expect("a session");
            // More operations than a task may do before it has to yield.
            for i in 0..300 {
                drop(block_on(client.acquire(format!("l{i}"), Exclusive)).expect("the lock"));
                done.send(()).expect("it is waited for");
            }
        });
    });
    for _ in 0..300 {
        result.recv_timeout(Duration::from_secs(60)).expect("the next acquire ends");
    }
}
