//! Members and clients on hosts with slow disks, slow links, clock steps and blocked output.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use lock_client::blocking::block_on;
use lock_client::{FencingToken, LockClient, Mode, SessionId};
use plumeria_tests::lab::{Checked, Cluster, Hosts, StopSignal, run_test};
use plumeria_tests::linearizability::locks::{Recorder, View, check};
use rustix::process::Signal;
use test_cluster::DEADLINE;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::{Instant, sleep, timeout};

/// Number of holders during a failover. Their renewals are spread across the renewal interval.
const HOLDERS: u32 = 8;
const ROUND_TRIP: Duration = Duration::from_millis(600);
/// The lease of holders that must renew during a test.
const SHORT_LEASE: Duration = Duration::from_secs(4);
/// The environment variable that passes the server's address to the process that runs [`hold`].
const HOLDER: &str = "PLUMERIA_HOLDER_OF";

fn server() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_lock-server-under-test"))
}

/// Prints a measurement even if the test passes.
fn report(line: &str) {
    writeln!(std::io::stderr(), "{line}").expect("stderr is open");
}

#[test]
fn with_slow_flushes_a_killed_primary_is_replaced_and_holders_keep_their_locks() {
    run_test(replace_slow_primary(Signal::KILL, "killed"));
}

#[test]
fn with_slow_flushes_a_stopped_primary_is_replaced_and_holders_keep_their_locks() {
    run_test(replace_slow_primary(Signal::STOP, "stopped"));
}

async fn replace_slow_primary(signal: Signal, how: &str) -> Checked<()> {
    let hosts = Hosts::new()?;
    let mut cluster = Cluster::new(server(), Cluster::loopback(3)?)?;
    for id in 1..=3 {
        cluster.set_launcher(id, hosts.command_prefix(1)?);
        cluster.launch(id)?;
    }
    cluster.agree_on_any_view().await?;
    let flush = Duration::from_millis(test_size::short_or_long(400, 1000));
    assert!(include_str!("../../../docs/operate/deploy.md").contains("lease ≥ 1 s + 30 × flush time"));
    let lease = Duration::from_secs(1) + 30 * flush;
    let mut holders = Vec::new();
    let mut guards = Vec::new();
    for number in 0..HOLDERS {
        let holder = LockClient::builder(cluster.endpoints()).lease(lease).connect().await?;
        guards.push(holder.acquire(format!("held/{number}").as_str(), Mode::Exclusive).await?);
        holders.push(holder);
        sleep(lease / 5 / HOLDERS).await;
    }
    hosts.delay_flushes(1, flush)?;
    let began = Instant::now();
    for name in ["first", "second"] {
        drop(holders[0].acquire(name, Mode::Exclusive).await?);
    }
    assert!(began.elapsed() >= 2 * flush, "the flushes are not slow");

    let old = cluster.agree_on_any_view().await?.primary;
    cluster.signal(old, signal)?;
    let began = Instant::now();
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    while !has_active_primary(&cluster, &others).await {
        assert!(began.elapsed() < DEADLINE, "no primary serves after {DEADLINE:?}");
        sleep(Duration::from_millis(20)).await;
    }
    let replaced = began.elapsed();
    // Each lease must be renewed by the new primary. An invalid guard never becomes valid again.
    let renewals = guards.iter().map(async |guard| {
        let mut least = guard.valid_for();
        while let Some(left) = Some(guard.valid_for()).filter(|left| *left <= least) {
            least = left;
            assert!(!least.is_zero(), "a holder lost its lock {:.1?} after the primary was {how}", began.elapsed());
            sleep(Duration::from_millis(20)).await;
        }
        least
    });
    let least = futures::future::join_all(renewals).await.into_iter().min().expect("there are holders");
    report(&format!(
        "flushes of {flush:?}, primary {how}: replaced after {replaced:.1?}, {least:.1?} of {lease:?} left"
    ));
    assert_eq!(holders[0].inspect("held/0").await?.holders[0].token, guards[0].token());
    assert!(guards.iter().all(|guard| guard.is_valid()));
    Ok(())
}

/// Whether one of these members is the active primary.
async fn has_active_primary(cluster: &Cluster, members: &[u64]) -> bool {
    let statuses = futures::future::join_all(members.iter().map(|id| cluster.status(*id))).await;
    statuses.into_iter().flatten().any(|status| status.serving && status.role == lock_client::Role::Primary)
}

#[test]
fn members_whose_stderr_is_a_full_pipe_replace_their_primary_and_stop_when_asked() {
    run_test(async {
        let mut cluster = Cluster::new(server(), Cluster::loopback(3)?)?;
        cluster.pipe_outputs()?;
        (1..=3).try_for_each(|id| cluster.launch(id))?;
        let old = cluster.agree_on_any_view().await?.primary;
        (1..=3).try_for_each(|id| cluster.block_output(id))?;
        cluster.stop(old, StopSignal::Kill).await?;
        let client = LockClient::builder(cluster.endpoints()).connect_timeout(DEADLINE).connect().await?;
        drop(client.acquire_timeout("free", Mode::Exclusive, DEADLINE).await?);
        client.close().await?;
        cluster.stop(old % 3 + 1, StopSignal::Term).await
    });
}

#[test]
fn a_client_connects_and_holds_a_lock_over_a_round_trip_of_600_ms() {
    run_test(async {
        // The member advertises the slow link's address, so that the client cannot discover a faster one.
        let mut cluster = Cluster::new(server(), Cluster::loopback(1)?)?;
        let near = format!("{}:7000", cluster.places()[&1].host);
        cluster.set_launcher(1, vec!["env".into(), format!("LOCK_SERVER_LISTEN={near}")]);
        cluster.launch(1)?;
        LockClient::builder([&near]).connect_timeout(DEADLINE).connect().await?.close().await?;
        let link = tokio::spawn(slow_link(tokio::net::TcpListener::bind(cluster.endpoint(1)).await?, near));

        let began = Instant::now();
        let builder = LockClient::builder(cluster.endpoints()).lease(SHORT_LEASE).connect_timeout(DEADLINE);
        let client = builder.connect().await?;
        let connected = began.elapsed();
        let guard = client.acquire_timeout("far", Mode::Exclusive, DEADLINE).await?;
        report(&format!(
            "round trip of {ROUND_TRIP:?}: session after {connected:.1?}, lock after {:.1?}",
            began.elapsed()
        ));
        assert!(connected >= 3 * ROUND_TRIP, "the link is not slow");
        sleep(SHORT_LEASE + ROUND_TRIP).await;
        assert!(guard.is_valid(), "the lease was not renewed");
        drop(guard);
        client.close().await?;
        link.abort();
        Ok(())
    });
}

/// Relays connections to `to` with a round trip of [`ROUND_TRIP`].
async fn slow_link(listener: tokio::net::TcpListener, to: String) {
    while let Ok((near, _)) = listener.accept().await {
        let to = to.clone();
        tokio::spawn(async move {
            // Simulate the TCP handshake.
            sleep(ROUND_TRIP).await;
            let Ok(far) = tokio::net::TcpStream::connect(to).await else { return };
            let near = near.into_split();
            let far = far.into_split();
            tokio::join!(delay(near.0, far.1), delay(far.0, near.1));
        });
    }
}

/// Forwards bytes after half a round trip.
async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut under_way) = tokio::sync::mpsc::channel(1024);
    let receive = async move {
        let mut bytes = Vec::new();
        while from.read_buf(&mut bytes).await.is_ok_and(|count| count > 0)
            && sender.send((Instant::now() + ROUND_TRIP / 2, std::mem::take(&mut bytes))).await.is_ok()
        {}
    };
    let send = async move {
        while let Some((due, bytes)) = under_way.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(receive, send);
}

#[test]
fn a_wall_clock_step_does_not_cut_guaranteed_validity_short() {
    if let Ok(endpoint) = std::env::var(HOLDER) {
        hold(endpoint);
    }
    run_test(async {
        let hosts = Hosts::new()?;
        let cluster = Cluster::start(server(), 1)?;
        cluster.agree_on_any_view().await?;
        let entrance = hosts.command_prefix(1)?;
        let mut holder = tokio::process::Command::new(&entrance[0]);
        holder.args(&entrance[1..]).arg(std::env::current_exe()?);
        holder
            .args(["--exact", "hosts::a_wall_clock_step_does_not_cut_guaranteed_validity_short"])
            .env(HOLDER, cluster.endpoint(1));
        let mut holder = holder.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(holder.stderr.take().expect("a pipe")).lines();
        let mut next = async || {
            let line = timeout(DEADLINE, lines.next_line()).await.expect("a line in time").expect("text");
            serde_json::from_str::<[u64; 4]>(&line.expect("the holder runs")).expect("a report")
        };
        let recorder = Recorder::new();
        let called = Recorder::now();
        let [session, token, mut until, _] = next().await;
        let held = recorder.acquire_at("a", SessionId(session), Mode::Exclusive, called).granted(FencingToken(token));

        let other = LockClient::builder(cluster.endpoints()).connect().await?;
        let call = recorder.acquire("a", other.session(), Mode::Exclusive);
        hosts.step_clock(1, 3600)?;
        let stepped = Recorder::now();
        // The holder learns of the step immediately, because its guard is invalid from then on.
        let reports = async {
            loop {
                match next().await {
                    [.., 0, ahead_s] => break assert!(ahead_s > 3000, "the guard ended before the step"),
                    [.., later, _] => until = until.max(later),
                }
                assert!(Recorder::now() < stepped + DEADLINE.as_nanos() as u64, "the client does not see the step");
            }
        };
        let granted = async {
            let guard = other.acquire_timeout("a", Mode::Exclusive, DEADLINE).await;
            guard.map(|guard| call.granted(guard.token()).release())
        };
        tokio::join!(reports, granted).1?;
        let ms = |time: u64| time.saturating_sub(stepped) / 1_000_000;
        report(&format!("clock step: promised for {} ms more, next grant after {} ms", ms(until), ms(Recorder::now())));
        held.guaranteed(until, None);
        held.lost(stepped);
        check(&recorder.history(), View::Users).unwrap_or_else(|violation| panic!("{violation}"));
        Ok(())
    });
}

/// Holds a guard forever. Prints its session, its token, the end of its validity or 0, and the number of seconds by
/// which the wall clock has been stepped.
#[expect(clippy::disallowed_methods, reason = "it watches the real clocks")]
fn hold(endpoint: String) -> ! {
    let client = block_on(LockClient::builder([endpoint]).lease(SHORT_LEASE).connect()).expect("a session");
    let guard = block_on(client.acquire("a", Mode::Exclusive)).expect("granted");
    let began = SystemTime::now();
    loop {
        let now = Recorder::now();
        let left = guard.valid_for();
        let until = if left.is_zero() { 0 } else { now + left.as_nanos() as u64 };
        let ahead_s = SystemTime::now().duration_since(began).unwrap_or_default().as_secs();
        report(&format!("{:?}", [client.session().0, guard.token().0, until, ahead_s]));
        std::thread::sleep(Duration::from_millis(50));
    }
}
