//! A `dev` port that other hosts can reach, which forwards each connection to a Unix socket.
//!
//! A cluster in a container exposes only this port, because behind a port mapping, a member's own TCP address could
//! lead a client to another cluster on the host.

use std::io;
use std::time::Duration;

use wire::{Connection, Endpoint, HELLO_TIMEOUT, Listener, forwarding};

use crate::shell::program::PROGRAM;

/// Pause after a failed accept, for example when the process has reached its open-file limit.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// A port on all of this host's addresses. Connections wait until [`OpenPort::forward`] is called, and their number is
/// only limited by the process's open-file limit.
#[derive(Debug)]
pub(crate) struct OpenPort {
    listener: Listener,
    pub(crate) number: u16,
}

/// The kind of server to which a port forwards its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upstream {
    Member,
    WebPage,
}

impl OpenPort {
    /// Listens on IPv6 and IPv4, or on IPv4 alone if the host has no IPv6. 0 selects any free port.
    pub(crate) async fn bind(number: u16) -> io::Result<OpenPort> {
        let listener = match Listener::bind(&Endpoint::Tcp(format!("[::]:{number}"))).await {
            Ok(listener) => listener,
            Err(_) => Listener::bind(&Endpoint::Tcp(format!("0.0.0.0:{number}"))).await?,
        };
        Ok(OpenPort { number: listener.address().ok_or(io::ErrorKind::NotConnected)?.port(), listener })
    }

    /// Forwards each connection to the socket that `choose` returns for it, until the process exits. Closes the
    /// connection if `choose` returns `None` or the socket cannot be reached.
    pub(crate) fn forward<F>(self, upstream: Upstream, choose: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Option<Endpoint>> + Send + 'static,
    {
        tokio::spawn(async move {
            loop {
                match self.listener.accept().await {
                    Ok(client) => drop(tokio::spawn(relay(client, upstream, choose()))),
                    Err(error) => {
                        PROGRAM.warn(&format!("cannot accept a connection on port {}: {error}; retrying", self.number));
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        });
    }
}

/// A client on this host can reach the members' sockets, so it gets their addresses.
async fn relay(client: Connection, upstream: Upstream, server: impl Future<Output = Option<Endpoint>>) -> Option<()> {
    let is_local = client.peer().parse::<std::net::SocketAddr>().is_ok_and(|it| it.ip().to_canonical().is_loopback());
    let is_member = upstream == Upstream::Member;
    let server = forwarding::connect(&server.await?, is_member && !is_local, HELLO_TIMEOUT).await.ok()?;
    forwarding::relay(client, server).await;
    Some(())
}
