//! Stops the processes started by the `--exec` shell.
//!
//! A shell does not forward signals, and it cannot be given its own process group, because its commands could then not
//! read from the terminal. This module therefore finds the processes in `/proc`. That exists only on Linux, so on other
//! systems only the shell is stopped.

use std::fs;
use std::time::Duration;

use daemon::procfs::Stat;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

/// How often to check whether the processes have exited.
const POLL: Duration = Duration::from_millis(20);

/// A shell's descendants within its process group. A process with its own group, such as the command of `lockctl run`,
/// is left to its parent, which would otherwise signal it a second time.
#[derive(Debug)]
pub(crate) struct Descendants(Vec<Pid>);

impl Descendants {
    /// Call this while the shell is running, because its children are reparented when it exits.
    pub(crate) fn of(shell: Pid) -> Self {
        let Some(group) = group_if_running(shell) else { return Descendants(Vec::new()) };
        let mut found = Vec::new();
        let mut parents = vec![shell];
        while let Some(parent) = parents.pop() {
            for child in children(parent) {
                if group_if_running(child) == Some(group) {
                    found.push(child);
                    parents.push(child);
                }
            }
        }
        Descendants(found)
    }

    /// Sends SIGTERM, and then SIGKILL to any processes still running after `timeout`.
    pub(crate) async fn stop(mut self, timeout: Duration) {
        self.signal(Signal::TERM);
        let deadline = Instant::now() + timeout;
        while !self.0.is_empty() && Instant::now() < deadline {
            sleep(POLL).await;
            self.0.retain(|process| group_if_running(*process).is_some());
        }
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        for process in &self.0 {
            // The process may already be gone.
            kill_process(*process, signal).unwrap_or_default();
        }
    }
}

/// Linux lists the children of each thread separately.
fn children(parent: Pid) -> Vec<Pid> {
    let mut children = Vec::new();
    let Ok(threads) = fs::read_dir(format!("/proc/{parent}/task")) else { return children };
    for thread in threads.flatten() {
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(list.split_whitespace().filter_map(|number| Pid::from_raw(number.parse().ok()?)));
    }
    children
}

/// The process group id, or `None` if the process has exited.
fn group_if_running(process: Pid) -> Option<i32> {
    let stat = Stat::read(process)?;
    if matches!(stat.state, 'Z' | 'X') { None } else { Some(stat.group) }
}
