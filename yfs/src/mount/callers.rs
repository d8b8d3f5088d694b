//! Ends the wait of a request for the sake of the process that has made it.
//!
//! The kernel does not let a process die while a mount has its request. It reports only the first signal, and does
//! not say whether that signal is fatal. Programs do not expect `EINTR` from a file. So the mount looks at the
//! process while its request waits.

use std::path::Path;
use std::time::{Duration, Instant};

use daemon::procfs::{Stat, Status};
use rustix::io::Errno;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::keeper::Mount;
use crate::model::limits::OPERATION_TIMEOUT;

/// Stands for the caller of a request that must continue when its process ends.
pub(super) const KERNEL: u32 = 0;
/// Pause between two looks at a process.
const LOOK: Duration = Duration::from_secs(1);
/// `PF_EXITING` of Linux: the process closes its files before it ends.
const EXITING: u64 = 4;
/// The signals that end no process by default.
const HARMLESS: [i32; 8] = [
    libc::SIGCHLD,
    libc::SIGCONT,
    libc::SIGSTOP,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGURG,
    libc::SIGWINCH,
];

impl Mount {
    /// Resolves with an error when the thread with this id is killed. Also resolves when `umount` has waited for
    /// [`OPERATION_TIMEOUT`], so that an outage grace does not delay a shutdown.
    pub(super) async fn caller_gives_up(&self, thread: u32) -> Errno {
        let began = Instant::now();
        if thread == KERNEL {
            return std::future::pending().await;
        }
        loop {
            sleep(LOOK).await;
            // The reads wait while the process is in `execve`.
            let found = spawn_blocking(move || look_at(thread)).await.ok().flatten();
            match found.as_ref().map(|(name, is_ending)| (name.as_str(), is_ending)) {
                Some((_, true)) => return Errno::INTR,
                Some(("umount" | "umount.yfs" | "umount.fuse.yfs", _)) if began.elapsed() >= OPERATION_TIMEOUT => {
                    return self.on_timeout();
                }
                _ => {}
            }
        }
    }
}

/// Whether a thread belongs to a process. `false` for the id 0, which the kernel sends for a caller outside the PID
/// namespace of the mount.
pub(super) fn is_thread_of(thread: u32, process: u32) -> bool {
    Path::new(&format!("/proc/{process}/task/{thread}")).exists()
}

/// The name of a thread's program, and whether the thread exits or has a fatal signal pending.
fn look_at(thread: u32) -> Option<(String, bool)> {
    let stat = Stat::read(thread)?;
    let status = Status::read(thread).ok()?;
    let handled = status.mask("SigBlk")? | status.mask("SigIgn")? | status.mask("SigCgt")?;
    let harmless = HARMLESS.iter().fold(handled, |all, it| all | 1 << (it - 1));
    let pending = status.mask("SigPnd")? | status.mask("ShdPnd")?;
    Some((stat.name, stat.flags & EXITING != 0 || pending & !harmless != 0))
}
