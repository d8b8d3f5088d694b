//! The runs around this process. A *run* is a `lockctl run`, which holds locks or a permit while its command executes.
//!
//! A run tells its command in [`VARIABLE`] what it and the runs around it hold. It releases that only
//! after all processes of the command have ended. So none of them can get what conflicts with it.
//! A daemon inherits the variable, too, but outlives the run and may wait.

use lock_client::{LockClient, LockName, Mode, SessionId};
use nix::unistd::{Pid, getpid, getsid};
use serde::{Deserialize, Serialize};

use crate::cluster::lock_request::LockRequest;
use crate::options::arguments::Common;
use crate::output::text::quoted;

/// A JSON list of [`OuterRun`], the outermost first.
const VARIABLE: &str = "LOCKCTL_HELD";
/// Longest value of the variable. Linux starts no program with one of 128 KiB.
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

/// The variable for the command of a run that holds what `request` asks for.
pub(crate) fn variable(client: &LockClient, request: &LockRequest<'_>, common: &Common) -> (&'static str, String) {
    let mut runs = inherited();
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

/// Lets the waits of this session count as those of the next outer run in the same cluster. Returns the
/// reason instead if the request could never be granted.
pub(super) async fn enter(client: &LockClient, request: &LockRequest<'_>, common: &Common) -> Result<(), String> {
    let mut runs = inherited();
    runs.retain(|run| run.cluster == common.cluster.fingerprint());
    // The parent is chosen before the next filter, which only a refusal needs. A wrong parent affects no lock, and the
    // cluster ignores a parent whose session has ended.
    let Some(parent) = runs.last().map(|run| run.session) else { return Ok(()) };

    // Only a run in the same Unix session is certain to wait for this process. This drops the runs that have ended, and
    // those for which this process may be a daemon.
    runs.retain(|run| getsid(Some(Pid::from_raw(run.pid))) == getsid(None));
    let conflicts: Vec<String> = request.names.iter().filter_map(|name| conflict(name, request, &runs)).collect();

    if request.takes_any && request.names.len() > 1 {
        // One lock without a conflict is enough.
        if conflicts.len() == request.names.len() {
            return Err(conflicts.join("; "));
        }
        // With a parent, the outer run would seem to wait for all these locks, which can look like a deadlock.
        return Ok(());
    }
    if let Some(reason) = conflicts.into_iter().next() {
        return Err(reason);
    }

    // The cluster uses the parent only to show operators who waits for whom, so an error is just logged.
    let stored = client.set_parent(parent).await;
    tracing::debug!(?stored, "reported the session of the enclosing 'lockctl run'");
    Ok(())
}

/// The runs around this process, the outermost first. Some may have ended.
pub(crate) fn inherited() -> Vec<OuterRun> {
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
