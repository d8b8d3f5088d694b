//! Options and help text for the commands that create a cluster and wait for its members.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::arguments::MembersAction;
use crate::options::values::{duration, member_id};

/// `lockctl init`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Init {
    /// The bootstrap-code file written by 'lock-server setup'. Omit it if the members have no bootstrap code
    pub(crate) file: Option<PathBuf>,
    /// How long to wait for all members to start and the cluster to become available
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    pub(crate) timeout: Duration,
}

pub(crate) const INIT: &str = "\
Empty members wait for this command, so run it once, after starting them all.
The endpoints must list every member. It has no effect on an existing cluster.
With TLS, it requires the 'members' permission.

If a cluster has lost its data, restore it instead, because an empty cluster
would grant locks that clients still hold. For the same reason, never run this
command from a unit, hook or init container.

FILE is deleted as soon as the cluster exists, so that it cannot be used to
create an empty cluster later. Do not keep a copy.

Exit status:
  0   the cluster exists and is available
  2   the members have no data, and FILE is missing or has the wrong code, or
      a member has no-bootstrap set
  69  a member is not responding, or the cluster was not available in time

Examples:
  lockctl init locks/bootstrap-code    after 'lock-server setup'
  lockctl init                         with your own configuration";

pub(crate) const CREDENTIALS: &str = "\
The string contains the endpoints, cluster name, CA, certificate and private
key, so keep it secret. lockctl reads these from the usual flags, variables and
files, and checks that they are consistent without connecting to the cluster.

Examples:
  export LOCK_TLS_CERT=tls.crt LOCK_TLS_KEY=tls.key LOCK_TLS_CA=ca.crt
  lockctl credentials --endpoints locks.example.org:7121";

/// `lockctl members ...`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MembersCommand {
    #[command(flatten)]
    Change(MembersAction),
    /// Wait until a member is in sync, for example after a restart
    #[command(after_help = WAIT)]
    Wait(Wait),
}

/// `lockctl members wait`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Wait {
    /// Member id [default: all members]
    #[arg(value_parser = member_id)]
    pub(crate) id: Option<u64>,
    /// How long to wait for the member to be in sync
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration)]
    pub(crate) timeout: Duration,
}

const WAIT: &str = "\
The command returns once the cluster is available and the member is responding,
counts towards commits, and has everything that was committed before the call.
It then warns if the members' access rules differ.

Exit status:
  0   the member is in sync
  2   the cluster has no such member
  69  timed out; the message says what is still missing

Examples:
  ssh db1 sudo systemctl restart plumeria && lockctl members wait
  lockctl members wait 4 --timeout 1h";
