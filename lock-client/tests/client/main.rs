//! Client tests against a small test cluster, over loopback sockets.

use test_cluster::fake;

mod cache_modes;
mod closing;
mod clusters;
mod connecting;
mod hooks;
mod outages;
mod outdated;
mod over_sockets;
mod releasing;
mod semaphores;
mod sharing;
mod spare;
mod watches;
