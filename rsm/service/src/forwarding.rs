//! The `forward-listen` port, on which every member relays connections to the primary.
//!
//! **A client of this port is never left with a former primary.** The member forwards a connection only to the primary
//! that it is hearing from, and closes it when another one takes over. Without a primary, it answers the client itself.
//! No safety rule depends on this choice, because the member at the other end checks its own role.
//!
//! **A connection is forwarded at most once**, because a member never forwards one that carries the forwarding marker.
//!
//! A client's spare connection asks for particular members ([`wire::Wanted`]), and is never forwarded.

use std::time::Duration;

use rsm::{Handle, MemberId};
use wire::{Connection, Endpoint, forwarding};

/// Timeout for connecting to the primary's host. A client abandons its own dial after the same time.
const CONNECT_TIMEOUT: Duration = wire::route::DIAL_TIMEOUT_MAX;

/// The maximum number of connections that a member with this connection limit forwards. Each uses two sockets, and an
/// eighth of the limit stays free for clients that connect to this member itself.
pub fn forwarded_max(connections_max: usize) -> usize {
    (connections_max - connections_max / 8) / 2
}

/// Another member that is the active primary.
pub(crate) struct Primary {
    member: MemberId,
    address: Endpoint,
}

impl Primary {
    /// Returns `None` if this member must answer clients itself.
    pub(crate) fn of(handle: &Handle) -> Option<Primary> {
        let status = handle.status();
        let view = status.view.as_ref()?;
        if !status.serving || view.primary == handle.member() {
            return None;
        }
        if !handle.is_connected_to(view.primary) {
            return None;
        }
        let address = view.slot(view.primary)?.address.parse().ok()?;
        Some(Primary { member: view.primary, address })
    }

    /// Forwards the connection until it closes. If the primary cannot be reached, hands it back along with the reason.
    pub(crate) async fn forward(
        self,
        client: Connection,
        handle: &Handle,
        report: impl FnOnce(&str),
    ) -> Option<Connection> {
        let mut primary = handle.last_serving_primary();
        let mut replaced = std::pin::pin!(async {
            // An error means that this member has stopped.
            drop(primary.wait_for(|primary| primary.is_some_and(|primary| primary != self.member)).await);
        });
        let connected = tokio::select! {
            connected = forwarding::connect(&self.address, true, CONNECT_TIMEOUT) => connected,
            () = &mut replaced => return Some(client),
        };
        let connected = connected.inspect_err(|error| report(&format!("{}: {error}", self.address)));
        let Ok(member) = connected else { return Some(client) };
        tokio::select! {
            () = forwarding::relay(client, member) => None,
            () = replaced => None,
        }
    }
}
