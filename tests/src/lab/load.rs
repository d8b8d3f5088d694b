//! Scenarios 8 to 16: members die while clients compete for locks.

use rsm::BreakPoint;
use std::time::Duration;

use lock_client::LockClient;

use super::agreement::view;
use super::cluster::StopSignal;
use super::failure::{Checked, wrong};
use super::stage::{Fixture, Programs, Variant};

/// How long a client looks for a primary that does not exist.
const NO_PRIMARY_WITHIN: Duration = Duration::from_secs(1);

/// Scenario 8: no member dies.
pub(super) async fn no_member_dies(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.check_uninterrupted().await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 9: a backup dies.
pub(super) async fn backup_dies(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.stop(3).await?;
    stage.check_uninterrupted().await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 10: a backup dies and comes back.
pub(super) async fn backup_returns(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.stop(3).await?;
    stage.restart(3).await?;
    stage.await_view(&view(1, [1])).await?;
    stage.check_uninterrupted().await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 11: the primary dies.
pub(super) async fn primary_dies(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.stop(1).await?;
    let expected = view(2, [2, 3]);
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.finish(&expected).await
}

/// Scenario 12: the primary dies after the first acknowledgement. Ops that a majority has stored are not lost, and are
/// not executed twice if clients resend them.
pub(super) async fn primary_dies_after_first_ack(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.cluster.arm(1, BreakPoint::AfterFirstAck)?;
    stage.cluster.died_at_break_point(&[1]).await?;
    let expected = if way.restart_delay.is_zero() {
        // Member 1 may come back before the others have formed a new view, and may become its primary.
        stage.restart(1).await?;
        view(2, [1, 2, 3])
    } else {
        stage.await_view(&view(2, [2, 3])).await?;
        stage.restart(1).await?;
        view(2, [2, 3])
    };
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.finish(&expected).await
}

/// Scenario 13: a backup dies when an entry is durable but not yet acknowledged.
pub(super) async fn backup_dies_before_ack(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.cluster.arm(3, BreakPoint::BeforeAck)?;
    stage.cluster.died_at_break_point(&[3]).await?;
    stage.check_available().await?;
    stage.restart(3).await?;
    stage.check_uninterrupted().await?;
    stage.finish(&view(1, [1])).await
}

/// Scenario 14, with five members: a backup dies before it acknowledges, then the primary, then
/// another backup as it enters the next view.
pub(super) async fn backup_dies_entering(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 5).await?;
    stage.cluster.arm(5, BreakPoint::BeforeAck)?;
    stage.cluster.died_at_break_point(&[5]).await?;
    stage.check_uninterrupted().await?;
    stage.restart(5).await?;
    stage.await_view(&view(1, [1])).await?;

    stage.cluster.arm(4, BreakPoint::OnEnterView)?;
    stage.stop(1).await?;
    stage.cluster.died_at_break_point(&[4]).await?;
    // Members 2, 3 and 5 are a majority. If member 4 was the new primary, the view must change
    // again.
    let named = stage.cluster.primary_of(2).await?;
    let number = if named.is_none_or(|primary| primary == 4) { 3 } else { 2 };
    let agreed = stage.await_view(&view(number, [2, 3, 5])).await?;
    stage.check_available().await?;
    stage.restart(1).await?;
    stage.restart(4).await?;
    stage.await_view(&view(agreed.view, [agreed.primary])).await?;
    stage.check_available().await?;
    stage.finish(&view(agreed.view, [agreed.primary])).await
}

/// Scenario 15, with five members: the primary hands over, and its successor dies as it enters its
/// view.
pub(super) async fn next_primary_dies_entering(programs: Programs, way: Variant) -> Checked<()> {
    // There is no load before the handover, so all members are equally up to date and the one with the lowest number
    // becomes primary.
    let mut stage = Fixture::without_load(&programs, way, 5).await?;
    stage.check_available().await?;
    stage.cluster.arm(2, BreakPoint::OnEnterView)?;
    stage.cluster.agree_on_state(&view(1, [1])).await?;
    stage.cluster.send(1, StopSignal::Term)?;
    stage.cluster.died_at_break_point(&[2]).await?;
    if way.stop_signal == StopSignal::Kill {
        // The process may have exited already.
        drop(stage.cluster.send(1, StopSignal::Kill));
    }
    stage.cluster.wait_for_exit(1).await?;
    let agreed = stage.await_view(&view(3, [3, 4, 5])).await?;
    let expected = view(3, [agreed.primary]);
    stage.check_available().await?;
    stage.start_load().await?;
    stage.restart(1).await?;
    stage.restart(2).await?;
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.finish(&expected).await
}

/// Scenario 16: the primary is cut off from the other members during requests, and later
/// reconnected.
pub(super) async fn primary_is_cut_off(programs: Programs, way: Variant) -> Checked<()> {
    let mut stage = Fixture::under_load(&programs, way, 3).await?;
    stage.cluster.arm(1, BreakPoint::Partition)?;
    // From now on, a client that knows only the old primary cannot open a session.
    let lonely = LockClient::builder([stage.cluster.endpoint(1)]).name("lonely").connect_timeout(NO_PRIMARY_WITHIN);
    if let Ok(client) = lonely.connect().await {
        return wrong(format!("a primary without the others opened session {}", client.session()));
    }
    let agreed = stage.cluster.agree_among(&[2, 3], &view(2, [2, 3])).await?;
    stage.check_available().await?;
    stage.cluster.await_no_primary_among(&[1]).await?;
    let statuses = stage.cluster.await_statuses().await?;
    let old = &statuses[&1];
    if old.serving || old.view.as_ref().is_none_or(|view| view.id != 1) {
        return wrong(format!("the isolated member should not serve or know a new view: {old:?}"));
    }
    stage.cluster.disarm(1)?;
    let expected = view(2, [agreed.primary]);
    stage.await_view(&expected).await?;
    stage.check_available().await?;
    stage.finish(&expected).await
}
