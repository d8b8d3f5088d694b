//! Mistaken restores by a tired operator, who then follows the advice in the messages.
//!
//! No mistake may give a lock two holders, lose a mark recorded by a running cluster, or stop a healthy majority.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_client::{MemberStatus, Role, member_status};
use tokio::time::{Instant, sleep, timeout};

use super::backups::{STOP, StatusCheck, await_check};
use super::sequence::{HOLDERS, POLL, Sequence, UpgradeStage, systemctl_all, tls, view_of};
use super::site::{Member, log_line, run};
use super::step::STEP_NUMBER_LIMIT;
use crate::campaign::fleet::DEADLINE;
use crate::lab::{Checked, wrong};

/// Long enough for a waiting member to query the others several times and, if it is going to, to start.
const RESTART: Duration = Duration::from_secs(4);
/// Timeout for one member's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// A restored primary's advice to abandon its own cluster.
const KEEP_THE_OTHER: &str = "so keep that one";
/// A restored primary's advice to abandon a second restore.
const KEEP_THIS: &str = "so keep this one";
/// The advice from a member that cannot start because of a restore with different addresses.
const STOP_THE_RESTORE: &str = "by mistake and is still waiting for members, stop its members";

impl Sequence {
    /// One member loses its disk, and the operator restores a backup file of any age on it. Another member then
    /// reboots.
    pub(super) async fn restore_beside_live_cluster(&mut self, number: usize, is_cut_off: bool) -> Checked<()> {
        let lost = self.replica(number);
        let healthy = self.others(lost);
        lost.systemctl("kill").await?;
        lost.run(&format!("find {} -mindepth 1 -delete", lost.data_dir())).await?;
        self.update_list(lost)?;
        self.check_service().await?;
        let mut commands = self.commands_for_copy(lost)?;
        if is_cut_off {
            self.partition_off(&[lost]);
        } else {
            // If the restore succeeds, its member can only start while the cluster is not active.
            commands = commands.replace("systemctl start", "systemctl start --no-block");
        }
        let view_before = view_of(healthy[0]).await?.id;
        let restored = lost.run(&commands).await;
        self.heal();
        match restored {
            Err(refusal) if !is_cut_off && refusal.to_string().contains("start this member empty") => {
                return self.start_empty(&[lost], healthy[0]).await;
            }
            // An old file can conflict with the timer's. This operator then gives up.
            Err(refusal) if refusal.to_string().contains("the sources disagree on a member") => {
                return self.start_empty(&[lost], healthy[0]).await;
            }
            result => result?,
        };
        if !is_cut_off {
            // A busy machine can cause a failover, during which the restore finds no active cluster.
            self.check_service().await?;
            if view_of(healthy[0]).await?.id != view_before {
                return self.empty_restored(lost, &healthy).await;
            }
        }
        let rebooted = healthy[number % healthy.len()];
        rebooted.systemctl("stop").await?;
        await_report(lost, "restored from a backup").await?;
        return_with_data(&[rebooted]).await?;
        if is_cut_off && self.is_blocked_by_restore(lost, rebooted).await? {
            return self.empty_restored(lost, &healthy).await;
        }
        if await_status_of(rebooted, |_| true).await.is_err() {
            return wrong(format!("a healthy member does not return: {}", rebooted.id));
        }
        if !is_cut_off {
            return wrong("a restore succeeds beside its cluster");
        }
        self.give_up_restore(lost, &healthy).await
    }

    /// The other hosts had merely lost power, and come back with their data while the restored cluster waits for them.
    pub(super) async fn restore_too_early(&mut self, number: usize) -> Checked<()> {
        let (survivor, old) = self.restore_in_blackout(number).await?;
        return_with_data(&old).await?;
        if self.is_blocked_by_restore(survivor, old[0]).await? {
            self.empty_restored(survivor, &old).await?;
        } else {
            self.give_up_restore(survivor, &old).await?;
        }
        // Any lease may have expired during the outage, and a client that uses a single address then moves to the
        // restored cluster.
        self.start_holders(HOLDERS).await?;
        self.keepers.connect(&tls()?).await
    }

    /// The operator removes the powered-off hosts, as advised. They then come back, and the restored member restarts.
    pub(super) async fn restore_and_return(&mut self, number: usize) -> Checked<()> {
        let (survivor, mut old) = self.restore_in_blackout(number).await?;
        self.stage = UpgradeStage::Current;
        let advice = await_report(survivor, "'lockctl members remove").await?;
        run(advice.split('\'').find(|part| part.starts_with("lockctl members remove")).unwrap_or("false")).await?;
        await_status_of(survivor, |status| status.serving && !waits_for_members(status)).await?;

        return_with_data(&old).await?;
        for member in &old {
            let log = format!("host-{}.log", member.host);
            run(&format!("until tail -n 1 {log} | grep 'another cluster'; do sleep 0.2; done")).await?;
        }
        survivor.systemctl("stop").await?;
        // An old host can reboot, too.
        old[0].systemctl("kill").await?;
        return_with_data(&old[..1]).await?;
        sleep(RESTART).await;
        for member in &old {
            if status_of(*member).await?.is_some() {
                return wrong(format!("a replaced member starts with its old data: {}", member.id));
            }
        }
        survivor.systemctl("start").await?;

        // A witness needs two replicas alongside it.
        old.sort_by_key(|member| member.is_witness);
        for member in old {
            let witness = if member.is_witness { " --witness" } else { "" };
            let id = member.id;
            let endpoint = member.endpoint();
            run(&format!("lockctl --connect-timeout 1m members add {id} {endpoint}{witness}")).await?;
            await_check(survivor, StatusCheck::MayEmpty).await?;
            self.on_each(&[member], STOP).await?;
            self.start_empty(&[member], survivor).await?;
            run(&format!("lockctl members wait --timeout 1m {id}")).await?;
        }
        self.await_restored(survivor).await
    }

    /// Two hosts are restored, and the other members start empty.
    ///
    /// If the number is in the lower half of its range, the operator checks the status first, while both restored
    /// clusters are still waiting.
    pub(super) async fn restore_twice(&mut self, number: usize) -> Checked<()> {
        let first = self.replica(number);
        let mut others = self.others(first);
        others.sort_by_key(|member| member.is_witness);
        let second = others.remove(0);
        self.stage = UpgradeStage::Current;
        self.update_lists()?;
        self.on_each(&self.members, STOP).await?;
        self.restore_and_start(first, false).await?;
        // If its sources list different members, the second host can only start while it cannot reach the first.
        self.partition_off(&[second]);
        self.restore_and_start(second, false).await?;
        self.heal();
        if (number as u64) < STEP_NUMBER_LIMIT / 2 {
            self.keep_one_restore(first, second).await?;
        }
        self.start_empty(&others, first).await?;

        // Each piece of advice that the operator follows empties a member, so only one cluster is left after a few
        // rounds.
        let until = Instant::now() + 2 * DEADLINE;
        while Instant::now() < until {
            let statuses = self.statuses().await?;
            let is_one_cluster = statuses.iter().all(|(_, status)| status.cluster == statuses[0].1.cluster);
            if is_one_cluster && statuses.len() == self.members.len() {
                return self.await_restored(first).await;
            }
            let advisers = statuses.iter().cycle().skip(number).take(statuses.len());
            let advised = advisers.map(|(_, status)| advised_to_empty(status, &statuses)).find(|it| !it.is_empty());
            let emptied = advised.unwrap_or_else(|| outside_active_cluster(&statuses));
            self.on_each(&emptied, STOP).await?;
            self.start_empty(&emptied, first).await?;
            sleep(POLL).await;
        }
        wrong("the advice leaves two clusters")
    }

    /// Follows the advice of two restored clusters that are still waiting. It must not matter which one the operator
    /// asks.
    async fn keep_one_restore(&self, first: Member, second: Member) -> Checked<()> {
        await_check(first, StatusCheck::Unsafe).await?;
        let mut statuses = Vec::new();
        for member in [first, second] {
            statuses
                .push((member, await_status_of(member, |status| reports(status, "second restored cluster")).await?));
        }
        let emptied = advised_to_empty(&statuses[0].1, &statuses);
        if emptied.len() != 1 || emptied != advised_to_empty(&statuses[1].1, &statuses) {
            return wrong("two restores disagree on the one to keep");
        }
        let kept = if emptied[0] == first { second } else { first };
        self.on_each(&emptied, STOP).await?;
        self.start_empty(&emptied, kept).await?;
        await_check(kept, StatusCheck::MayEmpty).await
    }

    /// Whether a restore lists different addresses from the old cluster, and a starting member advises stopping it.
    async fn is_blocked_by_restore(&self, restored: Member, starting: Member) -> Checked<bool> {
        let listed: BTreeSet<_> = view_of(restored).await?.members.into_iter().map(|member| member.address).collect();
        if listed == self.members.iter().map(|member| member.endpoint().to_string()).collect() {
            return Ok(false);
        }
        let until = Instant::now() + DEADLINE;
        while status_of(starting).await?.is_none() && Instant::now() < until {
            if starting.run("journalctl -u plumeria").await?.contains(STOP_THE_RESTORE) {
                return Ok(true);
            }
            sleep(POLL).await;
        }
        Ok(false)
    }

    /// All hosts but one lose power, and the operator restores on the survivor. Returns the survivor and the others.
    async fn restore_in_blackout(&mut self, number: usize) -> Checked<(Member, Vec<Member>)> {
        let survivor = self.replica(number);
        let old = self.others(survivor);
        // The other hosts may keep lists that do not include the survivor.
        self.update_list(survivor)?;
        systemctl_all(&old, "kill").await?;
        self.on_each(&[survivor], STOP).await?;
        self.restore_and_start(survivor, false).await?;
        await_report(survivor, "restored from a backup").await?;
        Ok((survivor, old))
    }

    /// Follows the advice of a restored member that runs alongside the old cluster, after trying to remove the old
    /// members.
    async fn give_up_restore(&self, restored: Member, old: &[Member]) -> Checked<()> {
        let advice = await_report(restored, KEEP_THE_OTHER).await?;
        await_check(restored, StatusCheck::Unsafe).await?;
        let removal =
            format!("lockctl --endpoints {} members remove {} --data-destroyed", restored.endpoint(), old[0].id);
        if advice.contains("members remove") || run(&removal).await.is_ok() {
            return wrong(format!("a member of a serving cluster can be removed: {advice}"));
        }
        self.empty_restored(restored, old).await
    }

    /// Stops a member that was restored by mistake, and lets it join the old cluster.
    async fn empty_restored(&self, restored: Member, old: &[Member]) -> Checked<()> {
        self.on_each(&[restored], STOP).await?;
        self.start_empty(&[restored], old[0]).await
    }

    /// The members that respond, with their statuses.
    async fn statuses(&self) -> Checked<Vec<(Member, MemberStatus)>> {
        let mut statuses = Vec::new();
        for member in &self.members {
            if let Some(status) = status_of(*member).await? {
                statuses.push((*member, status));
            }
        }
        Ok(statuses)
    }

    fn others(&self, member: Member) -> Vec<Member> {
        self.members.iter().copied().filter(|other| *other != member).collect()
    }
}

/// The members that this status advises starting empty, if there are two clusters.
fn advised_to_empty(adviser: &MemberStatus, statuses: &[(Member, MemberStatus)]) -> Vec<Member> {
    let given_up = if reports(adviser, KEEP_THE_OTHER) {
        Some(adviser)
    } else if reports(adviser, KEEP_THIS) {
        statuses.iter().map(|(_, status)| status).find(|it| it.cluster != adviser.cluster && waits_for_members(it))
    } else {
        None
    };
    let Some(given_up) = given_up else { return Vec::new() };
    log_line(&format!("member {}: {}", adviser.id, adviser.waits_for.as_deref().unwrap_or_default()));
    statuses.iter().filter(|(_, status)| status.cluster == given_up.cluster).map(|(member, _)| *member).collect()
}

/// If one cluster is active, the members of all other clusters. The manual advises starting them empty.
fn outside_active_cluster(statuses: &[(Member, MemberStatus)]) -> Vec<Member> {
    let is_winner =
        |status: &MemberStatus| status.role == Role::Primary && status.serving && !waits_for_members(status);
    let Some((_, winner)) = statuses.iter().find(|(_, status)| is_winner(status)) else { return Vec::new() };
    let left = statuses.iter().filter(|(_, status)| status.cluster != 0 && status.cluster != winner.cluster);
    left.map(|(member, _)| *member).collect()
}

/// Starts members the way a boot does, without waiting until they are listening.
async fn return_with_data(members: &[Member]) -> Checked<()> {
    systemctl_all(members, "start --no-block").await
}

fn waits_for_members(status: &MemberStatus) -> bool {
    reports(status, "waiting for member")
}

fn reports(status: &MemberStatus, words: &str) -> bool {
    status.waits_for.as_ref().is_some_and(|line| line.contains(words))
}

async fn status_of(member: Member) -> Checked<Option<MemberStatus>> {
    let answer = timeout(STATUS_TIMEOUT, member_status(&member.endpoint(), Some(&tls()?))).await;
    Ok(answer.ok().and_then(Result::ok))
}

async fn await_status_of(member: Member, is_wanted: impl Fn(&MemberStatus) -> bool) -> Checked<MemberStatus> {
    let until = Instant::now() + DEADLINE;
    loop {
        match status_of(member).await? {
            Some(status) if is_wanted(&status) => return Ok(status),
            last if Instant::now() > until => return wrong(format!("a member has an unexpected status: {last:?}")),
            _ => sleep(POLL).await,
        }
    }
}

/// Waits until the member reports a line that contains these words, and returns that line.
async fn await_report(member: Member, words: &str) -> Checked<String> {
    let line = await_status_of(member, |status| reports(status, words)).await?.waits_for.unwrap_or_default();
    log_line(&format!("member {}: {line}", member.id));
    Ok(line)
}
