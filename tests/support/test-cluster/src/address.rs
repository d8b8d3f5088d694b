//! Loopback addresses for clusters.
//!
//! All ports are below the ephemeral range, so a dead member's port stays free until the member comes back.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

const PORTS: Range<u16> = 10_000..30_000;
/// Number of ports that a process reserves at once.
const BLOCK: u16 = 100;
/// A process that needs more blocks gives up its oldest one.
const BLOCKS_PER_PROCESS: usize = 20;
/// Maximum number of clusters that one process can run at a time.
const CLUSTERS_PER_PROCESS: u32 = 250;
const PROCESSES: u32 = 65_000;
/// Above 127.0.0.x and 127.0.1.x, which systems use themselves.
const FIRST: u32 = 0x7f00_0200;
/// Number of addresses to try.
const ATTEMPTS: u32 = 20;

static COUNTER: AtomicU32 = AtomicU32::new(0);

/// Returns free ports of 127.0.0.1 that no other test process gets.
pub fn free_ports(count: usize) -> Vec<u16> {
    static OWN: Mutex<Ports> = Mutex::new(Ports::NONE);
    let mut ports = OWN.lock();
    std::iter::repeat_with(|| ports.take()).filter(|port| is_free(*port)).take(count).collect()
}

/// The ports of one process. It reserves each block with a UDP socket on the block's first port,
/// because nothing listens on a TCP port while its member is down.
struct Ports {
    unused: Range<u16>,
    reserved: VecDeque<UdpSocket>,
}

impl Ports {
    const NONE: Ports = Ports { unused: 0..0, reserved: VecDeque::new() };

    fn take(&mut self) -> u16 {
        if self.unused.is_empty() {
            let reserve = |first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?));
            // A block that was given up a moment ago may still get calls from its clients.
            let blocks = PORTS.step_by(BLOCK.into());
            let start = std::process::id() as usize % blocks.len();
            let mut blocks = blocks.clone().skip(start).chain(blocks);
            let (first, socket) = blocks.find_map(reserve).expect("a free block of ports");
            if self.reserved.len() == BLOCKS_PER_PROCESS {
                self.reserved.pop_front();
            }
            self.reserved.push_back(socket);
            self.unused = first..first + BLOCK;
        }
        self.unused.next().expect("a block is not empty")
    }
}

/// Whether nothing listens on this port of 127.0.0.1.
pub fn is_free(port: u16) -> bool {
    check_free(Ipv4Addr::LOCALHOST, port).is_ok()
}

/// Returns an address in 127.0.0.0/8 on which these ports are free. It is derived from the process id and a counter, so
/// every cluster can use the same ports. Only Linux provides all these addresses.
///
/// # Errors
/// Fails if none of the addresses it tries is free.
pub fn own_address(ports: &[u16]) -> io::Result<Ipv4Addr> {
    let mut last = io::Error::other("no address was tried");
    for _ in 0..ATTEMPTS {
        let counter = COUNTER.fetch_add(1, Ordering::Relaxed) % CLUSTERS_PER_PROCESS;
        let offset = (std::process::id() % PROCESSES) * CLUSTERS_PER_PROCESS + counter;
        let address = Ipv4Addr::from_bits(FIRST + offset);
        match ports.iter().try_for_each(|port| check_free(address, *port)) {
            Ok(()) => return Ok(address),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Checks the port by connecting to it. A listening socket could be inherited by a process that
/// another thread starts at this moment.
fn check_free(address: Ipv4Addr, port: u16) -> io::Result<()> {
    match TcpStream::connect((address, port)) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, format!("{address}:{port} is in use"))),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_processes_never_get_the_same_port() {
        let mut one = Ports::NONE;
        let mut other = Ports::NONE;
        let taken: std::collections::BTreeSet<u16> = (0..250).flat_map(|_| [one.take(), other.take()]).collect();
        assert_eq!(taken.len(), 500);
    }

    #[test]
    fn a_port_with_a_listener_is_not_free() {
        let held = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = held.local_addr().expect("an address").port();
        assert_eq!(check_free(Ipv4Addr::LOCALHOST, port).expect_err("in use").kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn two_clusters_have_different_addresses_and_both_are_loopback() {
        let one = own_address(&[7101]).expect("free");
        let other = own_address(&[7101]).expect("free");
        assert!(one != other && one.is_loopback() && other.is_loopback());
    }
}
