//! The socket through which `lockctl release` asks a background process to release its lock.
//!
//! The background process listens on an abstract Unix socket, whose address, `@lockctl/USER/OWNER/LOCK`, disappears
//! with the process however it exits. Both sides only accept processes of the same user, as reported by the kernel.
//!
//! Containers in a pod share these addresses but not their PIDs, so `LOCK` also depends on the PID namespace. `lockctl`
//! can be upgraded while a script holds a lock, so the addresses must not change.
//!
//! Only Linux has abstract sockets. On other systems, `platform` uses socket files in `/tmp`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;
use std::{fs, io};

use lock_client::LockName;
use rustix::process::{Pid, geteuid};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::platform;

/// Timeout for the background process's response. It responds when the cluster has confirmed the release, or when it
/// gives up waiting for that.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before accepting again after an error, such as too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The background process's end of the socket.
#[derive(Debug)]
pub(crate) struct ReleaseSocket(UnixListener);

/// A `lockctl release` that is waiting for its response.
#[derive(Debug)]
pub(crate) struct ReleaseCall(UnixStream);

/// How a lock was released. A background process can be older than the `lockctl release` that calls it, so the
/// serialized names must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Released {
    /// The lock was held until now, and has been freed.
    #[serde(rename = "Free")]
    Confirmed,
    /// The lock was held until now, but no primary confirmed the release, so it will be freed when its lease expires.
    Unconfirmed,
    /// The lock had already been lost.
    Lost,
}

/// The lock name is hashed, because it can be too long for a socket address.
fn address(owner: Pid, name: &LockName) -> String {
    let mut hasher = DefaultHasher::new();
    name.as_str().hash(&mut hasher);
    if let Some(namespace) = platform::pid_namespace() {
        namespace.hash(&mut hasher);
    }
    format!("lockctl/{}/{owner}/{:016x}", geteuid().as_raw(), hasher.finish())
}

fn is_same_user(stream: &UnixStream) -> bool {
    stream.peer_cred().is_ok_and(|peer| peer.uid() == geteuid().as_raw())
}

impl ReleaseSocket {
    /// Returns `None` if another process holds or is waiting for this lock on behalf of the same owner.
    pub(crate) fn open(owner: Pid, name: &LockName) -> io::Result<Option<Self>> {
        let listener = match platform::bind(&address(owner, name)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(None),
            listener => listener?,
        };
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener).map(ReleaseSocket).map(Some)
    }

    /// Waits for the next `lockctl release` of this lock.
    pub(crate) async fn next(&self) -> ReleaseCall {
        loop {
            match self.0.accept().await {
                Ok((stream, _)) if is_same_user(&stream) => return ReleaseCall(stream),
                Ok(_) => {}
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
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
pub(crate) async fn release(owner: Pid, name: &LockName) -> io::Result<Option<Released>> {
    let stream = match platform::connect(&address(owner, name)) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(None),
        stream => stream?,
    };
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    if !is_same_user(&stream) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the socket belongs to another user's process"));
    }
    let mut text = Vec::new();
    timeout(RESPONSE_TIMEOUT, stream.read_to_end(&mut text)).await??;
    // No response means that the process has died. The lock will be freed when its lease expires.
    Ok(Some(serde_json::from_slice(&text).unwrap_or(Released::Unconfirmed)))
}
