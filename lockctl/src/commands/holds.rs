//! `lockctl holds`: tells a script whether it is already running under its lock.

use lock_client::{LockName, Mode};
use rustix::process::Pid;

use crate::cluster::nesting;
use crate::cluster::session::ask;
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::print_json;
use crate::platform;

pub(crate) async fn check(name: &LockName, common: &Common) -> Result<u8, Failure> {
    let is_held = is_held_by_enclosing_run(name, common).await?;
    if common.json {
        print_json(&serde_json::json!({ "name": name, "held": is_held }))?;
    }
    Ok(if is_held { exit::OK } else { exit::NOT_HELD })
}

/// Only the cluster can tell, because a daemon such as tmux passes on the variables of a run that exited long ago.
async fn is_held_by_enclosing_run(name: &LockName, common: &Common) -> Result<bool, Failure> {
    // The command's variables, such as its token, come from the innermost run.
    let Some(run) = nesting::outer_runs().pop() else { return Ok(false) };
    if !run.names.contains(name) {
        return Ok(false);
    }
    // The run does not wait for a daemon before it releases the lock (P2).
    if Pid::from_raw(run.pid.max(0)).is_some_and(platform::is_daemon_of) {
        return Ok(false);
    }

    let lock = ask(common, async |operator| operator.inspect(name.as_str()).await).await?;
    let is_same_cluster = run.cluster == common.cluster.fingerprint();
    Ok(is_same_cluster && lock.holders.iter().any(|it| it.session == run.session && it.mode == Mode::Exclusive))
}
