//! A member's report about itself, for people and tools.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rsm::{ClockComparison, Durability, Handle, Incarnation, Kind, MemberId, Slot, SlotState, Status, View};
use wire::Hello;
use wire::status::{MemberStatus, Role, ViewMember, ViewSummary};

use crate::reachability::Reachability;

/// Interval between checks of what the other members have acknowledged.
const ACK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The replica thread starts a round every few milliseconds, and is *stuck* if it has started none for this long. This
/// is the longest election timeout, so by then the others have replaced a stuck primary, however slow its CPU or disk
/// usually is.
pub const STUCK_AFTER: Duration = Duration::from_secs(2);
/// Time allowed for the replica thread to start its next round after the whole process was paused.
const RESUME_GRACE_PERIOD: Duration = Duration::from_millis(250);
/// Polling interval for a stuck replica thread.
const STUCK_POLL: Duration = Duration::from_millis(10);

/// Tracks which other members are reachable, and reports this member's status.
#[derive(Debug)]
pub struct MemberWatch {
    /// Name of the durability mode.
    mode: String,
    started_at: Instant,
    core: Mutex<Reachability>,
    /// A warning for the operator while one of the store's files is deleted or replaced.
    unlinked_warning: Mutex<Option<String>>,
    /// Ensures that only one of the tasks waiting for a stuck replica thread polls it.
    polling: tokio::sync::Mutex<()>,
}

/// A connection from another member. Dropped when it closes.
pub(crate) struct MemberConnection {
    watch: Arc<MemberWatch>,
    store: (MemberId, Incarnation),
}

impl Drop for MemberConnection {
    fn drop(&mut self) {
        let now = self.watch.started_at.elapsed();
        self.watch.core.lock().on_disconnected(now, self.store);
    }
}

impl MemberWatch {
    pub(crate) fn start(mode: Durability) -> Arc<Self> {
        Arc::new(MemberWatch {
            mode: mode.to_string(),
            started_at: Instant::now(),
            core: Mutex::default(),
            unlinked_warning: Mutex::default(),
            polling: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the name of the durability mode.
    pub(crate) fn mode(&self) -> &str {
        &self.mode
    }

    pub(crate) fn unlinked_warning(&self) -> Option<String> {
        self.unlinked_warning.lock().clone()
    }

    pub(crate) fn set_unlinked(&self, line: Option<String>) {
        *self.unlinked_warning.lock() = line;
    }

    /// Counts the member that sent this hello as connected until the result is dropped.
    pub(crate) fn track_connection(self: &Arc<Self>, hello: &Hello) -> MemberConnection {
        let store = (MemberId(hello.sender), Incarnation(hello.secret));
        self.core.lock().on_connected(store);
        MemberConnection { watch: Arc::clone(self), store }
    }

    /// Tracks the other members' acknowledgements, and logs a stuck replica thread, until the task is dropped.
    pub(crate) async fn follow(&self, handle: &Handle) {
        loop {
            if let Err(problem) = self.check_not_stuck(handle, RESUME_GRACE_PERIOD).await {
                tracing::warn!("{problem}");
                self.wait_while_stuck(handle).await;
                tracing::info!("the replica thread is running again");
            }
            let status = handle.status();
            self.core.lock().on_acknowledged(self.started_at.elapsed(), status.last.op, &status.acknowledged);
            tokio::time::sleep(ACK_CHECK_INTERVAL).await;
        }
    }

    /// Returns immediately unless the replica thread is stuck, in which case everything that the member knows about the
    /// cluster may be stale.
    pub async fn wait_while_stuck(&self, handle: &Handle) {
        if is_stuck(handle) {
            let _turn = self.polling.lock().await;
            while is_stuck(handle) {
                tokio::time::sleep(STUCK_POLL).await;
            }
        }
    }

    /// Waits at most `limit` for a stuck replica thread.
    ///
    /// # Errors
    /// Returns a one-line message if it is still stuck.
    pub(crate) async fn check_not_stuck(&self, handle: &Handle, limit: Duration) -> Result<(), String> {
        drop(tokio::time::timeout(limit, self.wait_while_stuck(handle)).await);
        why_stuck(handle).map_or(Ok(()), Err)
    }

    /// Returns what this member knows about itself and the cluster. The data is at most a few milliseconds old.
    pub fn status(&self, handle: &Handle) -> MemberStatus {
        let status = handle.status();
        let unreachable = self.unreachable(handle, &status);
        let problems = self.problems(handle, &status);
        MemberStatus {
            id: status.identity.member.0,
            cluster: status.view.as_ref().map_or(0, |view| view.cluster.0),
            role: own_role(&status),
            serving: status.serving,
            waits_for: if problems.is_empty() { None } else { Some(problems.join("; ")) },
            view: status.view.as_ref().map(|view| summary(view, &unreachable)),
            applied_op: status.executed_op,
            commit_op: status.commit_op,
            last_op: status.last.op,
            state_hash: format!("{:016x}", status.state_hash),
            durability: self.durability(handle),
            pid: std::process::id(),
        }
    }

    /// Messages for the operator: why the member is not serving, and what else needs attention.
    fn problems(&self, handle: &Handle, status: &Status) -> Vec<String> {
        let mut problems = Vec::new();
        problems.extend(status.waits_for.clone());

        // A serving backup leaves this report to its primary.
        let reports_outdated_members = status.is_primary || !status.serving;
        if reports_outdated_members && let Some(view) = &status.view {
            problems.extend(view.slots.iter().filter_map(|slot| handle.why_outdated(slot.member)));
        }
        if let Some(entry) = handle.lost_commit() {
            problems.push(format!(
                "committed entries are lost (noticed at log position {}), so a lock may have had two holders; check \
                 the data that the locks protect, then restart this member to clear this warning",
                entry.op
            ));
        }
        problems.extend(self.unlinked_warning());
        problems.extend(handle.compare_clocks().iter().flat_map(ClockComparison::problems));
        problems
    }

    /// The durability mode, the medium, and which other member holds a copy of the log.
    fn durability(&self, handle: &Handle) -> String {
        let mode = &self.mode;
        let on = handle.durability();
        match *handle.mirror().borrow() {
            Some(mirror) => format!("{mode}: {on}, guarded by member {mirror}"),
            None => format!("{mode}: {on}"),
        }
    }

    /// The members of the view that this member cannot reach, or excludes because of their version.
    pub(crate) fn unreachable(&self, handle: &Handle, status: &Status) -> BTreeSet<MemberId> {
        let now = self.started_at.elapsed();
        let core = self.core.lock();
        let own = status.identity.member;
        let others = status.view.iter().flat_map(|view| &view.slots).filter(|slot| slot.member != own);
        let silent = others.filter(|slot| {
            !core.is_reachable(now, (slot.member, slot.incarnation)) || handle.why_outdated(slot.member).is_some()
        });
        silent.map(|slot| slot.member).collect()
    }
}

fn is_stuck(handle: &Handle) -> bool {
    handle.silent_for() >= STUCK_AFTER
}

/// A message for the operator while the replica thread is stuck.
pub(crate) fn why_stuck(handle: &Handle) -> Option<String> {
    is_stuck(handle).then(|| {
        let member = handle.member();
        let seconds = handle.silent_for().as_secs();
        format!("the replica thread of member {member} has been stuck for {seconds} s; check its disk and CPU")
    })
}

/// The member's role in its view.
pub(crate) fn own_role(status: &Status) -> Role {
    if status.is_primary {
        return Role::Primary;
    }
    let identity = status.identity;
    let listed = status.view.as_ref().filter(|view| view.lists(identity.member, identity.incarnation));
    match listed.and_then(|view| view.slot(identity.member)) {
        Some(slot) => listed_role(slot),
        None if status.is_leaving => Role::Leaving,
        None => Role::Unlisted,
    }
}

fn listed_role(slot: &Slot) -> Role {
    match (slot.kind, slot.state) {
        (_, SlotState::Learner) => Role::Learner,
        (Kind::Witness, _) => Role::Witness,
        (Kind::Replica, SlotState::InSync) => Role::Backup,
        (Kind::Replica, SlotState::Syncing) => Role::Syncing,
    }
}

/// Summarizes the view. A dead member stays in the view, but the summary shows it as unreachable and not in sync.
fn summary(view: &View, unreachable: &BTreeSet<MemberId>) -> ViewSummary {
    let mut in_sync = Vec::new();
    let mut members = Vec::with_capacity(view.slots.len());
    for slot in &view.slots {
        let is_reachable = !unreachable.contains(&slot.member);
        if is_reachable && slot.state == SlotState::InSync {
            in_sync.push(slot.member.0);
        }
        let role = if !is_reachable {
            Role::Unreachable
        } else if slot.member == view.primary {
            Role::Primary
        } else {
            listed_role(slot)
        };
        members.push(ViewMember { id: slot.member.0, address: slot.address.clone(), role });
    }
    ViewSummary { id: view.number, primary: view.primary.0, in_sync, members }
}
