//! A port of `dev` that other hosts can reach. It forwards each connection to a Unix socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::shell::program::PROGRAM;

/// Pause after a failed accept, for example when the process has reached its limit on open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// A port on all addresses of this host. Connections wait until [`OpenPort::forward`] is called.
/// The number of connections is limited only by the number of files that the process may open.
#[derive(Debug)]
pub(crate) struct OpenPort {
    listener: TcpListener,
    pub(crate) number: u16,
}

impl OpenPort {
    /// Listens for IPv6 and IPv4, or for IPv4 alone on a host without IPv6. 0 selects any free port.
    pub(crate) async fn bind(number: u16) -> io::Result<OpenPort> {
        let addresses = [SocketAddr::from((Ipv6Addr::UNSPECIFIED, number)), (Ipv4Addr::UNSPECIFIED, number).into()];
        let listener = TcpListener::bind(&addresses[..]).await?;
        Ok(OpenPort { number: listener.local_addr()?.port(), listener })
    }

    /// Forwards each connection to the socket that `choose` returns for it, until the process ends.
    /// Closes the connection if `choose` returns `None` or the socket cannot be reached.
    pub(crate) fn forward<F>(self, choose: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = Option<PathBuf>> + Send + 'static,
    {
        tokio::spawn(async move {
            loop {
                match self.listener.accept().await {
                    Ok((client, _)) => drop(tokio::spawn(relay(client, choose()))),
                    Err(error) => {
                        PROGRAM.warn(&format!("port {} cannot accept a connection: {error}", self.number));
                        tokio::time::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        });
    }
}

async fn relay(mut client: TcpStream, socket: impl Future<Output = Option<PathBuf>>) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut server = UnixStream::connect(socket.await.ok_or(io::ErrorKind::NotFound)?).await?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    // An error in one direction must not stop the other. If a client sends a release and exits,
    // writes to the client fail, but the release must still reach the member.
    tokio::join!(copy(from_client, to_server), copy(from_server, to_client));
    Ok(())
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    drop(tokio::io::copy(&mut from, &mut to).await);
    drop(to.shutdown().await);
}
