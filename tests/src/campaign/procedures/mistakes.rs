//! Restores by a tired operator, who afterwards does what the messages advise.
//!
//! No mistake may give a lock two holders, lose a mark that a running cluster has, or stop a healthy majority.

use std::collections::BTreeSet;
use std::time::Duration;

use lock_client::{MemberStatus, Role, member_status};
use tokio::time::{Instant, sleep, timeout};

use super::backups::{STOP, StatusCheck, await_check};
use super::sequence::{HOLDERS, POLL, Sequence, Stage, systemctl_all, tls, view_of};
use super::site::{Member, note, run};
use super::step::NUMBERS;
use crate::campaign::fleet::DEADLINE;
use crate::lab::{Checked, wrong};

/// Time in which a waiting member asks the others several times, and would start.
const RESTART: Duration = Duration::from_secs(4);
/// Longest wait for the status of one member.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The advice of a restored primary to give up its own cluster.
const KEEP_THE_OTHER: &str = "so keep that one";
/// The advice of a restored primary to give up a second restore.
const KEEP_THIS: &str = "so keep this one";
/// The advice of a member that a restore with other addresses keeps from starting.
const STOP_THE_RESTORE: &str = "by mistake and is still waiting for members, stop its members";

impl Sequence {
    /// One member loses its disk, and the operator restores there from a file of any age. Another member then reboots.
    pub(super) async fn restore_beside(&mut self, number: usize, is_cut_off: bool) -> Checked<()> {
        let lost = self.replica(number);
        let healthy = self.others(lost);
        lost.systemctl("kill").await?;
        lost.run(&format!("find {} -mindepth 1 -delete", lost.data_dir())).await?;
        self.update_list(lost)?;
        self.check_service().await?;
        let mut commands = self.commands_for_copy(lost)?;
        if is_cut_off {
            self.set_apart(&[lost]);
        } else {
            // If the restore succeeds, its member starts only while the cluster does not serve.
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
            // A busy machine can cause a failover, during which the restore finds no serving cluster.
            self.check_service().await?;
            if view_of(healthy[0]).await?.id != view_before {
                return self.empty_restored(lost, &healthy).await;
            }
        }
        let rebooted = healthy[number % healthy.len()];
        rebooted.systemctl("stop").await?;
        await_report(lost, "restored from a backup").await?;
        return_with_data(&[rebooted]).await?;
        if is_cut_off && self.keeps_out(lost, rebooted).await? {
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

    /// The other hosts only had no power, and return with their data while the restored cluster waits for them.
    pub(super) async fn restore_too_early(&mut self, number: usize) -> Checked<()> {
        let (survivor, old) = self.restore_in_blackout(number).await?;
        return_with_data(&old).await?;
        if self.keeps_out(survivor, old[0]).await? {
            self.empty_restored(survivor, &old).await?;
        } else {
            self.give_up_restore(survivor, &old).await?;
        }
        // The outage can have ended any lease, and a client of one address then moves to the restored cluster.
        self.start_holders(HOLDERS).await?;
        self.keepers.connect(&tls()?).await
    }

    /// The operator removes the hosts without power, as advised. They return, and the restored member restarts.
    pub(super) async fn restore_and_return(&mut self, number: usize) -> Checked<()> {
        let (survivor, mut old) = self.restore_in_blackout(number).await?;
        self.stage = Stage::Current;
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

        // A witness needs two replicas beside it.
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
    /// With a number in the lower half, the operator checks the status first, so both restores still stand still.
    pub(super) async fn restore_twice(&mut self, number: usize) -> Checked<()> {
        let first = self.replica(number);
        let mut others = self.others(first);
        others.sort_by_key(|member| member.is_witness);
        let second = others.remove(0);
        self.stage = Stage::Current;
        self.update_lists()?;
        self.on_each(&self.members, STOP).await?;
        self.restore_and_start(first, false).await?;
        // If its sources list other members, the second one starts only while it cannot reach the first.
        self.set_apart(&[second]);
        self.restore_and_start(second, false).await?;
        self.heal();
        if (number as u64) < NUMBERS / 2 {
            self.keep_one_restore(first, second).await?;
        }
        self.start_empty(&others, first).await?;

        // Each advice that the operator follows empties a member, so few rounds leave one cluster.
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

    /// Follows the advice of two restores that stand still. It must not matter which of them the operator reads.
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

    /// Whether a restore lists other addresses than the old cluster, and a starting member advises to stop it.
    async fn keeps_out(&self, restored: Member, starting: Member) -> Checked<bool> {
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

    /// All hosts but one lose power, and the operator restores on that one. Returns it and the others.
    async fn restore_in_blackout(&mut self, number: usize) -> Checked<(Member, Vec<Member>)> {
        let survivor = self.replica(number);
        let old = self.others(survivor);
        // The other hosts may keep lists that lack the survivor.
        self.update_list(survivor)?;
        systemctl_all(&old, "kill").await?;
        self.on_each(&[survivor], STOP).await?;
        self.restore_and_start(survivor, false).await?;
        await_report(survivor, "restored from a backup").await?;
        Ok((survivor, old))
    }

    /// Follows the advice of a restored member beside the old cluster, after an attempt to remove the old members.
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

    /// Stops the member of a mistaken restore, and lets it join the old cluster.
    async fn empty_restored(&self, restored: Member, old: &[Member]) -> Checked<()> {
        self.on_each(&[restored], STOP).await?;
        self.start_empty(&[restored], old[0]).await
    }

    /// The members that answer, with their statuses.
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

/// The members that this status advises to start empty, if there are two clusters.
fn advised_to_empty(adviser: &MemberStatus, statuses: &[(Member, MemberStatus)]) -> Vec<Member> {
    let given_up = if reports(adviser, KEEP_THE_OTHER) {
        Some(adviser)
    } else if reports(adviser, KEEP_THIS) {
        statuses.iter().map(|(_, status)| status).find(|it| it.cluster != adviser.cluster && waits_for_members(it))
    } else {
        None
    };
    let Some(given_up) = given_up else { return Vec::new() };
    note(&format!("member {}: {}", adviser.id, adviser.waits_for.as_deref().unwrap_or_default()));
    statuses.iter().filter(|(_, status)| status.cluster == given_up.cluster).map(|(member, _)| *member).collect()
}

/// The members of other clusters, if one cluster is active. The manual advises to start them empty.
fn outside_active_cluster(statuses: &[(Member, MemberStatus)]) -> Vec<Member> {
    let is_winner =
        |status: &MemberStatus| status.role == Role::Primary && status.serving && !waits_for_members(status);
    let Some((_, winner)) = statuses.iter().find(|(_, status)| is_winner(status)) else { return Vec::new() };
    let left = statuses.iter().filter(|(_, status)| status.cluster != 0 && status.cluster != winner.cluster);
    left.map(|(member, _)| *member).collect()
}

/// Starts members as a boot does, which does not wait until they listen.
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
    let answer = timeout(ANSWER_MAX, member_status(&member.endpoint(), Some(&tls()?))).await;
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

/// Waits until the member reports a line with these words, and returns the line.
async fn await_report(member: Member, words: &str) -> Checked<String> {
    let line = await_status_of(member, |status| reports(status, words)).await?.waits_for.unwrap_or_default();
    note(&format!("member {}: {line}", member.id));
    Ok(line)
}
