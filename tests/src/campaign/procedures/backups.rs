//! The procedures from the "Backup and restore" page.

use std::time::Duration;

use rsm::Durability;
use tokio::time::{Instant, sleep};

use super::keepers::LEASE;
use super::manual;
use super::members::commands_to_install;
use super::sequence::{
    HOLDERS, MINORITY_HOLDERS, POLL, Sequence, UpgradeStage, await_status, systemctl_all, tls, view_of,
};
use super::site::{Member, ROOT, run};
use crate::campaign::fleet::DEADLINE;
use crate::lab::{Checked, wrong};

const TIMER_FILE: &str = "/var/lib/plumeria-backup/plumeria.backup";
// Phrases that identify the page's samples.
pub(super) const STOP: &str = "install -d";
const FROM_DIRECTORY: &str = "restore --config";
const FROM_FILE: &str = "restore - --config";
const START_EMPTY: &str = "{} + &&";
/// Long enough for two active clusters to grant the same locks.
const OVERLAP: Duration = Duration::from_secs(6);

/// The result of the status check that the page requires before a host is emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusCheck {
    MayEmpty,
    Unsafe,
    RestoredMemberIsSilent,
}

impl StatusCheck {
    /// Interprets the output of `lockctl status` as an operator would.
    fn of(output: &str, restored: Member) -> StatusCheck {
        let address = restored.endpoint().to_string();
        let row = output.lines().find(|line| line.split_whitespace().nth(1) == Some(&address));
        if output.contains("unsafe:") {
            StatusCheck::Unsafe
        } else if row.is_none_or(|row| row.contains("unreachable")) {
            StatusCheck::RestoredMemberIsSilent
        } else {
            StatusCheck::MayEmpty
        }
    }
}

/// Repeats the status check until it gives the expected result.
pub(super) async fn await_check(restored: Member, expected: StatusCheck) -> Checked<()> {
    let until = Instant::now() + DEADLINE;
    loop {
        let output = run("lockctl status || true").await?;
        if StatusCheck::of(&output, restored) == expected {
            return Ok(());
        }
        if Instant::now() > until {
            return wrong(format!("the status check misleads the operator: expected {expected:?}\n{output}"));
        }
        sleep(POLL).await;
    }
}

impl Sequence {
    /// Runs the backup timer's command on one host, and copies the file to the operator's machine.
    pub(super) async fn back_up(&mut self, number: usize) -> Checked<()> {
        let unit = manual::read("contrib/systemd/plumeria-backup.service")?;
        let save = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/")).unwrap_or("false");
        self.member(number)
            .run(&format!("{save}\nlock-server show {TIMER_FILE} none/\ncp {TIMER_FILE} {ROOT}"))
            .await?;
        self.backup = Some(self.keepers.marks.clone());
        Ok(())
    }

    pub(super) async fn restore(&mut self, number: usize) -> Checked<()> {
        let survivor = self.replica(number);
        let has_file = self.save_memory(survivor).await?;
        self.restore_on(survivor, &self.members.clone(), has_file).await?;
        self.await_restored(survivor).await
    }

    pub(super) async fn restore_file(&mut self, number: usize) -> Checked<()> {
        systemctl_all(&self.members, "kill").await?;
        for member in &self.members {
            member.run(&format!("rm -rf {} {TIMER_FILE} /dev/shm/*", member.data_dir())).await?;
        }
        let first = self.replica(number);
        first.run(&format!("cp {ROOT}/plumeria.backup {TIMER_FILE}")).await?;
        self.keepers.marks = self.backup.clone().unwrap_or_default();
        self.restore_on(first, &self.members.clone(), true).await?;
        self.await_restored(first).await
    }

    /// The old hosts are gone for good.
    pub(super) async fn restore_elsewhere(&mut self, number: usize) -> Checked<()> {
        let old = self.members.clone();
        systemctl_all(&old, "kill").await?;
        self.stage = UpgradeStage::Current;
        if self.has_log_in_memory() {
            self.mode = Durability::Nvm;
        }
        for member in &old {
            let new = self.new_member(member.id, member.is_witness).await?;
            self.members.push(new);
        }
        self.members.drain(..old.len());
        run(&self.commands("backup", "lock-server setup", self.members[0])?).await?;
        for member in &self.members {
            self.install(*member, &commands_to_install(*member)).await?;
        }
        let first = self.replica(number);
        self.keepers.marks = self.backup.clone().unwrap_or_default();
        self.on_each(&[first], STOP).await?;
        let output = first.run(&self.commands_for_copy(first)?).await?;
        // A file from before an upgrade lists no members, and an older one may list a host that has since been reused.
        let is_move = output.contains("the stored members must never start again");
        if is_move && output.contains("warning") {
            return wrong(format!("a correct restore warns: {output}"));
        }
        self.await_restored(first).await
    }

    /// The commands that restore the operator's backup file on this member's host.
    pub(super) fn commands_for_copy(&self, member: Member) -> Checked<String> {
        Ok(format!("cp {ROOT}/plumeria.backup .\n{}", self.commands("backup", FROM_FILE, member)?))
    }

    pub(super) async fn restore_cut_off(&mut self, number: usize) -> Checked<()> {
        let survivor = self.replica(number);
        let reached = self.minority(survivor);
        let has_file = self.save_memory(survivor).await?;
        self.partition_off(&reached);
        self.restore_on(survivor, &reached, has_file).await?;
        // A running client does not switch to a cluster that has only a minority of its endpoints.
        self.start_holders(MINORITY_HOLDERS).await?;
        sleep(LEASE + OVERLAP).await;
        self.heal();
        let others: Vec<_> = self.members.iter().copied().filter(|member| !reached.contains(member)).collect();
        self.on_each(&others, STOP).await?;
        self.start_empty(&others, survivor).await?;
        self.await_restored(survivor).await
    }

    /// Saves a backup file if the survivor's log is in memory, and returns whether that is the case.
    async fn save_memory(&self, survivor: Member) -> Checked<bool> {
        // A lagging survivor may be missing the latest marks.
        self.await_sync().await?;
        if self.has_log_in_memory() {
            let endpoint = survivor.endpoint();
            let host = survivor.host;
            run(&format!("lockctl snapshot save --overwrite --member {endpoint} host-{host}{TIMER_FILE}")).await?;
        }
        Ok(self.has_log_in_memory())
    }

    /// Stops the members, restores on `first`, and starts them again. A data directory already lists the members, so
    /// the operator only corrects the configured list when using a backup file, or if the restore asks for it.
    async fn restore_on(&mut self, first: Member, reached: &[Member], has_file: bool) -> Checked<()> {
        self.stage = UpgradeStage::Current;
        if self.has_log_in_memory() {
            self.mode = Durability::Nvm;
            self.members.iter().try_for_each(|member| member.configure("durability", Some("\"nvm\"")))?;
        }
        self.on_each(reached, STOP).await?;
        if has_file {
            self.update_lists()?;
        }
        self.restore_and_start(first, has_file).await?;
        // Behind a partition, the check must warn. This operator carries on regardless, so only the waiting period
        // prevents two holders.
        let is_cut_off = reached.len() < self.members.len();
        await_check(first, if is_cut_off { StatusCheck::RestoredMemberIsSilent } else { StatusCheck::MayEmpty })
            .await?;
        let others: Vec<_> = reached.iter().copied().filter(|member| *member != first).collect();
        self.start_empty(&others, first).await
    }

    /// Restores on one host from its data directory, and optionally from the timer's backup file.
    pub(super) async fn restore_and_start(&self, first: Member, has_file: bool) -> Checked<()> {
        let command = self.commands("backup", if has_file { FROM_FILE } else { FROM_DIRECTORY }, first)?;
        let command = command.replace("cat plumeria.backup", &format!("cat {TIMER_FILE}"));
        match first.run(&command).await {
            Err(refusal) if refusal.to_string().contains("the sources disagree on a member") => {
                self.update_list(first)?;
                first.run(&command).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Starts stopped members without their data. They must find the cluster that `first` belongs to.
    pub(super) async fn start_empty(&self, members: &[Member], first: Member) -> Checked<()> {
        for member in members {
            if member.run(&format!("grep -F ={} /etc/plumeria/plumeria.toml", first.endpoint())).await.is_err() {
                self.update_list(*member)?;
            }
        }
        self.on_each(members, START_EMPTY).await
    }

    /// Waits until the restored cluster is active, and restarts the clients.
    pub(super) async fn await_restored(&mut self, first: Member) -> Checked<()> {
        // An older source may list members that have since been removed.
        for listed in view_of(first).await?.members {
            if self.members.iter().all(|member| member.id != listed.id) {
                run(&format!("lockctl members remove {} --data-destroyed", listed.id)).await?;
            }
        }
        self.await_sync().await?;
        sleep(LEASE).await;
        await_status().await?;
        self.start_holders(HOLDERS).await?;
        self.keepers.connect(&tls()?).await
    }

    /// Runs the sample that contains these words on each member's host.
    pub(super) async fn on_each(&self, members: &[Member], words: &str) -> Checked<()> {
        for member in members {
            member.run(&self.commands("backup", words, *member)?).await?;
        }
        Ok(())
    }

    /// A cluster has at most one witness.
    pub(super) fn replica(&self, number: usize) -> Member {
        self.member(number + usize::from(self.member(number).is_witness))
    }
}
