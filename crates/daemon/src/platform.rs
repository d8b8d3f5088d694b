//! OS-specific code for this crate and the binaries that depend on it.
//!
//! `--cfg plumeria_portable` selects the macOS fallback on Linux as well.

#[cfg(all(target_os = "linux", not(plumeria_portable)))]
pub use linux::*;
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
pub use portable::*;

#[cfg(all(target_os = "linux", not(plumeria_portable)))]
mod linux {
    use std::io;
    use std::os::fd::AsFd;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;
    use std::path::Path;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{Signal, set_parent_process_death_signal};

    /// File system types that lose their data in a power failure: tmpfs and ramfs.
    const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

    /// Makes the kernel send a signal to this process when the thread that started it exits.
    pub fn signal_at_end_of_parent(signal: Signal) -> io::Result<()> {
        Ok(set_parent_process_death_signal(Some(signal))?)
    }

    /// Returns the address of a socket that has a name but no file.
    pub fn abstract_address(name: &str) -> io::Result<SocketAddr> {
        SocketAddr::from_abstract_name(name)
    }

    /// Returns whether the path exists on an in-memory file system.
    pub fn is_in_memory(path: &Path) -> bool {
        rustix::fs::statfs(path).is_ok_and(|system| MEMORY_FILE_SYSTEMS.contains(&(system.f_type as u32)))
    }

    pub(crate) fn has_closed(socket: &impl AsFd) -> bool {
        poll(&mut [PollFd::new(socket, PollFlags::RDHUP)], Some(&Timespec::default())) == Ok(1)
    }
}

#[cfg(any(plumeria_portable, not(target_os = "linux")))]
mod portable {
    use std::mem::MaybeUninit;
    use std::os::fd::AsFd;
    use std::os::unix::net::SocketAddr;
    use std::path::Path;
    use std::time::Duration;
    use std::{io, thread};

    use rustix::process::{Signal, getpid, getppid, kill_process};

    /// Interval at which the parent process is polled.
    const PARENT_POLL: Duration = Duration::from_millis(100);

    /// Starts a thread that signals this process when its parent exits. The thread does not survive an `exec`.
    pub fn signal_at_end_of_parent(signal: Signal) -> io::Result<()> {
        let parent = getppid();
        let watch = move || {
            while getppid() == parent {
                thread::sleep(PARENT_POLL);
            }
            kill_process(getpid(), signal)
        };
        thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
    }

    /// Fails, because only Linux has sockets without files.
    pub fn abstract_address(_: &str) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Always false, because a macOS RAM disk uses the same file system as any other disk.
    pub fn is_in_memory(_: &Path) -> bool {
        false
    }

    pub(crate) fn has_closed(socket: &impl AsFd) -> bool {
        let peeked = socket2::SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]);
        matches!(peeked.map_err(|error| error.kind()), Ok(0) | Err(io::ErrorKind::ConnectionReset))
    }
}
