//! Labelled counters, and the connection counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use wire::HandshakeQueue;

/// Declares a label's values and their names on the metrics page. `NAMES` lists all names in order.
#[macro_export]
macro_rules! label {
    ($(#[$doc:meta])* $visibility:vis $name:ident { $($(#[$value_doc:meta])* $value:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name { $($(#[$value_doc])* $value,)* }

        impl $name {
            const NAMES: &'static [&'static str] = &[$($text),*];
        }
    };
}

label! {
    /// Kinds of connections.
    pub(crate) Peer {
        Member = "member",
        Client = "client",
        Forwarded = "forwarded",
    }
}

label! {
    /// Reasons for rejecting or closing a connection.
    pub TurnedAway {
        /// The caller sent nothing.
        Silent = "silent",
        /// The caller sent something that is not part of the protocol.
        Malformed = "malformed",
        /// The caller speaks a different protocol version, or is too old.
        Version = "version",
        /// The member is overloaded or has too many connections.
        Full = "full",
        /// The member needs a spare connection's slot for other connections.
        Spare = "spare",
        /// The member's replica thread is stuck.
        Stuck = "stuck",
        /// The caller expects a different cluster.
        OtherCluster = "other_cluster",
        /// Another member violated the protocol.
        Member = "member",
        /// The client did not read its responses.
        NotReading = "not_reading",
        /// The caller has no valid certificate, or only one side speaks TLS.
        Tls = "tls",
    }
}

/// A counter for each value of a label.
#[derive(Debug)]
pub struct Labelled {
    names: &'static [&'static str],
    values: Vec<AtomicU64>,
}

impl Labelled {
    /// Starts at 0 for each of these names.
    pub fn new(names: &'static [&'static str]) -> Self {
        Labelled { names, values: names.iter().map(|_| AtomicU64::new(0)).collect() }
    }

    /// Adds to the counter with this index.
    pub fn add(&self, index: usize, count: u64) {
        self.values[index].fetch_add(count, Ordering::Relaxed);
    }

    fn subtract(&self, index: usize) {
        self.values[index].fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns each value's name and count.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.names.iter().copied().zip(self.values.iter().map(|value| value.load(Ordering::Relaxed)))
    }
}

/// Connection counters.
#[derive(Debug)]
pub struct ConnectionCounters {
    pub(super) connections: Labelled,
    pub(super) turned_away: Labelled,
    /// The clients that are waiting for their TLS handshake.
    pub(crate) handshakes: HandshakeQueue,
}

impl Default for ConnectionCounters {
    fn default() -> Self {
        ConnectionCounters {
            connections: Labelled::new(Peer::NAMES),
            turned_away: Labelled::new(TurnedAway::NAMES),
            handshakes: HandshakeQueue::default(),
        }
    }
}

impl ConnectionCounters {
    /// Number of connections that this member is forwarding.
    pub fn forwarded(&self) -> usize {
        self.connections.values[Peer::Forwarded as usize].load(Ordering::Relaxed) as usize
    }

    /// The age of the oldest client TLS handshake that is queued or in progress.
    pub fn longest_handshake_wait(&self) -> Duration {
        self.handshakes.longest_wait()
    }

    /// Counts a connection that was rejected or closed.
    pub fn turned_away(&self, reason: TurnedAway) {
        self.turned_away.add(reason as usize, 1);
    }
}

/// Counts a connection as open until this value is dropped.
pub(crate) struct ConnectionGuard(Arc<ConnectionCounters>, Peer);

impl ConnectionGuard {
    pub(crate) fn new(counters: &Arc<ConnectionCounters>, peer: Peer) -> Self {
        counters.connections.add(peer as usize, 1);
        ConnectionGuard(Arc::clone(counters), peer)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.subtract(self.1 as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_counted_until_they_close() {
        let counters = Arc::new(ConnectionCounters::default());
        let first = ConnectionGuard::new(&counters, Peer::Client);
        let second = ConnectionGuard::new(&counters, Peer::Client);
        assert_eq!(counters.connections.iter().collect::<Vec<_>>(), [("member", 0), ("client", 2), ("forwarded", 0)]);
        drop((first, second));
        assert!(counters.connections.iter().all(|(_, count)| count == 0));
    }
}
