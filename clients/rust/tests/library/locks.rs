//! Locks, sets, permits, jobs, values and hooks while the cluster is healthy.

use std::assert_matches;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use plumeria::{Client, Error, ErrorKind, Job, Lock, LockSet, Mode, Outcome, Semaphore, blocking};

use crate::{DEADLINE, client, cluster, until_async};

crate::trials![
    task_and_thread_sections_exclude_each_other_and_get_increasing_tokens,
    a_request_overrides_its_clients_cache_setting,
    a_try_and_a_timeout_report_a_holder_and_name_the_lock,
    a_timeout_names_the_holder_of_a_lock_or_permit,
    a_cancelled_wait_leaves_the_queue_and_a_cancelled_section_releases,
    a_set_is_ordered_by_name_and_keeps_the_stronger_mode,
    invalid_settings_and_requests_are_rejected,
    a_failed_job_runs_again_only_with_retry_and_a_skip_names_the_run,
    one_try_wins_when_a_client_tries_overlapping_sets_concurrently,
    one_of_a_clients_simultaneous_jobs_runs_even_if_it_fails_quickly,
    simultaneous_calls_of_a_finished_job_all_report_done,
    a_job_waits_for_a_brief_local_holder_that_is_not_a_run,
    a_follower_sees_every_value_of_its_lock_and_no_others,
    a_hook_runs_before_the_next_grant_and_cannot_call_its_own_client,
];

async fn task_and_thread_sections_exclude_each_other_and_get_increasing_tokens() {
    let cluster = cluster(1);
    let clients = [client(&cluster), client(&cluster)];
    let (tokens, seen) = mpsc::channel();
    let inside = Arc::new(AtomicU32::new(0));
    let mut users = Vec::new();
    for client in clients {
        let blocking = blocking::Client::from(client.clone());
        let sender = tokens.clone();
        let count = Arc::clone(&inside);
        users.push(tokio::task::spawn_blocking(move || {
            let block = |guard: &blocking::Guard| {
                assert_eq!(count.load(Ordering::SeqCst), 0);
                sender.send(guard.token()).expect("sent");
            };
            for _ in 0..20 {
                blocking.with_lock("a", block).expect("held");
            }
        }));
        let sender = tokens.clone();
        let count = Arc::clone(&inside);
        users.push(tokio::spawn(async move {
            for _ in 0..20 {
                let used = client.with_lock("a", async |guard| {
                    assert_eq!(count.fetch_add(1, Ordering::SeqCst), 0);
                    tokio::task::yield_now().await;
                    sender.send(guard.token()).expect("sent");
                    count.fetch_sub(1, Ordering::SeqCst);
                });
                used.await.expect("held");
            }
        }));
    }
    futures::future::try_join_all(users).await.expect("no user panics");
    let seen: Vec<u64> = seen.try_iter().collect();
    assert!(seen.len() == 80 && seen.is_sorted_by(|earlier, later| earlier < later), "{seen:?}");
}

async fn a_request_overrides_its_clients_cache_setting() {
    let cluster = cluster(1);
    for (of_client, of_request, is_shared) in [
        (None, None, false),
        (None, Some(true), true),
        (Some(true), None, true),
        (Some(true), Some(false), false),
        (Some(false), Some(true), true),
    ] {
        let client = of_client.into_iter().fold(cluster.builder(), plumeria::Builder::cache).build().expect("a client");
        let lock = of_request.into_iter().fold(Lock::new("a"), Lock::cache);
        let token = async || client.lock(lock).await.expect("held").token();
        assert_eq!(token().await == token().await, is_shared, "{of_client:?} {of_request:?}");
    }
}

async fn a_try_and_a_timeout_report_a_holder_and_name_the_lock() {
    let cluster = cluster(1);
    let holder = client(&cluster);
    let other = client(&cluster);
    let _lock = holder.lock("b").await;
    let _permit = holder.lock(Semaphore::new("b", 3).weight(2)).await;
    for client in [&other, &holder] {
        assert!(client.try_lock("b").await.expect("an answer").is_none());
        assert!(client.try_lock(LockSet::new(["a", "b"])).await.expect("an answer").is_none());
        assert!(client.try_lock(Semaphore::new("b", 3).weight(2)).await.expect("an answer").is_none());
    }
    let error = other.lock(Lock::shared("b").timeout(Duration::from_secs(1))).await.expect_err("in use");
    assert!(error.is_timeout() && error.is_in_use() && !error.is_unavailable(), "{error:?}");
    assert_eq!(error.name(), Some("b"));
    assert_eq!(other.try_lock(Semaphore::new("b", 3)).await.expect("an answer").expect("free").slot(), Some(1));
}

async fn a_timeout_names_the_holder_of_a_lock_or_permit() {
    let cluster = cluster(1);
    let [holder, waiter] = [client(&cluster), client(&cluster)];
    let lock = holder.lock("a").await.expect("free");
    let permit = holder.lock(Semaphore::new("a", 1)).await.expect("free");
    let semaphore = waiter.inspect_semaphore("a").await.expect("an answer");
    assert_eq!((semaphore.used(), semaphore.holders[0].token.0), (1, permit.token()));

    let wait = Duration::from_millis(200);
    let token_in = |error: Option<Error>| Some(error?.holder()?.token.0);
    // On a loaded host, the lookup can exceed its time limit.
    let request = || Lock::new("a").timeout(wait);
    until_async("a holder", async || token_in(waiter.lock(request()).await.err()) == Some(lock.token())).await;
    let request = || Semaphore::new("a", 1).timeout(wait);
    until_async("a holder", async || token_in(waiter.lock(request()).await.err()) == Some(permit.token())).await;
    assert_eq!(token_in(waiter.lock(Lock::new("a").timeout(Duration::ZERO)).await.err()), None);
}

async fn a_cancelled_wait_leaves_the_queue_and_a_cancelled_section_releases() {
    let cluster = cluster(1);
    let holder = client(&cluster);
    let other = client(&cluster);
    let counts = async || holder.inspect("a").await.map(|lock| (lock.holders.len(), lock.waiters.len()));
    let in_block = holder.clone();
    let block =
        tokio::spawn(async move { in_block.with_lock("a", async |_| std::future::pending::<()>().await).await });
    until_async("the block runs", async || counts().await == Ok((1, 0))).await;
    tokio::select! {
        guard = other.lock("a") => panic!("{guard:?}"),
        () = until_async("it waits", async || counts().await == Ok((1, 1))) => {}
    }
    until_async("it has left", async || counts().await == Ok((1, 0))).await;
    block.abort();
    until_async("the lock is free", async || counts().await == Ok((0, 0))).await;
    // If the close still counted the critical section, it would wait for the 15 s lease.
    assert_eq!(tokio::time::timeout(Duration::from_secs(10), holder.close()).await, Ok(Ok(())));
}

async fn a_set_is_ordered_by_name_and_keeps_the_stronger_mode() {
    let cluster = cluster(1);
    let holder = client(&cluster);
    let other = client(&cluster);
    let set = holder.lock(LockSet::new(["b", "a"]).and_shared("rates").and_shared("a")).await.expect("held");
    let locks: Vec<_> = set.iter().map(|guard| (guard.name(), guard.mode())).collect();
    assert_eq!(locks, [("a", Mode::Exclusive), ("b", Mode::Exclusive), ("rates", Mode::Shared)]);
    assert!(set.is_valid() && !set.valid_for().is_zero() && set.get("b").is_some() && set.get("c").is_none());
    assert!(other.try_lock(Lock::shared("rates")).await.expect("an answer").is_some());
    set.release().await.expect("it was valid");
    drop(other.lock(LockSet::new(["a", "b", "rates"]).timeout(Duration::MAX)).await.expect("free"));
}

async fn invalid_settings_and_requests_are_rejected() {
    let builder = Client::builder().endpoints(["127.0.0.1:1"]);
    for wrong in [
        builder.clone().lease(Duration::ZERO),
        builder.clone().lease(Duration::MAX),
        builder.clone().lock_delay(Duration::MAX),
        builder.clone().endpoints([""; 0]),
        builder.clone().name("x".repeat(100_000)),
        builder.clone().credentials("plc1_AABH"),
        builder.clone().tls_cert("only.pem"),
    ] {
        assert_eq!(wrong.build().expect_err("refused").kind(), ErrorKind::Invalid);
    }
    let client = builder.name("x".repeat(255)).build().expect("it needs no cluster");
    let now = SystemTime::now();
    let run = async |job: Job| client.run_once(&job, async |_| Ok::<_, Error>(())).await.map(drop);
    for refused in [
        client.lock("").await.map(drop),
        client.lock(LockSet::new([""; 0])).await.map(drop),
        client.lock(Semaphore::new("a", 1).weight(2)).await.map(drop),
        client.lock(Lock::new("a").max_hold(Duration::ZERO)).await.map(drop),
        client.try_lock(LockSet::new(["a", "b"]).max_hold(Duration::ZERO)).await.map(drop),
        client.with_lock(Semaphore::new("a", 1).max_hold(Duration::ZERO), async |_| ()).await,
        run(Job::every("a", DEADLINE).max_hold(Duration::ZERO)).await,
        run(Job::every("a", Duration::ZERO)).await,
        run(Job::between("a", now, now - DEADLINE)).await,
        run(Job::between("a", now, now + DEADLINE).offset(DEADLINE)).await,
        client.watch("").map(drop),
        client.watch_prefix("x".repeat(256)).map(drop),
        client.watch_prefix("").expect("all locks").next_value().await.map(drop),
    ] {
        assert_eq!(refused.expect_err("refused").kind(), ErrorKind::Invalid);
    }
}

async fn a_failed_job_runs_again_only_with_retry_and_a_skip_names_the_run() {
    type Failure = Box<dyn std::error::Error>;
    let cluster = cluster(1);
    let first = cluster.builder().name("first").build().expect("a client");
    let second = client(&cluster);
    let job = |name| Job::between(name, SystemTime::now() - DEADLINE, SystemTime::now() + 10 * DEADLINE);
    let once = job("once").max_hold(Duration::MAX);
    let retried = job("retried").retry(true);
    for job in [&once, &retried] {
        let failed = first.run_once(job, async |_| {
            let skip = second.run_once(job, async |_| Ok::<_, Failure>(())).await?;
            assert_matches!(&skip, Outcome::Active(Some(holder)) if holder.client == "first");
            Err::<(), Failure>("no disk".into())
        });
        assert_eq!(failed.await.expect_err("its own error").to_string(), "no disk");
    }
    let run = |job| blocking::Client::from(first.clone()).run_once(job, |_| Ok::<_, Error>(7)).expect("an answer");
    assert_matches!(run(&once), Outcome::Done(mark) if mark.client == "first");
    assert_eq!(run(&retried), Outcome::Ran(7));
    assert_matches!(run(&retried), Outcome::Done(_));

    blocking::Client::from(first.clone())
        .run_once(&job("blocking"), |_| Err::<(), Failure>("no disk".into()))
        .expect_err("its own error");
    first.run_once(&job("good"), async |_| Ok::<_, Error>(())).await.expect("it runs");
    let slow = job("slow").max_hold(Duration::from_millis(10));
    let hang = async |guard: &plumeria::Guard| {
        guard.lost().await;
        Ok::<_, Error>(())
    };
    first.run_once(&slow, hang).await.expect_err("it is lost");
    let observer = lock_client::LockClient::builder(cluster.endpoints()).connect().await.expect("a session");
    for (name, outcome) in
        [("once", "failed"), ("blocking", "failed"), ("good", "succeeded"), ("retried", "succeeded"), ("slow", "lost")]
    {
        until_async(name, async || {
            observer.latest_run(name).await.expect("an answer").expect("a run").outcome.label() == outcome
        })
        .await;
    }
}

async fn one_try_wins_when_a_client_tries_overlapping_sets_concurrently() {
    let cluster = cluster(1);
    let client = client(&cluster);
    drop(client.lock("opens-the-session").await.expect("held"));
    let wins = async |names: [&str; 2]| client.try_lock(LockSet::new(names)).await.expect("an answer").is_some();
    let outcomes = join_all([["a", "b"], ["b", "c"], ["b", "d"], ["a", "b"]].map(wins)).await;
    assert_eq!(outcomes.iter().filter(|has_won| **has_won).count(), 1, "{outcomes:?}");
}

fn retried_job(name: &str) -> Job {
    Job::between(name, SystemTime::now() - DEADLINE, SystemTime::now() + 10 * DEADLINE).retry(true)
}

async fn one_of_a_clients_simultaneous_jobs_runs_even_if_it_fails_quickly() {
    type Failure = Box<dyn std::error::Error>;
    let cluster = cluster(1);
    let client = client(&cluster);
    drop(client.lock("opens-the-session").await.expect("held"));
    let job = retried_job("a");
    let calls = (0..10).map(|_| client.run_once(&job, async |_| Err::<(), Failure>("no disk".into())));
    let outcomes = join_all(calls).await;
    let skips = outcomes.iter().filter(|outcome| matches!(outcome, Ok(Outcome::Active(_))));
    assert_eq!(skips.count(), 9, "{outcomes:?}");
    assert_eq!(client.run_once(&job, async |_| Ok::<_, Error>(7)).await, Ok(Outcome::Ran(7)));
}

async fn simultaneous_calls_of_a_finished_job_all_report_done() {
    let cluster = cluster(1);
    let client = client(&cluster);
    let job = retried_job("a");
    let run = || client.run_once(&job, async |_| Ok::<_, Error>(()));
    assert_eq!(run().await, Ok(Outcome::Ran(())));
    // On a busy machine, one call can wait for the other for longer than a try-acquire allows.
    until_async("both are done", async || {
        matches!(tokio::join!(run(), run()), (Ok(Outcome::Done(_)), Ok(Outcome::Done(_))))
    })
    .await;
}

async fn a_job_waits_for_a_brief_local_holder_that_is_not_a_run() {
    let cluster = cluster(1);
    let client = client(&cluster);
    let job = retried_job("a");
    until_async("the job runs", async || {
        let hold = client.with_lock("a", async |_| tokio::task::yield_now().await);
        let (_, outcome) = tokio::join!(biased; hold, client.run_once(&job, async |_| Ok::<_, Error>(())));
        outcome == Ok(Outcome::Ran(()))
    })
    .await;
}

async fn a_follower_sees_every_value_of_its_lock_and_no_others() {
    let cluster = cluster(1);
    let leader = client(&cluster);
    let follower = client(&cluster);
    let longer = leader.lock("leader/2").await.expect("held");
    longer.publish("wrong").await.expect("published");
    let mut watch = follower.watch("leader").expect("a name");
    assert_eq!(watch.next_value().await, Ok(None));
    let guard = leader.lock("leader").await.expect("held");
    for address in ["10.0.0.7:80", "10.0.0.7:81"] {
        guard.publish(address).await.expect("published");
        assert_eq!(watch.next_value().await, Ok(Some(address.to_owned())));
        assert_eq!(follower.value("leader").await, Ok(Some(address.to_owned())));
    }
    cluster.lose_locks(&follower).expect("ended");
    drop(guard);
    assert_eq!(watch.next_value().await, Ok(None));
    let guard = leader.lock("leader").await.expect("held");
    guard.publish("again").await.expect("published");
    until_async("the watch has a new session", async || watch.next_value().await == Ok(Some("again".to_owned()))).await;
}

async fn a_hook_runs_before_the_next_grant_and_cannot_call_its_own_client() {
    let cluster = cluster(1);
    let own = Arc::new(OnceLock::<Client>::new());
    let other = client(&cluster);
    let (sender, calls) = mpsc::channel();
    let in_hook = Arc::clone(&own);
    let another = other.clone();
    let builder = cluster.builder().on_revoke(move |revocation| {
        let own = in_hook.get().expect("set").clone();
        let another = another.clone();
        let sender = sender.clone();
        async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let results = [own.lock("cached").await.map(drop), own.close().await, another.lock("c").await.map(drop)];
            sender.send((revocation.name.to_string(), results.map(|result| result.map_err(|error| error.kind()))))
        }
    });
    let own = own.get_or_init(|| builder.build().expect("a client"));
    drop((own.lock("a").await, own.lock("cached").await));
    drop(other.lock("a").await.expect("held"));
    let refused = Err(ErrorKind::Invalid);
    assert_eq!(calls.try_recv(), Ok(("a".to_owned(), [refused, refused, Ok(())])));
    own.close().await.expect("closed");
    assert_eq!(calls.try_recv().expect("the close flushes").0, "cached");
}
