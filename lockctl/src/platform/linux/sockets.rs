//! Abstract Unix sockets, whose addresses disappear with the listening process.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

/// Listens on the socket with this name. Fails with [`io::ErrorKind::AddrInUse`] if another process already does.
pub(crate) fn bind(name: &str) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// Connects to the socket with this name. Fails with [`io::ErrorKind::ConnectionRefused`] if nothing is listening.
pub(crate) fn connect(name: &str) -> io::Result<UnixStream> {
    UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)
}
