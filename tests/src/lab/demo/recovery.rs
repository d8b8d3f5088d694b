//! A backup is killed and restarted in each durability mode. This is a scaled-down version of `bench/run recovery`.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use lock_client::{LockClient, LockGuard, MemberChange};
use rsm::Durability;
use tokio::time::{Instant, sleep};

use super::{BUILD, acquire, await_counter, connect, expect_holder, start};
use crate::lab::cluster::{DEADLINE, POLL};
use crate::lab::durability::SHARED_MEMORY;
use crate::lab::start_report::number;
use crate::lab::{Checked, Cluster, StartReport, StopSignal, outlives_process, views, wrong};

/// The ranges of locks that are in the backup's snapshot, that are only in its log, and that it misses while it is
/// down.
const IN_SNAPSHOT: Range<u32> = 0..4_000;
const IN_LOG: Range<u32> = 4_000..4_800;
const MISSED: Range<u32> = 4_800..5_000;
const CONCURRENT_REQUESTS: usize = 100;
/// The last locks of [`IN_LOG`] are acquired one at a time, to measure the latency.
const TIMED_ACQUISITIONS: u32 = 101;
/// Large enough that the only snapshot is the one that the demo asks for.
const LOG_MIB: u64 = 16;

/// One row of the table.
struct Case {
    name: &'static str,
    mode: Durability,
    /// The parent of the members' data directories.
    parent_dir: PathBuf,
    crash: Crash,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Crash {
    Process,
    /// The member also loses its shared memory.
    Host,
}

/// What the restarted member did to get its state back.
struct Recovery {
    source: &'static str,
    /// Bytes read from its own log.
    read_bytes: u64,
    skipped_bytes: u64,
    replayed_entries: u64,
    fetched_entries: u64,
}

/// Compares how the durability modes recover.
///
/// # Errors
/// Fails if a member loses a lock, or recovers in a way that does not match its mode.
pub async fn recovery(server: &Path) -> Checked<()> {
    let disk = std::env::temp_dir();
    let case = |name, mode, parent_dir: &Path, crash| Case { name, mode, parent_dir: parent_dir.into(), crash };
    let cases = [
        case("nvm, mapped", Durability::Nvm, Path::new(SHARED_MEMORY), Crash::Process),
        // On a disk, these two modes run the same code.
        case("nvm or full-ss", Durability::Nvm, &disk, Crash::Process),
        case("ring", Durability::Ring, &disk, Crash::Process),
        case("ring, host crash", Durability::Ring, &disk, Crash::Host),
        case("epoch-ss", Durability::EpochSs, &disk, Crash::Process),
    ];
    println!(
        "In each mode, a backup takes a snapshot of {} locks, logs {} more, is killed, misses {}, and restarts.",
        IN_SNAPSHOT.len(),
        IN_LOG.len(),
        MISSED.len()
    );
    println!("It is then made primary, and must know the holder and the token of every lock.\n");
    println!("mode              recovers from  skipped    read  replayed  fetched  in sync after   acquire");
    for case in &cases {
        run(server, case).await?;
    }
    println!("\nA member skips the part of its log that its snapshot covers, and reads only the rest.");
    println!("The replayed and fetched columns count log entries. One entry can hold many acquisitions.");
    println!("The last column is the median latency before the crash.");
    println!("The disk is {}, and {SHARED_MEMORY} stands in for persistent memory.", disk.display());
    println!("Timings are from one restart with a {BUILD}. See docs/reference/performance.md#recovery for benchmarks.");
    Ok(())
}

async fn run(server: &Path, case: &Case) -> Checked<()> {
    let mut cluster = Cluster::new_in(&case.parent_dir, server, Cluster::loopback(3)?)?;
    cluster.set_durability(case.mode)?;
    cluster.set_log_mib(LOG_MIB);
    // A member without its log is only readmitted after several timeouts, so longer timeouts would distort its row.
    if outlives_process(case.mode) {
        cluster.tolerate_silence();
    }
    let backup = start(&mut cluster).await?.primary % 3 + 1;
    let client = connect(&cluster, "holder").await?;

    let mut guards = acquire_all(&client, IN_SNAPSHOT).await?;
    take_snapshot(&cluster, backup).await?;
    let first_timed = IN_LOG.end - TIMED_ACQUISITIONS;
    guards.extend(acquire_all(&client, IN_LOG.start..first_timed).await?);
    let mut latencies = Vec::new();
    for lock in first_timed..IN_LOG.end {
        let began = Instant::now();
        guards.push(acquire(&client, &lock_name(lock)).await?);
        latencies.push(began.elapsed());
    }
    latencies.sort_unstable();

    crash(&mut cluster, backup, case.crash).await?;
    guards.extend(acquire_all(&client, MISSED).await?);
    let (log, in_sync_after) = restart(&mut cluster, backup).await?;
    let recovery = match case.crash {
        Crash::Process => after_process_crash(&log, case.mode)?,
        Crash::Host => after_host_crash(&log)?,
    };

    promote(&cluster, backup).await?;
    let checks = stream::iter(&guards).map(|guard| expect_holder(&client, guard));
    checks.buffer_unordered(CONCURRENT_REQUESTS).try_collect::<()>().await?;
    println!(
        "{:<17} {:<13} {:>5} kB {:>4} kB {:>9} {:>8} {:>11} ms {:>6.2} ms",
        case.name,
        recovery.source,
        recovery.skipped_bytes.div_ceil(1000),
        recovery.read_bytes.div_ceil(1000),
        recovery.replayed_entries,
        recovery.fetched_entries,
        in_sync_after.as_millis(),
        latencies[latencies.len() / 2].as_secs_f64() * 1e3,
    );
    Ok(())
}

fn lock_name(number: u32) -> String {
    format!("orders/{number}")
}

async fn acquire_all(client: &LockClient, locks: Range<u32>) -> Checked<Vec<LockGuard>> {
    let requests = stream::iter(locks).map(|lock| async move { acquire(client, &lock_name(lock)).await });
    requests.buffer_unordered(CONCURRENT_REQUESTS).try_collect().await
}

/// A member takes a snapshot when it is asked for a backup.
async fn take_snapshot(cluster: &Cluster, id: u64) -> Checked<()> {
    cluster.agree_on_state(&views(1..=u64::MAX, cluster.live())).await?;
    let began = Instant::now();
    // On a busy machine, a view change can interrupt the request.
    while let Err(error) = lock_client::fetch_backup(&cluster.endpoint(id), None, || Ok(io::sink())).await {
        if began.elapsed() > DEADLINE {
            return wrong(format!("member {id} took no snapshot: {error}"));
        }
        sleep(POLL).await;
    }
    if outlives_process(cluster.durability()) {
        await_counter(cluster, id, "plumeria_snapshots_total", 1).await?;
    }
    Ok(())
}

async fn crash(cluster: &mut Cluster, id: u64, crash: Crash) -> Checked<()> {
    cluster.agree_on_state(&views(1..=u64::MAX, cluster.live())).await?;
    if cluster.durability() == Durability::Ring {
        cluster.await_mirrors().await?;
    }
    cluster.stop(id, StopSignal::Kill).await?;
    if crash == Crash::Host {
        cluster.wipe_memory(id)?;
    }
    Ok(())
}

/// Starts a member. Returns what it logged until it had caught up, and how long that took.
async fn restart(cluster: &mut Cluster, id: u64) -> Checked<(String, Duration)> {
    let log_bytes = cluster.log_bytes(id)?;
    let began = Instant::now();
    cluster.launch(id)?;
    loop {
        let log = cluster.logged_since(id, log_bytes)?;
        if log.contains(" caught up ") && log.ends_with('\n') {
            return Ok((log, began.elapsed()));
        }
        if began.elapsed() > DEADLINE {
            return wrong(format!("member {id} has not caught up within {DEADLINE:?}"));
        }
        sleep(POLL).await;
    }
}

/// A member that still has its log must recover from it, and fetch only the entries that it missed. A member without
/// one must copy the primary's state.
fn after_process_crash(log: &str, mode: Durability) -> Checked<Recovery> {
    let Some(StartReport { found, caught_up }) = StartReport::parse(log)? else {
        return wrong("the member has not caught up");
    };
    let fetched = Recovery {
        source: "the primary",
        read_bytes: 0,
        skipped_bytes: 0,
        replayed_entries: 0,
        fetched_entries: caught_up.appended_entries,
    };
    if !outlives_process(mode) {
        return match found {
            None => Ok(fetched),
            Some(found) => wrong(format!("the mode {mode} stores no log, but the member found {found:?}")),
        };
    }
    let has_copied_state = caught_up.installed_op != 0;
    match found {
        Some(found) if found.replayed_entries > 0 && found.skipped_bytes > 0 && !has_copied_state => Ok(Recovery {
            source: "its own log",
            read_bytes: found.scanned_bytes,
            skipped_bytes: found.skipped_bytes,
            replayed_entries: found.replayed_entries,
            ..fetched
        }),
        _ => {
            wrong(format!("in the mode {mode}, the member did not use its snapshot and log: {found:?}, {caught_up:?}"))
        }
    }
}

/// A ring member that has lost its memory must copy its log from its mirror.
fn after_host_crash(log: &str) -> Checked<Recovery> {
    let line_with = |text| log.lines().find(|line| line.contains(text));
    let (Some(copied), Some(caught_up)) = (line_with("restored from the mirror"), line_with(" caught up ")) else {
        return wrong("the member did not restore its log from its mirror");
    };
    Ok(Recovery {
        source: "its mirror",
        read_bytes: 0,
        skipped_bytes: 0,
        replayed_entries: 0,
        fetched_entries: number(copied, "entries")? + number(caught_up, "appended_entries")?,
    })
}

/// Makes this member the primary, so that it answers the queries.
async fn promote(cluster: &Cluster, id: u64) -> Checked<()> {
    let began = Instant::now();
    // On a busy machine, a view change can interrupt the request or undo it.
    loop {
        let primary = cluster.agree_on_state(&views(1..=u64::MAX, cluster.live())).await?.primary;
        if primary == id {
            return Ok(());
        }
        let change = MemberChange::Promote { member: id };
        let answer = lock_client::change_members(&cluster.endpoint(primary), None, change).await;
        if began.elapsed() > DEADLINE {
            return wrong(format!("member {id} was not promoted: {answer:?}"));
        }
        sleep(POLL).await;
    }
}
