//! Semaphores, run-once and the wait graph on three real server processes.

#![expect(clippy::disallowed_methods, reason = "periods are in real time; the bans are for the simulator")]

use std::assert_matches;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use lock_client::{
    AcquireError, ForceRelease, LockClient, LockName, Mode, Once, OnceError, Period, Permit, PermitChange, PermitError,
    QueryError, Resource, Retry, RunOutcome, RunRequest, Schedule, SemaphoreEvent, SemaphoreWatch, member_about,
};
use plumeria_tests::lab::{Cluster, StopSignal, Turn};
use test_cluster::wait::until_async;
use tokio::time::{sleep, timeout};

/// Deadline for a whole test, long enough even for a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);
const LEASE: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3600);

fn on_a_cluster(test: impl AsyncFnOnce(&mut Cluster)) {
    let _turn = Turn::wait();
    plumeria_tests::program::runtime().expect("a runtime").block_on(async {
        let server = Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"));
        let mut cluster = Cluster::start(server, 3).expect("three servers");
        cluster.agree_on_any_view().await.expect("a view");
        timeout(DEADLINE, test(&mut cluster)).await.expect("in time");
    });
}

async fn connect(cluster: &Cluster, name: &str) -> LockClient {
    let builder = LockClient::builder(cluster.endpoints()).name(name).lease(LEASE).connect_timeout(DEADLINE);
    builder.connect().await.expect("a session")
}

/// Starts an acquire, and returns once it is the last of this many waiters.
async fn enqueue_acquire(
    client: &LockClient,
    limit: u32,
    weight: u32,
    waiters: usize,
) -> tokio::task::JoinHandle<Permit> {
    let semaphore = client.semaphore("encode", limit).and_then(|all| all.with_weight(weight)).expect("a size");
    let acquire = tokio::spawn(async move { semaphore.acquire().await.expect("a permit") });
    until_async("it waits", async || {
        client.inspect_semaphore("encode").await.is_ok_and(|entry| entry.waiters.len() == waiters)
    })
    .await;
    acquire
}

async fn next_change(watch: &mut SemaphoreWatch) -> PermitChange {
    match watch.next().await.expect("an event") {
        SemaphoreEvent::Change(event) => event.change,
        other => panic!("not a change: {other:?}"),
    }
}

fn hour_at(time: SystemTime) -> Period {
    Period::containing(time, HOUR, Duration::ZERO).expect("a period")
}

#[test]
fn l33_permits_are_granted_in_order_with_the_lowest_free_slot_even_after_a_failover() {
    on_a_cluster(async |cluster| {
        let one = connect(cluster, "one").await;
        let other = connect(cluster, "other").await;
        let encode = one.semaphore("encode", 3).expect("a semaphore");
        let first = encode.acquire().await.expect("free");
        let second = encode.acquire().await.expect("free");
        assert!((first.slot(), second.slot()) == (0, 1) && first.token() < second.token());
        let _lock = other.acquire("encode", Mode::Exclusive).await.expect("locks have other names");

        let large = enqueue_acquire(&other, 3, 2, 1).await;
        assert!(encode.try_acquire().await.expect("an answer").is_none(), "it fits, but must not overtake");
        let small = enqueue_acquire(&one, 3, 1, 2).await;
        let error = encode.acquire_timeout(Duration::from_millis(50)).await.expect_err("others wait");
        assert!(error.to_string().starts_with("no permit was acquired within 50 ms"), "{error}");

        let primary = cluster.agree_on_any_view().await.expect("a view").primary;
        cluster.stop(primary, StopSignal::Kill).await.expect("it runs");
        drop(first);
        let large = large.await.expect("no panic");
        assert!(large.slot() == 0 && large.token() > second.token() && second.is_valid());
        let entry = one.inspect_semaphore("encode").await.expect("an answer");
        assert_eq!((entry.used(), entry.waiters.len()), (3, 1), "the acquire that timed out has left");

        drop(large);
        other.close().await.expect("closed");
        assert_eq!(small.await.expect("no panic").slot(), 0);
        let all = encode.with_weight(2).expect("a weight").try_acquire().await.expect("an answer");
        assert!(all.is_some(), "a try sees the releases of its own client");
    });
}

#[test]
fn l23_a_forced_permit_counts_until_its_holder_drops_it_and_a_watch_reports_each_step() {
    on_a_cluster(async |cluster| {
        let holder = connect(cluster, "holder").await;
        let operator = connect(cluster, "operator").await;
        let mut watch = operator.watch_semaphores("enc");
        assert_matches!(watch.next().await, Ok(SemaphoreEvent::State { semaphores, .. }) if semaphores.is_empty());
        let permit = holder.semaphore("encode", 1).expect("a semaphore").acquire().await.expect("free");
        let next = enqueue_acquire(&operator, 1, 1, 1).await;
        let force = ForceRelease { name: permit.name().clone(), token: permit.token(), now: false };
        assert_eq!(operator.force_permit(force).await.expect("an answer")[0].session, holder.session());
        permit.lost().await;
        let entry = operator.inspect_semaphore("encode").await.expect("an answer");
        assert!(entry.holders[0].blocked_ms.is_some() && entry.waiters.len() == 1, "{entry:?}");
        drop(permit);
        next.await.expect("no panic").release().await.expect("confirmed");
        use PermitChange::{Granted, Lost, Released, Waiting};
        for expected in [Granted, Waiting, Lost, Granted, Released] {
            assert_eq!(next_change(&mut watch).await, expected);
        }
        let primary = cluster.agree_on_any_view().await.expect("a view").primary;
        let metrics = cluster.metrics(primary).expect("a page");
        for line in ["plumeria_permits_lost_total 1", r#"plumeria_permit_grants_total{how="queued"} 1"#] {
            assert!(metrics.lines().any(|other| other == line), "{line} is not in {metrics}");
        }
    });
}

#[test]
fn l28_a_close_waits_for_a_permit_that_has_reported_its_validity_and_ends_its_waiters() {
    on_a_cluster(async |cluster| {
        let client = connect(cluster, "client").await;
        let other = connect(cluster, "other").await;
        let encode = client.semaphore("encode", 1).expect("a semaphore");
        let permit = encode.acquire().await.expect("free");
        assert!(!permit.valid_for().is_zero());
        let mut waiter = pin!(encode.acquire());
        assert!(futures::poll!(&mut waiter).is_pending());
        let mut close = pin!(client.close());
        timeout(Duration::from_millis(200), &mut close).await.expect_err("the promise holds");
        assert_eq!(waiter.await.expect_err("closed"), PermitError::Acquire(AcquireError::Closed));
        let encode = other.semaphore("encode", 1).expect("a semaphore");
        assert!(!permit.is_valid() && encode.try_acquire().await.expect("an answer").is_none());
        drop(permit);
        timeout(LEASE / 2, close).await.expect("the drop ends the wait").expect("closed");
        assert!(encode.try_acquire().await.expect("an answer").is_some());
    });
}

#[test]
fn the_permits_of_a_large_semaphore_are_listed_in_pages_and_end_with_an_expired_session() {
    on_a_cluster(async |cluster| {
        let operator = connect(cluster, "operator").await;
        let builder = LockClient::builder(cluster.endpoints()).lease(Duration::from_secs(3));
        let holder = builder.connect().await.expect("a session");
        let pool = holder.semaphore("pool", 2_500).expect("a semaphore");
        let permits = join_all((0..2_500).map(|_| pool.acquire())).await;
        let mut watch = operator.watch_semaphores("");
        let listed = operator.semaphores("").await.expect("an answer");
        assert!(listed[0].holders.iter().map(|permit| permit.slot).eq((0..2_500).map(Some)));
        let state = watch.next().await.expect("an event");
        assert_matches!(state, SemaphoreEvent::State { semaphores, .. } if semaphores[0].used() == 2_500);
        holder.abandon();
        assert!(permits.iter().all(|permit| permit.as_ref().is_ok_and(|permit| !permit.is_valid())));
        let all = operator.semaphore("pool", 2_500).and_then(|pool| pool.with_weight(2_500)).expect("a size");
        assert_eq!(all.acquire().await.expect("a permit").slot(), 0);
    });
}

#[test]
fn l35_a_period_has_one_run_also_after_a_restart_of_all_members_without_sessions() {
    on_a_cluster(async |cluster| {
        let now = SystemTime::now();
        let one = connect(cluster, "one").await;
        let hour = hour_at(now);
        let before = hour_at(now - HOUR);
        let calls = join_all(
            (0..4).map(|_| async { matches!(one.run_once("report", before, Retry::Never).await, Ok(Once::Run(_))) }),
        );
        assert_eq!(calls.await.into_iter().filter(|runs| *runs).count(), 1, "also among the users of one client");
        let Ok(Once::Run(run)) = one.run_once("report", hour, Retry::Never).await else { panic!("a new period") };
        let other = connect(cluster, "other").await;
        let active = other.run_once("report", hour, Retry::Never).await;
        assert_matches!(&active, Ok(Once::Active(Some(holder))) if holder.client == "one");
        drop(run);
        for client in [one, other] {
            client.close().await.expect("closed");
        }

        for id in 1..=3 {
            cluster.stop(id, StopSignal::Kill).await.expect("it runs");
        }
        for id in 1..=3 {
            cluster.launch(id).expect("a process");
        }
        let late = connect(cluster, "late").await;
        for period in [hour, before] {
            let done = late.run_once("report", period, Retry::Never).await;
            assert_matches!(&done, Ok(Once::Done(mark)) if mark.client == "one" && mark.period == hour);
        }
        let ahead = late.run_once("report", hour_at(now + 2 * HOUR), Retry::Never).await;
        assert_matches!(&ahead, Err(OnceError::Query(QueryError::Refused(why))) if why.contains("check both clocks"));
        let marks = late.marks("").await.expect("an answer");
        assert_eq!(late.delete_mark("rep").await, Ok(None));
        assert_eq!(late.delete_mark("report").await.expect("an answer").as_slice(), marks);
        assert_matches!(late.run_once("report", hour, Retry::Never).await, Ok(Once::Run(_)));
    });
}

#[test]
fn l39_primary_metrics_count_hung_overdue_and_failed_jobs() {
    on_a_cluster(async |cluster| {
        let client = connect(cluster, "cron").await;
        let past = hour_at(SystemTime::now() - 2 * HOUR);
        let next_start_ms = past.until_ms();
        let schedule = Schedule { expression: "@hourly".into(), time_zone: "UTC".into(), next_start_ms };
        let request = RunRequest::new(past, Retry::Never).with_schedule(schedule);
        let Ok(Once::Run(_hung)) = client.run_once_with("hung", request).await else { panic!("a new job") };
        let Ok(Once::Run(bad)) = client.run_once("bad", past, Retry::Never).await else { panic!("a new job") };
        bad.end(RunOutcome::Failed { status: Some(3) }).await.expect("stored");

        let lines = ["running", "hung", "overdue", "failed"].map(|it| format!("plumeria_jobs{{state=\"{it}\"}} 1\n"));
        let is_complete = |page: &str| {
            page.contains("plumeria_runs_failed_total 1\n") && lines.iter().all(|line| page.contains(line.as_str()))
        };
        // One count can take several scrapes.
        while !(1..=3).any(|id| is_complete(&cluster.metrics(id).expect("a page"))) {
            sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn a_client_takes_permits_and_runs_a_job_again_until_it_has_succeeded() {
    on_a_cluster(async |cluster| {
        let client = connect(cluster, "one").await;
        let hour = hour_at(SystemTime::now());
        let once = async || client.run_once("report", hour, Retry::AfterFailure).await.expect("an answer");
        assert_matches!(once().await, Once::Run(_));
        let Once::Run(run) = once().await else { panic!("the first run has failed") };
        run.succeeded().await.expect("marked");
        drop(run);
        assert_matches!(once().await, Once::Done(_));

        let encode = client.semaphore("encode", 1).expect("a semaphore");
        assert_matches!(encode.with_weight(2), Err(PermitError::Size(_)));
        let permit = encode.acquire().await.expect("free");
        assert!(encode.try_acquire().await.expect("an answer").is_none());
        permit.release().await.expect("confirmed");
        assert_eq!(client.semaphores("").await, Ok(Vec::new()));
    });
}

#[test]
fn the_wait_graph_shows_a_deadlock_through_a_lock_and_a_semaphore() {
    on_a_cluster(async |cluster| {
        let one = connect(cluster, "one").await;
        let other = connect(cluster, "other").await;
        let _guard = one.acquire("index", Mode::Exclusive).await.expect("free");
        let _permit = other.semaphore("encode", 1).expect("a semaphore").acquire().await.expect("free");
        let waiter = enqueue_acquire(&one, 1, 1, 1).await;
        assert_eq!(one.deadlocks("").await, Ok(Vec::new()));
        let mut index = pin!(other.acquire("index", Mode::Shared));
        assert!(futures::poll!(&mut index).is_pending());
        until_async("both wait", async || one.wait_graph("").await.is_ok_and(|graph| graph.queues().len() == 2)).await;

        let graph = one.wait_graph("").await.expect("an answer");
        let chain = graph.chain(&Resource::Lock(LockName::new("index").expect("a name")));
        let steps: Vec<_> =
            chain.iter().map(|step| format!("{} {}", step.queue.resource, step.queue.holders[0].client)).collect();
        assert_eq!(steps, ["lock 'index' one", "semaphore 'encode' other", "lock 'index' one"]);
        let cycles = one.deadlocks("").await.expect("an answer");
        assert_matches!(&cycles[..], [cycle] if cycle.links.len() == 2, "{cycles:?}");

        let sessions = one.sessions().await.expect("an answer");
        let counts: Vec<_> = sessions.iter().map(|entry| (entry.locks, entry.permits, entry.waits)).collect();
        assert_eq!(counts, [(1, 0, 1), (0, 1, 1)]);
        assert!(sessions.iter().all(|entry| entry.lease_left_ms.is_some_and(|left| left <= entry.lease_ms)));
        let about = member_about(&cluster.endpoint(2), None).await.expect("an answer").expect("a new member");
        assert_eq!((about.cluster_name.as_str(), about.version.as_str()), ("plumeria", env!("CARGO_PKG_VERSION")));
        waiter.abort();
    });
}
