//! A process that kills the command if `lockctl` dies before it can do so itself, for example from SIGKILL.
//!
//! Its standard input is a pipe that only `lockctl` has open for writing. When the pipe closes, the watchdog sends
//! SIGKILL to the command's processes. `lockctl` terminates the watchdog before their process group id can be reused.
//!
//! A paused command must not run again if `lockctl` dies (L22). However, the kernel resumes a stopped process group
//! when it is *orphaned*, meaning that none of its processes has a parent in another group of the session. During a
//! pause, the watchdog therefore keeps a child in each group, called an *anchor*.
//!
//! Each line in the pipe lists either the groups that need an anchor, or the command's [`GroupId`]s. The watchdog
//! cannot find those itself, because the kernel kills the command's first process along with `lockctl`.

use std::io::{self, Read, Write, stdin};
use std::process::Child;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, setpgid};

use crate::options::arguments::Watch;
use crate::output::failure::{Failure, exit};
use crate::platform::command_processes::{CommandProcesses, GroupId};
use crate::platform::processes::pid;
use crate::process::{descriptors, signals};
use crate::run::{launch, terminal_listener};

/// Maximum number of attempts to kill the processes outside the group. One may not be enough, because they can start
/// others in the meantime.
const KILL_ATTEMPTS_MAX: usize = 500;
/// Delay between attempts.
const KILL_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Maximum number of anchors, each of which is a process.
const ANCHORS_MAX: usize = 256;
/// Prefix of a line that lists the command's groups and sessions.
const GROUPS: &str = "groups ";

/// `lockctl`'s handle to the watchdog.
#[derive(Debug)]
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog for these processes.
    pub(crate) fn start(processes: &CommandProcesses) -> io::Result<Self> {
        launch::watchdog(processes).spawn().map(Watchdog)
    }

    /// The watchdog's pid.
    pub(crate) fn id(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    /// Replaces the anchors with one in each of these groups.
    pub(crate) fn set_anchors(&self, groups: &[Pid]) {
        let groups: Vec<String> = groups.iter().take(ANCHORS_MAX).map(Pid::to_string).collect();
        self.send(groups.join(" "));
    }

    /// Replaces the groups that the watchdog knows about.
    pub(crate) fn track(&self, groups: &[GroupId]) {
        let groups: Vec<String> = groups.iter().map(|group| format!("{}:{}", group.id, group.started)).collect();
        self.send(GROUPS.to_owned() + &groups.join(" "));
    }

    fn send(&self, line: String) {
        if let Some(mut pipe) = self.0.stdin.as_ref() {
            // This only fails if the watchdog was killed.
            pipe.write_all((line + "\n").as_bytes()).ok();
        }
    }

    /// Terminates the watchdog. Call this after the processes have exited, but while their group id is still in use.
    pub(crate) fn stop(mut self) {
        // Both only fail if the watchdog has exited and its status is gone.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// The main function of a helper process: the listener for terminal signals, an anchor, or the watchdog. The watchdog
/// inherits the blocked signal mask, so that only SIGKILL can terminate it.
pub(crate) fn watch(options: &Watch) -> Result<u8, Failure> {
    let group = Pid::from_raw(options.group).ok_or_else(|| Failure::usage("0 is not a valid process group"))?;
    if options.keys {
        return terminal_listener::listen();
    }
    if options.anchor {
        return stay_in_group(group);
    }

    descriptors::detach_from_caller().ok();
    let mut processes =
        CommandProcesses { group, run_id: options.run_id.clone(), known_groups: Vec::new(), adoption: None };
    let mut anchors = Vec::new();
    for line in stdin().lines().map_while(Result::ok) {
        match line.strip_prefix(GROUPS) {
            Some(groups) => processes.known_groups = groups.split_whitespace().filter_map(group_id).collect(),
            None => replace_anchors(&mut anchors, &line, &options.run_id),
        }
    }

    // The pipe has closed, so `lockctl` has died. The anchors stay until the command is killed.
    kill_all(&mut processes);
    Ok(exit::OK)
}

/// An anchor's main function, which joins the group and waits until the watchdog exits.
fn stay_in_group(group: Pid) -> Result<u8, Failure> {
    signals::block()?;
    setpgid(None, Some(group)).map_err(Failure::system)?;
    stdin().read_to_end(&mut Vec::new()).ok();
    Ok(exit::OK)
}

/// Terminates all anchors, and starts a new one in each group that the line lists.
fn replace_anchors(anchors: &mut Vec<Child>, line: &str, run_id: &str) {
    for mut anchor in anchors.drain(..) {
        drop(anchor.kill().and_then(|()| anchor.wait()));
    }
    for group in line.split_whitespace() {
        if let Ok(anchor) = launch::anchor(group, run_id).spawn() {
            anchors.push(anchor);
        }
    }
}

/// Sends SIGKILL to the command's processes until a search finds none.
fn kill_all(processes: &mut CommandProcesses) {
    // Only signal the group once, because the kernel can reuse its id after `lockctl` has exited.
    processes.kill(|_| true);
    for _ in 0..KILL_ATTEMPTS_MAX {
        let found = processes.kill_outside_group(|_| true);
        if found.is_complete && found.descendants.is_empty() {
            break;
        }
        sleep(KILL_RETRY_DELAY);
    }
}

fn group_id(text: &str) -> Option<GroupId> {
    let (id, started) = text.split_once(':')?;
    Some(GroupId { id: pid(id)?, started: started.parse().ok()? })
}
