//! Mistakes involving a replaced member's host, while the other hosts still list it in `cluster`.

use std::time::Duration;

use tokio::time::sleep;

use super::keepers::LEASE;
use super::sequence::{HOLDERS, Sequence, systemctl_all, tls};
use super::site::run;
use crate::lab::Checked;

/// Long enough for the primary to give a silent member's slot away.
const DOWNTIME: Duration = Duration::from_secs(4);

impl Sequence {
    /// The retired host boots with an empty disk and its old configuration, and then its successor restarts.
    pub(super) async fn return_empty(&mut self, number: usize) -> Checked<()> {
        let retired = self.retire_host(number).await?;
        retired.run(&format!("find {} /dev/shm -mindepth 1 -delete", retired.data_dir())).await?;
        retired.systemctl("start").await?;

        let successor = self.member(number);
        successor.systemctl("kill").await?;
        sleep(DOWNTIME).await;
        successor.systemctl("start").await?;
        self.await_sync().await?;
        self.check_service().await?;

        retired.systemctl("stop").await?;
        self.update_lists()
    }

    /// The operator rehearses a restore on the retired host, and all the real members crash during the drill. They must
    /// start on their own once the drill is cleaned up.
    pub(super) async fn drill_on_retired(&mut self, number: usize) -> Checked<()> {
        let retired = self.retire_host(number).await?;
        self.back_up(number).await?;
        retired.run(&format!("find {} /var/lib/plumeria-backup -mindepth 1 -delete", retired.data_dir())).await?;
        retired.configure("cluster", Some(&format!("\"{}={}\"", retired.id, retired.endpoint())))?;
        retired.configure("preferred-primaries", None)?;
        // The clients know all hosts, but must not acquire locks from the drill cluster. Its long waiting period keeps
        // them out.
        let commands = self.commands_for_copy(retired)?;
        retired.run(&commands.replace(&format!("--max-lease {}s", LEASE.as_secs()), "--max-lease 1h")).await?;
        let status = format!("lockctl --endpoints {} status", retired.endpoint());
        run(&format!("until {status} | grep 'leases of the old cluster'; do sleep 0.5; done")).await?;

        systemctl_all(&self.members, "kill").await?;
        systemctl_all(&self.members, "start --no-block").await?;
        // Members whose lists omit the retired host do not notice the drill, and can form a majority.
        let logs: Vec<_> = self.members.iter().map(|member| format!("host-{}.log", member.host)).collect();
        let has_noticed = format!("tail -qn 1 {} | grep 'another cluster'", logs.join(" "));
        run(&format!("until {has_noticed} || lockctl status; do sleep 0.5; done")).await?;
        self.on_each(&[retired], "disable --now").await?;
        self.await_sync().await?;

        self.update_lists()?;
        // Any lease may have expired during the outage.
        self.start_holders(HOLDERS).await?;
        self.keepers.connect(&tls()?).await
    }
}
