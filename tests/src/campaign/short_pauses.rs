//! Short, repeated pauses of members, as on a busy host or under a CPU limit.
//!
//! The pauses continue until one view has survived several of them and a holder has renewed its lease. The check does
//! not limit the number of views, because a busy test machine adds pauses of arbitrary length, which only delay
//! success. If the members' election timeout never increases, every pause of the primary causes a view change.

use std::time::Duration;

use lock_client::{LockGuard, Mode};
use lock_protocol::ViewSummary;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::fleet::DEADLINE;
use super::nemesis::{POLL, Scene};
use crate::lab::{Checked, wrong};

/// Minimum and maximum pause, in ms. The primary of an otherwise quiet cluster gives up after 500 ms. After the
/// shortest pause, the election timeout grows enough to cover the longest one.
const PAUSE_MS: (u64, u64) = (600, 750);
/// Minimum and maximum time between pauses, in ms.
const GAP_MS: (u64, u64) = (400, 700);
/// The views have settled once one view has survived this many pauses.
const SETTLED_PAUSES: u32 = 6;
/// Maximum number of pauses before the views must settle. Even if each of seven members has to be deposed twice, 40 are
/// enough.
const PAUSES_MAX: u32 = 60;
/// The holder's lease, which is the same allowance that the other checks give a busy machine.
const LEASE: Duration = DEADLINE;
/// A lease counts as renewed if its expiry has moved by this much. Smaller differences come from reading two clocks.
const RENEWAL_MIN: Duration = Duration::from_secs(1);

impl Scene<'_> {
    /// Injects a fault for which [`Fault::is_short_pauses`] is true, and checks its effects.
    pub(super) async fn run_short_pauses(&mut self, fault: Fault) -> Checked<()> {
        // Recovering from an earlier fault causes view changes of its own, so skip this step until that is over. Before
        // the first fault, there is nothing to recover from.
        if !self.faults.is_empty() && !self.await_sync().await {
            return Ok(());
        }
        *self.faults.entry(fault).or_default() += 1;
        let holder = self.cluster.client().name("holder").lease(LEASE).connect_timeout(DEADLINE).connect().await?;
        let name = format!("paused/{}", self.availability_checks);
        let guard = holder.acquire_timeout(name, Mode::Exclusive, DEADLINE).await?;

        self.pause_until_settled(fault, &guard).await?;

        self.availability_checks += 1;
        drop(guard);
        // If the close is not confirmed, the session ends when its lease expires.
        drop(holder.close().await);
        Ok(())
    }

    async fn pause_until_settled(&mut self, fault: Fault, guard: &LockGuard) -> Checked<()> {
        let first_lease_end = Instant::now() + guard.valid_for();
        let mut view = self.await_latest_view().await?;
        let first_view = view.id;
        let mut pauses_in_view = 0;
        for number in 0..PAUSES_MAX {
            let victims = self.choose_victims(fault, number, view.primary);
            self.log_event(&format!("{fault}: members {victims:?} in view {}", view.id));
            self.pause_briefly(&victims).await?;
            sleep(Duration::from_millis(self.dice.between(GAP_MS))).await;
            self.handle_exits()?;

            let latest = self.await_latest_view().await?;
            if latest.id > view.id {
                view = latest;
                pauses_in_view = 0;
            } else {
                pauses_in_view += 1;
            }
            if !guard.is_valid() {
                return wrong(format!("a holder with a lease of {LEASE:?} lost its lock during short pauses"));
            }
            // Without a renewal, a valid guard would only show that its lease is long.
            let is_renewed = Instant::now() + guard.valid_for() > first_lease_end + RENEWAL_MIN;
            if pauses_in_view >= SETTLED_PAUSES && is_renewed {
                self.log_event(&format!("settled after {} pauses and {} views", number + 1, view.id - first_view));
                return Ok(());
            }
        }
        wrong(format!("the views do not settle: {PAUSES_MAX} short pauses caused {} views", view.id - first_view))
    }

    /// The members to stop in the pause with this number. At least every other pause stops the primary.
    fn choose_victims(&mut self, fault: Fault, number: u32, primary: u64) -> Vec<u64> {
        let running = self.cluster.live();
        if fault == Fault::ShortPausesAll {
            running
        } else if number.is_multiple_of(2) {
            vec![primary]
        } else {
            vec![*self.dice.pick(&running)]
        }
    }

    async fn pause_briefly(&mut self, members: &[u64]) -> Checked<()> {
        for id in members {
            self.cluster.signal(*id, Signal::STOP)?;
        }
        sleep(Duration::from_millis(self.dice.between(PAUSE_MS))).await;
        for id in members {
            self.cluster.signal(*id, Signal::CONT)?;
        }
        Ok(())
    }

    /// Waits until any member reports a view.
    async fn await_latest_view(&self) -> Checked<ViewSummary> {
        let deadline = Instant::now() + DEADLINE;
        while Instant::now() < deadline {
            if let Some(view) = self.latest_view().await {
                return Ok(view);
            }
            sleep(POLL).await;
        }
        wrong(format!("no member reports a view within {DEADLINE:?}"))
    }
}
