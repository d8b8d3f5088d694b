//! Scenarios 17 to 22, which the MIT labs do not test.
//!
//! The first three catch bugs in published solutions to the labs, which nevertheless pass all the original tests: a
//! primary that restarts immediately serves from an empty table, a backup that restarts immediately blocks the group,
//! and a revoke that is lost with the primary is never resent.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command as Process, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use lock_client::{LockName, Mode};
use lock_protocol::{Command, Outcome};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep};

use super::agreement::{AgreedView, ExpectedView, view, views};
use super::cluster::{Cluster, DEADLINE, POLL, StopSignal};
use super::failure::{Checked, Failure, disturbed, wrong};
use super::raw::RawSession;
use super::stage::{Fixture, Programs, Variant};
use super::storm::connect;

const ROUNDS: u64 = 4;
/// Lease of the client that is killed.
const SHORT_LEASE: Duration = Duration::from_secs(2);
/// Enough locks for their ops to take several times the log space between two snapshots (1 MiB).
const LOCKS_FOR_SNAPSHOT: u64 = 16_000;
/// Maximum number of handovers until a member that was down becomes primary. One is usually enough.
const HAND_OVERS_MAX: u64 = 5;

fn name(text: &str) -> Checked<LockName> {
    LockName::new(text).map_err(|error| Failure::Wrong(error.to_string()))
}

fn with_any_primary(number: u64) -> ExpectedView {
    view(number, [1, 2, 3])
}

/// Scenario 17: the primary is killed and immediately restarted, several times. It never serves from an empty table.
pub(super) async fn primary_restarts_at_once(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    let mut agreed = AgreedView { view: 1, primary: 1 };
    for round in 1..=ROUNDS {
        stage.stop(agreed.primary).await?;
        stage.restart(agreed.primary).await?;
        // A new client asks as soon as any member answers.
        stage.keeper.check_still_holds(&stage.cluster).await?;
        agreed = stage.await_view(&with_any_primary(round + 1)).await?;
    }
    stage.finish(&view(agreed.view, [agreed.primary])).await
}

/// Scenario 18: backups are killed and immediately restarted, several times. The group keeps serving in the same view.
pub(super) async fn backup_restarts_at_once(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    for round in 0..ROUNDS {
        let backup = 2 + round % 2;
        stage.stop(backup).await?;
        stage.restart(backup).await?;
        stage.await_view(&view(1, [1])).await?;
        stage.check_uninterrupted().await?;
    }
    stage.finish(&view(1, [1])).await
}

/// Scenario 19: the primary dies with an unsent revoke. The next primary sends it.
pub(super) async fn revoke_is_lost(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    let mut agreed = AgreedView { view: 1, primary: 1 };
    for round in 1..=ROUNDS {
        // This holder fetches no notices and does not renew its lease until after the failover, so the first primary
        // cannot send it a revoke.
        let lost = name(&format!("revoked/{round}"))?;
        let mut holder = RawSession::open(&stage.cluster).await?;
        let token = holder.acquire(1, &lost).await?;
        // This client only caches the lock. The primary is killed while a revoke of this lock may
        // be in flight.
        let idle_name = format!("idle/{round}");
        let idle = connect(&stage.cluster.endpoints(), "idle", Duration::from_secs(60)).await?;
        let idle_token = idle.acquire_timeout(&idle_name, Mode::Exclusive, DEADLINE).await?.token();
        let waiter = connect(&stage.cluster.endpoints(), "waiter", Duration::from_secs(60)).await?;
        let wait_for = |name: String| {
            let waiter = waiter.clone();
            tokio::spawn(async move {
                waiter.acquire_timeout(name, Mode::Exclusive, DEADLINE).await.map(|guard| guard.token())
            })
        };
        let waits = wait_for(lost.to_string());
        await_waiter(&stage, &lost).await?;
        let wants = wait_for(idle_name);
        tokio::task::yield_now().await;
        stage.cluster.stop(agreed.primary, StopSignal::Kill).await?;
        let others: Vec<u64> = (1..=3).filter(|id| *id != agreed.primary).collect();
        let next = stage.cluster.agree(&view(agreed.view + 1, others)).await?;

        holder.await_revoke(&lost, token).await?;
        match holder.request(2, Command::Release { name: lost.clone(), token, requeue: None }).await? {
            Outcome::Released { .. } => {}
            other => return wrong(format!("the release of {lost} was answered with {other:?}")),
        }
        for (task, before) in [(waits, token), (wants, idle_token)] {
            let granted = task.await.map_err(|error| Failure::Wrong(format!("a waiter's task ended: {error}")))??;
            if granted <= before {
                return wrong(format!("the waiter was granted token {granted} after {before}"));
            }
        }
        stage.cluster.launch(agreed.primary)?;
        agreed = stage.cluster.agree(&view(next.view, [next.primary])).await?;
        holder.close().await?;
        idle.close().await?;
        waiter.close().await?;
    }
    stage.finish(&view(agreed.view, [agreed.primary])).await
}

/// Waits until the service reports a waiter for the lock.
async fn await_waiter(stage: &Fixture, name: &LockName) -> Checked<()> {
    let looker = connect(&stage.cluster.endpoints(), "looker", Duration::from_secs(60)).await?;
    let deadline = Instant::now() + DEADLINE;
    while looker.inspect(name.as_str()).await?.waiters.is_empty() {
        if Instant::now() > deadline {
            return wrong(format!("no client waits for {name}"));
        }
        sleep(POLL).await;
    }
    Ok(looker.close().await?)
}

/// Scenario 20: all members die and come back. They remember all holders.
pub(super) async fn all_restart(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    let kept = RawSession::open(&stage.cluster).await?;
    let cached = name("kept")?;
    let token = kept.acquire(1, &cached).await?;
    for id in 1..=3 {
        stage.cluster.send(id, way.stop_signal)?;
    }
    for id in 1..=3 {
        stage.cluster.wait_for_exit(id).await?;
    }
    sleep(way.restart_delay).await;
    for id in 1..=3 {
        stage.cluster.launch(id)?;
    }
    stage.keeper.check_still_holds(&stage.cluster).await?;
    // Resend the same request. It has already been executed, so it gets the same answer.
    let again = kept.acquire(1, &cached).await?;
    if again != token {
        return wrong(format!("the same acquire was answered with token {token} and, after a restart of all, {again}"));
    }
    stage.check_available().await?;
    kept.close().await?;
    // The number of views depends on how far apart the members stop and start.
    stage.finish(&views(2..=u64::MAX, 1..=3)).await
}

/// Scenario 21: a client is killed while holding a lock. The lock is granted again once the lease expires, and not
/// before.
pub(super) async fn client_dies(programs: Programs, way: Variant) -> Checked<()> {
    let stage = Fixture::without_load(&programs, way, 3).await?;
    let mut holder = Holder::start(&programs, &stage.cluster, "mortal")?;
    let token = holder.token()?;
    let waiter = connect(&stage.cluster.endpoints(), "heir", Duration::from_secs(60)).await?;
    let waits = waiter.acquire_timeout("mortal", Mode::Exclusive, DEADLINE);
    let death = async {
        // The client renews its lease several times before it is killed.
        sleep(SHORT_LEASE).await;
        holder.kill()
    };
    let (granted, valid_until) = tokio::join!(waits, death);
    let granted = granted?;
    let granted_at = monotonic_time();
    let valid_until = valid_until?;
    if granted_at < valid_until {
        return wrong(format!(
            "the lock was granted {:?} before its dead holder's lease ended",
            valid_until.saturating_sub(granted_at)
        ));
    }
    if granted.token().0 <= token {
        return wrong(format!("the next holder got token {}, after {token}", granted.token()));
    }
    drop(granted);
    waiter.close().await?;
    stage.finish(&view(1, [1])).await
}

/// A process that holds a lock and prints when its validity ends.
struct Holder {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl Holder {
    fn start(programs: &Programs, cluster: &Cluster, name: &str) -> Checked<Holder> {
        let mut child = Process::new(&programs.lock_tester)
            .arg(cluster.endpoints().join(","))
            .args(["--hold", name, "--lease-ms", &SHORT_LEASE.as_millis().to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let Some(output) = child.stdout.take() else { return wrong("the holder has no output") };
        let (sender, lines) = mpsc::channel();
        // The thread exits together with the process that it reads from.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(Holder { child, lines })
    }

    /// Fencing token of the lock.
    fn token(&self) -> Checked<u64> {
        let line = self.lines.recv_timeout(DEADLINE).map_err(|_| Failure::Wrong("the holder gets no lock".into()))?;
        number_after(&line, "token")
    }

    /// Kills the process, and returns the last validity deadline that it printed.
    fn kill(&mut self) -> Checked<Duration> {
        self.child.kill()?;
        self.child.wait()?;
        let last = self.lines.iter().last();
        let Some(last) = last else { return wrong("the holder did not print how long it holds the lock") };
        Ok(Duration::from_nanos(number_after(&last, "until")?))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn number_after(line: &str, word: &str) -> Checked<u64> {
    let number = line.strip_prefix(word).and_then(|rest| rest.trim().parse().ok());
    number.map_or_else(|| wrong(format!("the holder should print '{word} NUMBER', but prints '{line}'")), Ok)
}

/// A clock shared by all processes on this host.
pub fn monotonic_time() -> Duration {
    let time = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(time.tv_sec);
    let nanoseconds = u32::try_from(time.tv_nsec);
    Duration::new(seconds.unwrap_or(0), nanoseconds.unwrap_or(0))
}

/// Scenario 22: a member loses its store, is listed again, copies a snapshot, is promoted, and becomes primary with one
/// other member. It must know about every holder and every request.
pub(super) async fn lost_store_is_replaced(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    let kept = RawSession::open(&stage.cluster).await?;
    let cached = name("kept")?;
    let token = kept.acquire(1, &cached).await?;
    // Write more than the log retains, so that a member with an empty store needs a snapshot.
    let hoarder = RawSession::open(&stage.cluster).await?;
    hoarder.acquire_long_names(LOCKS_FOR_SNAPSHOT).await?;
    stage.stop(1).await?;
    stage.cluster.wipe(1)?;
    stage.restart(1).await?;
    // View 2 has a new primary, view 3 lists the new store, and in view 4 that store is in sync.
    let mut agreed = stage.await_view(&view(4, [2, 3])).await?;
    // Among equally up-to-date members, the one with the lowest number takes over.
    for _ in 0..HAND_OVERS_MAX {
        stage.cluster.agree_on_state(&view(agreed.view, [agreed.primary])).await?;
        stage.cluster.stop(agreed.primary, StopSignal::Term).await?;
        let others: Vec<u64> = (1..=3).filter(|id| *id != agreed.primary).collect();
        let next = stage.await_view(&view(agreed.view + 1, others)).await?;
        if next.primary == 1 {
            stage.keeper.check_still_holds(&stage.cluster).await?;
            let again = kept.acquire(1, &cached).await?;
            if again != token {
                return wrong(format!("the same acquire was answered with {token}, and by the new store with {again}"));
            }
            stage.check_available().await?;
            kept.close().await?;
            hoarder.close().await?;
            return stage.finish(&view(next.view, [1])).await;
        }
        stage.cluster.launch(agreed.primary)?;
        agreed = stage.await_view(&view(next.view, [next.primary])).await?;
    }
    disturbed("member 1 did not become primary after several hand-overs")
}
