//! Scenarios 0 to 7: view changes without load.
//!
//! In the MIT labs, views shrink and grow. Ours do not, because a member that is down stays listed.

use std::time::Duration;

use rsm::BreakPoint;

use super::agreement::view;
use super::cluster::StopSignal;
use super::failure::{Checked, wrong};
use super::stage::{Fixture, Programs, Variant};

/// Several ticks, because a primary can still hand over to a member that it has heard from within the last tick.
const SILENCE: Duration = Duration::from_millis(100);

/// Scenario 0: the members start.
pub(super) async fn members_start(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    stage.check_available().await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 1: a backup dies.
pub(super) async fn backup_dies(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    stage.stop(3).await?;
    stage.check_available().await?;
    stage.cluster.check_view_unchanged(1).await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 2: the primary dies.
pub(super) async fn primary_dies(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    stage.stop(1).await?;
    let expected = view(2, [2, 3]);
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.finish(&expected).await
}

/// Scenario 3: a backup dies and comes back.
pub(super) async fn backup_returns(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    stage.stop(3).await?;
    stage.check_available().await?;
    stage.restart(3).await?;
    stage.await_view(&view(1, [1])).await?;
    stage.cluster.check_view_unchanged(1).await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 4: the majority is lost and restored twice, with different members.
pub(super) async fn majority_is_lost_twice(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    stage.stop(3).await?;
    stage.check_available().await?;
    stage.stop(2).await?;
    stage.stands_still().await?;
    // The primary has stepped down. It never resumes its view.
    stage.restart(3).await?;
    stage.await_view(&view(2, [1, 3])).await?;
    stage.check_available().await?;
    stage.stop(3).await?;
    stage.stands_still().await?;
    // If member 3 was primary, it may have handed over before it stopped.
    let now = stage.cluster.await_statuses().await?;
    let last = now[&1].view.as_ref().map_or(0, |view| view.id);
    stage.restart(2).await?;
    let agreed = stage.await_view(&view(last + 1, [1, 2])).await?;
    stage.check_available().await?;
    stage.restart(3).await?;
    stage.finish(&view(agreed.view, [agreed.primary])).await
}

/// Scenario 5: a proposer dies between prepare and accept. Members have promised, but none has
/// voted.
pub(super) async fn proposer_dies_after_prepare(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::without_load(&programs, way, 3).await?;
    if way.stop_signal == StopSignal::Term {
        // Member 1 proposes a view because it is handing over. Member 2 has promised.
        stage.stop(3).await?;
        stage.cluster.arm(1, BreakPoint::BetweenPrepareAndAccept)?;
        stage.cluster.send(1, StopSignal::Term)?;
        stage.cluster.died_at_break_point(&[1]).await?;
        stage.stands_still().await?;
        stage.restart(3).await?;
    } else {
        // Members 2 and 3 propose a view because the primary is dead. The first to reach the breakpoint dies.
        stage.cluster.arm(2, BreakPoint::BetweenPrepareAndAccept)?;
        stage.cluster.arm(3, BreakPoint::BetweenPrepareAndAccept)?;
        stage.stop(1).await?;
        let dead = stage.cluster.died_at_break_point(&[2, 3]).await?;
        let survivor = 5 - dead;
        stage.cluster.disarm(survivor)?;
        stage.stands_still().await?;
        stage.restart(dead).await?;
    }
    let agreed = stage.await_view(&view(2, [2, 3])).await?;
    stage.check_available().await?;
    stage.restart(1).await?;
    stage.finish(&view(2, [agreed.primary])).await
}

/// Scenario 6: a proposer dies between accept and decide. The accepted value is decided.
pub(super) async fn proposer_dies_after_accept(programs: Programs, way: Variant) -> Checked<()> {
    accepted_value_is_decided(&programs, way, false).await
}

/// Scenario 7: like scenario 6, but all voters restart before a majority is present.
pub(super) async fn voters_restart_after_accept(programs: Programs, way: Variant) -> Checked<()> {
    accepted_value_is_decided(&programs, way, true).await
}

/// Member 1 hands over while member 2 is down, so it proposes member 3, the next of the equally up-to-date members. A
/// proposal that ignored the accepted value would usually pick member 2.
async fn accepted_value_is_decided(programs: &Programs, way: Variant, restart_voters: bool) -> Checked<()> {
    let mut stage = Fixture::without_load(programs, way, 4).await?;
    stage.stop(2).await?;
    tokio::time::sleep(SILENCE).await;
    stage.check_available().await?;
    stage.cluster.arm(1, BreakPoint::BetweenAcceptAndDecide)?;
    stage.cluster.agree_on_state(&view(1, [1])).await?;
    stage.cluster.send(1, StopSignal::Term)?;
    stage.cluster.died_at_break_point(&[1]).await?;
    stage.stands_still().await?;
    if restart_voters {
        stage.stop(4).await?;
        stage.stop(3).await?;
        stage.restart(3).await?;
        stage.restart(4).await?;
        stage.stands_still().await?;
        let lasts = stage.cluster.await_statuses().await?;
        if lasts.values().any(|status| status.view.as_ref().is_none_or(|view| view.id != 1)) {
            return wrong(format!("two of four members formed a view, or forgot one: {lasts:?}"));
        }
    }
    stage.restart(2).await?;
    let expected = view(2, [3]);
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.restart(1).await?;
    stage.finish(&expected).await
}
