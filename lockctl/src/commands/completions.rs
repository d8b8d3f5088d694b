//! `lockctl completions`, and the hidden command that its scripts call for each completion.
//!
//! The bash, zsh and fish scripts leave the command after `run` to the shell's own completion. Everything else is
//! completed here, from the command-line definition and the lock names.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Arg, Command, CommandFactory, FromArgMatches};
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate, complete as candidates};
use lock_client::{Listed, Listing, Operator, QueryError};

use crate::cluster::listings::first_permits;
use crate::cluster::session::ask;
use crate::options::arguments::{Arguments, Common};
use crate::options::variables;
use crate::output::failure::{Failure, exit};
use crate::output::print;
use crate::process::on_main_thread;

/// Timeout for fetching lock names, kept short because a person is waiting for the completion.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);
/// Commands that take names, each with the argument that holds the names and the kinds of name to offer.
const NAMES: &[(&str, &str, &[Kind])] = &[
    ("run", "names", &[Kind::Lock, Kind::Semaphore, Kind::Mark]),
    ("acquire", "name", &[Kind::Lock, Kind::Semaphore]),
    ("release", "name", &[Kind::Lock, Kind::Semaphore]),
    ("reserve", "name", &[Kind::Lock, Kind::Semaphore]),
    ("unreserve", "name", &[Kind::Lock, Kind::Semaphore]),
    ("inspect", "name", &[Kind::Lock, Kind::Semaphore, Kind::Mark]),
    ("force-release", "name", &[Kind::Lock, Kind::Semaphore]),
    ("history", "prefix", &[Kind::Lock, Kind::Semaphore, Kind::Mark]),
    ("locks", "prefix", &[Kind::Lock]),
    ("semaphores", "prefix", &[Kind::Semaphore]),
    ("marks", "prefix", &[Kind::Mark]),
    ("delete-mark", "name", &[Kind::Mark]),
    ("delete-mark", "prefix", &[Kind::Mark]),
    ("end-session", "sessions", &[Kind::Session]),
    ("end-session", "identity", &[Kind::Identity]),
    ("why", "name", &[Kind::WaitedFor]),
    ("deadlocks", "prefix", &[Kind::WaitedFor]),
];

/// What a name refers to.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Lock,
    Semaphore,
    Mark,
    /// A lock or semaphore that has waiters.
    WaitedFor,
    Session,
    Identity,
}

impl Kind {
    /// Returns the names of this kind from the first page of its listing. The cluster cannot filter sessions and
    /// identities by `prefix`, so the caller filters the result.
    async fn names(self, client: &Operator, prefix: &str) -> Result<Vec<String>, QueryError> {
        // `None` selects the first page, and `usize::MAX` the largest page size. `.0` drops the flag that says whether
        // there are more pages. `list` always returns the variant that matches its request, so the `_` arms are only
        // there to make the matches exhaustive.
        Ok(match self {
            Kind::Lock => {
                client.locks_page(prefix, None, usize::MAX).await?.0.into_iter().map(|it| it.name.to_string()).collect()
            }
            Kind::Semaphore => {
                first_permits(client, prefix).await?.0.into_iter().map(|it| it.name.to_string()).collect()
            }
            Kind::Mark => {
                // A mark is named after its scheduled job. This listing also includes jobs without a mark.
                client.jobs_page(prefix, None).await?.entries.into_iter().map(|it| it.run.name.to_string()).collect()
            }
            Kind::Session => match client.list(Listing::Sessions { after: None }).await? {
                Listed::Sessions { sessions, .. } => sessions.iter().map(|it| it.session.to_string()).collect(),
                _ => Vec::new(),
            },
            Kind::Identity => client.usage().await?.identities.entries.into_iter().map(|it| it.identity).collect(),
            Kind::WaitedFor => match client.list(Listing::Waits { prefix: prefix.to_owned(), after: None }).await? {
                Listed::Waits { queues, .. } => queues.iter().map(|it| it.resource.name().to_string()).collect(),
                _ => Vec::new(),
            },
        })
    }
}

/// Prints the script for one shell.
pub(crate) fn script(shell: Shell) -> Result<u8, Failure> {
    let script = match shell {
        Shell::Bash => include_str!("completions/lockctl.bash").to_owned(),
        Shell::Zsh => include_str!("completions/lockctl.zsh").to_owned(),
        Shell::Fish => include_str!("completions/lockctl.fish").to_owned(),
        shell => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut visible_command(), "lockctl", &mut script);
            String::from_utf8_lossy(&script).into_owned()
        }
    };
    print(&script)?;
    Ok(exit::OK)
}

/// The command-line definition without its internal commands.
fn visible_command() -> Command {
    let all = Arguments::command();
    Command::new("lockctl")
        .args(all.get_arguments())
        .subcommands(all.get_subcommands().filter(|command| !command.is_hide_set()))
}

/// Prints a line for each completion of the last word, with its description after a tab.
pub(crate) fn complete(words: &[OsString]) -> Result<u8, Failure> {
    let mut command = command_with_name_completers(words);
    let Some(last) = words.len().checked_sub(1) else { return Ok(exit::OK) };
    let directory = std::env::current_dir().ok();
    // An incomplete or invalid command line has no completions.
    let found = candidates(&mut command, words.to_vec(), last, directory.as_deref()).unwrap_or_default();
    let line = |found: &CompletionCandidate| {
        let help = found.get_help().map(ToString::to_string).unwrap_or_default();
        format!("{}\t{}\n", found.get_value().to_string_lossy(), help.lines().next().unwrap_or_default())
    };
    print(&found.iter().map(line).collect::<String>())?;
    Ok(exit::OK)
}

/// Returns the command-line definition, with each argument in [`NAMES`] set up to ask the cluster for its completions.
/// The connection options are taken from the typed `words`.
fn command_with_name_completers(words: &[OsString]) -> Command {
    let mut command = visible_command();
    for (name, argument, kinds) in NAMES {
        let words = words.to_vec();
        let completer = ArgValueCompleter::new(move |prefix: &OsStr| names(&words, prefix, kinds));
        // `mut_arg` would move the argument to the end.
        let add = |found: Arg| if found.get_id() == *argument { found.add(completer.clone()) } else { found };
        command = command.mut_subcommand(name, |subcommand| subcommand.mut_args(add));
    }
    command
}

/// The first names that start with `prefix`. Empty if the cluster does not respond in time.
fn names(words: &[OsString], prefix: &OsStr, kinds: &[Kind]) -> Vec<CompletionCandidate> {
    let Some(prefix) = prefix.to_str() else { return Vec::new() };
    let Some(common) = connection_options(words) else { return Vec::new() };
    let mut names = BTreeSet::new();
    let asked = ask(&common, async |client| {
        for kind in kinds {
            names.extend(kind.names(client, prefix).await?);
        }
        Ok::<_, QueryError>(())
    });
    // On error, still offer the names that have already arrived.
    on_main_thread(async { tokio::time::timeout(NAMES_TIMEOUT, asked).await.unwrap_or(Ok(())) }).ok();
    names.retain(|name| !name.is_empty() && name.starts_with(prefix) && !name.contains(char::is_control));
    names.iter().map(|name| CompletionCandidate::new(name.as_str())).collect()
}

/// Returns the connection options of an incomplete command line.
fn connection_options(words: &[OsString]) -> Option<Common> {
    let before = words.split_last()?.1;
    let matches = Arguments::command().ignore_errors(true).try_get_matches_from(before).ok()?;
    let mut common = Common::from_arg_matches(&matches).ok()?;
    variables::complete(&mut common).ok()?;
    common.given_connect_timeout = Some(common.connect_timeout().min(NAMES_TIMEOUT));
    Some(common)
}
