//! Local sockets without files. Their addresses disappear with the process that listens.

use std::collections::HashMap;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};

use super::read_lossy;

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

/// The names of all sockets that begin with `prefix`.
pub(crate) fn socket_names(prefix: &str) -> Vec<String> {
    names_by_inode(prefix).into_values().collect()
}

/// The same names, by the inode number of their socket.
pub(super) fn names_by_inode(prefix: &str) -> HashMap<u64, String> {
    // The option `subset=pid` of `/proc`, which systemd's `ProcSubset` sets, hides `/proc/net`.
    names_in(&read_lossy("/proc/self/net/unix").unwrap_or_default(), prefix)
}

/// Each line ends with a socket's inode number and address. The address of a socket without a file begins with an at
/// sign.
fn names_in(sockets: &str, prefix: &str) -> HashMap<u64, String> {
    let lines = sockets.lines().filter_map(|line| line.rsplit_once(" @"));
    let matching = lines.filter(|(_, name)| name.starts_with(prefix));
    matching.filter_map(|(fields, name)| Some((fields.rsplit_once(' ')?.1.parse().ok()?, name.to_owned()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_sockets_without_files_are_found() {
        let sockets = "Num RefCount Protocol Flags Type St Inode Path\n\
                       0000: 00000002 00000000 00010000 0001 01 21 @lockctl/1000/42/00ff\n\
                       0000: 00000003 00000000 00000000 0001 03 22\n\
                       0000: 00000002 00000000 00010000 0001 01 25 @lockctl/100/9/00ff\n\
                       0000: 00000002 00000000 00010000 0001 01 26 /run/x@lockctl/1000/x/00ff\n";
        assert_eq!(names_in(sockets, "lockctl/1000/"), HashMap::from([(21, "lockctl/1000/42/00ff".to_owned())]));
    }
}
