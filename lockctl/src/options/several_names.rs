//! Command lines of `run` with several lock names.
//!
//! `flock` needs no `--`, so in a line such as `lockctl run a kubectl exec db -- rm -r cache`, the dashes can belong to
//! the command. Only `--all` confirms that every word before them is a lock.

use std::ffi::OsString;

use clap::Parser;
use lock_client::secret;

use crate::options::arguments::{Action, Arguments};
use crate::output::text::shell_word;

/// Returns the error for several names without `--all`, which shows both ways to correct the `arguments`.
pub(crate) fn explain(arguments: &[OsString]) -> String {
    let with = |word: &str, position: Option<usize>| {
        let mut words = arguments.to_vec();
        words.insert(position.unwrap_or(words.len()), word.into());
        command_line(&words)
    };
    let after_run = (1..arguments.len()).find(|end| count_names(&arguments[..*end]).is_some());
    format!(
        "every word before '--' is a lock name, and several names require --all; to take one lock, write: {}; to take \
         all of them, write: {}",
        with("--", second_name(arguments)),
        with("--all", after_run)
    )
}

/// The position of the second lock name, if the `arguments` begin like a call of `run` that has one.
pub(crate) fn second_name(arguments: &[OsString]) -> Option<usize> {
    (1..arguments.len()).find(|last| count_names(&arguments[..=*last]).is_some_and(|count| count > 1))
}

/// Counts the lock names in the beginning of a command line. `None` if no command of `run` could follow it.
fn count_names(beginning: &[OsString]) -> Option<usize> {
    let completed = beginning.iter().cloned().chain(["--".into(), "true".into()]);
    let Action::Run(mut run) = Arguments::try_parse_from(completed).ok()?.action else { return None };
    if !run.any.is_empty() {
        return None;
    }
    Some(run.complete().map_or(0, |()| run.names.len()))
}

/// The `arguments` as a line to paste into a shell.
fn command_line(arguments: &[OsString]) -> String {
    let words = arguments.iter().skip(1).map(|word| shell_word(secret::shown(&word.to_string_lossy())));
    format!("lockctl {}", words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_corrected_lines_keep_all_options_and_hide_secrets() {
        for (typed, one, all) in [
            ("run a env -- x", "run a -- env -- x", "run --all a env -- x"),
            (
                "--name run run --wait 1s a b -- x",
                "--name run run --wait 1s a -- b -- x",
                "--name run run --all --wait",
            ),
            ("run a --try b -- $x", "run a --try -- b -- '$x'", "run --all a --try b -- '$x'"),
            ("run -- -a b -- x", "run -- -a -- b -- x", "run --all -- -a b -- x"),
            ("run a b -- psql user:toast@db", "run a -- b -- psql '<not shown", "run --all a b -- psql '<not shown"),
        ] {
            let arguments: Vec<OsString> = ["lockctl"].into_iter().chain(typed.split(' ')).map(Into::into).collect();
            let text = explain(&arguments);
            assert!(text.contains(&format!("one lock, write: lockctl {one}")), "{text}");
            assert!(text.contains(&format!("all of them, write: lockctl {all}")) && !text.contains("toast"), "{text}");
        }
    }
}
