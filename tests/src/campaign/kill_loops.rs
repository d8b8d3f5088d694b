//! The "kill loops" preset. Instead of injecting random faults, it kills members repeatedly, waiting each time until
//! all are back in sync.
//!
//! On top of the checks that every round makes:
//!
//! - Locks survive a kill with the same session and token (`ledger.rs`).
//! - Each member logs what it found at startup, how much it replayed and how long that took. These numbers must be
//!   consistent with each other, the mode and the clock ([`StartReport`]).

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::fleet::DEADLINE;
use super::ledger::Ledger;
use super::nemesis::Scene;
use crate::lab::{Checked, StartReport, outlives_process, wrong};
use crate::simulator::dice::MILLION;

/// Number of grants between kills.
const GRANTS: u64 = 20;
const POLL: Duration = Duration::from_millis(10);

/// Numbers of kills in a round.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct KillLoops {
    /// Number of times that a random member is killed in each mode.
    #[arg(long, default_value_t = 100)]
    pub kills: u64,
    /// Number of times that all members are killed at once. Not in epoch-ss, which does not survive
    /// it.
    #[arg(long, default_value_t = 30)]
    pub at_once: u64,
}

impl Scene<'_> {
    /// Runs both loops, and returns the members' startup reports.
    pub(super) async fn kill_loops(&mut self, loops: KillLoops) -> Checked<Vec<StartReport>> {
        let all = self.cluster.live();
        let mode = self.cluster.durability();
        let at_once = if outlives_process(mode) { loops.at_once } else { 0 };
        let mut ledger = Ledger::start(&self.client_config.endpoints).await?;
        let mut returns = Vec::new();
        for number in 0..loops.kills + at_once {
            let (fault, victims) = if number < loops.kills {
                (Fault::Kill, vec![*self.dice.pick(&all)])
            } else {
                (Fault::KillAll, all.clone())
            };
            self.wait_for_progress().await?;
            ledger.acquire_next().await?;
            *self.faults.entry(fault).or_default() += 1;
            self.log_event(&format!("{mode}, kill {}: {victims:?}", number + 1));
            returns.extend(self.restart(&victims).await?);
            self.cluster.agree_on_any_view().await?;
            ledger.check_intact().await?;
        }
        ledger.end().await?;
        Ok(returns)
    }

    /// Kills these members, restarts them, and checks their reports.
    async fn restart(&mut self, victims: &[u64]) -> Checked<Vec<StartReport>> {
        let before = self.cluster.statuses().await;
        self.kill(victims).await?;
        if victims.len() == 1 && self.dice.chance(MILLION / 2) {
            // The others continue without it.
            self.wait_for_progress().await?;
        }
        let log_bytes = victims.iter().map(|id| self.cluster.log_bytes(*id)).collect::<Checked<Vec<u64>>>()?;
        let began = Instant::now();
        let mode = self.cluster.durability();
        let mut returns = Vec::new();
        victims.iter().try_for_each(|id| self.launch(*id))?;
        for (id, log_bytes) in victims.iter().zip(log_bytes) {
            let back = loop {
                if let Some(back) = self.cluster.start_report(*id, log_bytes)? {
                    break back;
                }
                self.handle_exits()?;
                if began.elapsed() > 2 * DEADLINE {
                    return wrong(format!("member {id} has not caught up within {:?}", 2 * DEADLINE));
                }
                sleep(POLL).await;
            };
            let executed_before = before.get(id).map_or(0, |status| status.applied_op);
            back.check_plausible(outlives_process(mode), began.elapsed(), executed_before)?;
            self.log_event(&format!("{mode} member {id}: {back:?}"));
            returns.push(back);
        }
        Ok(returns)
    }

    /// Waits for [`GRANTS`] further grants.
    async fn wait_for_progress(&self) -> Checked<()> {
        let grants = || self.client_config.reports.open().calls.grants;
        let enough = grants() + GRANTS;
        let began = Instant::now();
        while grants() < enough {
            if began.elapsed() > DEADLINE {
                return wrong(format!("the clients are not granted {GRANTS} locks within {DEADLINE:?}"));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

/// Summarises the members' starts in one line.
pub(super) fn summary(returns: &[StartReport]) -> String {
    let found = || returns.iter().filter_map(|back| back.found.as_ref());
    format!(
        "{} restarts: {} found a store ({} not clean) in {}, {} entries replayed, {} bytes skipped; {} were \
         sent a snapshot; caught up in {}",
        returns.len(),
        found().count(),
        found().filter(|found| found.outcome != "Clean").count(),
        median_to_longest(found().map(|found| found.elapsed).collect()),
        found().map(|found| found.replayed_entries).sum::<u64>(),
        found().map(|found| found.skipped_bytes).sum::<u64>(),
        returns.iter().filter(|back| back.caught_up.installed_op > 0).count(),
        median_to_longest(returns.iter().map(|back| back.caught_up.elapsed).collect()),
    )
}

fn median_to_longest(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let at = |index: usize| times.get(index).copied().unwrap_or_default();
    format!("{:.1?} (median) to {:.1?}", at(times.len() / 2), at(times.len().saturating_sub(1)))
}
