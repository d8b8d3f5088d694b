//! Loopback addresses for clusters.
//!
//! All ports are below the range for outgoing connections. The port of a dead member therefore
//! stays free until it returns.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

/// Largest number of clusters of one process at a time.
const CLUSTERS_PER_PROCESS: u32 = 250;
const PROCESSES: u32 = 65_000;
/// Above 127.0.0.x and 127.0.1.x, which systems use themselves.
const FIRST: u32 = 0x7f00_0200;
/// Number of addresses to try.
const ATTEMPTS: u32 = 20;

static COUNTER: AtomicU32 = AtomicU32::new(0);

/// Returns free ports of 127.0.0.1.
pub fn free_ports(count: usize) -> Vec<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = u16::try_from(std::process::id() * 61 % 20_000).expect("below 20,000");
    let next = || 10_000 + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000;
    std::iter::repeat_with(next).filter(|port| is_free(*port)).take(count).collect()
}

/// Whether nothing listens on this port of 127.0.0.1.
pub fn is_free(port: u16) -> bool {
    check_free(Ipv4Addr::LOCALHOST, port).is_ok()
}

/// Returns an address of 127.0.0.0/8 on which these ports are free. It is made from the process id
/// and a counter, so each cluster can use the same ports. Only Linux has all these addresses.
///
/// # Errors
/// None of the tried addresses is free.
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
    fn a_port_with_a_listener_is_not_free() {
        let held = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = held.local_addr().expect("an address").port();
        assert_eq!(check_free(Ipv4Addr::LOCALHOST, port).expect_err("in use").kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn two_clusters_have_different_addresses_and_both_are_loopback() {
        let (one, other) = (own_address(&[7101]).expect("free"), own_address(&[7101]).expect("free"));
        assert!(one != other && one.is_loopback() && other.is_loopback());
    }
}
