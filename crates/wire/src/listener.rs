//! Listens on TCP or a local socket.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::select_all;
use rustix::io::Errno;
use socket2::SockRef;
use tokio::net::{TcpListener, UnixListener, UnixStream, lookup_host};

use crate::connection::Socket;
use crate::descriptors::dup_to_high_fd;
use crate::{Connection, Endpoint};

/// Size of the accept backlog, which the system may cap. When a primary fails, all its clients reconnect at once, and a
/// client that finds the backlog full only retries after a second.
const BACKLOG_MAX: i32 = 4096;

/// The bound sockets of one endpoint.
#[derive(Debug)]
pub struct Listener {
    socket: Bound,
}

#[derive(Debug)]
enum Bound {
    Tcp {
        /// One socket per address. Never empty.
        sockets: Vec<TcpListener>,
        /// Rotates which socket is polled first, so that a busy one cannot starve the others.
        next_socket: AtomicUsize,
    },
    Unix(UnixListener),
}

impl Listener {
    /// Binds the endpoint. For a host name, binds each of its addresses that belongs to this host. A local socket's
    /// file is replaced if nothing is listening on it.
    ///
    /// # Errors
    /// Returns any I/O error: `AddrInUse` if another process is listening there, or `AlreadyExists` if the path is a
    /// file other than a socket.
    pub async fn bind(endpoint: &Endpoint) -> io::Result<Self> {
        let socket = match endpoint {
            Endpoint::Tcp(name) => {
                let sockets = bind_local(lookup_host(name).await?).await?;
                Bound::Tcp { sockets, next_socket: AtomicUsize::new(0) }
            }
            Endpoint::Unix(path) => {
                remove_dead_socket(path).await?;
                let listener = UnixListener::bind(path)?;
                SockRef::from(&listener).listen(BACKLOG_MAX)?;
                Bound::Unix(listener)
            }
        };
        let listener = Listener { socket };
        if matches!(endpoint, Endpoint::Tcp(name) if name.parse::<SocketAddr>().is_err()) {
            let addresses: Vec<_> = listener.addresses().map(|address| address.to_string()).collect();
            tracing::info!("listening on {} for {endpoint}", addresses.join(" and "));
        }
        Ok(listener)
    }

    /// Like [`Connection::close_first`]. Without it, a killed process would keep accepting connections while the system
    /// closes those of its clients.
    pub fn close_first(&mut self) {
        let Bound::Tcp { sockets, .. } = &mut self.socket else { return };
        for socket in sockets {
            match dup_to_high_fd(&*socket).and_then(|copy| TcpListener::from_std(copy.into())) {
                Ok(copy) => *socket = copy,
                Err(error) => tracing::debug!(%error, "cannot move a listener to a high file descriptor"),
            }
        }
    }

    /// Returns the first of the [`Listener::addresses`].
    pub fn address(&self) -> Option<SocketAddr> {
        self.addresses().next()
    }

    /// Returns the bound addresses, with the port that the system chose for port 0. A local socket has none.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let sockets = match &self.socket {
            Bound::Tcp { sockets, .. } => sockets.as_slice(),
            Bound::Unix(_) => &[],
        };
        sockets.iter().filter_map(|socket| socket.local_addr().ok())
    }

    /// Waits for the next connection, without reading its hello.
    ///
    /// # Errors
    /// Returns any I/O error, for example when file descriptors run out. The listener remains usable.
    pub async fn accept(&self) -> io::Result<Connection> {
        Ok(Connection::plain(match &self.socket {
            Bound::Tcp { sockets, next_socket: turn } => {
                let (before, after) = sockets.split_at(turn.fetch_add(1, Ordering::Relaxed) % sockets.len());
                let (accepted, ..) = select_all(after.iter().chain(before).map(|it| Box::pin(it.accept()))).await;
                Socket::tcp(accepted?.0)?
            }
            Bound::Unix(listener) => Socket::Unix(listener.accept().await?.0),
        }))
    }
}

/// Binds the addresses that belong to this host, and fails if there are none.
async fn bind_local(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<Vec<TcpListener>> {
    let mut sockets = Vec::new();
    let mut seen = HashSet::new();
    for address in addresses.filter(|address| seen.insert(*address)) {
        let socket = match TcpListener::bind(address).await {
            Ok(socket) => socket,
            Err(error) if is_not_local(&error) => continue,
            Err(error) => return Err(error),
        };
        SockRef::from(&socket).listen(BACKLOG_MAX)?;
        sockets.push(socket);
        // The system would pick a different port for each address.
        if address.port() == 0 {
            break;
        }
    }
    if sockets.is_empty() { Err(Errno::ADDRNOTAVAIL.into()) } else { Ok(sockets) }
}

/// Linux reports a link-local IPv6 address without an interface as invalid.
fn is_not_local(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT | Errno::INVAL))
}

async fn remove_dead_socket(path: &Path) -> io::Result<()> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists and is not a socket; remove that file, or choose another path",
        ));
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

    #[tokio::test]
    async fn every_address_accepts_connections_and_an_address_in_use_is_an_error() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let listener =
            Listener { socket: Bound::Tcp { sockets: vec![bind().await, bind().await], next_socket: 0.into() } };
        for address in listener.addresses().flat_map(|address| [address; 2]) {
            let dialled = TcpStream::connect(address).await.expect("connected");
            let accepted = listener.accept().await.expect("a connection");
            assert_eq!(accepted.peer(), dialled.local_addr().expect("an address").to_string());
        }
        let error = bind_local(listener.addresses()).await.expect_err("in use");
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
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
