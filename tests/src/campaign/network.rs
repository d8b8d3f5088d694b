//! The network between members and clients: an in-process switch that controls each direction of each link.
//!
//! It replaces the kernel's tools for packet loss and delay, which many machines lack and which require spawning a
//! process for every change. Each node's only interface is a TUN device whose other end is in this process. As on any
//! network, TCP recovers from lost, duplicated and reordered packets, so servers only notice when bytes arrive and when
//! connections close.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tokio_tun::Tun;

use super::space::move_into_namespace;
use crate::lab::{Checked, Failure};
use crate::simulator::dice::{Dice, MILLION};

/// The driver's node, which can always reach all members.
pub(crate) const HUB: u8 = 254;
/// Maximum number of packets in flight on a link. Further packets are dropped.
const QUEUE_MAX: u32 = 500;
/// Delay in ms of a reordered or duplicated packet.
const REORDER_DELAY_MS: (u64, u64) = (1, 30);
const NODES: usize = 256;
/// Larger than any packet on an interface with an MTU of 1500 bytes.
const PACKET_BYTES: usize = 2048;

/// One direction of a link. The default has no faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Link {
    /// Whether all packets are dropped.
    pub(crate) cut: bool,
    /// Lost packets per million.
    pub(crate) loss_ppm: u64,
    /// Duplicated packets per million.
    pub(crate) duplicate_ppm: u64,
    /// Reordered packets per million.
    pub(crate) reorder_ppm: u64,
    /// Minimum and maximum delay, in ms.
    pub(crate) delay_ms: (u64, u64),
    /// Bytes per second, or 0 for no limit.
    pub(crate) bytes_per_second: u64,
}

/// Packet counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Forwarded packets.
    pub(crate) passed: u64,
    pub(crate) dropped: u64,
    /// Duplicated packets.
    pub(crate) duplicated: u64,
    /// Reordered packets.
    pub(crate) reordered: u64,
}

/// Faulty links by sender and receiver.
pub(crate) type LinkFaults = BTreeMap<(u8, u8), Link>;

#[derive(Clone, Copy, Debug)]
struct Wire {
    link: Link,
    in_flight: u32,
    free_at: Instant,
}

/// The switch.
#[derive(Clone, Debug)]
pub struct Network(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    wires: Mutex<Vec<Wire>>,
    passed: AtomicU64,
    dropped: AtomicU64,
    duplicated: AtomicU64,
    reordered: AtomicU64,
}

/// A node's address.
pub(crate) fn address(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, node)
}

/// A node's network namespace.
pub(crate) fn namespace(node: u8) -> String {
    format!("node-{node}")
}

impl Network {
    /// Creates the nodes, each in its own namespace except for the driver's, and starts the switch.
    pub(crate) fn start(nodes: &[u8], seed: u64) -> Checked<Network> {
        let wire = Wire { link: Link::default(), in_flight: 0, free_at: Instant::now() };
        let inner = Inner {
            wires: Mutex::new(vec![wire; NODES * NODES]),
            passed: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            duplicated: AtomicU64::new(0),
            reordered: AtomicU64::new(0),
        };
        let network = Network(Arc::new(inner));
        let (ready, is_ready) = std::sync::mpsc::channel();
        let switch = network.clone();
        let nodes = nodes.to_vec();
        std::thread::Builder::new().name("switch".into()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let Ok(runtime) = runtime else { return };
            runtime.block_on(async move {
                let ports = create_tuns(&nodes);
                let failed = ports.is_err();
                let (ports, result) = ports.map_or_else(|failure| (Vec::new(), Err(failure)), |ports| (ports, Ok(())));
                drop(ready.send(result));
                if !failed {
                    switch.run(ports, seed).await;
                }
            });
        })?;
        let result = is_ready.recv().map_err(|_| Failure::Wrong("the switch has no runtime".into()))?;
        result.map(|()| network)
    }

    /// Applies these faults and restores all other links.
    pub(crate) fn set_faults(&self, shape: &LinkFaults) {
        let mut wires = self.wires();
        for wire in wires.iter_mut() {
            wire.link = Link::default();
        }
        for ((from, to), link) in shape {
            wires[link_index(*from, *to)].link = *link;
        }
    }

    /// Restores all links.
    pub(crate) fn heal(&self) {
        self.set_faults(&LinkFaults::new());
    }

    /// Packet counters so far.
    pub(crate) fn traffic(&self) -> Traffic {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Traffic {
            passed: read(&self.0.passed),
            dropped: read(&self.0.dropped),
            duplicated: read(&self.0.duplicated),
            reordered: read(&self.0.reordered),
        }
    }

    fn wires(&self) -> MutexGuard<'_, Vec<Wire>> {
        self.0.wires.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(&self, ports: Vec<(u8, Tun)>, seed: u64) {
        let mut by_node: Vec<Option<Arc<Tun>>> = vec![None; NODES];
        for (node, tun) in ports {
            by_node[usize::from(node)] = Some(Arc::new(tun));
        }
        let by_node = Arc::new(by_node);
        let readers = by_node.iter().zip(0..=u8::MAX).filter_map(|(tun, node)| Some((Arc::clone(tun.as_ref()?), node)));
        let tasks: Vec<_> = readers
            .map(|(tun, from)| {
                let network = self.clone();
                let ports = Arc::clone(&by_node);
                tokio::spawn(async move { network.read(from, &tun, &ports, Dice::new(seed ^ u64::from(from))).await })
            })
            .collect();
        futures::future::join_all(tasks).await;
    }

    async fn read(&self, from: u8, tun: &Tun, ports: &[Option<Arc<Tun>>], mut dice: Dice) {
        let mut packet = [0; PACKET_BYTES];
        // The loop ends when the interface is down or gone.
        while let Ok(len) = tun.recv(&mut packet).await {
            let packet = &packet[..len];
            let Some(to) = destination(packet) else { continue };
            let Some(port) = ports[usize::from(to)].clone() else { continue };
            let (first, duplicate) = self.arrival_times(from, to, len, &mut dice);
            if first.is_none() {
                self.0.dropped.fetch_add(1, Ordering::Relaxed);
            }
            for due in [first, duplicate].into_iter().flatten() {
                if due <= Instant::now() {
                    self.forward(from, to, &port, packet);
                    continue;
                }
                let network = self.clone();
                let port = Arc::clone(&port);
                let packet = packet.to_vec();
                tokio::spawn(async move {
                    sleep_until(due).await;
                    network.forward(from, to, &port, &packet);
                });
            }
        }
    }

    /// Arrival times of a packet and of its duplicate, or `None` if the packet is lost or not duplicated, respectively.
    fn arrival_times(&self, from: u8, to: u8, len: usize, dice: &mut Dice) -> (Option<Instant>, Option<Instant>) {
        let now = Instant::now();
        let mut wires = self.wires();
        let wire = &mut wires[link_index(from, to)];
        let link = wire.link;
        if link.cut || dice.chance(link.loss_ppm.min(MILLION)) || wire.in_flight >= QUEUE_MAX {
            return (None, None);
        }
        let sending =
            (len as u64 * 1_000_000).checked_div(link.bytes_per_second).map_or(Duration::ZERO, Duration::from_micros);
        wire.free_at = wire.free_at.max(now) + sending;
        let mut due = wire.free_at + Duration::from_millis(dice.between(link.delay_ms));
        let mut held_back = |share| dice.chance(share).then(|| Duration::from_millis(dice.between(REORDER_DELAY_MS)));
        let reordered = held_back(link.reorder_ppm);
        let duplicate = held_back(link.duplicate_ppm);
        due += reordered.unwrap_or_default();
        wire.in_flight += 1 + u32::from(duplicate.is_some());
        self.0.reordered.fetch_add(u64::from(reordered.is_some()), Ordering::Relaxed);
        self.0.duplicated.fetch_add(u64::from(duplicate.is_some()), Ordering::Relaxed);
        (Some(due), duplicate.map(|later| due + later))
    }

    fn forward(&self, from: u8, to: u8, port: &Tun, packet: &[u8]) {
        let mut wires = self.wires();
        let wire = &mut wires[link_index(from, to)];
        wire.in_flight -= 1;
        // A packet on a cut link never arrives, and a full interface drops packets, as real ones do.
        let passed = !wire.link.cut && port.try_send(packet).is_ok();
        let counter = if passed { &self.0.passed } else { &self.0.dropped };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

fn link_index(from: u8, to: u8) -> usize {
    usize::from(from) * NODES + usize::from(to)
}

/// The destination node of an IPv4 packet, or `None` for any other packet.
fn destination(packet: &[u8]) -> Option<u8> {
    let first = packet.first()?;
    let address = packet.get(16..20)?;
    (first >> 4 == 4 && address[..3] == [10, 77, 0]).then_some(address[3])
}

fn create_tuns(nodes: &[u8]) -> Checked<Vec<(u8, Tun)>> {
    let refused = |error: tokio_tun::Error| Failure::Wrong(format!("a TUN device: {error}"));
    let mut ports = Vec::new();
    for node in nodes {
        let name = format!("tun-{node}");
        let builder = Tun::builder().name(&name);
        let tun = if *node == HUB {
            builder.address(address(HUB)).netmask(Ipv4Addr::new(255, 255, 255, 0)).up().build()
        } else {
            builder.build()
        };
        let tun = tun.map_err(refused)?.pop().ok_or_else(|| Failure::Wrong("no TUN device was made".into()))?;
        if *node != HUB {
            move_into_namespace(&namespace(*node), &name, &format!("{}/24", address(*node)))?;
        }
        ports.push((*node, tun));
    }
    Ok(ports)
}
