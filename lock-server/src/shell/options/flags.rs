//! The command line.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Args, Parser, Subcommand};
use rsm_service::{CertsFlags, ServeFlags, path};

use crate::shell::options::added::{AddedFlags, Tokens};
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
  0   it was stopped on request
  1   it could not continue, or its address is in use
  2   it could not start, or it was removed or replaced
  74  its mapped store was lost, because the medium failed or the file was shortened";

/// Run a member of a Plumeria cluster, a replicated lock service.
#[derive(Debug, Parser)]
#[command(name = "lock-server", version, args_conflicts_with_subcommands = true, max_term_width = 100, after_help = HELP)]
#[command(mut_arg("max_connections", |argument| argument.hide(false)))]
#[command(mut_arg("network_threads", |argument| argument.hide(false)))]
#[command(mut_arg("history_mib", |argument| argument.hide(false)))]
#[command(mut_arg("history_threshold", |argument| argument.hide(false)))]
pub(crate) struct Flags {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Configuration file in TOML. Its keys are the names of these flags. Flags and variables take
    /// precedence over it [env: LOCK_SERVER_CONFIG].
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) serve: ServeFlags,
    #[command(flatten)]
    pub(crate) added: AddedFlags,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster on this host for development and tests.
    Dev(DevFlags),
    /// Write a finished folder for each host and client of a cluster, with certificates and
    /// configuration.
    Setup(SetupFlags),
    /// Check a configuration file and print the member that it describes. This starts nothing.
    CheckConfig {
        /// The configuration file.
        #[arg(value_parser = path())]
        file: PathBuf,
    },
    /// Create the first member of a new cluster from a surviving data directory or a backup. Use the
    /// flags with which you will start this member.
    Restore(Box<RestoreFlags>),
    /// Print what a backup contains.
    Show(ShowFlags),
    /// Create certificates for TLS: a CA if the directory has none, and one certificate with its
    /// key for each member and client.
    Certs(CertsFlags),
    /// Print a completion script for a shell.
    Completions {
        /// Shell that will read the script.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command.
    Man {
        /// Existing directory for the pages.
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
    /// Port of the first member. The others use the following ports. 0 selects any free ports.
    #[arg(long, value_name = "PORT", default_value_t = 7101)]
    pub(crate) base_port: u16,
    /// Port for metrics and health of the first member. The others use the following ports
    /// [default: none].
    #[arg(long, value_name = "PORT")]
    pub(crate) metrics_base_port: Option<u16>,
    /// Directory for data and logs. The default is a new directory that is removed at the end.
    #[arg(long, value_name = "DIR", value_parser = path())]
    pub(crate) data_dir: Option<PathBuf>,
    /// Run this command with sh and with LOCK_ENDPOINTS set. Then stop the cluster and exit with
    /// the command's status.
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<String>,
    /// Source of the fencing tokens of a new cluster. With counter, they begin at 1 at each start, so a
    /// database that has seen earlier tokens refuses them [default: clock].
    #[arg(long, value_name = "clock|counter")]
    pub(crate) tokens: Option<Tokens>,
    /// For containers: accept connections from other hosts, without encryption and without
    /// authentication. The cluster then has one port, --base-port, which leads to the primary.
    #[arg(long)]
    pub(crate) insecure_listen_anywhere: bool,
    /// Access token of the web page and the HTTP API, at least 16 characters. --exec and
    /// --control start neither [default: a random one].
    #[arg(long, env = "LOCK_SERVER_WEB_TOKEN", hide_env_values = true, value_name = "TOKEN", value_parser = WebToken)]
    pub(crate) web_token: Option<String>,
    /// Restart a member when it dies.
    #[arg(long)]
    pub(crate) restart: bool,
    /// For test helpers: print the endpoints, then read the commands `stop N` and `start N` from
    /// stdin. Each is answered with `ok` or `error TEXT`. The cluster stops at the end of stdin.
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
    fn the_unit_uses_existing_flags() {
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
