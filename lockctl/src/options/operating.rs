//! Options and help text for the commands that manage marks, and those for a cluster shared by many teams.

use clap::Args;
use lock_client::LockName;

use crate::options::values::{lock_name, short_text};

/// `lockctl marks`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Marks {
    /// List only names with this prefix
    #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
    pub(crate) prefix: String,
    /// Also show the run's process, session, fencing token and duration
    #[arg(long)]
    pub(crate) wide: bool,
    /// With --json, list the latest runs with their outcomes, as the table does
    #[arg(long)]
    pub(crate) jobs: bool,
}

pub(crate) const MARKS: &str = "\
A mark records who started a job and when, and prevents runs for any period that
begins before DONE-UNTIL. With --retry-failed, only a successful run sets the
mark. Old marks expire unless the job has a schedule. Times are in UTC.

OUTCOME is running, succeeded, failed (with the exit code), lost (the run lost
its lock) or unknown (its client or the members do not report outcomes).
  hung     the run is still active, although the next one is due
  overdue  a scheduled start time has passed without a run
These two labels appear within a minute of the start time, by this host's clock.

--json lists only marks, so each entry is a period that is done. Add --jobs to
list the latest runs instead, with the extra keys outcome, status, ended_ms,
schedule, marked, hung and overdue.

Examples:
  lockctl marks
  lockctl marks --json report | jq -r '.[].host'
  lockctl marks --json --jobs | jq -r '.[] | select(.overdue) | .name'";

/// `lockctl delete-mark`.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct DeleteMark {
    /// Name of the job
    #[arg(value_parser = lock_name)]
    pub(crate) name: Option<LockName>,
    /// Delete the marks of all jobs with this name prefix
    #[arg(long, value_name = "TEXT", value_parser = non_empty_selector("all marks"))]
    pub(crate) prefix: Option<String>,
}

pub(crate) const DELETE_MARK: &str = "\
Once the mark is deleted, the job's next 'lockctl run' starts its command,
unless a run is still active. The job's outcome and schedule are deleted too, so
use this command when you retire a job, or it will stay overdue.

--prefix deletes marks in batches of 1000 while the cluster stays available. If
it is interrupted, run it again. To preview what it would delete, use
'lockctl marks TEXT'.

Exit status: 1 if there is no such mark.

Examples:
  lockctl delete-mark report
  lockctl delete-mark --prefix order/";

/// `lockctl end-session`.
#[derive(Clone, Debug, Args)]
pub(crate) struct EndSession {
    /// Session ids, as shown by 'sessions'
    #[arg(value_name = "SESSION", required_unless_present = "identity", conflicts_with = "identity")]
    #[arg(value_parser = lock_http::id_or_token)]
    pub(crate) sessions: Vec<u64>,
    /// End all sessions with this client identity, as shown by 'usage'
    #[arg(long, value_name = "NAME", value_parser = non_empty_selector("all sessions without an identity"))]
    pub(crate) identity: Option<String>,
    /// Free locks and permits without waiting for the lease to expire
    #[arg(long)]
    pub(crate) now: bool,
    /// Also end the sessions of parked locks, which frees these locks immediately
    #[arg(long)]
    pub(crate) parked: bool,
}

pub(crate) const END_SESSION: &str = "\
The session is removed from all queues, and its client is told that it has lost
its locks and permits, which become free when its lease expires. --now frees
them immediately, while the old holder may still be using them, so only fencing
tokens protect your data. Any lock delay or recovery group still applies.

You can also pass a reservation's ID as the session. --identity does not end
reservations.

A parked lock's session shows the sender's host and identity, but the lock is
meant for another process, so such sessions are skipped unless you pass
--parked.

A client that is still running will open a new session and queue again. To
prevent that, first stop its process, or set 'quota = { sessions = 0 }' in its
access rule on all members.

You need the force-release permission for all names. To recognise parked locks,
the command also needs the list permission for all names, unless you pass
--parked.

Exit status: 1 if any of the sessions is not live, or if none was ended.

Examples:
  lockctl end-session 4711
  lockctl end-session --identity billing.example.org
  lockctl sessions --all --json | jq '.[] | select(.host == \"db1\").session' |
      xargs -r lockctl end-session";

pub(crate) const UPGRADE: &str = "\
Fencing tokens jump to the wall-clock time in microseconds, and from then on
keep increasing even after data loss. This cannot be undone, so first check that
your applications store tokens in 64 bits, for example in a BIGINT column. Held
locks keep their tokens.

The command changes nothing if the members are configured with tokens = counter,
and fails if the reachable members disagree on this setting.

Examples:
  lockctl status
  lockctl upgrade --yes";

pub(crate) const USAGE: &str = "\
The output consists of three tables:
  - the primary's resources, each with its usage and limit
  - usage per client identity, as USED/QUOTA if it has a quota. This table
    requires TLS, because identities come from client certificates
  - the top five processes by lock entries, and the top five by sessions.
    LARGEST is each process's session with the most lock entries

'lockctl usage' does not open a session, so it works even when the cluster is
full. Without permission to list all names, you see only the resources and your
own identity.

Examples:
  lockctl usage
  lockctl usage --json | jq '.resources[] | select(.used > .limit * 0.8)'";

/// Refuses the empty text, which is what a script passes if its variable is not set.
fn non_empty_selector(everything: &'static str) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |text| {
        if text.is_empty() {
            Err(format!("an empty value is not allowed, because it would select {everything}"))
        } else {
            short_text(text)
        }
    }
}
