//! Tests of the client with a small test cluster, over loopback sockets.

use test_cluster::fake;

mod connecting;
mod hooks;
mod over_sockets;
mod semaphores;
mod sharing;
mod watches;
