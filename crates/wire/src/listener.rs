//! Listening, on TCP or on a local socket.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use socket2::SockRef;
use tokio::net::{TcpListener, UnixListener, UnixStream};

use crate::connection::Socket;
use crate::descriptors::high_copy;
use crate::{Connection, Endpoint};

/// Most connections that wait to be accepted. The system may have a lower limit. When a primary
/// fails, all its clients reconnect at the same moment, and a client that finds no room tries again
/// after a second.
const WAITING_MAX: i32 = 4096;

/// A bound socket.
#[derive(Debug)]
pub struct Listener {
    socket: Bound,
}

#[derive(Debug)]
enum Bound {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    /// Binds the address. The file of a local socket is replaced if no process listens on it.
    ///
    /// # Errors
    /// The system's error: `AddrInUse` if another process listens there, `AlreadyExists` if the
    /// path is a file that is not a socket.
    pub async fn bind(endpoint: &Endpoint) -> io::Result<Self> {
        let socket = match endpoint {
            Endpoint::Tcp(address) => {
                let listener = TcpListener::bind(address).await?;
                SockRef::from(&listener).listen(WAITING_MAX)?;
                Bound::Tcp(listener)
            }
            Endpoint::Unix(path) => {
                remove_dead_socket(path).await?;
                let listener = UnixListener::bind(path)?;
                SockRef::from(&listener).listen(WAITING_MAX)?;
                Bound::Unix(listener)
            }
        };
        Ok(Listener { socket })
    }

    /// Like [`Connection::close_first`]. Otherwise a killed process would still take connections
    /// while the system closes those of its clients.
    pub fn close_first(&mut self) {
        let Bound::Tcp(listener) = &mut self.socket else { return };
        match high_copy(&*listener).and_then(|copy| TcpListener::from_std(copy.into())) {
            Ok(copy) => *listener = copy,
            Err(error) => tracing::debug!(%error, "a listener keeps its small number"),
        }
    }

    /// Returns the bound address, with the port that the system chose for port 0. A local socket
    /// has none.
    pub fn address(&self) -> Option<SocketAddr> {
        match &self.socket {
            Bound::Tcp(listener) => listener.local_addr().ok(),
            Bound::Unix(_) => None,
        }
    }

    /// Waits for the next connection. Its hello is not read yet.
    ///
    /// # Errors
    /// The system's error, for example if no file descriptor is left. The listener stays usable.
    pub async fn accept(&self) -> io::Result<Connection> {
        Ok(Connection::plain(match &self.socket {
            Bound::Tcp(listener) => Socket::tcp(listener.accept().await?.0)?,
            Bound::Unix(listener) => Socket::Unix(listener.accept().await?.0),
        }))
    }
}

async fn remove_dead_socket(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path is a file that is not a socket"));
    }
    // Any other result may come from a live process, for example one whose queue is full.
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn hundreds_of_clients_can_connect_at_the_same_moment() {
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let (path, local) = socket_in(&dir);
        let listener = Listener::bind(&"127.0.0.1:0".parse().expect("an address")).await.expect("a free port");
        let address = listener.address().expect("a port");
        let _local = Listener::bind(&local).await.expect("bound");
        let all = (0..300).map(|_| async {
            (TcpStream::connect(address).await.expect("there is room"), UnixStream::connect(&path).await)
        });
        let connected = tokio::time::timeout(Duration::from_millis(900), futures::future::join_all(all)).await;
        assert!(connected.expect("none has to try again").iter().all(|(_, local)| local.is_ok()));
    }

    fn socket_in(dir: &tempfile::TempDir) -> (std::path::PathBuf, Endpoint) {
        let path = dir.path().join("s");
        (path.clone(), Endpoint::Unix(path))
    }

    #[tokio::test]
    async fn the_socket_of_a_dead_process_is_replaced() {
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let (path, endpoint) = socket_in(&dir);
        drop(Listener::bind(&endpoint).await.expect("bound"));
        assert!(path.exists());
        Listener::bind(&endpoint).await.expect("bound again");
    }

    #[tokio::test]
    async fn an_ordinary_file_is_never_replaced() {
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let (path, endpoint) = socket_in(&dir);
        fs::write(&path, "notes").expect("written");
        let error = Listener::bind(&endpoint).await.expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("it is still there"), b"notes");
    }

    #[tokio::test]
    async fn the_socket_of_a_live_process_with_a_full_queue_is_not_replaced() {
        let dir = tempfile::tempdir_in("/tmp").expect("a directory with a short name");
        let (path, endpoint) = socket_in(&dir);
        let busy = socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).expect("a socket");
        busy.bind(&socket2::SockAddr::unix(&path).expect("an address")).expect("bound");
        busy.listen(0).expect("it listens");
        let mut waiting = Vec::new();
        while let Ok(stream) = UnixStream::connect(&path).await {
            waiting.push(stream);
        }
        let error = Listener::bind(&endpoint).await.expect_err("refused");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(waiting);
        busy.accept().expect("it is reached at the same path");
    }
}
