//! Checks `run` command lines that have several lock names.
//!
//! `flock` needs no `--`, so in a line such as `lockctl run a kubectl exec db -- rm -r cache`, the dashes may belong to
//! the command. Only `--all` confirms that every word before them is a lock. It must come before the second name,
//! because it too could belong to the command, as in `lockctl run a git add --all -- file`.

use std::ffi::OsString;

use clap::Parser;
use wire::secret;

use crate::options::arguments::{Action, Arguments};
use crate::output::text::shell_word;

/// Rejects the `arguments` of a run with several names unless `--all` comes before the second one. `has_all` says
/// whether the parser found that flag anywhere.
///
/// The error shows both ways to fix the line. It omits everything after the second name, because those words may be a
/// command's arguments, such as a password.
pub(crate) fn check(arguments: &[OsString], has_all: bool) -> Result<(), String> {
    let Some(second) = second_name(arguments) else { return Ok(()) };
    if has_all && arguments[..second].contains(&"--all".into()) {
        return Ok(());
    }

    let with = |word: &str, position: usize| {
        let mut words = arguments[..=second].to_vec();
        words.insert(position, word.into());
        command_line(&words)
    };
    let after_run = (1..second).find(|end| count_names(&arguments[..*end]).is_some()).unwrap_or(second);
    Err(format!(
        "found several lock names before '--', but no --all in front of them. If you meant one lock, use: {} ...; to \
         acquire all of them, use: {} ...",
        with("--", second),
        with("--all", after_run)
    ))
}

/// The position of the second lock name, if the `arguments` start like a `run` invocation that has one.
pub(crate) fn second_name(arguments: &[OsString]) -> Option<usize> {
    (1..arguments.len()).find(|last| count_names(&arguments[..=*last]).is_some_and(|count| count > 1))
}

/// Counts the lock names at the start of a command line. Returns `None` if a command for `run` could not follow it.
fn count_names(beginning: &[OsString]) -> Option<usize> {
    let completed = beginning.iter().cloned().chain(["--".into(), "true".into()]);
    let Action::Run(mut run) = Arguments::try_parse_from(completed).ok()?.action else { return None };
    if !run.any.is_empty() {
        return None;
    }
    Some(run.complete().map_or(0, |()| run.names.len()))
}

/// Formats the `arguments` as they would be typed in a shell.
fn command_line(arguments: &[OsString]) -> String {
    let words = arguments.iter().skip(1).map(|word| shell_word(secret::redacted(&word.to_string_lossy())));
    format!("lockctl {}", words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_lines_keep_the_options_and_omit_the_commands_arguments() {
        for (typed, one, all) in [
            ("run a env -- toast", "run a -- env", "run --all a env"),
            ("run a login toast -- x", "run a -- login", "run --all a login"),
            ("run a git add --all -- x", "run a -- git", "run --all a git"),
            ("--name run run a b -- x", "--name run run a -- b", "--name run run --all a b"),
            ("run a --try $b -- x", "run a --try -- '$b'", "run --all a --try '$b'"),
            ("run -- --all b -- x", "run -- --all -- b", "run --all -- --all b"),
            ("run a me:toast@db -- x", "run a -- '<not shown: it can be a secret>'", "secret>'"),
        ] {
            let arguments: Vec<OsString> = ["lockctl"].into_iter().chain(typed.split(' ')).map(Into::into).collect();
            let text = check(&arguments, typed.contains("add --all")).expect_err(typed);
            assert!(text.contains(&format!("one lock, use: lockctl {one} ...;")), "{text}");
            assert!(text.ends_with(&format!("{all} ...")) && !text.contains("toast"), "{text}");
        }
    }
}
