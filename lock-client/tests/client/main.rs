//! Tests of the client with a small test cluster, over loopback sockets.

#[path = "../fake/mod.rs"]
mod fake;
mod connecting;
mod hooks;
mod over_sockets;
mod watches;
