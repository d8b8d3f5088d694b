//! The messages that `lock-server restore` prints.

use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use rsm::{ClusterId, Kind, NodeSettings};

use crate::core::machine::Machine;
use crate::core::restore::other_clusters::Answer;
use crate::core::restore::plan::{Plan, Refusal, Request, Warning};
use crate::shell::program::show::{list_text, printable, time_text};

/// Maximum number of reservations that the report lists, so that its next steps stay on the screen.
const RESERVATIONS_SHOWN_MAX: usize = 20;

/// The report for a plan that has been carried out.
pub(super) struct Report<'a> {
    pub(super) node: &'a NodeSettings,
    pub(super) request: &'a Request,
    pub(super) plan: &'a Plan,
    /// Id of the new cluster.
    pub(super) cluster: ClusterId,
    /// The subdirectory that holds the data directory's previous files, if it had a store.
    pub(super) set_aside_dir: Option<PathBuf>,
}

impl Report<'_> {
    /// The text for standard output.
    pub(super) fn summary(&self) -> String {
        [self.sources(), self.members(), self.losses(), self.wait(), self.next_steps()].concat()
    }

    fn sources(&self) -> String {
        let Report { node, plan, cluster, .. } = self;
        let dir = node.data_dir.display();
        let member = node.member;
        let mut text = format!(
            "{dir} is the data directory of member {member}, the first member of the new cluster {} ({cluster}), \
             restored from {}\n",
            node.cluster, plan.origin
        );
        text += &plan.source_lines;
        if let Some(aside) = &self.set_aside_dir {
            text += &format!("the old files are now in {}\n", aside.display());
        }
        text
    }

    fn members(&self) -> String {
        let plan = self.plan;
        let stored = if plan.stored_members.is_empty() { "unknown".into() } else { list_text(&plan.stored_members) };
        let as_of = if plan.has_members_of_backup { " (at the time of the backup)" } else { "" };
        format!("configured members: {}\nstored members: {stored}{as_of}\n", list_text(&self.request.configured))
    }

    fn losses(&self) -> String {
        let machine = &self.plan.machine;
        let time = match self.plan.state_time_us {
            Some(time_us) => {
                let age = Duration::from_secs(self.request.now_us.saturating_sub(time_us) / 1_000_000);
                format!("{}, {} ago", time_text(time_us / 1000), wire::readable(age))
            }
            None => "an unknown time".into(),
        };
        format!(
            "the state is from {time}; later changes are lost, and all sessions have ended\nmarks restored: {}; a \
             job that ran after that time can run again\n{}",
            machine.mark_count(),
            reservations(machine)
        )
    }

    fn wait(&self) -> String {
        let plan = self.plan;
        let wait = plan.machine.waits_after_restore().unwrap_or_default();
        let mut text = format!(
            "fencing tokens begin above {}; clients can connect after a waiting period of {}\n",
            plan.op,
            wire::readable(wait)
        );
        if wait.as_secs() > self.request.max_lease.as_secs() {
            text += "that is longer than --max-lease, because the restored data contains a longer lease, reservation \
                 or wait\n";
        }
        if plan.members.len() > 1 { text + &self.wait_start() } else { text }
    }

    fn next_steps(&self) -> String {
        let mut text = "do not restore on other hosts: each restore creates a separate cluster\n".to_owned();
        if self.plan.has_moved {
            text += "the stored members must never start again with their old data, because two clusters could then \
                 grant the same lock\n";
        }
        text += &format!(
            "next: start member {} with the same --cluster and --name, and the others with empty data directories; \
             their --cluster must list this member\n",
            self.node.member
        );
        if !self.request.adds_members {
            text += &self.commands_to_add();
        }
        text + "then: run 'lockctl status', which shows the remaining wait, or the next step\n"
    }

    fn wait_start(&self) -> String {
        let members = &self.plan.members;
        let mut text = format!(
            "the wait begins when {} of the {} members are running in the new cluster",
            members.len() / 2 + 1,
            members.len()
        );
        if self.plan.lists_differ {
            text += ", including a majority of each member list";
        }
        if members.iter().any(|slot| slot.kind == Kind::Witness) {
            text += " (a witness counts only if two replicas are running)";
        }
        text + "\n"
    }

    fn commands_to_add(&self) -> String {
        let mut text = String::new();
        for slot in self.request.configured.iter().filter(|slot| slot.member != self.node.member) {
            let witness = if slot.kind == Kind::Witness { " --witness" } else { "" };
            text += &format!("then: lockctl members add {} {}{witness}\n", slot.member, slot.address);
        }
        text
    }

    /// A one-line warning, without its prefix.
    pub(super) fn warning(&self, warning: &Warning) -> String {
        match warning {
            Warning::Source(line) => line.clone(),
            Warning::ParkedLocks { count, names } => parked_locks(*count, names),
            Warning::TokenJump(line) => format!("{line}; {}", self.retry_steps()),
            Warning::NotConfigured { old, is_added, is_unrelated } => {
                let condition =
                    if *is_unrelated { "if the new cluster replaces the other source's cluster: " } else { "" };
                let result = if *is_added {
                    "so the restore adds it; update 'cluster' in each configuration"
                } else {
                    "so never start that member with its old data"
                };
                format!("{condition}the member list lacks member {} at {}, {result}", old.member, old.address)
            }
            Warning::NotStored(member) => {
                format!("the old cluster has no member {member}, but the new one does; start that member, or remove it")
            }
            Warning::ForeignMembers(list) => {
                format!("a source from another cluster lists the members {}", list_text(list))
            }
            Warning::UnknownMembers if self.request.adds_members => format!(
                "the old cluster's last member list is unknown; if it differs from the configured members, the new \
                 cluster may grant locks while the old one is still active; in that case, correct --cluster and \
                 restore again; {}",
                self.retry_steps()
            ),
            Warning::UnknownMembers => {
                "the old cluster's last member list is unknown; if any old members are running with their old data, \
                 two clusters can grant the same lock"
                    .into()
            }
            Warning::ServesAlone => {
                "with --no-add-members, this member runs alone; if the others start with their old data, two \
                 clusters can grant the same lock"
                    .into()
            }
        }
    }

    /// The new store must not be a source for the next attempt, because it has the new tokens.
    fn retry_steps(&self) -> String {
        let mut text = format!(
            "if clients have used the new cluster, restore from its own directory; otherwise stop all members, and \
             remove everything in {} except the subdirectories before-restore-*",
            self.node.data_dir.display()
        );
        if let Some(aside) = &self.set_aside_dir {
            text += &format!("; then add --old-data-dir {}", aside.display());
        }
        text
    }
}

/// A one-line message with the cause and the fix.
pub(super) fn refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::StillServes(Answer { cluster, address, .. }) => format!(
            "the cluster ({cluster}) is still active at {address}, so nothing was restored; if only this member lost \
             its data, start this member empty and it will catch up; to replace the whole cluster, first stop all its \
             members"
        ),
        Refusal::Unusable(line) => line.clone(),
        Refusal::Conflict(versions) => {
            let [(one, first), (other, second)] = &**versions;
            format!(
                "the sources disagree on a member: {first} has {}, and {second} of another cluster has {}; list the one that ran \
             last in --cluster or in the setting 'cluster', and repeat the command",
                list_text(slice::from_ref(one)),
                list_text(slice::from_ref(other))
            )
        }
    }
}

fn parked_locks(count: usize, names: &[String]) -> String {
    let locks = if count == 1 { "lock" } else { "locks" };
    let more = if count > names.len() { ", ..." } else { "" };
    format!(
        "the restore drops {count} parked {locks} ({}{more}); parked locks were being transferred to another \
         process, but their transfer tickets no longer work, so any client can acquire them after the waiting \
         period",
        printable(&names.join(", ")).trim_end()
    )
}

fn reservations(machine: &Machine) -> String {
    let count = machine.reservation_count();
    let page = machine.reservations("", false, None);
    let head = format!(
        "reservations restored: {count}; any that were made after the restored state was saved are lost, and any \
         that were released since then are held again\n"
    );
    let lines = page.entries.iter().take(RESERVATIONS_SHOWN_MAX).map(|it| {
        printable(&format!("  {} {}, reserved by {}", it.permit.map_or("lock", |_| "permit of"), it.name, it.holder))
    });
    let more = (count > RESERVATIONS_SHOWN_MAX).then(|| "  'lockctl reservations' will list all\n".to_owned());
    [head].into_iter().chain(lines).chain(more).collect()
}
