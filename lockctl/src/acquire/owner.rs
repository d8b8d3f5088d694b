//! Finds and watches the process for which the background process holds a lock. `caller` decides
//! which process it is.

use std::{fmt, io};

use rustix::process::{Pid, getpid};
use tokio::sync::watch;

use crate::acquire::caller::{self, Doubt};
use crate::output::failure::Failure;
use crate::platform::{self, RunningProcesses, WatchedProcess, processes};

/// Most processes of an owner. They must fit into the address of a socket, which has 107 bytes. A subshell that is
/// nested more deeply counts as the one around it.
const PROCESSES_MAX: usize = 8;

/// The owner of a lock: a process, and those of its forks that lead to the call of `lockctl`, the outermost first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner(Vec<Pid>);

impl Owner {
    /// `processes` must not be empty.
    pub(crate) fn new(mut processes: Vec<Pid>) -> Self {
        processes.truncate(PROCESSES_MAX);
        Owner(processes)
    }

    /// The process that was named, or else the one that `lockctl` was called for.
    pub(crate) fn find(named: Option<Pid>) -> Result<(Self, Option<Doubt>), Failure> {
        let Some(pid) = named else {
            let parent = caller::real_parent(getpid(), &RunningProcesses);
            let owning = caller::owner(parent, &RunningProcesses).map_err(Failure::usage)?;
            let doubt = if platform::check_visible().is_ok() { owning.doubt } else { Some(Doubt::OtherNamespace) };
            return Ok((Owner::new(owning.processes), doubt));
        };
        match WatchedProcess::open(pid) {
            Ok(Some(_)) if pid == getpid() => Ok((Owner(vec![pid]), Some(Doubt::OwnProcess))),
            Ok(Some(_)) => Ok((Owner(vec![pid]), None)),
            _ => Err(Failure::usage(format!("there is no process {pid}"))),
        }
    }

    /// Parses the text as which an [`Owner`] is printed.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let processes: Option<Vec<Pid>> = text.split(',').map(processes::pid).collect();
        processes.filter(|processes| !processes.is_empty()).map(Owner)
    }

    /// The number by which the owner is named: `$$` in a shell.
    pub(crate) fn pid(&self) -> Pid {
        self.0[0]
    }

    pub(crate) fn processes(&self) -> &[Pid] {
        &self.0
    }

    /// The process that has made the call.
    pub(crate) fn innermost(&self) -> Pid {
        self.0[self.0.len() - 1]
    }

    pub(crate) fn contains(&self, process: Pid) -> bool {
        self.0.contains(&process)
    }

    /// Watches the owner from now on.
    pub(crate) fn watch(&self) -> Result<WatchedOwner, Failure> {
        let cannot = |error| Failure::system(format!("process {} cannot be watched: {error}", self.pid()));
        let opened: io::Result<Vec<_>> = self.0.iter().map(|pid| WatchedProcess::open(*pid)).collect();
        let processes = opened.map_err(cannot)?;
        let (sender, ended) = watch::channel(false);
        let wait = move || {
            processes.iter().flatten().for_each(WatchedProcess::wait);
            sender.send_replace(true);
        };
        std::thread::Builder::new().name("owner".to_owned()).spawn(wait).map_err(cannot)?;
        Ok(WatchedOwner(ended))
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let processes: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&processes.join(","))
    }
}

/// The processes whose locks `lockctl release` may release: the one that was named, or else this
/// process and those that called it. This process is included because `bash -c` executes its last
/// command in its own process. So a shell that acquired a lock can have become this process.
pub(crate) fn owners(named: Option<Pid>) -> Vec<Owner> {
    if let Some(pid) = named {
        return vec![Owner::new(vec![pid])];
    }
    let mut owners = vec![Owner::new(vec![getpid()])];
    owners.extend(caller::owners(getpid(), &RunningProcesses).into_iter().map(Owner::new));
    owners
}

/// An owner that is watched.
#[derive(Debug)]
pub(crate) struct WatchedOwner(watch::Receiver<bool>);

impl WatchedOwner {
    /// Resolves when all processes of the owner have ended.
    pub(crate) async fn ended(&self) {
        // An error means that the sender was dropped. Before that, it has sent `true`.
        self.0.clone().wait_for(|ended| *ended).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_read_as_it_was_printed() {
        let owner = Owner::parse("40,42").expect("two processes");
        assert_eq!((owner.to_string().as_str(), owner.pid()), ("40,42", Pid::from_raw(40).expect("not 0")));
        assert_eq!([Owner::parse(""), Owner::parse("0"), Owner::parse("x")], [None, None, None]);
    }
}
