//! The old members that a restored cluster waits for (rules 3, 6 and 7 of [`crate::core::restore`]).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lock_protocol::Condition;
use parking_lot::Mutex;
use rsm::{Handle, MemberId, Status};
use tokio::sync::watch;
use wire::Tls;

use crate::core::restore::members;
use crate::core::restore::other_clusters::{Activity, Advice, Answer, RunningMember, removal_blocker};
use crate::shell::application::StateSummary;
use crate::shell::probe::ask_all;

/// Interval at which the awaited members are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The members of the old cluster whose absence pauses the wait after a restore. `Display` says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OldMembers {
    ids: Vec<MemberId>,
    /// One of them that is known to be running in another cluster.
    pub(crate) running: Option<RunningMember>,
}

impl OldMembers {
    /// Returns `None` if the cluster is not waiting, or if its wait is counting down.
    pub(crate) fn awaited(state_summary: &StateSummary, status: &Status) -> Option<OldMembers> {
        let ids = members::awaited(state_summary.restore_wait.and(status.view.as_ref())?);
        (!ids.is_empty()).then_some(OldMembers { ids, running: None })
    }
}

impl fmt::Display for OldMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.ids.iter().map(MemberId::to_string).collect();
        let (members, them) = if ids.len() == 1 { ("member", "it") } else { ("members", "them") };
        write!(f, "{} {members} {}. ", Condition::AwaitsOldMembers, ids.join(", "))?;
        match &self.running {
            Some(running) => write_advice(f, running),
            None => write!(
                f,
                "Start {them} without the old data, and with the running members listed in the 'cluster' setting. \
                 If the old data is permanently lost, you can instead run 'lockctl members remove {} \
                 --data-destroyed'",
                ids.join(" "),
            ),
        }
    }
}

/// The members cannot compare the states of two restores.
const OLDER_STATE_CAVEAT: &str =
    "(exception: if one restore printed a later time after 'the state is from', keep its cluster)";

fn write_advice(f: &mut fmt::Formatter<'_>, RunningMember { address, advice }: &RunningMember) -> fmt::Result {
    match advice {
        Advice::KeepActive => write!(
            f,
            "Another cluster is already active at {address}, so keep that one: stop the members of this restored \
             cluster, and restart them with empty data directories. If the other cluster is unrelated, stop its \
             member at that address instead"
        ),
        // A joining member can make either restore active before the operator acts, so both steps are conditional.
        Advice::KeepThisRestore(kept) => write!(
            f,
            "A second restored cluster is waiting at {address}, and only one can remain, so keep this one (cluster \
             {kept}). If the other cluster is still waiting for members, stop all its members and restart them with \
             empty data directories {OLDER_STATE_CAVEAT}"
        ),
        Advice::KeepOtherRestore(kept) => write!(
            f,
            "A second restored cluster is waiting at {address}, and only one can remain, so keep that one (cluster \
             {kept}). If this cluster is still waiting for members, stop all its members and restart them with \
             empty data directories {OLDER_STATE_CAVEAT}"
        ),
        Advice::AwaitPrimary => write!(
            f,
            "The member at {address} belongs to another cluster, whose primary is not responding. Do not delete any \
             member's data until that primary responds"
        ),
        // A restore with other addresses keeps that majority from starting (rule 5).
        Advice::KeepIfMajorityReturns => write!(
            f,
            "The member at {address} belongs to another cluster. If a majority of that cluster's members still have \
             their data, stop this restored cluster and start those members; once their cluster is active, restart \
             the restored members with empty data directories. Otherwise, restart the member at {address} with an \
             empty data directory"
        ),
    }
}

/// Asks the awaited members whether they are running in another cluster, because the right advice depends on that.
pub(crate) struct OldMemberWatch {
    handle: Handle,
    state_summary: watch::Receiver<StateSummary>,
    tls: Option<Tls>,
    /// The last value of [`OldMembers::running`].
    running: Mutex<Option<RunningMember>>,
}

impl OldMemberWatch {
    pub(crate) fn new(handle: Handle, state_summary: watch::Receiver<StateSummary>, tls: Option<Tls>) -> Arc<Self> {
        Arc::new(OldMemberWatch { handle, state_summary, tls, running: Mutex::default() })
    }

    /// Like [`OldMembers::awaited`], using the most recent answers.
    pub(crate) fn last(&self) -> Option<OldMembers> {
        let state_summary = *self.state_summary.borrow();
        let awaited = OldMembers::awaited(&state_summary, &self.handle.status())?;
        Some(OldMembers { running: self.running.lock().clone(), ..awaited })
    }

    /// Whether this restored cluster is paused, and the most recent answers showed an active cluster.
    pub(crate) fn is_beside_active_cluster(&self) -> bool {
        let Some(OldMembers { running: Some(running), .. }) = self.last() else { return false };
        // A backup whose primary is silent indicates a cluster that is presumed active.
        matches!(running.advice, Advice::KeepActive | Advice::AwaitPrimary)
    }

    /// Like [`OldMembers::awaited`], but fetches new answers.
    pub(crate) async fn ask(&self) -> Option<OldMembers> {
        let state_summary = *self.state_summary.borrow();
        let status = self.handle.status();
        let awaited = OldMembers::awaited(&state_summary, &status)?;
        let view = status.view.clone()?;
        let slots = view.slots.iter().filter(|slot| awaited.ids.contains(&slot.member));
        let addresses: Vec<_> = slots.filter_map(|slot| slot.address.parse().ok()).collect();
        let is_enough = |answer: &Answer| answer.cluster != view.cluster && answer.activity == Activity::Confirmed;
        let answers = ask_all(addresses, self.tls.as_ref(), is_enough).await;
        let running = removal_blocker(view.cluster, &answers);
        self.running.lock().clone_from(&running);
        Some(OldMembers { running, ..awaited })
    }

    /// Keeps the answers up to date while this member is the primary of a waiting cluster.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut state_summary = self.state_summary.clone();
        while state_summary
            .wait_for(|state_summary| state_summary.serving.is_some() && state_summary.restore_wait.is_some())
            .await
            .is_ok()
        {
            self.ask().await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
