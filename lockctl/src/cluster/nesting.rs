//! The runs that enclose this process. A *run* is a `lockctl run`, which holds locks or a permit while its command
//! executes.
//!
//! A run uses [`VARIABLE`] to tell its command what it and the enclosing runs hold. It only releases those locks after
//! all of the command's processes have exited, so none of them can ever acquire anything that conflicts with them. A
//! daemon inherits the variable too, but it outlives the run and is allowed to wait.

use lock_client::{LockClient, LockName, Mode, SessionId};
use nix::unistd::{Pid, getpid, getsid};
use serde::{Deserialize, Serialize};

use crate::cluster::lock_request::LockRequest;
use crate::options::arguments::Common;
use crate::output::text::quoted;

/// A JSON list of [`OuterRun`], outermost first.
const VARIABLE: &str = "LOCKCTL_HELD";
/// Maximum size of the variable. Linux refuses to start a process with a 128 KiB variable.
const VARIABLE_MAX_BYTES: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OuterRun {
    pub(crate) cluster: Option<u64>,
    pub(crate) session: SessionId,
    /// Process id of its `lockctl`.
    pub(crate) pid: i32,
    pub(crate) names: Vec<LockName>,
    mode: Mode,
    /// Weight of its permit. `None` if it holds locks.
    weight: Option<u32>,
}

/// Returns the variable to pass to the command of a run that holds what `request` asks for.
pub(crate) fn variable(client: &LockClient, request: &LockRequest<'_>, common: &Common) -> (&'static str, String) {
    let mut runs = outer_runs();
    runs.push(OuterRun {
        cluster: common.cluster.fingerprint(),
        session: client.session(),
        pid: getpid().as_raw(),
        names: request.names.to_vec(),
        mode: request.mode,
        weight: request.permit.map(|size| size.weight()),
    });
    let mut values = (0..runs.len()).filter_map(|first| serde_json::to_string(&runs[first..]).ok());
    (VARIABLE, values.find(|value| value.len() <= VARIABLE_MAX_BYTES).unwrap_or_default())
}

/// Attributes this session's waits to the nearest enclosing run in the same cluster. If the request could never be
/// granted, returns the reason instead.
pub(super) async fn enter(client: &LockClient, request: &LockRequest<'_>, common: &Common) -> Result<(), String> {
    let mut runs = outer_runs();
    runs.retain(|run| run.cluster == common.cluster.fingerprint());
    // Choose the parent before the next filter, which is only needed for rejecting a request. A wrong parent affects no
    // lock, and the cluster ignores a parent whose session has ended.
    let Some(parent) = runs.last().map(|run| run.session) else { return Ok(()) };

    // Only a run in the same Unix session is certain to wait for this process. This filters out runs that have exited,
    // and those for which this process may be a daemon.
    runs.retain(|run| getsid(Some(Pid::from_raw(run.pid))) == getsid(None));
    let conflicts: Vec<String> = request.names.iter().filter_map(|name| conflict(name, request, &runs)).collect();

    if request.takes_any && request.names.len() > 1 {
        // One lock without a conflict is enough.
        if conflicts.len() == request.names.len() {
            return Err(conflicts.join("; "));
        }
        // With a parent, the outer run would appear to be waiting for all these locks, which can look like a deadlock.
        return Ok(());
    }
    if let Some(reason) = conflicts.into_iter().next() {
        return Err(reason);
    }

    // The cluster only uses the parent to show operators who is waiting for whom, so an error is just logged.
    let stored = client.set_parent(parent).await;
    tracing::debug!(?stored, "reported the session of the enclosing 'lockctl run'");
    Ok(())
}

/// The runs that enclose this process, outermost first. Some may have exited.
pub(crate) fn outer_runs() -> Vec<OuterRun> {
    std::env::var(VARIABLE).ok().and_then(|value| serde_json::from_str(&value).ok()).unwrap_or_default()
}

fn conflict(name: &LockName, request: &LockRequest<'_>, runs: &[OuterRun]) -> Option<String> {
    let mut holders = runs.iter().filter(|run| run.names.contains(name));
    let name = quoted(name.as_str());
    if let Some(size) = request.permit {
        let used = holders.filter_map(|run| run.weight).map(u64::from).sum();
        let limit = size.limit();
        let weight = size.weight();
        return (!size.fits(used)).then(|| {
            format!(
                "this nested call can never get a permit for {name}: it needs {weight} of the {limit} permits, but the \
                 enclosing 'lockctl run' commands already hold {used}; raise --limit or lower --weight"
            )
        });
    }
    let pid = holders.find(|run| run.weight.is_none() && [run.mode, request.mode].contains(&Mode::Exclusive))?.pid;
    Some(format!(
        "this nested call can never get lock {name}, because the enclosing 'lockctl run' (pid {pid}) holds it; remove \
         one of the two calls, or use different lock names"
    ))
}
