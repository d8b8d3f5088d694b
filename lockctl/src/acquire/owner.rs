//! The *owner* of a lock: the process given by `--pid`, on whose behalf the background process holds the lock.
//!
//! The user has to specify that process, because neither the process tree nor the script's text reveals how long the
//! work lasts.

use rustix::process::{Pid, getpid};
use tokio::sync::watch;

use crate::output::failure::Failure;
use crate::platform::WatchedProcess;

/// Rejects this `lockctl` process itself as the owner. Shells run the last command of `sh -c` or `$(...)` in their own
/// process, so `$$` and `$BASHPID` can refer to it.
pub(crate) fn check(owner: Pid) -> Result<(), Failure> {
    if owner != getpid() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--pid {owner} is lockctl's own process id, so the lock would be released immediately; pass the id of a \
         process that keeps running, or use 'lockctl run'. If you use $BASHPID, save it in a variable outside \
         $(...) first"
    )))
}

/// Watches an owner for its exit.
#[derive(Debug)]
pub(crate) struct WatchedOwner(watch::Receiver<bool>);

impl WatchedOwner {
    /// Starts watching the owner. Fails if there is no such process.
    pub(crate) fn open(owner: Pid) -> Result<Self, Failure> {
        let cannot = |error| Failure::system(format!("cannot watch process {owner}: {error}"));
        let Some(process) = WatchedProcess::open(owner).map_err(cannot)? else {
            return Err(Failure::usage(format!(
                "there is no process {owner}, or it has exited; pass a running process to --pid, such as $$"
            )));
        };
        let (sender, ended) = watch::channel(false);
        let wait = move || {
            process.wait();
            sender.send_replace(true);
        };
        std::thread::Builder::new().name("owner".to_owned()).spawn(wait).map_err(cannot)?;
        Ok(WatchedOwner(ended))
    }

    /// Resolves when the owner has exited.
    pub(crate) async fn ended(&self) {
        // An error means that the sender was dropped, which only happens after it has sent `true`.
        self.0.clone().wait_for(|ended| *ended).await.ok();
    }
}
