//! The port `forward-listen`, at which each member leads to the primary.
//!
//! **A client of this port is never left with a former primary.** The member forwards a connection only to the primary
//! that it hears, and closes it when another one serves. Without a primary, it answers the client itself. No safety
//! rule depends on this choice, because the member at the other end checks its own role.
//!
//! **A connection is forwarded at most once**, because a member never forwards one that has the mark.
//!
//! A client's spare connection asks for particular members ([`wire::Wanted`]), and is never forwarded.

use std::time::Duration;

use rsm::{Handle, MemberId};
use wire::{Connection, Endpoint, forwarding};

/// Longest wait for the primary's host. A client gives up its own dial after this time.
const CONNECT_TIMEOUT: Duration = wire::route::DIAL_TIMEOUT_MAX;

/// The most connections that a member with this limit on connections forwards. Each has two sockets. An eighth of the
/// limit stays free for the clients that ask this member itself.
pub fn forwarded_max(connections_max: usize) -> usize {
    (connections_max - connections_max / 8) / 2
}

/// Another member that serves as the primary.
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

    /// Forwards the connection until it ends. Gives it back if the primary cannot be reached, and says why.
    pub(crate) async fn forward(
        self,
        client: Connection,
        handle: &Handle,
        report: impl FnOnce(&str),
    ) -> Option<Connection> {
        let mut primary = handle.last_serving_primary();
        let mut replaced = std::pin::pin!(async {
            // An error means that this member has ended.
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
