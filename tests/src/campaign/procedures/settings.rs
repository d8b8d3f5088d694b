//! The procedures that restart members with different settings, directories, modes or versions.

use std::time::Duration;

use futures::future::join_all;
use rsm::Durability;

use super::sequence::{Sequence, UpgradeStage, systemctl_all, view_of};
use super::site::{Member, run};
use crate::lab::Checked;

/// Settings that an operator may change at any time, with their TOML values.
const SETTINGS: [(&str, &str); 4] =
    [("network-threads", "2"), ("log-format", "\"json\""), ("history-mib", "0"), ("listen", "\"0.0.0.0:7101\"")];
const CHECK_CONFIG: &str = "sudo -u plumeria lock-server check-config /etc/plumeria/plumeria.toml";
/// A member with an outdated log waits about half this long for its neighbour's copy.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Directory {
    Data,
    Memory,
}

impl Sequence {
    pub(super) async fn restart_each(&self) -> Checked<()> {
        for member in self.primary_last().await? {
            self.restart(member).await?;
        }
        Ok(())
    }

    pub(super) async fn change_setting(&mut self, number: usize) -> Checked<()> {
        let (key, value) = SETTINGS[number % SETTINGS.len()];
        self.settings.insert(key, value);
        self.roll_out(key, Some(value)).await
    }

    pub(super) async fn revert_setting(&mut self) -> Checked<()> {
        let Some((key, _)) = self.settings.pop_first() else { return Ok(()) };
        self.roll_out(key, None).await
    }

    /// The disks are in memory, so a restart is not enough even to switch between `nvm` and `full-ss`.
    pub(super) async fn change_mode(&mut self, number: usize) -> Checked<()> {
        let old = self.mode;
        let others: Vec<_> = Durability::ALL.into_iter().filter(|mode| *mode != old).collect();
        self.mode = others[number % others.len()];
        let new = format!("\"{}\"", self.mode);
        self.back_up(number).await?;
        for member in self.primary_last().await? {
            member.systemctl("stop").await?;
            member.configure("durability", Some(&new))?;
            member.configure("previous-durability", Some(&format!("\"{old}\"")))?;
            let memory = if old == Durability::Ring { "/dev/shm" } else { "" };
            member.run(&format!("sudo find {} {memory} -mindepth 1 -delete", member.data_dir())).await?;
            self.update_list(member)?;
            member.systemctl("start").await?;
            self.await_sync().await?;
        }
        self.members.iter().try_for_each(|member| member.configure("previous-durability", None))
    }

    pub(super) async fn change_version(&mut self, stage: UpgradeStage) -> Checked<()> {
        self.stage = stage;
        for member in self.primary_last().await? {
            member.install(stage.version()).await?;
            member.run(CHECK_CONFIG).await?;
            self.restart(member).await?;
        }
        Ok(())
    }

    pub(super) async fn finish_upgrade(&mut self) -> Checked<()> {
        self.stage = UpgradeStage::Current;
        run("lockctl upgrade --yes").await.map(drop)
    }

    /// Moves one of a member's directories elsewhere, or back again.
    pub(super) async fn move_directory(&mut self, number: usize) -> Checked<()> {
        let index = number % self.members.len();
        let removal = self.move_and_restart(index, self.directory(number)).await?;
        self.members[index].run(&removal).await.map(drop)
    }

    /// The manual forbids moving back like this. The members must reject their outdated logs, and the manual's remedy
    /// must work.
    pub(super) async fn move_and_return(&mut self, number: usize) -> Checked<()> {
        let directory = self.directory(number);
        let mut removals = Vec::new();
        for index in 0..self.members.len() {
            removals.push(self.move_and_restart(index, directory).await?);
        }
        self.check_service().await?;
        self.move_all_at_once(directory).await?;
        join_all(self.members.iter().map(|member| member.exits_within(REJECTION_TIMEOUT))).await;
        if run("lockctl status").await.is_ok() {
            self.check_service().await?;
        }
        self.move_all_at_once(directory).await?;
        for (member, removal) in self.members.iter().zip(removals) {
            member.run(&removal).await?;
        }
        Ok(())
    }

    /// In `ring` mode, moving this directory changes where each member's log is stored.
    fn directory(&self, number: usize) -> Directory {
        let is_memory = number % 2 == 1 || self.members.iter().any(|member| member.has_moved_memory);
        if is_memory && self.mode == Durability::Ring { Directory::Memory } else { Directory::Data }
    }

    /// Returns the command that removes the old `memory-dir`.
    async fn move_and_restart(&mut self, index: usize, directory: Directory) -> Checked<String> {
        let member = &mut self.members[index];
        let removal = member.run("echo rm -rf $(ls -dt /dev/shm/* 2> /dev/null | head -n 1)").await?;
        member.systemctl("stop").await?;
        toggle_directory(member, directory).await?;
        member.systemctl("start").await?;
        self.await_sync().await.map(|()| removal)
    }

    async fn move_all_at_once(&mut self, directory: Directory) -> Checked<()> {
        systemctl_all(&self.members, "kill").await?;
        for member in &mut self.members {
            toggle_directory(member, directory).await?;
        }
        systemctl_all(&self.members, "start").await
    }

    async fn roll_out(&self, key: &str, value: Option<&str>) -> Checked<()> {
        for member in self.primary_last().await? {
            member.configure(key, value)?;
            member.run(CHECK_CONFIG).await?;
            self.restart(member).await?;
        }
        Ok(())
    }

    async fn restart(&self, member: Member) -> Checked<()> {
        run(&self.commands("members", "systemctl restart", member)?).await.map(drop)
    }

    async fn primary_last(&self) -> Checked<Vec<Member>> {
        let view = view_of(self.members[0]).await?;
        let mut members = self.members.clone();
        members.sort_by_key(|member| member.id == view.primary);
        Ok(members)
    }
}

/// Switches a stopped member between a directory's default path and an alternative one.
async fn toggle_directory(member: &mut Member, directory: Directory) -> Checked<()> {
    if directory == Directory::Memory {
        member.has_moved_memory ^= true;
        return member.configure("memory-dir", member.has_moved_memory.then_some("\"/dev/shm/moved\""));
    }
    let from = member.data_dir();
    member.has_moved_data ^= true;
    member.run(&format!("mv -T {from} {}", member.data_dir())).await?;
    member.configure("data-dir", Some(&format!("\"{}\"", member.data_dir())))
}
