//! Waits for a process that is not our child to exit.

use std::io;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// A process whose exit can be waited for.
#[derive(Debug)]
pub(crate) struct WatchedProcess(OwnedFd);

impl WatchedProcess {
    /// Returns `None` if there is no such process, or if it has exited and is just waiting to be reaped.
    pub(crate) fn open(pid: Pid) -> io::Result<Option<Self>> {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(process) => {
                let has_ended = poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&Timespec::default()))? > 0;
                Ok(if has_ended { None } else { Some(WatchedProcess(process)) })
            }
            // The last two errors mean that the id belongs to a thread.
            Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process has exited.
    pub(crate) fn wait(&self) {
        while poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None).is_err() {}
    }
}
