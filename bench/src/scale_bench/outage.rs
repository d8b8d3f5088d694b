//! Measures how long clients are stalled when the primary changes.
//!
//! The gap is the slowest acquire of a client that does nothing else. The measurement starts before the change is
//! requested and ends after it, so other delays can only make the gap longer.

use std::time::{Duration, Instant};

use lock_client::{MemberChange, change_members};
use rustix::process::Signal;

use super::probe::{Latencies, Probe};
use super::run::{REPLICAS, Scale};
use super::sessions::Sessions;
use super::table::Row;
use plumeria_tests::lab::{Checked, Cluster, ExpectedView, StopSignal, views, wrong};

/// Maximum number of rejected requests. A change is rejected if another view change got there first.
const REJECTIONS_MAX: u64 = 10;
/// Minimum duration of a hang. A hang of up to 2 s would raise the members' election timeout, and slow down the next
/// failover.
pub(super) const HANG_MIN: Duration = Duration::from_secs(3);

/// How the primary is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrimaryChange {
    /// `lockctl members promote`.
    Promote,
    /// SIGTERM and a restart, as in a rolling restart.
    Restart,
    /// SIGKILL and a restart.
    Kill,
    /// SIGSTOP until the clients are served and for at least [`HANG_MIN`], then SIGCONT. The connections
    /// stay open, as when a virtual machine is paused.
    Hang,
}

impl PrimaryChange {
    pub(super) fn name(self) -> &'static str {
        match self {
            PrimaryChange::Promote => "hand-over by command",
            PrimaryChange::Restart => "clean stop of the primary (rolling restart)",
            PrimaryChange::Kill => "SIGKILL of the primary",
            PrimaryChange::Hang => "SIGSTOP of the primary",
        }
    }
}

/// Expects all members to be active, with any of them as the primary.
pub(super) fn any_primary() -> ExpectedView {
    views(1..=u64::MAX, 1..=REPLICAS)
}

/// Changes the primary several times and returns the measured rows.
pub(super) async fn measure_outages(
    cluster: &mut Cluster,
    mut sessions: Option<&mut Sessions>,
    change: PrimaryChange,
    scale: &Scale,
    who: &str,
) -> Checked<Vec<Row>> {
    let times = scale.repetitions(change);
    let probe = Probe::start(&cluster.endpoints())?;
    let mut gaps = Vec::new();
    let mut all_served = Vec::new();
    let mut refused = 0;
    while (gaps.len() as u64) < times {
        cluster.agree(&any_primary()).await?;
        tokio::time::sleep(scale.pause).await;
        let primary = cluster.agree(&any_primary()).await?.primary;
        let mark = probe.mark();
        let began = Instant::now();
        if let Some(why) = change_primary(cluster, primary, change).await? {
            refused += 1;
            if refused > REJECTIONS_MAX {
                return wrong(format!("no other member becomes primary: {why}"));
            }
            continue;
        }
        if let Some(sessions) = sessions.as_deref_mut() {
            sessions.acquire_extra_locks().await?;
            all_served.push(began.elapsed());
        }
        gaps.push(probe.since(mark).await?.longest());
        match change {
            PrimaryChange::Promote => {}
            PrimaryChange::Restart | PrimaryChange::Kill => cluster.launch(primary)?,
            PrimaryChange::Hang => {
                tokio::time::sleep(HANG_MIN.saturating_sub(began.elapsed())).await;
                cluster.signal(primary, Signal::CONT)?;
            }
        }
    }
    probe.stop()?;
    cluster.agree(&any_primary()).await?;
    let mut rows = Vec::new();
    if times > 0 {
        let name = change.name();
        rows.push(Row::new(format!("{name}, gap of service, {who}"), Latencies::new(gaps).median_and_max()));
        if sessions.is_some() {
            let what = format!("{name}, until each of the sessions was granted a lock");
            rows.push(Row::new(what, Latencies::new(all_served).median_and_max()));
        }
    }
    Ok(rows)
}

/// Changes the primary. Returns the reason if the request was rejected.
async fn change_primary(cluster: &mut Cluster, primary: u64, change: PrimaryChange) -> Checked<Option<String>> {
    match change {
        PrimaryChange::Kill => cluster.stop(primary, StopSignal::Kill).await.map(|()| None),
        PrimaryChange::Hang => cluster.signal(primary, Signal::STOP).map(|()| None),
        PrimaryChange::Restart => cluster.stop(primary, StopSignal::Term).await.map(|()| None),
        PrimaryChange::Promote => {
            let change = MemberChange::Promote { member: primary % REPLICAS + 1 };
            Ok(match change_members(&cluster.endpoint(primary), None, change).await {
                Ok(Ok(_)) => None,
                Ok(Err(refusal)) => Some(refusal.to_string()),
                Err(error) => Some(error.to_string()),
            })
        }
    }
}
