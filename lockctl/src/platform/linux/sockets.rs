//! Local sockets without files. Their addresses disappear with the process that listens.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

/// Listens on the socket with this name. Fails with [`io::ErrorKind::AddrInUse`] if another process
/// does.
pub(crate) fn bind(name: &str) -> io::Result<UnixListener> {
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// Connects to the socket with this name. Fails with [`io::ErrorKind::ConnectionRefused`] if no
/// process listens.
pub(crate) fn connect(name: &str) -> io::Result<UnixStream> {
    UnixStream::connect_addr(&SocketAddr::from_abstract_name(name)?)
}
