//! The operator restores the cluster while other hosts still have its data.
//!
//! The clients keep running, so the round's checks would detect a lock that is held in two clusters at once. Each event
//! outlasts the restored cluster's waiting period, and ends with a single cluster that contains all members.

use std::time::Duration;

use lock_client::MemberChange;
use tokio::time::{Instant, sleep, timeout};

use super::fault::{Fault, Nodes};
use super::fleet::{DEADLINE, wait_until_all_granted};
use super::nemesis::Scene;
use super::network::Link;
use super::operator::request_change;
use super::reservers::check_nothing_reserved_until;
use super::testbed::{client_node, member_node};
use crate::lab::{Checked, Failure};

/// Covers the clients' leases and the periods of their jobs, whose latest marks a restore can lose.
pub(super) const MAX_LEASE: Duration = Duration::from_secs(5);
/// Long enough for two active clusters to grant the same locks.
const OVERLAP: Duration = Duration::from_secs(8);
/// Number of clients on the restored member's side of a partition.
const MINORITY_CLIENTS: usize = 2;

impl Scene<'_> {
    /// Injects and then undoes a fault for which [`Fault::is_restore`] is true.
    pub(super) async fn restore(&mut self, fault: Fault) -> Checked<()> {
        if !self.await_sync().await {
            return Ok(());
        }
        let mut others: Vec<u64> = self.cluster.listed().iter().copied().collect();
        self.kill(&others).await?;
        others.sort_by_key(|id| self.cluster.places()[id].witness);
        let replicas = others.iter().filter(|id| !self.cluster.places()[id].witness).count();
        let survivor = others.remove(self.dice.index(replicas));
        *self.faults.entry(fault).or_default() += 1;
        self.log_event(&format!("{fault}: on member {survivor}"));
        let mut wait = self.cluster.restore(survivor, MAX_LEASE)?;
        let waits_until = Instant::now() + wait;
        self.launch(survivor)?;
        if fault == Fault::RestoreAlone {
            for member in &others {
                self.apply_change(MemberChange::Remove { member: *member }).await?;
            }
            tokio::join!(check_nothing_reserved_until(self.cluster.client(), waits_until), sleep(wait)).0?;
        } else {
            self.partition_off(survivor);
            // A running client does not switch to a cluster that has only a minority of its endpoints, so each restored
            // cluster gets new clients.
            let restored_clusters = if fault == Fault::RestoreTwice { 2 } else { 1 };
            for slot in 0..restored_clusters * MINORITY_CLIENTS {
                let heir = self.start_client(slot)?;
                std::mem::replace(&mut self.clients[slot], heir).kill().await?;
            }
        }
        if fault == Fault::RestoreTwice {
            wait = wait.max(self.cluster.restore(others[0], MAX_LEASE)?);
            others[1..].iter().try_for_each(|id| self.wipe_store(*id))?;
        }
        self.log_event(&format!("members {others:?} start"));
        others.iter().try_for_each(|id| self.launch(*id))?;
        sleep(if fault == Fault::RestoreAlone { OVERLAP } else { wait + OVERLAP }).await;

        self.handle_exits()?;
        self.kill(&others).await?;
        if fault == Fault::RestoreTwice {
            // Without a partition, the empty members may have joined this cluster, which then needs their stores.
            self.kill(&[survivor]).await?;
            wait = self.cluster.restore(survivor, wait)?;
            self.launch(survivor)?;
        }
        if let Some(network) = self.testbed.network() {
            network.heal();
        }
        self.log_event(&format!("members {others:?} start without their data"));
        for member in others {
            if fault == Fault::RestoreAlone {
                let address = self.cluster.endpoint(member);
                let witness = self.cluster.places()[&member].witness;
                self.apply_change(MemberChange::Add { member, address, witness }).await?;
            }
            self.wipe_store(member)?;
            self.launch(member)?;
        }
        self.converge().await?;
        sleep(if fault == Fault::RestoreAlone { Duration::ZERO } else { wait }).await;
        let clients: Vec<u64> = self.clients.iter().map(|client| client.number()).collect();
        wait_until_all_granted(&self.client_config.reports, &clients).await
    }

    /// Cuts off this member together with the first few clients.
    fn partition_off(&self, member: u64) {
        if let Some(network) = self.testbed.network() {
            let members: Vec<u8> = self.cluster.listed().iter().copied().map(member_node).collect();
            let clients: Vec<u8> = (0..self.clients.len()).map(client_node).collect();
            let is_here = |node| node == member_node(member) || clients[..MINORITY_CLIENTS].contains(&node);
            let nodes = Nodes { members: &members, clients: &clients };
            let cut = Link { cut: true, ..Link::default() };
            network.set_faults(&nodes.with(cut, |from, to| is_here(from) != is_here(to)));
        }
    }

    async fn apply_change(&mut self, change: MemberChange) -> Checked<()> {
        let asked = request_change(self.cluster.endpoints(), self.cluster.tls(), change.clone());
        let view = timeout(DEADLINE, asked).await.map_err(|_| Failure::Wrong(format!("not made: {change:?}")))?;
        self.log_event(&format!("made by view {view}: {change:?}"));
        Ok(())
    }
}
