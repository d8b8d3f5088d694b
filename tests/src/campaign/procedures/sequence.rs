//! One sequence: its state, its faults and its checks.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use lock_client::{Tls, ViewSummary, member_status};
use rsm::Durability;
use tokio::time::{Instant, sleep, timeout};

use super::keepers::{Keepers, Marks};
use super::site::{self, FORWARD_PORT, HOSTS, Member, PORT, ROOT, endpoints, log_line, run};
use super::step::{Action, Step, join_with_commas};
use crate::campaign::fault::Nodes;
use crate::campaign::fleet::{Client, ClientConfig, DEADLINE, SharedReports, wait_until_all_granted};
use crate::campaign::languages::Languages;
use crate::campaign::network::{HUB, Link};
use crate::campaign::testbed::{MEMBERS_MAX, Testbed, client_node};
use crate::lab::{Checked, client_tls, wrong};
use crate::simulator::dice::Dice;

/// Prefix of the transcript line that announces a step.
pub(super) const STEP_PREFIX: &str = "== ";
/// Number of client processes. Every other one uses a single address.
pub(super) const HOLDERS: usize = 4;
/// The first this many holders are on the minority side of a partition.
pub(super) const MINORITY_HOLDERS: usize = 2;
const HOLDER_LEASE: Duration = Duration::from_secs(4);
/// Outlasts a holder's lease.
const PARTITION: Duration = Duration::from_secs(5);
/// Outlasts a failover.
const DOWNTIME: Duration = Duration::from_secs(1);
pub(super) const POLL: Duration = Duration::from_millis(500);
/// Words that must not appear in a member's log.
const FORBIDDEN_LOG_PHRASES: [&str; 3] = ["panicked at", "this is a bug", "committed entries are lost"];

/// How far the upgrade from the earlier version has progressed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UpgradeStage {
    Earlier,
    /// The members run the current version, but can still be rolled back.
    Trial,
    Current,
}

impl UpgradeStage {
    /// The directory that contains the members' binaries.
    pub(super) fn version(self) -> &'static str {
        if self == UpgradeStage::Earlier { "earlier" } else { "current" }
    }
}

pub(super) struct Sequence {
    testbed: Testbed,
    has_earlier_version: bool,
    /// The steps before the setup.
    pub(super) setup_choices: Vec<Action>,
    /// Sorted by id.
    pub(super) members: Vec<Member>,
    /// The most recently provisioned host.
    pub(super) last_host: u8,
    pub(super) mode: Durability,
    pub(super) stage: UpgradeStage,
    /// The settings that were changed on all members, with their TOML values.
    pub(super) settings: BTreeMap<&'static str, &'static str>,
    /// The marks in the operator's backup file, if there is one.
    pub(super) backup: Option<Marks>,
    pub(super) keepers: Keepers,
    holders: BTreeMap<usize, Client>,
    started_holders: u64,
    reports: SharedReports,
}

impl Sequence {
    pub(super) fn new(testbed: Testbed, has_earlier_version: bool) -> Sequence {
        Sequence {
            testbed,
            has_earlier_version,
            setup_choices: Vec::new(),
            members: Vec::new(),
            last_host: 0,
            mode: Durability::Nvm,
            stage: UpgradeStage::Current,
            settings: BTreeMap::new(),
            backup: None,
            keepers: Keepers::default(),
            holders: BTreeMap::new(),
            started_holders: 0,
            reports: SharedReports::default(),
        }
    }

    /// Performs a step and checks its result. Returns false if the manual does not allow the step in this state.
    pub(super) async fn perform(&mut self, step: Step) -> Checked<bool> {
        if !self.allows(step) {
            return Ok(false);
        }
        println!("{STEP_PREFIX}{step}");
        Box::pin(self.apply(step)).await?;
        if !self.members.is_empty() {
            self.await_sync().await?;
            self.check_service().await?;
        }
        Ok(true)
    }

    /// The answer depends only on the earlier steps, so a seed always gives the same sequence.
    fn allows(&self, Step { action, number }: Step) -> bool {
        let size = self.members.len();
        let is_upgraded = self.stage != UpgradeStage::Earlier;
        // A restore rejects modes that keep the log in memory, so a mistake would also require changing the mode.
        let allows_mistakes = is_upgraded && size >= 3 && !self.has_log_in_memory();
        match action {
            _ if (action <= Action::Setup) != (size == 0) => false,
            Action::WithEarlierVersion => self.has_earlier_version,
            Action::Setup => (1..=usize::from(MEMBERS_MAX)).contains(&number),
            Action::Grow | Action::GrowOnly => size < usize::from(MEMBERS_MAX),
            Action::Shrink => {
                let keeps_witness = self.members.iter().any(|it| it.is_witness && *it != self.member(number));
                size > if keeps_witness || self.has_log_in_memory() { 3 } else { 1 }
            }
            Action::ReplaceHost | Action::ReplaceDisk | Action::Partition => size >= 3,
            Action::MoveAndReturn => is_upgraded && self.mode == Durability::Ring,
            Action::RevertSetting => !self.settings.is_empty(),
            Action::ChangeMode => is_upgraded && size >= 3,
            Action::Upgrade => !is_upgraded,
            Action::GoBack | Action::FinishUpgrade => self.stage == UpgradeStage::Trial,
            Action::Restore => is_upgraded,
            Action::RestoreFile => is_upgraded && self.backup.is_some(),
            Action::RestoreCutOff => is_upgraded && size >= 3,
            Action::RestoreElsewhere => is_upgraded && self.backup.is_some() && 2 * size <= usize::from(HOSTS),
            Action::RestoreBeside | Action::RestoreBesideUnseen => allows_mistakes && self.backup.is_some(),
            Action::RestoreTooEarly | Action::RestoreTwice | Action::RestoreAndReturn => allows_mistakes,
            Action::ReturnEmpty => is_upgraded && size >= 3,
            Action::DrillOnRetired => allows_mistakes,
            Action::KillAll => self.mode != Durability::EpochSs,
            _ => true,
        }
    }

    async fn apply(&mut self, Step { action, number }: Step) -> Checked<()> {
        match action {
            Action::WithRing
            | Action::WithEpochSs
            | Action::WithWitness
            | Action::WithPreferredPrimary
            | Action::WithEarlierVersion => {
                self.setup_choices.push(action);
                Ok(())
            }
            Action::Setup => self.set_up(number).await,
            Action::Grow | Action::GrowOnly => self.grow(action == Action::Grow).await,
            Action::Shrink => self.shrink(number).await,
            Action::ReplaceHost => self.replace_host(number).await,
            Action::ReplaceDisk => self.replace_disk(number).await,
            Action::Restart => self.restart_each().await,
            Action::MoveDirectory => self.move_directory(number).await,
            Action::MoveAndReturn => self.move_and_return(number).await,
            Action::ChangeSetting => self.change_setting(number).await,
            Action::RevertSetting => self.revert_setting().await,
            Action::ChangeMode => self.change_mode(number).await,
            Action::Renew => self.renew_certificates().await,
            Action::Upgrade => self.change_version(UpgradeStage::Trial).await,
            Action::GoBack => self.change_version(UpgradeStage::Earlier).await,
            Action::FinishUpgrade => self.finish_upgrade().await,
            Action::BackUp => self.back_up(number).await,
            Action::Restore => self.restore(number).await,
            Action::RestoreFile => self.restore_file(number).await,
            Action::RestoreCutOff => self.restore_cut_off(number).await,
            Action::RestoreElsewhere => self.restore_elsewhere(number).await,
            Action::RestoreBeside => self.restore_beside_live_cluster(number, false).await,
            Action::RestoreBesideUnseen => self.restore_beside_live_cluster(number, true).await,
            Action::RestoreTooEarly => self.restore_too_early(number).await,
            Action::RestoreTwice => self.restore_twice(number).await,
            Action::RestoreAndReturn => self.restore_and_return(number).await,
            Action::ReturnEmpty => self.return_empty(number).await,
            Action::DrillOnRetired => self.drill_on_retired(number).await,
            Action::Kill => crash(&[self.member(number)]).await,
            Action::KillAll => crash(&self.members).await,
            Action::Partition => {
                self.partition_off(&self.minority(self.member(number)));
                sleep(PARTITION).await;
                self.heal();
                Ok(())
            }
        }
    }

    /// Checks that the cluster stays available with any one member down. A smaller cluster first grows to three.
    pub(super) async fn check_survives_each_member_down(&mut self) -> Checked<()> {
        if self.members.is_empty() {
            return wrong("the sequence has no setup: begin it with setup:3, for example");
        }
        log_line("the final check begins");
        while self.members.len() < 3 {
            self.grow(true).await?;
        }
        await_status().await?;
        for member in self.members.clone() {
            member.systemctl("kill").await?;
            self.check_service().await?;
            member.systemctl("start").await?;
            self.await_sync().await?;
        }
        Ok(())
    }

    /// Stops the holders, and checks their history and the members' logs.
    pub(super) async fn check_results(&mut self) -> Checked<()> {
        for holder in std::mem::take(&mut self.holders).into_values() {
            holder.kill().await?;
        }
        let (operations, is_undecided) = self
            .reports
            .check()
            .await
            .or_else(|failure| wrong(format!("the checker refuses the history: {failure}")))?;
        log_line(&format!("the history has {operations} operations"));
        for (host, log) in site::logs() {
            check_log(host, &log)?;
        }
        if is_undecided { wrong("the checker cannot decide the history") } else { Ok(()) }
    }

    /// Saves the history and the logs.
    pub(super) fn save_evidence(&self, evidence: &Path) -> std::io::Result<()> {
        self.reports.open().calls.finish_history().write(&mut fs::File::create(evidence.join("history.jsonl"))?)?;
        site::logs().try_for_each(|(host, log)| fs::write(evidence.join(format!("host-{host}.log")), log))
    }

    pub(super) async fn check_service(&mut self) -> Checked<()> {
        let holders: Vec<u64> = self.holders.values().map(Client::number).collect();
        tokio::try_join!(self.keepers.check(), wait_until_all_granted(&self.reports, &holders)).map(drop)
    }

    pub(super) async fn await_sync(&self) -> Checked<()> {
        run("lockctl members wait --timeout 1m").await.map(drop)
    }

    /// Starts or restarts this many holders.
    pub(super) async fn start_holders(&mut self, count: usize) -> Checked<()> {
        for slot in 0..count {
            let crew = ClientConfig {
                program: std::env::current_exe()?,
                endpoints: endpoints(PORT),
                forwarding_ports: if slot % 2 == 1 { endpoints(FORWARD_PORT) } else { Vec::new() },
                lease: HOLDER_LEASE,
                locks: 2,
                is_calm: true,
                languages: Languages::default(),
                reports: self.reports.clone(),
            };
            self.started_holders += 1;
            let number = self.started_holders;
            let mut through = self.testbed.client_command_prefix(slot, &mut Dice::new(number));
            through.extend(["env".into(), format!("LOCK_TLS_CERT={ROOT}/locks/lab/tls/lab.crt")]);
            if let Some(old) = self.holders.insert(slot, crew.start(number, slot, number, &through)?) {
                old.kill().await?;
            }
        }
        Ok(())
    }

    /// Cuts these members and the first holders off from all other machines.
    pub(super) fn partition_off(&self, members: &[Member]) {
        log_line(&format!("members {} are cut off", join_with_commas(members.iter().map(|member| member.id))));
        let hosts: Vec<u8> = (1..=HOSTS).collect();
        let clients: Vec<u8> = (0..HOLDERS).map(client_node).chain([HUB]).collect();
        let is_apart = |node| members.iter().any(|it| it.host == node) || clients[..MINORITY_HOLDERS].contains(&node);
        let nodes = Nodes { members: &hosts, clients: &clients };
        let cut = Link { cut: true, ..Link::default() };
        let shape = nodes.with(cut, |from, to| is_apart(from) != is_apart(to));
        if let Some(network) = self.testbed.network() {
            network.set_faults(&shape);
        }
    }

    pub(super) fn heal(&self) {
        log_line("the partition ends");
        if let Some(network) = self.testbed.network() {
            network.heal();
        }
    }

    pub(super) fn member(&self, number: usize) -> Member {
        self.members[number % self.members.len()]
    }

    /// The largest minority that starts with this member.
    pub(super) fn minority(&self, first: Member) -> Vec<Member> {
        self.members.iter().copied().cycle().skip_while(|it| *it != first).take((self.members.len() - 1) / 2).collect()
    }

    pub(super) fn has_log_in_memory(&self) -> bool {
        matches!(self.mode, Durability::Ring | Durability::EpochSs)
    }

    /// The value of `--cluster`.
    pub(super) fn cluster_flag_value(&self) -> String {
        let suffix = |member: &Member| if member.is_witness { "/witness" } else { "" };
        join_with_commas(
            self.members.iter().map(|member| format!("{}={}{}", member.id, member.endpoint(), suffix(member))),
        )
    }

    /// See [`super::manual::commands`].
    pub(super) fn commands(&self, page: &str, words: &str, member: Member) -> Checked<String> {
        super::manual::commands(page, words, member, &self.cluster_flag_value())
    }
}

fn check_log(host: u8, log: &str) -> Checked<()> {
    match log.lines().find(|line| FORBIDDEN_LOG_PHRASES.iter().any(|word| line.contains(word))) {
        Some(line) => wrong(format!("a member logs a fault: host {host}: {line}")),
        None => Ok(()),
    }
}

/// The certificate of the holders and keepers.
pub(super) fn tls() -> Checked<Tls> {
    client_tls(&Path::new(ROOT).join("locks/lab/tls"))
}

/// Waits until `lockctl status` succeeds. On a loaded machine, a failover can happen at any time.
pub(super) async fn await_status() -> Checked<()> {
    let until = Instant::now() + DEADLINE;
    loop {
        match run("lockctl status --wide").await {
            Err(_) if Instant::now() < until => sleep(POLL).await,
            status => return status.map(drop),
        }
    }
}

/// Waits until this member reports a view.
pub(super) async fn view_of(member: Member) -> Checked<ViewSummary> {
    let until = Instant::now() + DEADLINE;
    let tls = tls()?;
    while Instant::now() < until {
        if let Ok(Ok(status)) = timeout(DEADLINE, member_status(&member.endpoint(), Some(&tls))).await
            && let Some(view) = status.view
        {
            return Ok(view);
        }
        sleep(POLL).await;
    }
    wrong(format!("a member reports no view: {}", member.id))
}

/// Runs `systemctl` on these members' hosts concurrently.
pub(super) async fn systemctl_all(members: &[Member], verb: &str) -> Checked<()> {
    futures::future::try_join_all(members.iter().map(|member| member.systemctl(verb))).await.map(drop)
}

async fn crash(members: &[Member]) -> Checked<()> {
    systemctl_all(members, "kill").await?;
    sleep(DOWNTIME).await;
    systemctl_all(members, "start").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_reports_lost_entries_is_detected() {
        // The operator's mistakes cause ordinary errors, so those are allowed.
        let good = "t ERROR rsm: this member was replaced\n";
        assert_eq!(check_log(4, good), Ok(()));

        let line = "t ERROR rsm: committed entries are lost";
        assert_eq!(check_log(4, &format!("{good}{line}\n")), wrong(format!("a member logs a fault: host 4: {line}")));
    }
}
