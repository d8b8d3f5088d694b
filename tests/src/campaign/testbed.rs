//! Where members and clients run: in network namespaces, or on loopback.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::network::{HUB, Network, address, namespace};
use super::space::{
    NamespaceFeatures, command_prefix, mount_disk, suspend_offset_prefix, unmount_disk, uptime_offset_prefix,
};
use crate::lab::{Checked, Cluster, Place};
use crate::simulator::dice::{Dice, MILLION};

/// Maximum number of members.
pub(crate) const MEMBERS_MAX: u8 = 5;
/// Number of spare machines that can be added to the cluster.
pub(crate) const SPARES: u8 = 2;
/// Number of client processes in a round.
pub(crate) const CLIENTS: u8 = 5;
const FIRST_CLIENT: u8 = 101;
/// Maximum difference between a simulated host's uptime and this machine's, in seconds.
const UPTIME_OFFSET_MAX_S: u64 = 10_000_000;
/// Enough for the 4 MiB log and two snapshots, with little to spare.
const DISK_MIB: u64 = 24;

/// Where the members and clients of a campaign run.
#[derive(Debug)]
pub enum Testbed {
    /// Each member and each client has its own network.
    Namespaces {
        /// What the namespaces support.
        features: NamespaceFeatures,
        /// The network that connects them.
        network: Network,
    },
    /// All processes share this machine's network.
    Loopback,
}

/// The members' disks for one round. Drop them before the cluster, because they are mounted inside its directory.
#[derive(Debug)]
pub(crate) struct Disks {
    mounted: Vec<PathBuf>,
    /// Description for the report.
    pub(crate) kind: &'static str,
}

impl Drop for Disks {
    fn drop(&mut self) {
        for at in &self.mounted {
            // If it cannot be unmounted, it disappears with the namespace.
            drop(unmount_disk(at));
        }
    }
}

/// Network node of a member.
pub(crate) fn member_node(id: u64) -> u8 {
    u8::try_from(id).unwrap_or(MEMBERS_MAX + SPARES)
}

pub(crate) fn client_node(slot: usize) -> u8 {
    FIRST_CLIENT + u8::try_from(slot).unwrap_or(CLIENTS)
}

impl Testbed {
    /// Creates all nodes of a campaign.
    ///
    /// # Errors
    /// Fails if the operating system rejects an operation.
    pub fn in_namespaces(space: NamespaceFeatures, seed: u64) -> Checked<Testbed> {
        let clients = FIRST_CLIENT..FIRST_CLIENT + CLIENTS;
        let nodes: Vec<u8> = (1..=MEMBERS_MAX + SPARES).chain(clients).chain([HUB]).collect();
        Ok(Testbed::Namespaces { features: space, network: Network::start(&nodes, seed)? })
    }

    pub(crate) fn network(&self) -> Option<&Network> {
        match self {
            Testbed::Namespaces { network, .. } => Some(network),
            Testbed::Loopback => None,
        }
    }

    /// Places for `size` members and the spares. The last member may be a witness.
    pub(crate) fn places(&self, size: u64, witness: bool) -> Checked<BTreeMap<u64, Place>> {
        let all = size + u64::from(SPARES);
        let mut places = match self {
            Testbed::Loopback => Cluster::loopback(all)?,
            Testbed::Namespaces { .. } => {
                let place = |id| Place { host: address(member_node(id)), command_prefix: Vec::new(), witness: false };
                (1..=all).map(|id| (id, place(id))).collect()
            }
        };
        if let Some(last) = places.get_mut(&size) {
            last.witness = witness;
        }
        Ok(places)
    }

    /// The prefix of a member's command line, which gives it new clocks.
    pub(crate) fn member_command_prefix(&self, id: u64, dice: &mut Dice) -> Vec<String> {
        let Testbed::Namespaces { features: space, .. } = self else { return Vec::new() };
        let mut through = command_prefix(&namespace(member_node(id)));
        let seconds = dice.below(UPTIME_OFFSET_MAX_S);
        if dice.chance(MILLION / 4 * 3) && space.has_clock_offsets {
            through.extend(uptime_offset_prefix(seconds));
        }
        through
    }

    /// The prefix of a client's command line. The client shares this machine's monotonic clock, because its reports are
    /// timestamped with it.
    pub(crate) fn client_command_prefix(&self, slot: usize, dice: &mut Dice) -> Vec<String> {
        let Testbed::Namespaces { features: space, .. } = self else { return Vec::new() };
        let mut through = command_prefix(&namespace(client_node(slot)));
        let seconds = dice.below(UPTIME_OFFSET_MAX_S);
        if space.has_clock_offsets {
            through.extend(suspend_offset_prefix(seconds));
        }
        through
    }

    /// Gives each member a small disk, in two out of three rounds.
    pub(crate) fn disks(&self, cluster: &Cluster, dice: &mut Dice) -> Checked<Disks> {
        let drawn = dice.below(3);
        let Testbed::Namespaces { features: space, .. } = self else { return Ok(Disks::none()) };
        let (durable, kind) = match drawn {
            0 => return Ok(Disks::none()),
            1 if space.has_loop_devices => (true, "small file systems"),
            _ => (false, "small disks in memory"),
        };
        let mut disks = Disks { mounted: Vec::new(), kind };
        for id in cluster.places().keys() {
            mount_disk(&cluster.disk(*id), DISK_MIB, durable)?;
            disks.mounted.push(cluster.disk(*id));
        }
        Ok(disks)
    }
}

impl Disks {
    fn none() -> Disks {
        Disks { mounted: Vec::new(), kind: "directories" }
    }

    /// Whether a member's disk can be filled without filling this machine's disk.
    pub(crate) fn are_small(&self) -> bool {
        !self.mounted.is_empty()
    }
}
