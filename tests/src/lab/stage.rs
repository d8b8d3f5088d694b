//! The setup and teardown shared by all scenarios.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::agreement::{AgreedView, ExpectedView, view};
use super::cluster::{Cluster, OBSERVATION_TIME, StopSignal};
use super::failure::{Checked, disturbed, wrong};
use super::keeper::Keeper;
use super::storm::{Storm, StormSettings};

/// The binaries that the lab runs.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The lock server, with breakpoints.
    pub server: PathBuf,
    /// The lock tester, used as a client that can be killed.
    pub lock_tester: PathBuf,
}

/// Variant of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variant {
    /// How members are stopped.
    pub stop_signal: StopSignal,
    /// Delay between a member's exit and its restart.
    pub restart_delay: Duration,
}

/// A cluster, a client that holds a lock, and optionally load.
#[derive(Debug)]
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    pub(super) keeper: Keeper,
    storm: Option<Storm>,
    pub(super) variant: Variant,
}

/// Number of grants between two steps of a scenario.
const GRANTS_PER_STEP: u64 = 150;
/// Maximum wait for a grant if the primary does not change.
const GRANT_GAP_MAX: Duration = Duration::from_secs(10);

impl Fixture {
    /// A cluster in view 1 with member 1 as primary and all members in sync.
    pub(super) async fn without_load(programs: &Programs, way: Variant, size: u64) -> Checked<Fixture> {
        let mut cluster = Cluster::new(&programs.server, Cluster::loopback(size)?)?;
        cluster.tolerate_silence();
        (1..=size).try_for_each(|id| cluster.launch(id))?;
        cluster.agree(&view(1, [1])).await?;
        let keeper = Keeper::start(&cluster).await?;
        Ok(Fixture { cluster, keeper, storm: None, variant: way })
    }

    /// Like [`Fixture::without_load`], with load.
    pub(super) async fn under_load(programs: &Programs, way: Variant, size: u64) -> Checked<Fixture> {
        let mut stage = Fixture::without_load(programs, way, size).await?;
        stage.start_load().await?;
        Ok(stage)
    }

    /// Starts the load.
    pub(super) async fn start_load(&mut self) -> Checked<()> {
        let storm = Storm::start(&self.cluster.endpoints(), &StormSettings::default()).await?;
        storm.wait_for_grants(GRANTS_PER_STEP).await?;
        storm.measure_from_now();
        self.storm = Some(storm);
        Ok(())
    }

    /// Stops a member in the way that this variant specifies.
    pub(super) async fn stop(&mut self, id: u64) -> Checked<()> {
        self.cluster.stop(id, self.variant.stop_signal).await
    }

    /// Restarts a member after the variant's delay.
    pub(super) async fn restart(&mut self, id: u64) -> Checked<()> {
        sleep(self.variant.restart_delay).await;
        self.cluster.launch(id)
    }

    /// Checks that the service commits ops and that clients are granted locks.
    pub(super) async fn check_available(&mut self) -> Checked<()> {
        // The load may be running on cached locks, whereas a new lock needs a commit.
        self.keeper.is_served().await?;
        match &self.storm {
            Some(storm) => storm.wait_for_grants(GRANTS_PER_STEP).await,
            None => Ok(()),
        }
    }

    /// Checks that the service commits immediately, and that clients were granted locks without interruption.
    pub(super) async fn check_uninterrupted(&mut self) -> Checked<()> {
        let asked_at = Instant::now();
        self.keeper.is_served().await?;
        let took = asked_at.elapsed();
        match &self.storm {
            _ if took > GRANT_GAP_MAX => disturbed(format!("a commit took {took:?}")),
            Some(storm) => {
                storm.wait_for_grants(GRANTS_PER_STEP).await?;
                storm.check_no_gap_longer_than(GRANT_GAP_MAX)
            }
            None => Ok(()),
        }
    }

    /// Checks that nothing is committed, no view is formed and no lock is granted while there is no
    /// majority.
    pub(super) async fn stands_still(&mut self) -> Checked<()> {
        let Fixture { cluster, keeper, .. } = self;
        let (still, unserved) = tokio::join!(cluster.stands_still(), keeper.check_unavailable(OBSERVATION_TIME));
        still.and(unserved)?;
        cluster.await_no_primary_among(&cluster.live()).await
    }

    /// Waits until all running members are active in this view. Under load, states are only compared at the end.
    pub(super) async fn await_view(&self, expected: &ExpectedView) -> Checked<AgreedView> {
        match &self.storm {
            Some(_) => self.cluster.agree(expected).await,
            None => self.cluster.agree_on_state(expected).await,
        }
    }

    /// The final checks of every scenario: the load found no errors, all live members have the same state, and a new
    /// client is granted exactly the free locks.
    pub(super) async fn finish(mut self, expected: &ExpectedView) -> Checked<()> {
        if let Some(storm) = self.storm.take() {
            let report = storm.stop().await?;
            if report.grants < GRANTS_PER_STEP {
                return wrong(format!("the load had only {} grants", report.grants));
            }
        }
        self.cluster.agree_on_state(expected).await?;
        self.keeper.hand_over(&self.cluster).await?;
        self.cluster.agree_on_state(expected).await?;
        Ok(())
    }
}
