//! The command-line definition: commands, options and the values they accept.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use lock_client::{Endpoint, LockName, Tls};
use rustix::process::Pid;
use wire::input::Endpoints;

use crate::options::deployment::{self, Init, MembersCommand};
use crate::options::help;
use crate::options::locking::{Acquire, CancelTicket, Run};
use crate::options::operating::{self, DeleteMark, EndSession, Marks};
use crate::options::reservations::{self, Reserve, Unreserve};
use crate::options::serve::{self, Serve};
use crate::options::values::{
    bench_prefix, duration, endpoint, interval, lock_name, member_address, member_id, number, process, short_text,
};

/// The hidden subcommand that becomes the command.
pub(crate) const EXEC: &str = "__exec";
/// The hidden subcommand that ends the command when `lockctl` dies.
pub(crate) const WATCHDOG: &str = "__watchdog";
/// Default of `--connect-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Run commands under locks, and inspect and manage a Plumeria cluster.
#[derive(Debug, Parser)]
#[command(name = "lockctl", version, after_help = help::LOCKCTL, max_term_width = 80, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) action: Action,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options of all commands")]
pub(crate) struct Common {
    /// Comma-separated addresses of one or more members, as HOST:PORT or unix:PATH [env: LOCK_ENDPOINTS]
    /// [default: ports 7101 to 7103 on this host]
    #[arg(long = "endpoints", global = true, value_name = "ADDRESS,...", value_parser = clap::value_parser!(Endpoints))]
    pub(crate) given_endpoints: Vec<Endpoints>,
    /// Read only this configuration file [env: LOCK_CONFIG] [default:
    /// ~/.config/plumeria/lockctl.toml, then /etc/plumeria/lockctl.toml]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON. 'run' prints one JSON object to stderr when it finishes
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Holder name shown to other clients, up to 255 bytes [default: USER@HOST/lockctl]
    #[arg(long = "name", global = true, value_name = "TEXT", value_parser = short_text)]
    pub(crate) client_name: Option<String>,
    /// Timeout for finding an active primary [default: 5s, or longer with --wait, --outage-grace or a ticket]
    #[arg(long = "connect-timeout", global = true, value_name = "TIME", value_parser = duration)]
    pub(crate) given_connect_timeout: Option<Duration>,
    /// Log connections and requests to stderr
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) tls_options: TlsOptions,
    /// Keeps all sessions of this process in the cluster of the first one (C4).
    #[arg(skip)]
    pub(crate) cluster: lock_client::ClusterIdentity,
    /// Whether nothing names any endpoints; set by `variables`.
    #[arg(skip)]
    pub(crate) has_default_endpoints: bool,
    /// From the option, the variable or the default; set by `variables`.
    #[arg(skip)]
    pub(crate) endpoints: Vec<Endpoint>,
    /// Content of the certificate files; set by `variables`.
    #[arg(skip)]
    pub(crate) tls: Option<Tls>,
    /// Outage grace of a run without that flag. `variables` reads it from the files.
    #[arg(skip)]
    pub(crate) default_outage_grace: Duration,
}

impl Common {
    /// Longest search for a primary, for a call that does not wait through an outage.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.given_connect_timeout.unwrap_or(CONNECT_TIMEOUT)
    }
}

/// `tls_cert`, `tls_key` and `tls_ca` must be given together. With them, the client uses only TLS.
#[derive(Clone, Args)]
pub(crate) struct TlsOptions {
    /// Path to a 'credentials' file from 'lock-server setup'. It supplies the endpoints and TLS settings, unless you
    /// pass those flags too. The environment variable takes the file's contents, not its path [env: LOCK_CREDENTIALS]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) credentials: Option<String>,
    /// Client certificate (PEM). Requires --tls-key and --tls-ca [env: LOCK_TLS_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Client private key (PEM) [env: LOCK_TLS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// CA certificate (PEM) used to verify the members [env: LOCK_TLS_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Cluster name in the members' certificates [env: LOCK_TLS_CLUSTER] [default: plumeria]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) tls_cluster: Option<String>,
}

/// The options can contain a secret.
impl std::fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsOptions(..)")
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "the program has one value of this type")]
pub(crate) enum Action {
    /// Run a command under locks or a semaphore, or once per period
    #[command(after_help = super::run_help::RUN, override_usage = super::run_help::USAGE)]
    Run(Run),
    /// Acquire a lock for a running script and print its fencing token
    #[command(after_help = help::ACQUIRE)]
    Acquire(Acquire),
    /// Release a lock that was acquired with 'acquire'
    #[command(after_help = help::RELEASE)]
    Release {
        /// Name of the lock or semaphore
        #[arg(value_parser = lock_name)]
        name: LockName,
        /// Process for which the lock was acquired. In a script, pass $$
        #[arg(long, value_name = "PID", value_parser = process)]
        pid: Pid,
    },
    /// Test whether the enclosing 'lockctl run' holds a lock exclusively
    #[command(after_help = help::HOLDS)]
    Holds {
        /// Name of the lock
        #[arg(value_parser = lock_name)]
        name: LockName,
    },
    /// Reserve a lock or permit for a person or host, without a running process
    #[command(after_help = reservations::RESERVE)]
    Reserve(Reserve),
    /// Release a reservation
    #[command(after_help = reservations::UNRESERVE)]
    Unreserve(Unreserve),
    /// List reservations with their holders and remaining time
    #[command(after_help = reservations::RESERVATIONS)]
    Reservations {
        /// List only names with this prefix
        #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
        prefix: String,
    },
    /// List locks that have holders or waiters
    #[command(after_help = help::LOCKS)]
    Locks(Locks),
    /// Show the holders and waiters of one lock or semaphore
    #[command(after_help = help::INSPECT)]
    Inspect {
        /// Name of the lock or semaphore
        #[arg(value_parser = lock_name)]
        name: LockName,
    },
    /// Free a lock parked by 'run --transfer', unless its ticket is spent
    CancelTicket(CancelTicket),
    /// Show who is blocking a waiter, and what they are waiting for in turn
    #[command(after_help = help::WHY)]
    Why(Why),
    /// Show past holders, waiters and job outcomes
    History(super::history::Options),
    /// List cycles of clients that are waiting for each other
    #[command(after_help = help::DEADLOCKS)]
    Deadlocks {
        /// Consider only names with this prefix
        #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
        prefix: String,
    },
    /// List semaphores that have holders or waiters
    #[command(after_help = help::SEMAPHORES)]
    Semaphores {
        /// List only names with this prefix
        #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
        prefix: String,
    },
    /// List scheduled jobs and their latest outcomes
    #[command(after_help = operating::MARKS)]
    Marks(Marks),
    /// Delete a job's mark, so that it can run again in the current period
    #[command(after_help = operating::DELETE_MARK)]
    DeleteMark(DeleteMark),
    /// Print changes to locks and semaphores until you press Ctrl-C
    #[command(after_help = help::WATCH)]
    Watch(WatchLocks),
    /// List sessions that are holding or waiting for locks or permits
    #[command(after_help = help::SESSIONS)]
    Sessions {
        /// Include sessions that are neither holding nor waiting
        #[arg(long)]
        all: bool,
    },
    /// Show the cluster's resource usage, in total and by client
    #[command(after_help = operating::USAGE)]
    Usage,
    /// Serve an HTTP API for any language, and a web UI for the cluster
    #[command(after_help = serve::HELP)]
    Serve(Serve),
    /// Take a lock or permit away from a stuck holder
    #[command(after_help = help::FORCE_RELEASE)]
    ForceRelease(ForceRelease),
    /// End other clients' sessions, and free their locks and permits
    #[command(after_help = operating::END_SESSION)]
    EndSession(EndSession),
    /// Show the cluster's health and the state of each member
    #[command(after_help = help::STATUS)]
    Status(Status),
    /// List or change the cluster's members
    #[command(after_help = help::MEMBERS)]
    Members {
        #[command(subcommand)]
        command: Option<MembersCommand>,
    },
    /// Create a cluster from the members configured by 'lock-server setup'
    #[command(after_help = deployment::INIT)]
    Init(Init),
    /// Build a LOCK_CREDENTIALS string from any certificate and key
    #[command(after_help = deployment::CREDENTIALS)]
    Credentials,
    /// Switch the cluster from counter tokens to clock tokens
    #[command(after_help = operating::UPGRADE)]
    Upgrade {
        /// Confirm that the switch cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Save or inspect a backup of the cluster's state
    #[command(subcommand, after_help = help::SNAPSHOT)]
    Snapshot(SnapshotAction),
    /// Measure the cluster's latency, throughput and failover time
    #[command(after_help = help::BENCH)]
    Bench(Bench),
    /// Print a shell completion script
    #[command(after_help = help::COMPLETIONS)]
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// Output directory, which must exist
        #[arg(value_name = "DIRECTORY")]
        dir: PathBuf,
    },
    /// Prints the completions of the last word of a command line.
    #[command(name = "__complete", hide = true)]
    Complete {
        #[arg(last = true)]
        words: Vec<OsString>,
    },
    /// Becomes the command that `run` guards.
    #[command(name = EXEC, hide = true)]
    Exec(Exec),
    /// Ends the command when `lockctl` dies.
    #[command(name = WATCHDOG, hide = true)]
    Watchdog(Watch),
}

impl Action {
    /// Whether the command connects to the cluster.
    pub(crate) fn connects_to_cluster(&self) -> bool {
        use Action::{Complete, Completions, Credentials, Exec, Man, Release, Snapshot, Watchdog};
        !matches!(
            self,
            Complete { .. }
                | Completions { .. }
                | Credentials
                | Man { .. }
                | Exec(_)
                | Watchdog(_)
                | Release { .. }
                | Snapshot(SnapshotAction::Show { .. })
        )
    }
}

/// `lockctl locks`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Locks {
    /// List only names with this prefix
    #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
    pub(crate) prefix: String,
    /// Also show the holder's host, process, session and fencing token
    #[arg(long)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) watch: WatchOptions,
}

/// `lockctl why`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Why {
    /// Name of the lock or semaphore [default: list all waiting clients]
    #[arg(value_parser = lock_name)]
    pub(crate) name: Option<LockName>,
    /// Consider only names with this prefix. Use this if access rules hide the others
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true, value_parser = short_text)]
    pub(crate) prefix: String,
}

/// `lockctl watch`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchLocks {
    /// Watch only names with this prefix
    #[arg(default_value = "", hide_default_value = true, value_parser = short_text)]
    pub(crate) prefix: String,
    /// Match the whole name instead of a prefix
    #[arg(long, requires = "prefix")]
    pub(crate) exact: bool,
    /// Add the UTC date and time to each event. The time is always shown on a terminal
    #[arg(long)]
    pub(crate) time: bool,
}

/// `lockctl status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Status {
    /// Also show each member's state hash and durability mode
    #[arg(long)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) watch: WatchOptions,
}

/// How output is renewed.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchOptions {
    /// Refresh the output until you press 'q' or Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
    /// Refresh interval for --watch, at least 100ms
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval, requires = "watch")]
    pub(crate) interval: Duration,
}

/// `lockctl force-release`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ForceRelease {
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name)]
    pub(crate) name: LockName,
    /// The holder's fencing token, as shown by 'inspect'
    #[arg(long, value_name = "TOKEN", value_parser = lock_http::id_or_token)]
    pub(crate) token: u64,
    /// Free the lock without waiting for the holder to confirm
    #[arg(long)]
    pub(crate) now: bool,
    /// Free a dead session's lock even though its work has not been recovered
    #[arg(long, conflicts_with = "now")]
    pub(crate) without_recovery: bool,
}

/// The commands of `lockctl members` that change the cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MembersAction {
    /// Add a member, which counts towards the majority once it has caught up
    Add {
        /// An unused member id
        #[arg(value_parser = member_id)]
        id: u64,
        /// HOST:PORT at which the other members can reach it
        #[arg(value_parser = member_address)]
        address: Endpoint,
        /// Add a witness, which votes and stores the tail of the log, but holds no state and never becomes primary
        #[arg(long)]
        witness: bool,
    },
    /// Remove members permanently. Their processes exit, and you can then delete their directories
    Remove {
        /// Member ids
        #[arg(required = true, value_name = "ID", value_parser = member_id)]
        ids: Vec<u64>,
        /// Confirm that these members can never start with their old data again. Required while a restored cluster
        /// is waiting for them
        #[arg(long)]
        data_destroyed: bool,
    },
    /// Replace a member that has lost its data directory. It starts over with an empty one
    Replace {
        /// Member id
        #[arg(value_parser = member_id)]
        id: u64,
        /// HOST:PORT at which the other members can reach the new process
        #[arg(value_parser = member_address)]
        address: Endpoint,
        /// Confirm that this member can never start with its old data again. Required while a restored cluster is
        /// waiting for it
        #[arg(long)]
        data_destroyed: bool,
    },
    /// Make an in-sync member the primary. Clients see a pause of a few milliseconds
    Promote {
        /// Member id
        #[arg(value_parser = member_id)]
        id: u64,
    },
}

/// `lockctl snapshot ...`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotAction {
    /// Save the running cluster's committed state to a file
    Save(Save),
    /// Verify a backup, and show its cluster, last operation number and time
    Show {
        /// Backup file, or '-' for stdin
        file: PathBuf,
    },
}

/// `lockctl snapshot save`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Save {
    /// Output file, or '-' for stdout. The file is readable only by its owner
    pub(crate) file: PathBuf,
    /// Address of the replica to back up [default: the primary]
    #[arg(long, value_name = "ADDRESS", value_parser = endpoint)]
    pub(crate) member: Option<Endpoint>,
    /// Replace an existing file. If it is a backup from another cluster or of a later state, it is renamed instead
    #[arg(long)]
    pub(crate) overwrite: bool,
}

/// `lockctl bench`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Bench {
    /// Duration of each measurement
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Number of concurrent sessions in multi-session measurements
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = number(1..=256_u16))]
    pub(crate) clients: u16,
    /// Number of locks that each session acquires concurrently
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = number(1..=1024_u16))]
    pub(crate) in_flight: u16,
    /// Number of tasks per session in the workloads
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = number(1..=1024_u16))]
    pub(crate) tasks: u16,
    /// Prefix for the benchmark's lock names
    #[arg(long, value_name = "TEXT", default_value = "bench", value_parser = bench_prefix)]
    pub(crate) prefix: LockName,
    /// Also kill the primary with SIGKILL and measure the failover. The primary must be running on this host
    #[arg(long)]
    pub(crate) kill_primary: bool,
}

/// The hidden command that ends the guarded command when `lockctl` dies.
#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Only join the process group, as an anchor of the watchdog.
    #[arg(long)]
    pub(crate) anchor: bool,
    /// Only report the signals of the terminal.
    #[arg(long)]
    pub(crate) keys: bool,
    /// The command's process group.
    pub(crate) group: i32,
    /// The run id in the environment of the command's processes.
    pub(crate) run_id: String,
}

/// The hidden command that becomes the guarded command.
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// The `lockctl` that guards it.
    #[arg(long)]
    pub(crate) parent: i32,
    /// The command and its arguments.
    #[arg(required = true, last = true)]
    pub(crate) command: Vec<OsString>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(line: &[&str]) -> Arguments {
        Arguments::try_parse_from(line).expect("a valid command line")
    }

    #[test]
    fn the_definition_has_no_conflicts() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn global_flags_go_before_or_after_the_command_and_addresses_can_be_repeated() {
        for line in [
            ["lockctl", "--json", "--endpoints", "h:1,h:2", "status"],
            ["lockctl", "status", "--json", "--endpoints", "h:1,h:2"],
        ] {
            let common = parsed(&line).common;
            assert!(common.json);
            assert_eq!(common.given_endpoints.iter().map(|list| list.0.len()).sum::<usize>(), 2);
        }
        let twice = parsed(&["lockctl", "--endpoints", "h:1", "--endpoints", "h:2", "status"]);
        assert_eq!(twice.common.given_endpoints.len(), 2);
    }
}
