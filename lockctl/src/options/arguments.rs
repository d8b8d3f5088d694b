//! The command line: commands, options and what they accept.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use lock_client::input::Endpoints;
use lock_client::{Endpoint, LockName, Tls};
use rustix::process::Pid;

use crate::options::deployment::{self, Init, MembersCommand};
use crate::options::help;
use crate::options::locking::{Acquire, CancelTicket, Run};
use crate::options::operating::{self, DeleteMark, EndSession, Marks};
use crate::options::reservations::{self, Reserve, Unreserve};
use crate::options::serve::{self, Serve};
use crate::options::values::{bench_prefix, duration, endpoint, interval, lock_name, member_address, process};

/// The hidden subcommand that becomes the command.
pub(crate) const EXEC: &str = "__exec";
/// The hidden subcommand that ends the command when `lockctl` dies.
pub(crate) const WATCHDOG: &str = "__watchdog";
/// Default of `--connect-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs commands under locks, and shows locks and members of a Plumeria cluster.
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
    /// Addresses of one or more members: HOST:PORT or unix:PATH, separated by commas
    /// [env: LOCK_ENDPOINTS] [default: ports 7101 to 7103 of this host]
    #[arg(long = "endpoints", global = true, value_name = "ADDRESS,...", value_parser = clap::value_parser!(Endpoints))]
    pub(crate) given_endpoints: Vec<Endpoints>,
    /// Read only this configuration file [env: LOCK_CONFIG] [default:
    /// ~/.config/plumeria/lockctl.toml, then /etc/plumeria/lockctl.toml]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Print JSON. 'run' prints one JSON object on standard error at its end
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Name that others see as the holder of the lock [default: USER@HOST/lockctl]
    #[arg(long = "name", global = true, value_name = "TEXT")]
    pub(crate) client_name: Option<String>,
    /// Timeout for finding a member that serves [default: 5s, or longer with --wait, --outage-grace or a
    /// ticket]
    #[arg(long = "connect-timeout", global = true, value_name = "TIME", value_parser = duration)]
    pub(crate) given_connect_timeout: Option<Duration>,
    /// Log the client's connections and requests on standard error
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    #[command(flatten)]
    pub(crate) tls_options: TlsOptions,
    /// Keeps all sessions of this process in the cluster of the first one (C4).
    #[arg(skip)]
    pub(crate) cluster: lock_client::ClusterIdentity,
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
    /// The file 'credentials' from 'lock-server setup', in place of --endpoints and the TLS options. The
    /// variable contains the file's line, not its path [env: LOCK_CREDENTIALS]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) credentials: Option<String>,
    /// Certificate of this client, a PEM file. TLS also needs --tls-key and --tls-ca
    /// [env: LOCK_TLS_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of this client, a PEM file [env: LOCK_TLS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
    /// CA of the members' certificates, a PEM file [env: LOCK_TLS_CA]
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
    /// Run a command under locks, under a semaphore, or once per period
    #[command(after_help = super::run_help::RUN, override_usage = "lockctl run [OPTIONS] NAME... -- COMMAND [ARGUMENT]...")]
    Run(Run),
    /// Acquire a lock for the calling script and print its fencing token
    #[command(after_help = help::ACQUIRE)]
    Acquire(Acquire),
    /// Release a lock that the same script acquired with 'acquire'
    #[command(after_help = help::RELEASE)]
    Release {
        /// Name of the lock or semaphore
        #[arg(value_parser = lock_name)]
        name: LockName,
        /// Process for which the lock was acquired [default: the calling script]
        #[arg(long, value_name = "PID", value_parser = process)]
        pid: Option<Pid>,
    },
    /// Hold a lock or permit for a person or host, without a process
    #[command(after_help = reservations::RESERVE)]
    Reserve(Reserve),
    /// Free a reservation
    #[command(after_help = reservations::UNRESERVE)]
    Unreserve(Unreserve),
    /// List the reservations with their holders and remaining times
    #[command(after_help = reservations::RESERVATIONS)]
    Reservations {
        /// List only names that start with this text
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// List the locks that are held or waited for
    #[command(after_help = help::LOCKS)]
    Locks(Locks),
    /// Show the holders and waiters of one lock or semaphore
    #[command(after_help = help::INSPECT)]
    Inspect {
        /// Name of the lock or semaphore
        #[arg(value_parser = lock_name)]
        name: LockName,
    },
    /// Free the lock that 'run --transfer' has parked, unless its ticket is spent
    CancelTicket(CancelTicket),
    /// Show why clients wait: who holds a lock, and what that holder waits for
    #[command(after_help = help::WHY)]
    Why(Why),
    /// Show who held a lock earlier, who waited, and how jobs ended
    History(super::history::Options),
    /// List cycles of clients that wait for each other
    #[command(after_help = help::DEADLOCKS)]
    Deadlocks {
        /// Look only at names that start with this text
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// List the semaphores that are held or waited for
    #[command(after_help = help::SEMAPHORES)]
    Semaphores {
        /// List only names that start with this text
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    /// List the scheduled jobs with the outcomes of their latest runs
    #[command(after_help = operating::MARKS)]
    Marks(Marks),
    /// Delete the mark of a job, so that it can run again in this period
    #[command(after_help = operating::DELETE_MARK)]
    DeleteMark(DeleteMark),
    /// Print each change of locks and semaphores, until Ctrl-C
    #[command(after_help = help::WATCH)]
    Watch(WatchLocks),
    /// List the sessions that hold or wait for locks or permits
    #[command(after_help = help::SESSIONS)]
    Sessions {
        /// Also list sessions that neither hold nor wait
        #[arg(long)]
        all: bool,
    },
    /// Show how full the cluster is, and which clients use it
    #[command(after_help = operating::USAGE)]
    Usage,
    /// Serve an HTTP API for programs in any language, and a web page that shows the cluster
    #[command(after_help = serve::HELP)]
    Serve(Serve),
    /// Take a lock or permit away from a holder that does not release it
    #[command(after_help = help::FORCE_RELEASE)]
    ForceRelease(ForceRelease),
    /// End sessions of other clients, and free their locks and permits
    #[command(after_help = operating::END_SESSION)]
    EndSession(EndSession),
    /// Show whether the cluster serves, and the state of each member
    #[command(after_help = help::STATUS)]
    Status(Status),
    /// List the members of the cluster, or change the list
    #[command(after_help = help::MEMBERS)]
    Members {
        #[command(subcommand)]
        command: Option<MembersCommand>,
    },
    /// Create the cluster of the members from 'lock-server setup'
    #[command(after_help = deployment::INIT)]
    Init(Init),
    /// Print the line for LOCK_CREDENTIALS, from any certificate and its key
    #[command(after_help = deployment::CREDENTIALS)]
    Credentials,
    /// Enable the features of a new version, which rules out a downgrade
    #[command(after_help = operating::UPGRADE)]
    Upgrade {
        /// Confirm that the upgrade cannot be undone
        #[arg(long)]
        yes: bool,
    },
    /// Save a backup of the cluster's state, or describe one
    #[command(subcommand, after_help = help::SNAPSHOT)]
    Snapshot(SnapshotAction),
    /// Measure latency, throughput and failover of the cluster
    #[command(after_help = help::BENCH)]
    Bench(Bench),
    /// Print a completion script for a shell
    #[command(after_help = help::COMPLETIONS)]
    Completions {
        /// Shell that will read the script
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Man {
        /// Existing directory for the pages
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
    pub(crate) fn asks_the_cluster(&self) -> bool {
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
    /// List only names that start with this text
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Also show host, process, session and fencing token of the holder
    #[arg(long)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) watch: WatchOptions,
}

/// `lockctl why`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Why {
    /// Name of the lock or semaphore [default: list all clients that wait]
    #[arg(value_parser = lock_name)]
    pub(crate) name: Option<LockName>,
    /// Look only at names that start with this text, if the access rules hide the others
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
}

/// `lockctl watch`.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchLocks {
    /// Watch only names that start with this text
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Watch only exactly this name
    #[arg(long, requires = "prefix")]
    pub(crate) exact: bool,
    /// Add the date and the time in UTC to each event. A terminal always shows the time
    #[arg(long)]
    pub(crate) time: bool,
}

/// `lockctl status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Status {
    /// Also show the state's hash and the durability of each member
    #[arg(long)]
    pub(crate) wide: bool,
    #[command(flatten)]
    pub(crate) watch: WatchOptions,
}

/// How output is renewed.
#[derive(Clone, Debug, Args)]
pub(crate) struct WatchOptions {
    /// Refresh the output until 'q' or Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
    /// Time between two updates of --watch, at least 100ms
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = interval, requires = "watch")]
    pub(crate) interval: Duration,
}

/// `lockctl force-release`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ForceRelease {
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name)]
    pub(crate) name: LockName,
    /// Fencing token of the holder, as 'inspect' shows it
    #[arg(long, value_name = "TOKEN", value_parser = lock_http::id_or_token)]
    pub(crate) token: u64,
    /// Free the lock before the holder has confirmed that it lost it
    #[arg(long)]
    pub(crate) now: bool,
    /// Free a lock that a dead session retains, although its work is not recovered
    #[arg(long, conflicts_with = "now")]
    pub(crate) without_recovery: bool,
}

/// The commands of `lockctl members` that change the cluster.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MembersAction {
    /// Add a member. It counts for the majority after it has caught up
    Add {
        /// Unused member number
        id: u64,
        /// HOST:PORT at which the other members reach it
        #[arg(value_parser = member_address)]
        address: Endpoint,
        /// Add a witness, which votes and stores the end of the log, but has no state and is never primary
        #[arg(long)]
        witness: bool,
    },
    /// Remove members for good. Their processes stop; after that you can delete their directories
    Remove {
        /// Member numbers
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u64>,
    },
    /// Replace a member whose data directory is lost. It starts again with an empty one
    Replace {
        /// Member number
        id: u64,
        /// HOST:PORT at which the other members reach the new process
        #[arg(value_parser = member_address)]
        address: Endpoint,
    },
    /// Make an in-sync member the primary. Clients notice a pause of some milliseconds
    Promote {
        /// Member number
        id: u64,
    },
}

/// `lockctl snapshot ...`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotAction {
    /// Save the committed state to a file while the cluster serves
    Save(Save),
    /// Check a backup, and show its cluster, the number of its last operation, and its time
    Show {
        /// The backup, or '-' for standard input
        file: PathBuf,
    },
}

/// `lockctl snapshot save`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Save {
    /// The file to write, or '-' for standard output. Only its owner can read it
    pub(crate) file: PathBuf,
    /// Address of the replica whose state is saved [default: the primary]
    #[arg(long, value_name = "ADDRESS", value_parser = endpoint)]
    pub(crate) member: Option<Endpoint>,
    /// Replace an existing file. A backup of another cluster or of a later state is renamed instead
    #[arg(long)]
    pub(crate) overwrite: bool,
}

/// `lockctl bench`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Bench {
    /// Length of each measurement
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Sessions that use the cluster at once, in the measurements with several
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) clients: u16,
    /// Locks that each session acquires at once
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) in_flight: u16,
    /// Tasks of each session that acquire and release, in the workloads
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) tasks: u16,
    /// Prefix of the lock names that the benchmark uses
    #[arg(long, value_name = "TEXT", default_value = "bench", value_parser = bench_prefix)]
    pub(crate) prefix: LockName,
    /// Also kill the primary with SIGKILL and measure the failover. It must run on this host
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
    fn global_flags_stand_before_or_after_the_command_and_addresses_can_be_repeated() {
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
