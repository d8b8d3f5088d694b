//! The options and the help of `lockctl reserve`, `unreserve` and `reservations`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use lock_client::LockName;
use lock_client::reservation::Term;

use crate::options::locking::one_name;
use crate::options::values::{duration, holder, lock_name, term, units};

/// `lockctl reserve`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("length").args(["term", "forever"]).required(true)))]
pub(crate) struct Reserve {
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name, required_unless_present = "any")]
    pub(crate) name: Option<LockName>,
    /// The holder, such as a person or a host. It is only a label, and is not authenticated
    #[arg(long = "as", value_name = "HOLDER", value_parser = holder)]
    pub(crate) holder: String,
    /// End the reservation after this time, from 1s to 366d, or 'forever'
    #[arg(long = "for", value_name = "TIME", value_parser = term)]
    pub(crate) term: Option<Term>,
    /// Keep the reservation until it is freed
    #[arg(long)]
    pub(crate) forever: bool,
    /// Show this text to other clients, at most 512 bytes
    #[arg(long, value_name = "TEXT")]
    pub(crate) note: Option<String>,
    /// Wait at most this long, then exit with status 75 [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) wait: Option<Duration>,
    /// Do not wait for other holders: exit with status 75 if the lock is in use
    #[arg(long = "try", conflicts_with = "wait")]
    pub(crate) try_only: bool,
    /// Reserve only one of the locks that are named with this option
    #[arg(long, value_name = "NAME", value_parser = one_name, conflicts_with_all = ["name", "limit", "weight"])]
    pub(crate) any: Vec<LockName>,
    /// Reserve one of N permits of the semaphore NAME, instead of a lock
    #[arg(long, value_name = "N", value_parser = units)]
    pub(crate) limit: Option<u32>,
    /// Number of units of the semaphore's limit to reserve. It needs --limit [default: 1]
    #[arg(long, value_name = "N", value_parser = units, requires = "limit")]
    pub(crate) weight: Option<u32>,
    /// Replace another holder's reservation of the lock
    #[arg(long, conflicts_with_all = ["any", "limit", "weight"])]
    pub(crate) take_over: bool,
    /// Let --take-over skip the time that the HTTP service has promised to the old holder (valid_ms)
    #[arg(long, requires = "take_over", conflicts_with_all = ["any", "limit", "weight"])]
    pub(crate) now: bool,
}

/// `lockctl unreserve`.
#[derive(Debug, Args)]
pub(crate) struct Unreserve {
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name)]
    pub(crate) name: LockName,
    /// The holder that 'lockctl reserve' has named
    #[arg(long = "as", value_name = "HOLDER", value_parser = holder)]
    pub(crate) holder: String,
}

pub(crate) const RESERVE: &str = "\
A reservation needs no process. It keeps all other clients out until its term
ends or 'lockctl unreserve' frees it. Nothing stops a holder that works past its
term, so do the work with 'lockctl run --as HOLDER NAME -- COMMAND'.

Callers with the same HOLDER and the same certificate identity are one holder.
Repeating the command is safe. It then lets the reservation last for at least
the new term, and keeps the first note. With --any, it prefers the lock that the
holder already has, and --json shows which lock it has reserved.

--take-over replaces a reservation without letting a waiter in. It first waits
for a running 'run --as', and for up to 15 minutes that the HTTP service has
promised to the holder. If the lock has no reservation, or that ends meanwhile,
it waits behind the earlier waiters. Access rules must allow acquire and
reserve, and for --take-over also force-release.

Exit status:
  0   the holder has the reservation
  2   error in the command line, a variable or a configuration file
  69  the cluster does not answer, or a quota or limit is full. The reservation
      may exist: repeat the command, or run 'lockctl unreserve'
  75  the lock was in use for too long
  76  another call of this holder got and freed the reservation during the wait
  77  the access rules of the cluster do not allow it

Examples:
  lockctl reserve staging --as alice --for 3d --note 'release test'
  lockctl reserve deploy --as freeze --forever --take-over
  lockctl reserve --any lab/1 --any lab/2 --as alice --for 2h --json
  lockctl reserve reboot --limit 2 --as \"$(hostname)\" --forever";

pub(crate) const UNRESERVE: &str = "\
The command frees the holder's reservation of the lock NAME, and that of the
semaphore NAME. A running 'lockctl run --as' keeps the lock until its command
ends.

Repeating the command is safe. So the exit status is also 0 if the holder has no
reservation, and a message then names the present holder. The status is 77 if
the reservation has this HOLDER but the identity of another certificate. An
operator ends any reservation with 'lockctl end-session ID'.

The status is 75 if a 'lockctl reserve' or an HTTP request of this HOLDER still
waits for NAME, and would reserve it later. Stop that caller, which the message
names, and repeat the command.

Example:
  lockctl unreserve staging --as alice";

pub(crate) const RESERVATIONS: &str = "\
AGE and LEFT do not advance during an outage of the cluster. 'lockctl inspect'
shows a whole note, and the identity of the holder's certificate.

Examples:
  lockctl reservations
  lockctl reservations lab/ --json | jq -r '.[] | [.name, .holder] | @tsv'";
