//! Faults that a cluster must tolerate indefinitely: slow disks, slow links, wall-clock steps and blocked output.

use std::time::Duration;

use lock_client::{Builder, Mode};
use tokio::time::{Instant, sleep, timeout};

use super::fault::Fault;
use super::fleet::DEADLINE;
use super::nemesis::{Scene, Undo};
use super::network::{HUB, Link, LinkFaults};
use super::testbed::{client_node, member_node};
use crate::lab::{Checked, wrong};
use crate::simulator::dice::MILLION;

/// Minimum and maximum flush delay, in ms.
const FLUSH_MS: (u64, u64) = (64, 2000);
/// Minimum and maximum round-trip time of a slow link, in ms.
const ROUND_TRIP_MS: (u64, u64) = (128, 1000);
/// A round lasts at least this many times its slowest flush or round trip. Short rounds get milder faults, so that they
/// finish quickly.
const DELAYS_PER_ROUND: u64 = 20;
/// Minimum and maximum wall-clock step, in seconds.
const STEP_S: (u64, u64) = (1, 1 << 25);
/// The same range with TLS. A host rejects the certificates if its clock is more than a day behind their creation time.
const STEP_WITH_TLS_S: (u64, u64) = (1, 1 << 11);
/// How many flushes and round trips a failover, a new session and a grant may take in total, on top of [`DEADLINE`].
const FLUSHES_MAX: u32 = 40;
const ROUND_TRIPS_MAX: u32 = 60;
/// Lease of the client that checks the service, which outlasts any check.
const LEASE: Duration = Duration::from_secs(300);
/// Delay before that client retries.
const PAUSE: Duration = Duration::from_millis(100);

/// The delays caused by the active faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delays {
    pub(super) flush: Duration,
    pub(super) round_trip: Duration,
}

impl Scene<'_> {
    /// Injects lasting faults, and may also kill or stop the primary. A new client must be granted a lock while the
    /// faults are active. Returns false if the members were not in sync beforehand.
    pub(super) async fn run_lasting_faults(&mut self, lasting: &[Fault], among: &[Fault]) -> Checked<bool> {
        let (true, Some(primary)) = (self.await_sync().await, self.primary().await) else { return Ok(false) };
        let members = self.cluster.listed().len();
        let mode = self.cluster.durability();
        let mut blows: Vec<Fault> = [Fault::KillPrimary, Fault::StopPrimary].into();
        blows.retain(|blow| members >= 3 && among.contains(blow));
        let blow = (!blows.is_empty() && self.dice.chance(MILLION / 3 * 2)).then(|| *self.dice.pick(&blows));
        if blow.is_some_and(|blow| blow.destroys_log(mode)) && !self.may_lose_store().await {
            return Ok(false);
        }
        let mut undone = Vec::new();
        for fault in lasting {
            undone.extend(self.inject_if_tolerated(*fault).await?);
        }
        // No time has passed, so all members are still in sync and the cluster tolerates this.
        if let Some(blow) = blow {
            undone.extend(self.inject(blow, primary).await?);
        }
        self.check_available().await?;
        let hold = self.dice.log_uniform((500, 4000));
        sleep(Duration::from_millis(hold)).await;
        self.undo(undone).await?;
        self.check_available().await?;
        Ok(true)
    }

    /// Checks that a new client is granted a free lock within a time that depends on the delays.
    async fn check_available(&mut self) -> Checked<()> {
        let Delays { flush, round_trip } = self.delays;
        let limit = DEADLINE + FLUSHES_MAX * flush + ROUND_TRIPS_MAX * round_trip;
        let began = Instant::now();
        let name = format!("endured/{}", self.availability_checks);
        let delays = format!("flushes of {flush:?} and round trips of {round_trip:?}");
        if let Err(last) = retry_within(limit, || acquire(self.cluster.client(), &name, limit)).await {
            return wrong(format!("with {delays}, a free lock is not granted within {limit:?}: {last}"));
        }
        self.availability_checks += 1;
        self.log_event(&format!("served after {:.1?} with {delays}", began.elapsed()));
        Ok(())
    }

    /// Injects a fault for which [`Fault::is_lasting`] is true.
    pub(super) fn inject_lasting(&mut self, fault: Fault, member: u64, slot: usize) -> Checked<Vec<Undo>> {
        let mut members = vec![member];
        if self.dice.chance(MILLION / 3 * 2) {
            members = self.cluster.live();
        }
        match fault {
            Fault::SlowDisk => {
                let flush = self.draw_delay(FLUSH_MS);
                members.iter().try_for_each(|id| self.hosts.delay_flushes(member_node(*id), flush))?;
                self.delays.flush = flush;
                self.log_event(&format!("flushes take {flush:?}"));
                Ok(members.into_iter().map(Undo::SpeedUpDisk).collect())
            }
            Fault::FarLinks => {
                self.delay_links(&members);
                Ok(vec![Undo::Heal])
            }
            Fault::BlockedOutput => {
                // A removed member must be able to log, because its last log line shows that its exit was legitimate.
                members.retain(|id| !self.change_targets.contains(id));
                members.iter().try_for_each(|id| self.cluster.block_output(*id))?;
                Ok(members.into_iter().map(Undo::UnblockOutput).collect())
            }
            _ => {
                let node = if fault == Fault::ClientClockStep { client_node(slot) } else { member_node(member) };
                let range = if self.cluster.tls().is_some() { STEP_WITH_TLS_S } else { STEP_S };
                let seconds = self.dice.log_uniform(range).cast_signed() * *self.dice.pick(&[1, 1, -1]);
                self.hosts.step_clock(node, seconds)?;
                self.log_event(&format!("the time of day of node {node} steps by {seconds} s"));
                Ok(vec![Undo::ResetClock(node)])
            }
        }
    }

    /// Delays all of these members' links, including those to the driver.
    fn delay_links(&mut self, members: &[u64]) {
        let Some(network) = self.testbed.network() else { return };
        self.delays.round_trip = self.draw_delay(ROUND_TRIP_MS);
        let one_way_ms = self.delays.round_trip.as_millis() as u64 / 2;
        let link = Link { delay_ms: (one_way_ms, one_way_ms), ..Link::default() };
        let all = self.cluster.places().keys().copied().map(member_node);
        let all: Vec<u8> = all.chain((0..self.clients.len()).map(client_node)).chain([HUB]).collect();
        let ends = members.iter().flat_map(|id| all.iter().map(|other| (member_node(*id), *other)));
        network.set_faults(
            &ends.flat_map(|(one, other)| [((one, other), link), ((other, one), link)]).collect::<LinkFaults>(),
        );
        self.log_event(&format!("round trips of members {members:?} take {:?}", self.delays.round_trip));
    }

    fn draw_delay(&mut self, (low_ms, high_ms): (u64, u64)) -> Duration {
        let high_ms = (self.fault_duration.as_millis() as u64 / DELAYS_PER_ROUND).clamp(low_ms, high_ms);
        Duration::from_millis(self.dice.log_uniform((low_ms, high_ms)))
    }
}

/// Repeats an attempt until it succeeds. If that takes longer than `limit`, returns the last error.
async fn retry_within<F>(limit: Duration, mut attempt: impl FnMut() -> F) -> Result<(), String>
where
    F: Future<Output = anyhow::Result<()>>,
{
    let mut last = "no answer".to_owned();
    let attempts = async {
        while let Err(error) = attempt().await {
            last = error.to_string();
            sleep(PAUSE).await;
        }
    };
    let outcome = timeout(limit, attempts).await;
    outcome.map_err(|_| last)
}

/// Opens a session, acquires the lock, and closes the session in the background.
async fn acquire(builder: Builder, name: &str, limit: Duration) -> anyhow::Result<()> {
    let client = builder.name("endurance").lease(LEASE).connect_timeout(limit).connect().await?;
    // Shared, because an earlier attempt may still hold it.
    drop(client.acquire(name, Mode::Shared).await?);
    tokio::spawn(async move { client.close().await });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_service_that_only_rejects_or_never_answers_is_detected() {
        let limit = Duration::from_millis(10);
        assert_eq!(retry_within(limit, || ready(Ok(()))).await, Ok(()));

        let rejected = retry_within(limit, || ready(Err(anyhow::anyhow!("no primary")))).await;
        assert_eq!(rejected, Err("no primary".to_owned()));
        assert_eq!(retry_within(limit, pending).await, Err("no answer".to_owned()));
    }
}
