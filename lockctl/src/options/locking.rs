//! The options of `lockctl run` and `lockctl acquire`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lock_client::{LockName, LockValue, PermitSize};
use rustix::process::Pid;
use wire::input::find_character;

use crate::options::values::{
    duration, holder, lease, lock_name, lock_value, max_hold, offset, outage_grace, period, process, units, wait,
    within,
};

/// Mode, wait and lease of `run` and `acquire`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct LockOptions {
    /// Take a shared (read) lock instead of an exclusive one. Shared holders can run together, but not
    /// alongside an exclusive holder
    #[arg(long)]
    pub(crate) shared: bool,
    /// Wait at most this long, such as 500ms, 30s or 5m, then exit with code 75 [default: no limit]
    #[arg(long, visible_alias = "timeout", value_name = "TIME", value_parser = wait)]
    pub(crate) wait: Option<Duration>,
    /// Exit with code 75 instead of waiting if the lock is busy
    #[arg(long = "try", conflicts_with = "wait")]
    pub(crate) try_only: bool,
    /// How long the cluster keeps the lock without hearing from this client, from 500ms to 1h. lockctl renews
    /// the lease automatically
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = lease)]
    pub(crate) lease: Duration,
    /// Publish up to 1024 bytes of text with the lock, visible in 'lockctl watch'
    #[arg(long, value_name = "TEXT", value_parser = lock_value)]
    pub(crate) value: Option<LockValue>,
    /// Take one of N permits from the semaphore NAME instead of a lock
    #[arg(long, value_name = "N", value_parser = units, conflicts_with_all = ["shared", "value"])]
    pub(crate) limit: Option<u32>,
    /// Number of semaphore units to take. Requires --limit [default: 1]
    #[arg(long, value_name = "N", value_parser = units, requires = "limit", conflicts_with_all = ["shared", "value"])]
    pub(crate) weight: Option<u32>,
    /// Borrow the lock from this holder's reservation, if there is one
    #[arg(long = "as", value_name = "HOLDER", value_parser = holder, conflicts_with_all = ["shared", "limit", "weight"])]
    pub(crate) holder: Option<String>,
}

impl LockOptions {
    /// The permit that the options ask for, or `None` for locks.
    pub(crate) fn permit(&self) -> Result<Option<PermitSize>, String> {
        let size = self.limit.map(|limit| PermitSize::new(limit, self.weight.unwrap_or(1)));
        size.transpose().map_err(|error| error.to_string())
    }
}

/// Options that do not go together with those of [`OnceOptions`].
const CONFLICTS_WITH_ONCE: [&str; 5] = ["shared", "try_only", "value", "limit", "weight"];

/// The options of `run` for scheduled jobs.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options for scheduled jobs")]
pub(crate) struct OnceOptions {
    /// Run the command on only one host each time this cron expression is due, such as '0 3 * * *'
    #[arg(long, value_name = "CRON", group = "periods", conflicts_with_all = CONFLICTS_WITH_ONCE, conflicts_with = "offset")]
    pub(crate) schedule: Option<String>,
    /// Time zone that your scheduler uses for the --schedule expression, such as UTC or Europe/London
    #[arg(long, alias = "timezone", value_name = "ZONE", requires = "schedule")]
    #[arg(conflicts_with_all = CONFLICTS_WITH_ONCE, conflicts_with_all = ["once_per", "offset"])]
    pub(crate) time_zone: Option<String>,
    /// Run the command on only one host in each period of this length, such as 1h or 1d
    #[arg(long, value_name = "TIME", value_parser = period, group = "periods", conflicts_with_all = CONFLICTS_WITH_ONCE)]
    pub(crate) once_per: Option<Duration>,
    /// Shift the --once-per periods later by this much. Periods are counted from 1970 in UTC [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = offset, requires = "once_per", conflicts_with_all = CONFLICTS_WITH_ONCE)]
    pub(crate) offset: Option<Duration>,
    /// Mark the period as done only if the command succeeds, so that another call can retry
    #[arg(long, requires = "periods", conflicts_with_all = CONFLICTS_WITH_ONCE)]
    pub(crate) retry_failed: bool,
}

/// Options with which a run holds something other than a plain exclusive lock.
const CONFLICTS_WITH_TRANSFER: [&str; 9] =
    ["holder", "shared", "limit", "weight", "schedule", "time_zone", "once_per", "offset", "retry_failed"];

/// The options of `run` that pass a lock from one run to the next.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Options for passing a lock to another process")]
pub(crate) struct TicketOptions {
    /// If the command succeeds, park the lock for a later run, and write its ticket to this file. Requires --within
    #[arg(long, value_name = "FILE", requires = "within", conflicts_with_all = CONFLICTS_WITH_TRANSFER)]
    pub(crate) transfer: Option<PathBuf>,
    /// Release a transferred lock if no run claims it within this time, at most 1h
    #[arg(long, value_name = "TIME", value_parser = within, requires = "transfer", conflicts_with_all = CONFLICTS_WITH_TRANSFER)]
    pub(crate) within: Option<Duration>,
    /// Claim a parked lock with the ticket in this file. If the ticket is spent (used, cancelled or expired),
    /// wait for the lock as usual
    #[arg(long, value_name = "FILE", conflicts_with_all = CONFLICTS_WITH_TRANSFER, conflicts_with_all = ["claim", "claim_env"])]
    pub(crate) ticket: Option<PathBuf>,
    /// Like --ticket, but read the ticket from this environment variable
    #[arg(long, value_name = "VARIABLE", conflicts_with_all = CONFLICTS_WITH_TRANSFER)]
    #[arg(conflicts_with_all = ["ticket", "claim", "claim_env"])]
    pub(crate) ticket_env: Option<String>,
    /// Like --ticket, but exit with code 76 if the ticket is spent
    #[arg(long, value_name = "FILE", conflicts_with_all = CONFLICTS_WITH_TRANSFER, conflicts_with_all = ["wait", "try_only"])]
    pub(crate) claim: Option<PathBuf>,
    /// Like --claim, but read the ticket from this environment variable
    #[arg(long, value_name = "VARIABLE", conflicts_with_all = CONFLICTS_WITH_TRANSFER)]
    #[arg(conflicts_with_all = ["wait", "try_only", "claim"])]
    pub(crate) claim_env: Option<String>,
}

/// `lockctl cancel-ticket`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct CancelTicket {
    /// File containing the ticket
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Read the ticket from this environment variable
    #[arg(long, value_name = "VARIABLE")]
    pub(crate) env: Option<String>,
}

/// `lockctl acquire`.
#[derive(Debug, Args)]
pub(crate) struct Acquire {
    #[command(flatten)]
    pub(crate) how: LockOptions,
    /// Hold the lock until this process exits. In a script, pass $$
    #[arg(long, value_name = "PID", value_parser = process)]
    pub(crate) pid: Pid,
    /// Name of the lock or semaphore
    #[arg(value_parser = lock_name)]
    pub(crate) name: LockName,
}

/// Arguments that need the name of the lock before the run.
const CONFLICTS_WITH_ANY: [&str; 13] = [
    "all",
    "holder",
    "names",
    "limit",
    "weight",
    "schedule",
    "once_per",
    "transfer",
    "within",
    "ticket",
    "ticket_env",
    "claim",
    "claim_env",
];

/// A list or pattern after `--any` would be taken as one further lock, which protects none of the named ones.
pub(super) fn one_name(text: &str) -> Result<LockName, String> {
    if text.contains(|character: char| character.is_whitespace() || ",*".contains(character)) {
        Err("the name cannot contain a comma, a space or '*'; repeat --any for each lock".into())
    } else {
        lock_name(text)
    }
}

/// `lockctl run`.
#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) how: LockOptions,
    /// Time between SIGTERM and SIGKILL when lockctl terminates the command [default: a fifth of the lease]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) grace: Option<Duration>,
    /// How long the command's remaining processes may run after the first one exits. With this flag, lockctl keeps
    /// the command's exit code, even 0, if it then has to terminate them [default: 1h after a success, otherwise 5s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) linger: Option<Duration>,
    /// Forward all signals to the command's process group, so that SIGTERM also interrupts the current step of a
    /// script
    #[arg(long)]
    pub(crate) signal_group: bool,
    /// Forward all signals only to the command's first process, even SIGINT, SIGQUIT and a terminal's hangup
    #[arg(long, conflicts_with = "signal_group")]
    pub(crate) single_child: bool,
    /// Pause the command instead of terminating it if an outage outlasts the lease by up to this long. Either
    /// 0, or 1s to 24h [default: from the configuration file, or 0]
    #[arg(long, value_name = "TIME", value_parser = outage_grace)]
    pub(crate) outage_grace: Option<Duration>,
    /// Terminate the command after this time, as if the lock were lost [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = max_hold)]
    pub(crate) max_hold: Option<Duration>,
    /// Do not report that the lock is busy. For scheduled jobs, do not report a skip if this period already has a run
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Name of the lock, semaphore or job. Several lock names require --all
    #[arg(value_name = "NAME", value_parser = lock_name)]
    pub(crate) names: Vec<LockName>,
    /// Take all of the named locks, atomically. Write this flag before the names
    #[arg(long)]
    pub(crate) all: bool,
    /// Take the first free lock out of several. Repeat the flag for each lock
    #[arg(long, value_name = "NAME", value_parser = one_name, conflicts_with_all = CONFLICTS_WITH_ANY)]
    pub(crate) any: Vec<LockName>,
    /// The command and its arguments
    #[arg(required = true, last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) once: OnceOptions,
    #[command(flatten)]
    pub(crate) tickets: TicketOptions,
}

impl Run {
    /// Accepts `run -- NAME... -- COMMAND`, the form for names that start with a dash. The parser
    /// puts all these words into `command`. Returns an error message if the names or the command
    /// are missing.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.names.extend(self.any.clone());
        if !self.names.is_empty() {
            return Ok(());
        }
        let Some(end) = self.command.iter().position(|word| word == "--").filter(|end| *end > 0) else {
            return Err("the lock name is missing; usage: lockctl run NAME -- COMMAND".to_owned());
        };
        let names = self.command.drain(..=end).take(end);
        self.names = names.map(|name| lock_name(&name.to_string_lossy())).collect::<Result<_, _>>()?;
        if self.command.is_empty() {
            Err("the command is missing; usage: lockctl run -- NAME -- COMMAND".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns a warning if a text editor has replaced the dash of an option, as in `–try`. The
    /// parser treats such a word as one more lock name.
    pub(crate) fn warning(&self) -> Option<String> {
        let is_dash = |character| matches!(character, '\u{2010}'..='\u{2015}' | '\u{2212}');
        let name = self.names.iter().map(LockName::as_str).find(|name| name.starts_with(is_dash))?;
        let dash = find_character(name, is_dash)?;
        Some(format!("'{name}' is treated as a lock name, not an option, because it starts with {dash} instead of '-'"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::options::arguments::{Action, Arguments};

    fn parsed(line: &[&str]) -> Arguments {
        Arguments::try_parse_from(line).expect("a valid command line")
    }

    #[test]
    fn everything_after_the_double_dash_is_the_command_with_its_flags() {
        let line = ["lockctl", "run", "--shared", "--all", "a", "b", "--wait", "2s", "--", "cmd", "--json", "--", "x"];
        let Action::Run(mut run) = parsed(&line).action else { panic!("run") };
        assert_eq!(run.complete(), Ok(()));
        assert_eq!(run.names.iter().map(LockName::as_str).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(run.command, ["cmd", "--json", "--", "x"]);
        let how = run.how;
        assert!(how.shared && how.wait == Some(Duration::from_secs(2)) && how.lease == Duration::from_secs(15));
    }

    #[test]
    fn an_option_with_a_typographic_dash_causes_a_warning() {
        for (word, warning) in
            [("\u{2013}-try", Some("starts with '\u{2013}' (U+2013)")), ("a\u{2013}b", None), ("a-b", None)]
        {
            let Action::Run(run) = parsed(&["lockctl", "run", "a", word, "--", "true"]).action else { panic!("run") };
            let found = run.warning();
            assert_eq!(found.is_some(), warning.is_some(), "{found:?}");
            assert!(found.unwrap_or_default().contains(warning.unwrap_or_default()));
        }
    }

    #[test]
    fn names_that_start_with_a_dash_go_between_two_double_dashes() {
        let run = |line: &[&str]| {
            let Action::Run(mut run) = parsed(&[&["lockctl", "run"], line].concat()).action else { panic!("run") };
            run.complete().map(|()| (run.names.iter().map(ToString::to_string).collect::<Vec<_>>(), run.command))
        };
        let expected = (vec!["-x".to_owned(), "b".to_owned()], vec!["cmd".into(), "--".into(), "y".into()]);
        assert_eq!(run(&["--", "-x", "b", "--", "cmd", "--", "y"]), Ok(expected));
        for line in [&["--", "./job.sh"][..], &["--", "--", "job"]] {
            assert!(run(line).expect_err("no name").contains("lock name is missing"));
        }
        assert!(run(&["--", "-x", "--"]).expect_err("no command").contains("command is missing"));
    }
}
