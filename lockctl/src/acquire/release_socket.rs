//! The socket through which `lockctl release` asks a background process to release its lock.
//!
//! The background process listens on a local socket without a file. The socket's address,
//! `@lockctl/USER/OWNER/LOCK`, disappears with the process, however it ends. The address contains
//! the processes of the lock's owner, so the list of sockets shows which shell has acquired a lock.
//! A second socket, whose address ends with `/held`, shows that the process has the lock and does not wait for it.
//! Both sides accept only processes of the same user, as reported by the kernel.
//!
//! The containers of a pod share these addresses but not their PIDs, so `LOCK` also depends on the PID namespace. The
//! host uses *plain* addresses, without a namespace. Versions up to 0.1.8 use those in containers as well, and
//! `lockctl` can be upgraded while a script runs. So a plain address belongs to the namespace of the process that
//! listens on it.
//!
//! Only Linux has sockets without files. On other systems, `platform` uses files in `/tmp`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::net;
use std::time::Duration;
use std::{fs, io};

use lock_client::LockName;
use rustix::process::geteuid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::acquire::owner::Owner;
use crate::platform;

/// Time for the background process to answer. It answers when the cluster has confirmed the
/// release, or when it gives up waiting for that.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Time until the next try to accept a connection after an error, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// End of the address that marks a holder.
const HELD: &str = "/held";

/// The background process's side.
#[derive(Debug)]
pub(crate) struct ReleaseSocket(UnixListener);

/// A `lockctl release` that waits for its answer.
#[derive(Debug)]
pub(crate) struct ReleaseCall(UnixStream);

/// How a lock was released. A background process can be older than the `lockctl release` that calls
/// it, so the names in the answer are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Released {
    /// The lock was held until now, and is free.
    #[serde(rename = "Free")]
    Confirmed,
    /// The lock was held until now. No primary confirmed the release, so the lock is free when its
    /// lease ends.
    Unconfirmed,
    /// The lock was lost before.
    Lost,
}

/// The part of an address before the owner, which is the same for all owners of this user.
fn prefix() -> String {
    format!("lockctl/{}/", geteuid().as_raw())
}

/// The part of an address after the owner. It is a hash because a name can be longer than an
/// address.
fn suffix(name: &LockName, namespace: Option<u64>) -> String {
    let mut hasher = DefaultHasher::new();
    name.as_str().hash(&mut hasher);
    if let Some(namespace) = namespace {
        namespace.hash(&mut hasher);
    }
    format!("/{:016x}", hasher.finish())
}

fn address(owner: &Owner, name: &LockName) -> String {
    format!("{}{owner}{}", prefix(), suffix(name, platform::pid_namespace()))
}

/// Connects to the background process of an owner in this PID namespace, if there is one.
fn connect(owner: &Owner, name: &LockName) -> io::Result<Option<net::UnixStream>> {
    let namespace = platform::pid_namespace();
    if namespace.is_some()
        && let Some(stream) = connect_to(&address(owner, name))?
    {
        return Ok(Some(stream));
    }
    // The connection itself releases the lock, so it would be too late to check the credentials of the peer.
    let plain = format!("{}{owner}{}", prefix(), suffix(name, None));
    if platform::namespaces_of_sockets(&plain).get(&plain).copied() != namespace {
        return Ok(None);
    }
    connect_to(&plain)
}

fn connect_to(address: &str) -> io::Result<Option<net::UnixStream>> {
    match platform::connect(address) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(None),
        stream => stream.map(Some),
    }
}

fn is_of_this_user(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

impl ReleaseSocket {
    /// Returns `None` if another process holds this lock for the same owner, or waits for it.
    pub(crate) fn open(owner: &Owner, name: &LockName) -> io::Result<Option<Self>> {
        Self::bind(&address(owner, name))
    }

    /// Lists the owner among the [`holders`] as long as the result exists. No process calls this socket.
    pub(crate) fn mark_as_held(owner: &Owner, name: &LockName) -> io::Result<Option<Self>> {
        Self::bind(&(address(owner, name) + HELD))
    }

    fn bind(address: &str) -> io::Result<Option<Self>> {
        let listener = match platform::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(None),
            listener => listener?,
        };
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener).map(ReleaseSocket).map(Some)
    }

    /// The next `lockctl release` for this lock.
    pub(crate) async fn next(&self) -> ReleaseCall {
        loop {
            match self.0.accept().await {
                Ok((stream, _)) if is_of_this_user(&stream) => return ReleaseCall(stream),
                Ok(_) => {}
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

impl Drop for ReleaseSocket {
    /// Removes the socket's file, on systems where it has one.
    fn drop(&mut self) {
        if let Some(file) = self.0.local_addr().ok().as_ref().and_then(|address| address.as_pathname()) {
            fs::remove_file(file).ok();
        }
    }
}

impl ReleaseCall {
    /// Answers the call. Ignores errors, because the lock is released even if the caller is gone.
    pub(crate) async fn answer(mut self, released: Released) {
        if let Ok(text) = serde_json::to_vec(&released) {
            drop(self.0.write_all(&text).await);
        }
    }
}

/// Asks the background process to release a lock. Returns `None` if no process holds it for this
/// owner.
pub(crate) async fn release(owner: &Owner, name: &LockName) -> io::Result<Option<Released>> {
    let Some(stream) = connect(owner, name)? else { return Ok(None) };
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    if !is_of_this_user(&stream) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "a process of another user has its address"));
    }
    let mut text = Vec::new();
    timeout(ANSWER_MAX, stream.read_to_end(&mut text)).await??;
    // Without an answer the process has died. The lock is free when its lease ends.
    Ok(Some(serde_json::from_slice(&text).unwrap_or(Released::Unconfirmed)))
}

/// The owners for which processes of this user hold the lock, or wait for it.
pub(crate) fn owners(name: &LockName) -> Vec<Owner> {
    listed(name, "")
}

/// The owners for which processes of this user hold the lock.
pub(crate) fn holders(name: &LockName) -> Vec<Owner> {
    listed(name, HELD)
}

/// The owners in the addresses of this lock that end with `mark`.
fn listed(name: &LockName, mark: &str) -> Vec<Owner> {
    let (prefix, namespace) = (prefix(), platform::pid_namespace());
    let mut addresses = platform::socket_names(&prefix);
    let mut owners = owners_in(&addresses, &prefix, &(suffix(name, namespace) + mark));

    // Waiters poll this list, and looking for listeners reads every process. So the host leaves that to `connect`.
    let plain_suffix = suffix(name, None) + mark;
    if namespace.is_some() && addresses.iter().any(|address| address.ends_with(&plain_suffix)) {
        let listeners = platform::namespaces_of_sockets(&prefix);
        addresses.retain(|address| listeners.get(address).copied() == namespace);
        owners.extend(owners_in(&addresses, &prefix, &plain_suffix));
    }
    owners
}

fn owners_in(addresses: &[String], prefix: &str, suffix: &str) -> Vec<Owner> {
    let owner = |address: &String| Owner::parse(address.strip_prefix(prefix)?.strip_suffix(suffix)?);
    let mut owners: Vec<Owner> = addresses.iter().filter_map(owner).collect();
    // The list repeats an address for each connection to it.
    owners.sort_by_key(|owner| owner.innermost().as_raw_pid());
    owners.dedup();
    owners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_of_a_lock_are_found_among_all_sockets() {
        let address = |owner: &str| format!("lockctl/1000/{owner}");
        let addresses = ["42/00ff", "42/00ff", "7/00ff", "8/00fe", "x/00ff"].map(address);
        let owners = owners_in(&addresses, "lockctl/1000/", "/00ff");
        let owners: Vec<i32> = owners.iter().map(|owner| owner.pid().as_raw_pid()).collect();
        assert_eq!(owners, [7, 42]);
    }
}
