//! The procedures that use `lock-server setup` or change the member list.
//!
//! The operator runs every member change twice, as rerunning a playbook would.

use rsm::Durability;

use super::sequence::{HOLDERS, Sequence, UpgradeStage, tls};
use super::site::{HOSTS, Member, run};
use super::step::Action;
use crate::campaign::fleet::DEADLINE;
use crate::lab::{Checked, wrong};

/// No client connects to this address, because each has its own load balancer.
const ADDRESS_FLAG: &str = "--address 127.0.0.1:7121";

impl Sequence {
    pub(super) async fn set_up(&mut self, size: usize) -> Checked<()> {
        let mut flags = format!("{ADDRESS_FLAG} --client lab");
        for choice in &self.setup_choices {
            match choice {
                Action::WithRing if size >= 3 => self.mode = Durability::Ring,
                Action::WithEpochSs if size >= 3 => self.mode = Durability::EpochSs,
                Action::WithPreferredPrimary => flags += " --preferred-primaries 1",
                Action::WithEarlierVersion => self.stage = UpgradeStage::Earlier,
                _ => {}
            }
        }
        for id in 1..=size as u64 {
            let member = self.new_member(id, id == 3 && self.setup_choices.contains(&Action::WithWitness)).await?;
            self.members.push(member);
        }
        let setup = format!("lock-server setup locks --cluster {}", self.cluster_flag_value());
        run(&format!("ln -s {} programs\n{setup} {flags}", self.stage.version())).await?;
        for member in &self.members {
            self.install(*member, &commands_to_install(*member)).await?;
        }
        run("lockctl init locks/bootstrap-code").await?;
        if self.stage == UpgradeStage::Earlier {
            // The operator's machine is upgraded first.
            run("ln -sfn current programs").await?;
        }
        self.start_holders(HOLDERS).await?;
        self.keepers.connect(&tls()?).await
    }

    /// Adds a member with the lowest free id, which may have belonged to a removed member.
    pub(super) async fn grow(&mut self, updates_lists: bool) -> Checked<()> {
        let index = self.members.iter().zip(1..).take_while(|(member, id)| member.id == *id).count();
        let member = self.new_member(index as u64 + 1, false).await?;
        self.members.insert(index, member);
        self.install(member, &self.commands("members", "members add", member)?).await?;
        check_rejected(&format!("add {} {}", member.id, member.endpoint())).await?;
        if updates_lists {
            self.update_lists()?;
        }
        self.renew_operator().await
    }

    pub(super) async fn shrink(&mut self, number: usize) -> Checked<()> {
        let member = self.members.remove(number % self.members.len());
        run(&self.commands("members", "members remove", member)?).await?;
        check_exits_by_itself(member).await?;
        self.update_lists()?;
        self.renew_operator().await?;
        check_rejected(&format!("remove {}", member.id)).await
    }

    /// Replaces a member's host without updating `cluster` on the others. Returns the member on the old host.
    pub(super) async fn retire_host(&mut self, number: usize) -> Checked<Member> {
        let old = self.member(number);
        let index = number % self.members.len();
        old.systemctl("kill").await?;
        let new = self.new_member(old.id, old.is_witness).await?;
        self.members[index] = new;
        self.install(new, &self.commands("members", "members replace", new)?).await?;
        self.renew_operator().await?;
        run(&format!("lockctl --connect-timeout 1m members replace {} {}", new.id, new.endpoint())).await?;
        Ok(old)
    }

    /// Replaces a member's host, after which the old host comes back.
    pub(super) async fn replace_host(&mut self, number: usize) -> Checked<()> {
        let old = self.retire_host(number).await?;
        self.update_lists()?;
        old.systemctl("start").await?;
        if self.mode == Durability::EpochSs {
            // The old member has lost its log, so it just waits.
            self.check_service().await?;
            return old.systemctl("stop").await;
        }
        check_exits_by_itself(old).await
    }

    pub(super) async fn replace_disk(&self, number: usize) -> Checked<()> {
        let member = self.member(number);
        member.systemctl("kill").await?;
        member.run(&format!("find {} -mindepth 1 -delete", member.data_dir())).await?;
        self.update_list(member)?;
        member.systemctl("start").await
    }

    /// Renews the certificates of all members and of the operator.
    pub(super) async fn renew_certificates(&self) -> Checked<()> {
        for member in &self.members {
            run(&self.commands("security", "rm -r locks/member-", *member)?).await?;
            run(&format!("diff -rq locks/member-{}/tls host-{}/etc/plumeria/tls", member.id, member.host)).await?;
        }
        self.renew_operator().await
    }

    /// Sets `cluster` on each host.
    pub(super) fn update_lists(&self) -> Checked<()> {
        self.members.iter().try_for_each(|member| self.update_list(*member))
    }

    /// An empty member needs this, because its list is its only way to find the others.
    pub(super) fn update_list(&self, member: Member) -> Checked<()> {
        member.configure("cluster", Some(&format!("\"{}\"", self.cluster_flag_value())))
    }

    /// Gives the operator a new certificate and the current endpoints.
    pub(super) async fn renew_operator(&self) -> Checked<()> {
        run(&self.commands("members", "rm -r locks/operator", self.members[0])?).await.map(drop)
    }

    pub(super) async fn new_member(&mut self, id: u64, is_witness: bool) -> Checked<Member> {
        loop {
            self.last_host = self.last_host % HOSTS + 1;
            if self.members.iter().all(|member| member.host != self.last_host) {
                let member = Member { id, host: self.last_host, is_witness, ..Member::default() };
                return member.provide_host(self.stage.version()).await.map(|()| member);
            }
        }
    }

    /// Runs the commands that install a member, adding the other hosts' settings before its directory is copied.
    pub(super) async fn install(&self, member: Member, commands: &str) -> Checked<()> {
        let mut lines: Vec<_> = self.settings.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        lines.extend((self.mode != Durability::Nvm).then(|| format!("durability = \"{}\"", self.mode)));
        let append = |line| format!("echo '{line}' >> locks/member-{}/plumeria.toml\n", member.id);
        let edits: String = lines.iter().map(append).collect();
        run(&commands.replacen("scp ", &format!("{edits}scp "), 1)).await.map(drop)
    }
}

pub(super) fn commands_to_install(member: Member) -> String {
    let id = member.id;
    let host = member.address();
    format!("scp -r locks/member-{id} {host}:\nssh -t {host} sudo sh member-{id}/install")
}

/// Checks that `lockctl members` rejects a change as a mistake.
async fn check_rejected(change: &str) -> Checked<()> {
    run(&format!("lockctl --connect-timeout 1m members {change} && exit 1\ntest $? = 2")).await.map(drop)
}

async fn check_exits_by_itself(member: Member) -> Checked<()> {
    if member.exits_within(DEADLINE).await {
        Ok(())
    } else {
        wrong(format!("a former member does not stop: {} on host {}", member.id, member.host))
    }
}
