//! Stops a request from waiting when the process that made it needs to exit.
//!
//! The kernel does not let a process die while a mount is handling its request. It only reports the first signal,
//! without saying whether it is fatal, and applications do not expect `EINTR` from a file. The mount therefore polls
//! the process while its request is waiting.

use std::path::Path;
use std::time::{Duration, Instant};

use daemon::procfs::{Stat, Status};
use rustix::io::Errno;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::keeper::Mount;
use crate::model::limits::OPERATION_TIMEOUT;

/// The caller id for a request that must continue even if its process exits.
pub(super) const KERNEL: u32 = 0;
/// Interval between checks of a process.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Linux's `PF_EXITING`: the process is closing its files before it exits.
const EXITING: u64 = 4;
/// The signals that do not terminate a process by default.
const NON_FATAL_SIGNALS: [i32; 8] = [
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
    /// Resolves with an error when the thread with this id is killed. Also resolves once `umount` has waited for
    /// [`OPERATION_TIMEOUT`], so that a grace period does not delay a shutdown.
    pub(super) async fn caller_gives_up(&self, thread: u32) -> Errno {
        let began = Instant::now();
        if thread == KERNEL {
            return std::future::pending().await;
        }
        loop {
            sleep(POLL_INTERVAL).await;
            // These reads block while the process is in `execve`.
            let found = spawn_blocking(move || inspect_thread(thread)).await.ok().flatten();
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

/// Whether a thread belongs to a process. Returns `false` for id 0, which the kernel sends for callers outside the
/// mount's PID namespace.
pub(super) fn is_thread_of(thread: u32, process: u32) -> bool {
    Path::new(&format!("/proc/{process}/task/{thread}")).exists()
}

/// Returns a thread's command name, and whether it is exiting or has a fatal signal pending.
fn inspect_thread(thread: u32) -> Option<(String, bool)> {
    let stat = Stat::read(thread)?;
    let status = Status::read(thread).ok()?;
    let handled = status.mask("SigBlk")? | status.mask("SigIgn")? | status.mask("SigCgt")?;
    let harmless = NON_FATAL_SIGNALS.iter().fold(handled, |all, it| all | 1 << (it - 1));
    let pending = status.mask("SigPnd")? | status.mask("ShdPnd")?;
    Some((stat.name, stat.flags & EXITING != 0 || pending & !harmless != 0))
}
