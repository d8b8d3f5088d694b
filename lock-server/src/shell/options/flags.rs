//! The command line.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use rsm_service::{CertsFlags, path};

use crate::shell::options::table::{LockSettings, Tokens};
use crate::shell::program::restore::RestoreFlags;
use crate::shell::program::setup::SetupFlags;
use crate::shell::program::show::ShowFlags;

const HELP: &str = "\
Without a command, lock-server runs one member until SIGTERM or SIGINT.

Examples:
  lock-server dev
  lock-server check-config /etc/plumeria/plumeria.toml
  lock-server --config /etc/plumeria/plumeria.toml

Exit status of a member:
  0   it was asked to stop
  1   it could not continue, or its address is in use
  2   it could not start, or it was removed or replaced
  74  its memory-mapped store was lost, because the device failed or the file was truncated";

/// Run a member of a Plumeria cluster, a replicated lock service.
#[derive(Debug, Parser)]
#[command(name = "lock-server", version, args_conflicts_with_subcommands = true, max_term_width = 100, after_help = HELP)]
pub(crate) struct Flags {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// TOML configuration file, whose keys are the flag names. Flags and environment variables override it
    /// [env: LOCK_SERVER_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) settings: LockSettings,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster on this host for development and testing.
    Dev(DevFlags),
    /// Generate certificates and configuration for a cluster, in one directory per host and client.
    Setup(SetupFlags),
    /// Validate a configuration file and print the member's settings, without starting it.
    CheckConfig {
        /// The configuration file.
        #[arg(value_parser = path())]
        file: PathBuf,
    },
    /// Create the first member of a new cluster from a surviving data directory or a backup. Pass the same
    /// flags that you will use to start the member.
    Restore(Box<RestoreFlags>),
    /// Print the contents of a backup.
    Show(ShowFlags),
    /// Create a TLS certificate and key for each member and client, and a CA if the directory has none.
    Certs(CertsFlags),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command.
    Man {
        /// Output directory, which must exist.
        #[arg(value_name = "DIRECTORY")]
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DevFlags {
    /// Number of members, from 1 to 9. With --insecure-listen-anywhere, the default is 1.
    #[arg(default_value_if("insecure_listen_anywhere", "true", "1"))]
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) replicas: u16,
    /// Port for the first member. The others use consecutive ports. Use 0 to pick free ports.
    #[arg(long, value_name = "PORT", default_value_t = 7101)]
    pub(crate) base_port: u16,
    /// Metrics and health port for the first member. The others use consecutive ports [default: none].
    #[arg(long, value_name = "PORT")]
    pub(crate) metrics_base_port: Option<u16>,
    /// Directory for data and logs. Defaults to a temporary directory that is removed on exit.
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) data_dir: Option<PathBuf>,
    /// Run this command in sh with LOCK_ENDPOINTS set, then stop the cluster and exit with the command's exit code.
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<String>,
    /// How a new cluster generates fencing tokens. With counter, they begin at 1 on every start, so a database
    /// that has seen earlier tokens will reject them [default: clock].
    #[arg(long, value_name = "clock|counter")]
    pub(crate) tokens: Option<Tokens>,
    /// Accept connections from other hosts without encryption or authentication, for use in containers. The
    /// cluster then has a single port, --base-port, which forwards to the primary.
    #[arg(long)]
    pub(crate) insecure_listen_anywhere: bool,
    /// Access token for the web UI and HTTP API, at least 16 characters. Neither is started with --exec or
    /// --control [default: a random token].
    #[arg(long, env = "LOCK_SERVER_WEB_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = WebToken)]
    pub(crate) web_token: Option<String>,
    /// Restart members that die.
    #[arg(long)]
    pub(crate) restart: bool,
    /// For test helpers: print the endpoints, then read `stop N` and `start N` commands from stdin, replying to
    /// each with `ok` or `error TEXT`. The cluster stops when stdin is closed.
    #[arg(long, conflicts_with = "exec")]
    pub(crate) control: bool,
}

/// Parses `--web-token`. With a plain function, clap would repeat the token in its error.
#[derive(Clone)]
struct WebToken;

impl TypedValueParser for WebToken {
    type Value = String;

    fn parse_ref(&self, _: &clap::Command, _: Option<&clap::Arg>, value: &OsStr) -> Result<String, clap::Error> {
        let problem = "invalid value for '--web-token <TOKEN>': use at least 16 ASCII characters, without spaces";
        // An empty variable counts as unset.
        let is_valid =
            |text: &&str| (text.is_empty() || text.len() >= 16) && text.bytes().all(|byte| byte.is_ascii_graphic());
        value
            .to_str()
            .filter(is_valid)
            .map(str::to_owned)
            .ok_or_else(|| clap::Error::raw(ErrorKind::ValueValidation, problem))
    }
}

#[cfg(test)]
mod tests {
    use rsm_service::EXIT_USAGE;

    use super::*;

    #[test]
    fn a_subcommand_has_its_own_flags() {
        let cases: &[(&[&str], &str)] = &[
            (&["dev", "--replicas", "0"], "invalid value '0'"),
            (&["dev", "--id", "1"], "unexpected argument '--id'"),
            (&["--id", "1", "dev"], "cannot be used with"),
            (&["check-config"], "required arguments were not provided"),
        ];
        for (arguments, expected) in cases {
            let error = Flags::try_parse_from(["lock-server"].iter().chain(*arguments)).expect_err("refused");
            assert!(error.to_string().contains(expected), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn the_systemd_unit_uses_only_existing_flags() {
        let unit = include_str!("../../../../contrib/systemd/plumeria.service");
        let lines: Vec<&str> = unit.lines().filter_map(|line| line.strip_prefix("ExecStart")).collect();
        // With an ExecStartPre, systemd would restart a member whose configuration is wrong.
        assert_eq!(lines.len(), 1);
        for line in lines {
            let command = line.split_once('=').expect("a command").1;
            Flags::try_parse_from(command.split(' ')).expect("right");
        }
        assert!(unit.contains("\nType=notify\n") && unit.contains("\nWatchdogSec="));
        assert!(unit.contains(&format!("\nRestartPreventExitStatus={EXIT_USAGE}\n")));
    }
}
