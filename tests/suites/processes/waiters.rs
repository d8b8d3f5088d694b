//! Large numbers of waiters cost nothing while they are idle, and do not delay any release.

use std::assert_matches;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use lock_client::{LockClient, Mode};
use plumeria_tests::lab::{Checked, Cluster, Hosts, StopSignal, run_test};
use test_cluster::DEADLINE;
use test_size::short_or_long;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

fn server() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"))
}

/// The number of requests to these members whose kind starts with this text.
fn requests(cluster: &Cluster, members: &[u64], kind: &str) -> Checked<u64> {
    let pages = members.iter().map(|member| cluster.metrics(*member)).collect::<Result<Vec<_>, _>>()?;
    let sample = format!("_requests_total{{kind=\"{kind}");
    let lines = pages.iter().flat_map(|page| page.lines()).filter(|line| line.contains(&sample));
    Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum())
}

async fn wait_for_requests(cluster: &Cluster, members: &[u64], kind: &str, count: u64) -> Checked<()> {
    let began = Instant::now();
    while requests(cluster, members, kind)? < count {
        assert!(began.elapsed() < DEADLINE, "fewer than {count} requests of the kind {kind}");
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// The long variant measures the rate of 60,000 waiters.
#[test]
fn l11_idle_waiters_cause_no_requests_and_are_not_repeated_after_a_failover() {
    for &clients in short_or_long(&[2][..], &[1, 100]) {
        run_test(idle_waiters(clients, short_or_long(1200, 60_000)));
    }
}

/// Half of the waiters each want their own lock, and the rest want a permit from one semaphore.
async fn idle_waiters(clients: u64, count: u64) -> Checked<()> {
    let mut cluster = Cluster::start(server(), 3)?;
    cluster.agree_on_any_view().await?;
    let holder = LockClient::builder(cluster.endpoints()).connect().await?;
    let slots = |client: &LockClient| client.semaphore("slots", 1).expect("a semaphore");
    let permit = slots(&holder).acquire().await.expect("it is free");
    let locks = (0..count / 2).map(|lock| holder.acquire(lock.to_string(), Mode::Exclusive));
    let guards: Vec<_> = locks.collect::<FuturesUnordered<_>>().collect().await;
    let mut waiters = JoinSet::new();
    let mut all = Vec::new();
    for first in 0..clients {
        let client = LockClient::builder(cluster.endpoints()).connect().await?;
        for lock in (first..count / 2).step_by(clients as usize) {
            let (client, slots) = (client.clone(), slots(&client));
            waiters.spawn(async move { client.acquire(lock.to_string(), Mode::Exclusive).await.is_ok() });
            waiters.spawn(async move { slots.acquire().await.is_ok() });
        }
        all.push(client);
    }
    let began = Instant::now();
    while !holder.sessions().await.is_ok_and(|all| all.iter().map(|session| session.waits).sum::<u64>() >= count) {
        assert!(began.elapsed() < DEADLINE, "the waiters are not queued");
        sleep(Duration::from_millis(50)).await;
    }
    // Once a client has the answer to a later request, it also has the answers to its acquires.
    for client in &all {
        assert_matches!(slots(client).try_acquire().await, Ok(None));
    }

    // On a busy machine the view can change at any time, so any member may have been, or may become, the primary.
    let old = cluster.agree_on_any_view().await?;
    let others: Vec<u64> = (1..=3).filter(|member| *member != old.primary).collect();
    let old_acquires = requests(&cluster, &others, "acquire")?;
    let old_lists = requests(&cluster, &others, "query")?;
    cluster.stop(old.primary, StopSignal::Kill).await?;
    wait_for_requests(&cluster, &others, "query", old_lists + clients).await?;
    let began = Instant::now();
    let before = requests(&cluster, &others, "")?;
    let renewals = requests(&cluster, &others, "keep_alive")?;
    wait_for_requests(&cluster, &others, "keep_alive", renewals + (clients + 1) * short_or_long(2, 8)).await?;
    let idle = requests(&cluster, &others, "")? - before;
    let rate = idle as f64 / began.elapsed().as_secs_f64();
    let acquires = requests(&cluster, &others, "acquire")? - old_acquires;
    let lists = requests(&cluster, &others, "query")? - old_lists;
    let failovers = cluster.agree_on_any_view().await?.view - old.view;
    writeln!(
        std::io::stderr(),
        "{count} idle waiters of {clients} clients: {rate:.1} requests/s with renewals; \
         since the failover {acquires} acquires and {lists} lists"
    )?;
    // The first renewal can raise the floor, which changes the version.
    assert!(lists <= 3 * clients * failovers, "{lists} lists after {failovers} failovers");
    assert_eq!(acquires, 0);
    assert!(idle < count / 10, "{idle} requests");

    drop(permit);
    assert_matches!(waiters.join_next().await, Some(Ok(true)));
    holder.abandon();
    drop(guards);
    Ok(())
}

#[test]
fn with_flushes_of_200_ms_a_release_overtakes_20_000_acquires_of_its_client() {
    run_test(async {
        let hosts = Hosts::new()?;
        let mut cluster = Cluster::new(server(), Cluster::loopback(1)?)?;
        cluster.set_launcher(1, hosts.command_prefix(1)?);
        cluster.launch(1)?;
        cluster.agree_on_any_view().await?;
        let client = LockClient::builder(cluster.endpoints()).connect().await?;
        let slots = client.semaphore("slots", 1).expect("a semaphore");
        let permit = slots.acquire().await.expect("it is free");
        hosts.delay_flushes(1, Duration::from_millis(200))?;

        let mut waiters: Vec<_> = (0..20_000).map(|_| Box::pin(tokio::task::unconstrained(slots.acquire()))).collect();
        for waiter in &mut waiters {
            assert!(futures::poll!(waiter).is_pending());
        }
        permit.release().await?;
        let sent = requests(&cluster, &[1], "acquire_permit")?;
        assert!((2..20_000).contains(&sent), "the release has followed {sent} acquires");
        assert!(waiters.remove(0).await.is_ok());
        Ok(())
    });
}
