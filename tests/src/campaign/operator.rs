//! The operator, which adds, removes and replaces members while other faults are active.
//!
//! A store that has ever been in sync is emptied in only two cases:
//!
//! - A fault is meant to destroy the store, and all members are in sync.
//! - Its member exited because a view does not list this store, and a listed member is active in that view or a later
//!   one. Until then, the store may hold a vote that other members need, so the member is restarted instead.
//!
//! In `epoch-ss` mode, a removed member loses its log when its process exits, so a removal counts as losing a store.
//!
//! Unless its disk is full, a member may exit on its own only if its last log line says that a view does not list its
//! store ([`removal_view_in_log`]), and a change to this member was requested. The current list is read from the
//! members, because a change can take effect even if its request was never answered.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_client::{MemberChange, Role, Tls, ViewSummary, member_status};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::fault::Fault;
use super::fleet::DEADLINE;
use super::nemesis::Scene;
use crate::lab::{Checked, Failure};
use crate::simulator::dice::MILLION;

/// Interval between rounds of requests to all members.
const PAUSE: Duration = Duration::from_millis(50);
/// Timeout for one member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Within this time, a healthy cluster either makes a change or rejects it for good.
const GRACE: Duration = Duration::from_secs(5);
/// Smallest cluster in which a member may be replaced.
const REPLACE_MEMBERS_MIN: usize = 3;

/// A member list change that is retried until it takes effect.
#[derive(Debug)]
pub(crate) struct PendingChange {
    change: MemberChange,
    task: JoinHandle<u64>,
}

impl PendingChange {
    fn begin(endpoints: Vec<String>, tls: Option<Tls>, change: MemberChange) -> PendingChange {
        let task = tokio::spawn(request_change(endpoints, tls, change.clone()));
        PendingChange { change, task }
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Retries a change until it takes effect, and returns the view that contains it.
pub(super) async fn request_change(endpoints: Vec<String>, tls: Option<Tls>, change: MemberChange) -> u64 {
    loop {
        for endpoint in &endpoints {
            // After a restore, the campaign itself ensures that a removed member grants no locks with its old data.
            let request = lock_client::Operator::change_members_data_destroyed(endpoint, tls.as_ref(), change.clone());
            if let Ok(Ok(Ok(view))) = timeout(ANSWER_TIMEOUT, request).await {
                return view;
            }
            let status = timeout(ANSWER_TIMEOUT, member_status(endpoint, tls.as_ref())).await;
            if let Ok(Ok(status)) = status
                && status.serving
                && let Some(view) = status.view
                && is_applied(&change, &member_ids(&view))
            {
                return view.id;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Whether the member list proves that the change was made. It can never prove a replacement or a promotion.
fn is_applied(change: &MemberChange, listed: &BTreeSet<u64>) -> bool {
    match change {
        MemberChange::Add { member, .. } => listed.contains(member),
        MemberChange::Remove { member } => !listed.contains(member),
        MemberChange::Replace { .. } | MemberChange::Promote { .. } => false,
    }
}

fn member_ids(view: &ViewSummary) -> BTreeSet<u64> {
    view.members.iter().map(|member| member.id).collect()
}

fn member_of(change: &MemberChange) -> u64 {
    match change {
        MemberChange::Add { member, .. }
        | MemberChange::Remove { member }
        | MemberChange::Replace { member, .. }
        | MemberChange::Promote { member } => *member,
    }
}

/// The view that does not list this store, if the member's last log line reports it.
pub(crate) fn removal_view_in_log(log: &str) -> Option<u64> {
    log.lines().next_back().filter(|line| line.starts_with("lock-server: ")).and_then(removal_view)
}

fn removal_view(line: &str) -> Option<u64> {
    let (_, reason) = line.split_once(" cannot continue, because it was ")?;
    let (_, view) = reason.split_once("(view ")?;
    view.split([',', ')']).next()?.parse().ok()
}

impl Scene<'_> {
    /// Whether this log line reports the removal of a member whose change was requested.
    pub(crate) fn is_expected_removal(&self, id: u64, line: &str) -> bool {
        self.change_targets.contains(&id) && removal_view(line).is_some()
    }

    /// Requests a change of the member list. Returns false if no change makes sense.
    pub(super) async fn change_list(&mut self, fault: Fault) -> Checked<bool> {
        let Some(change) = self.draw_change(fault).await else { return Ok(false) };
        let member = member_of(&change);
        self.change_targets.insert(member);
        let early = self.dice.chance(MILLION / 2);
        match change {
            MemberChange::Replace { .. } if early => {
                self.kill(&[member]).await?;
                self.wipe_store(member)?;
                self.log_event(&format!("member {member} lost its store"));
            }
            MemberChange::Add { .. } if early => self.launch(member)?,
            _ => {}
        }
        self.log_event(&format!("asked for: {change:?}"));
        self.pending_change = Some(PendingChange::begin(self.cluster.endpoints(), self.cluster.tls(), change));
        Ok(true)
    }

    async fn draw_change(&mut self, fault: Fault) -> Option<MemberChange> {
        let listed: Vec<u64> = self.cluster.listed().iter().copied().collect();
        match fault {
            Fault::AddMember => {
                let member = *self.spares().first()?;
                let witness = self.cluster.places()[&member].witness;
                Some(MemberChange::Add { member, address: self.cluster.endpoint(member), witness })
            }
            Fault::RemoveMember if listed.len() > 1 => Some(MemberChange::Remove { member: *self.dice.pick(&listed) }),
            Fault::ReplaceMember if listed.len() >= REPLACE_MEMBERS_MIN && self.all_in_sync().await => {
                let member = *self.dice.pick(&listed);
                Some(MemberChange::Replace { member, address: self.cluster.endpoint(member) })
            }
            _ => None,
        }
    }

    /// The members that can be added. Fewer than half of a cluster's members may be witnesses.
    fn spares(&self) -> Vec<u64> {
        let listed = self.cluster.listed();
        let places = self.cluster.places();
        let live = self.cluster.live();
        let witnesses = listed.iter().filter(|id| places[id].witness).count();
        let fits = |id: &u64| !places[id].witness || 2 * (witnesses + 1) < listed.len() + 1;
        places.keys().copied().filter(|id| !listed.contains(id) && !live.contains(id) && fits(id)).collect()
    }

    /// Waits until the requested change has been made or abandoned, and exactly the listed members are running. All
    /// other faults must be over. If no change was requested, it returns immediately, so that the next fault hits
    /// members that are still busy.
    pub(super) async fn wait_for_change(&mut self) -> Checked<()> {
        if self.pending_change.is_none() && self.removed_in_view.is_empty() {
            return Ok(());
        }
        if let Some(mut errand) = self.pending_change.take() {
            let what = format!("{:?}", errand.change);
            match timeout(GRACE, &mut errand.task).await {
                Ok(Ok(view)) => {
                    self.changes += 1;
                    self.log_event(&format!("made by view {view}: {what}"));
                }
                _ => self.log_event(&format!("given up: {what}")),
            }
        }
        self.follow_list().await
    }

    /// Waits until all listed members are in sync.
    pub(crate) async fn converge(&mut self) -> Checked<()> {
        let until = Instant::now() + DEADLINE;
        loop {
            self.follow_list().await?;
            if self.all_in_sync().await || Instant::now() > until {
                // If the members are not in sync, the caller reports their state with
                // `Cluster::agree`.
                return Ok(());
            }
            sleep(PAUSE).await;
        }
    }

    /// Starts listed members that are not running, and waits for removed ones to exit.
    async fn follow_list(&mut self) -> Checked<()> {
        let until = Instant::now() + DEADLINE;
        loop {
            self.handle_exits()?;
            let served = self.active_view().await;
            self.wipe_removed_members(served.as_ref().map(|view| view.id))?;
            if let Some(view) = served {
                self.cluster.set_listed(member_ids(&view));
                if self.only_listed_are_running().await? {
                    return Ok(());
                }
            }
            if Instant::now() > until {
                let is_served = self.active_view().await.is_some();
                let live = self.cluster.live();
                let listed = self.cluster.listed();
                let wrong = if is_served {
                    format!("{live:?} run, but the members are {listed:?}")
                } else {
                    format!("none of {live:?} serves in the latest view, or a member does not answer")
                };
                return Err(Failure::Wrong(format!("the faults are over, but within {DEADLINE:?} {wrong}")));
            }
            sleep(PAUSE).await;
        }
    }

    /// The latest view, provided that all running members report a view and some member is active in the latest.
    async fn active_view(&mut self) -> Option<ViewSummary> {
        let statuses = self.cluster.statuses().await;
        // A member reports the role of its own store, even if the list has a different store under its id.
        for (id, status) in &statuses {
            match status.role {
                Role::Unlisted => _ = self.joined.remove(id), // it lost its memory, so it waits and does not end
                Role::Syncing | Role::Learner | Role::Unreachable => {}
                Role::Primary | Role::Backup | Role::Witness | Role::Leaving => _ = self.joined.insert(*id),
            }
        }
        let all_answer = statuses.len() == self.cluster.live().len();
        let latest = statuses.values().filter_map(|status| status.view.as_ref()).map(|view| view.id).max();
        let views = statuses.values().filter(|status| status.serving).filter_map(|status| status.view.as_ref());
        views.max_by_key(|view| view.id).filter(|view| all_answer && Some(view.id) == latest).cloned()
    }

    /// Empties the stores of removed members if some member is active in the view that no longer lists them, or in a
    /// later one. Otherwise, restarts those members.
    fn wipe_removed_members(&mut self, served: Option<u64>) -> Checked<()> {
        for (id, gone_in) in std::mem::take(&mut self.removed_in_view) {
            if served.is_some_and(|view| view >= gone_in) {
                self.wipe_store(id)?;
                self.log_event(&format!("member {id}'s store was emptied"));
            } else {
                self.launch(id)?;
            }
        }
        Ok(())
    }

    async fn only_listed_are_running(&mut self) -> Checked<bool> {
        let listed = self.cluster.listed().clone();
        let live: BTreeSet<u64> = self.cluster.live().into_iter().collect();
        for id in listed.difference(&live) {
            self.launch(*id)?;
        }
        let mut alone = true;
        for id in live.difference(&listed) {
            if self.joined.contains(id) {
                alone = false; // it learns of its removal, and ends
            } else {
                self.kill(&[*id]).await?;
                self.wipe_store(*id)?;
            }
        }
        Ok(alone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_members_last_log_line_names_the_view() {
        let removed = "lock-server: member 3 cannot continue, because it was removed (view 7, last listed in view 6)\n";
        let replaced = "x\nlock-server: member 3 cannot continue, because it was replaced (view 12)\n";
        assert_eq!(removal_view_in_log(removed), Some(7));
        assert_eq!(removal_view_in_log(replaced), Some(12));
        assert_eq!(removal_view_in_log(&format!("{removed}and then it started again")), None);
        assert_eq!(removal_view_in_log("lock-server: the store is damaged"), None);
    }
}
