//! Options and help text for `lockctl reserve`, `unreserve` and `reservations`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use lock_client::LockName;
use lock_client::reservation::Term;

use crate::options::locking::one_name;
use crate::options::values::{holder, lock_name, term, units, wait};

/// `lockctl reserve`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("length").args(["term", "forever"]).required(true)))]
pub(crate) struct Reserve {
    /// Name of the lock or semaphore
    #[arg(value_parser = literal_name, required_unless_present = "any")]
    pub(crate) name: Option<LockName>,
    /// Holder name, such as a person or host. This is only a label, and is not authenticated
    #[arg(long = "as", value_name = "HOLDER", value_parser = holder)]
    pub(crate) holder: String,
    /// Duration of the reservation, from 1s to 366d, or 'forever'
    #[arg(long = "for", value_name = "TIME", value_parser = term)]
    pub(crate) term: Option<Term>,
    /// Keep the reservation until it is released
    #[arg(long)]
    pub(crate) forever: bool,
    /// Note shown to other clients, up to 512 bytes
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
    /// Wait at most this long, then exit with code 75 [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = wait)]
    pub(crate) wait: Option<Duration>,
    /// Exit with code 75 instead of waiting if the lock is busy
    #[arg(long = "try", conflicts_with = "wait")]
    pub(crate) try_only: bool,
    /// Reserve any one of several locks. Repeat the flag for each lock
    #[arg(long, value_name = "NAME", value_parser = one_name, conflicts_with_all = ["name", "limit", "weight"])]
    pub(crate) any: Vec<LockName>,
    /// Reserve one of N permits from the semaphore NAME instead of a lock
    #[arg(long, value_name = "N", value_parser = units)]
    pub(crate) limit: Option<u32>,
    /// Number of semaphore units to reserve. Requires --limit [default: 1]
    #[arg(long, value_name = "N", value_parser = units, requires = "limit")]
    pub(crate) weight: Option<u32>,
    /// Replace another holder's reservation of the lock
    #[arg(long, conflicts_with_all = ["any", "limit", "weight"])]
    pub(crate) take_over: bool,
    /// With --take-over, do not wait for the validity that the HTTP service guaranteed the old holder (valid_ms)
    #[arg(long, requires = "take_over", conflicts_with_all = ["any", "limit", "weight"])]
    pub(crate) now: bool,
}

/// A reservation of `deploy/*` would look like a freeze of many locks, but block none of them.
fn literal_name(text: &str) -> Result<LockName, String> {
    if text.contains('*') {
        return Err("lock names do not support wildcards; reserve each name separately".into());
    }
    lock_name(text)
}

/// `lockctl unreserve`.
#[derive(Debug, Args)]
pub(crate) struct Unreserve {
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name)]
    pub(crate) name: LockName,
    /// Holder name that was passed to 'lockctl reserve'
    #[arg(long = "as", value_name = "HOLDER", value_parser = holder)]
    pub(crate) holder: String,
}

pub(crate) const RESERVE: &str = "\
A reservation keeps all other clients out until it expires or you release it
with 'lockctl unreserve'. Nothing stops a holder from working after its
reservation expires, so run the work with
'lockctl run --as HOLDER NAME -- COMMAND'.

Callers with the same HOLDER and certificate identity count as one holder.
Repeating the command is safe: the reservation then lasts for at least the new
duration, and keeps its original note. With --any, a lock that the holder
already has is preferred, and --json shows which lock was reserved.

--take-over replaces a reservation without letting a waiter in. It first waits
for any active 'run --as', and for any validity that the HTTP service has
guaranteed the holder (up to 15 minutes). If the lock is not reserved, or its
reservation ends in the meantime, the request queues behind earlier waiters.

With an access rules file, you need the acquire and reserve permissions, plus
force-release for --take-over. With TLS but no such file, only the operator can
take over a reservation of another certificate.

Exit status:
  0   the holder has the reservation
  2   invalid command line, environment variable or configuration file
  69  the cluster is unreachable, or has hit a quota or limit. If the outcome is
      unknown, repeat the command or run 'lockctl unreserve'
  75  timed out waiting for the lock
  76  another call by this holder reserved and released the lock during the wait
  77  denied by the cluster's access rules

Examples:
  lockctl reserve staging --as alice --for 3d --note 'release test'
  lockctl reserve deploy --as freeze --forever --take-over
  lockctl reserve --any lab/1 --any lab/2 --as alice --for 2h --json
  lockctl reserve reboot --limit 2 --as \"$(hostname)\" --forever";

pub(crate) const UNRESERVE: &str = "\
This releases the holder's reservations of both the lock and the semaphore
called NAME. An active 'lockctl run --as' keeps the lock until its command
exits.

The command is safe to repeat: if the holder has no reservation, it reports the
current holder and exits with code 0. It exits with 77 if the reservation has
the same HOLDER but a different certificate identity. Operators can end any
reservation with 'lockctl end-session ID'.

The exit code is 75 if a 'lockctl reserve' or HTTP request from this HOLDER is
still waiting for NAME, and would reserve it later. Stop the caller identified
in the message, then try again.

Example:
  lockctl unreserve staging --as alice";

pub(crate) const RESERVATIONS: &str = "\
AGE and LEFT stand still during a cluster outage. To see the full note and the
holder's certificate identity, use 'lockctl inspect'.

Examples:
  lockctl reservations
  lockctl reservations lab/ --json | jq -r '.[] | [.name, .holder] | @tsv'";
