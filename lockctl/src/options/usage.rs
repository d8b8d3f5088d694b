//! Errors in the command line, as one line with the cause and the remedy.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ErrorKind};

use crate::options::arguments::Arguments;
use crate::output::text::{quoted, shell_argument};

/// Commands whose positional argument is a lock name.
const TAKE_A_NAME: [&str; 7] = ["acquire", "release", "inspect", "force-release", "locks", "why", "delete-mark"];
/// Commands of other tools, with what to write instead. The parser would suggest similar spellings.
const OTHER_NAMES: [(&str, &str); 8] = [
    ("transfer", "'lockctl run --transfer FILE --within TIME NAME -- COMMAND'"),
    ("claim", "'lockctl run --claim FILE NAME -- COMMAND'"),
    ("lock", "'lockctl run NAME -- COMMAND', or 'lockctl acquire NAME' in a script"),
    ("unlock", "'lockctl release NAME', or 'lockctl force-release' for the lock of another program"),
    ("version", "'lockctl --version'"),
    ("list", "'lockctl locks'"),
    ("ls", "'lockctl locks'"),
    ("exec", "'lockctl run NAME -- COMMAND'"),
];
/// Options of `flock`, with what to write instead.
const FLOCK_OPTIONS: [(&[&str], &str); 7] = [
    (&["-n", "--nb", "--nonblock"], "write --try"),
    (&["-w"], "write --wait with a unit, such as --wait 30s"),
    (&["-c", "--command"], "write: -- sh -c 'LINE'"),
    (&["-s"], "write --shared"),
    (&["-F", "--no-fork"], "write --single-child"),
    (&["-x", "-e", "--exclusive"], "write nothing, because a lock is exclusive by default"),
    (&["-E", "--conflict-exit-code"], "test for the status 75"),
];

/// One line for an error that the parser found in `arguments`.
pub(crate) fn explain(arguments: &[OsString], error: &clap::Error) -> String {
    let known = Arguments::command();
    let mut command = "";
    let (mut path, mut subcommands) = ("lockctl".to_owned(), &known);
    for argument in arguments.iter().skip(1) {
        if let Some(found) = subcommands.find_subcommand(argument) {
            command = if command.is_empty() { found.get_name() } else { command };
            path += &format!(" {}", found.get_name());
            subcommands = found;
        }
    }
    let typed = error.get(ContextKind::InvalidSubcommand).filter(|_| command.is_empty()).map(ToString::to_string);
    if let Some((name, instead)) = OTHER_NAMES.iter().find(|(name, _)| typed.as_deref() == Some(name)) {
        return format!("there is no command '{name}'; write {instead}");
    }
    let has_dashes = arguments.iter().any(|argument| argument == "--");
    if let Some(name) = typed.filter(|_| has_dashes) {
        return format!("there is no command {}; write 'lockctl run NAME -- COMMAND'", quoted(&name));
    }
    let unknown = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(argument)) => Some(argument.to_string()),
        _ => None,
    };
    if let Some((option, value)) =
        unknown.as_ref().and_then(|word| dashed_value(arguments, word, [&known, subcommands]))
    {
        let joined = format!("{option}={value}");
        let cause = match Arguments::command().try_get_matches_from(path.split(' ').chain([joined.as_str()])) {
            Err(error) if error.kind() == ErrorKind::ValueValidation => cause(&error.render().to_string()),
            _ => format!("a value that starts with '-' needs '=': {option}={}", quoted(value)),
        };
        return format!("{cause}; see '{path} --help'");
    }
    let is_incomplete = unknown.is_some() || error.kind() == ErrorKind::MissingRequiredArgument;
    let run = known.find_subcommand("run").into_iter().flat_map(clap::Command::get_arguments);
    let options_of_run: Vec<_> = run.filter_map(|it| Some(format!("--{}", it.get_long()?))).collect();
    let lacks_token = error.get(ContextKind::InvalidArg).is_some_and(|it| it.to_string().contains("--token"));
    let remedy = match &unknown {
        Some(word) if command == "acquire" && options_of_run.contains(word) => {
            return format!("only 'run' has the option {word}: lockctl run {word} ... NAME -- COMMAND");
        }
        Some(word) if command == "acquire" && !word.starts_with('-') => {
            Some("for a command or several locks, write: lockctl run NAME... -- COMMAND".to_owned())
        }
        Some(word) if command == "release" && !word.starts_with('-') => Some(
            "'release' takes one name and no token; for the lock of another program, write: \
             lockctl force-release NAME --token TOKEN"
                .to_owned(),
        ),
        None if command == "force-release" && lacks_token => {
            Some("'lockctl inspect NAME' shows the token of the holder".to_owned())
        }
        _ if command == "run" && !has_dashes && is_incomplete => {
            Some("write '--' before the command: lockctl run NAME -- COMMAND".to_owned())
        }
        // A word with two dashes is probably a mistyped option, and a word without a dash is one
        // argument too many. Neither is meant as a lock name.
        Some(name) if name.starts_with("--") || !name.starts_with('-') => None,
        Some(name) if command == "run" => {
            Some(format!("for a lock of that name write: lockctl run {} -- COMMAND", shell_argument(name)))
        }
        Some(name) if TAKE_A_NAME.contains(&command) => {
            // No option can follow `--`.
            let options = if command == "force-release" { " --token TOKEN" } else { "" };
            Some(format!("for a lock of that name write: lockctl {command}{options} {}", shell_argument(name)))
        }
        _ => None,
    };
    // In `run NAME ./job -s`, the option belongs to the job.
    let before = arguments.iter().skip_while(|it| *it != command).take_while(|it| it.to_str() != unknown.as_deref());
    let before = before.filter(|it| !it.to_string_lossy().starts_with("--"));
    let takes_flock_options = command == "acquire" || command == "run" && (has_dashes || before.count() <= 2);
    let as_in_flock = FLOCK_OPTIONS
        .iter()
        .find(|(names, _)| takes_flock_options && names.contains(&unknown.as_deref().unwrap_or("")))
        .map(|(_, instead)| format!("; for this option of flock, {instead}"));
    let cause = match unknown {
        Some(argument) if !argument.starts_with('-') => format!("unexpected argument '{argument}'"),
        // Without the dashes, the option probably belongs to the command that is to run.
        Some(argument) => match error.get(ContextKind::SuggestedArg).filter(|_| command != "run" || has_dashes) {
            Some(similar) => format!("unknown option '{argument}'; did you mean '{similar}'?"),
            None => format!("unknown option '{argument}'"),
        },
        None => match (error.kind(), error.get(ContextKind::InvalidArg)) {
            (ErrorKind::MissingRequiredArgument, Some(missing)) => format!("missing argument: {missing}"),
            _ => cause(&error.render().to_string()),
        },
    };
    let remedy = remedy.map(|remedy| format!("; {remedy}")).unwrap_or_default();
    format!("{cause}{}{remedy}; see '{path} --help'", as_in_flock.unwrap_or_default())
}

/// The option and its value, if the parser has read that value as the `unknown` short option.
fn dashed_value<'a>(
    arguments: &'a [OsString],
    unknown: &str,
    commands: [&clap::Command; 2],
) -> Option<(&'a str, &'a str)> {
    let is_short = unknown.starts_with('-') && !unknown.starts_with("--");
    let pair = arguments.windows(2).find(|pair| is_short && pair[1].to_string_lossy().starts_with(unknown))?;
    let (option, value) = (pair[0].to_str()?, pair[1].to_str()?);
    let long = option.strip_prefix("--")?;
    let mut known = commands.into_iter().flat_map(clap::Command::get_arguments);
    let found = known.find(|known| known.get_long_and_visible_aliases().is_some_and(|names| names.contains(&long)))?;
    found.get_action().takes_values().then_some((option, value))
}

/// A hint for a prefix that selects no lock, if it looks like a pattern.
pub(crate) fn wildcard_hint(prefix: &str) -> Option<String> {
    wildcard_hint_for("lock", prefix)
}

/// The same hint for another kind of thing, such as "mark".
pub(crate) fn wildcard_hint_for(kind: &str, prefix: &str) -> Option<String> {
    let (start, _) = prefix.split_once(['*', '?'])?;
    let remedy = if start.is_empty() { "leave it out".to_owned() } else { format!("write {}", shell_argument(start)) };
    Some(format!("no {kind} starts with {}: the text is a prefix without wildcards; {remedy}", quoted(prefix)))
}

/// The parser's message without usage and help, on one line.
fn cause(message: &str) -> String {
    let message = message.split("\n\nUsage:").next().unwrap_or(message).split("\n\nFor more").next().unwrap_or(message);
    let lines = message.trim_start_matches("error: ").replace("\n\n", "; ");
    lines.lines().map(str::trim).collect::<Vec<_>>().join(" ").replace(";  ", "; ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn an_error_is_one_line_with_cause_and_remedy() {
        for (line, expected) in [
            (&["run", "a"][..], "write '--' before the command: lockctl run NAME -- COMMAND; see 'lockctl run --help'"),
            (&["run", "mylock", "./job.sh"], "write '--' before the command"),
            (&["run", "mylock", "./job.sh", "--fast"], "unknown option '--fast'; write '--' before the command"),
            (
                &["run", "-y", "--", "true"],
                "unknown option '-y'; for a lock of that name write: lockctl run -- -y -- COMMAND",
            ),
            (&["run", "--shard", "a", "--", "true"], "unknown option '--shard'; did you mean '--shared'?"),
            (&["run", "--xyz", "a", "--", "true"], "unknown option '--xyz'; see 'lockctl run --help'"),
            (&["run", "--once-per", "1d", "--offset", "-1h", "a", "--", "true"], "add the period to it: 23h"),
            (&["acquire", "--timeout", "-1s", "a"], "a time cannot be negative"),
            (&["run", "--value", "-x", "a", "--", "true"], "needs '=': --value='-x'"),
            (&["run", "--try", "-1h", "--", "true"], "for a lock of that name"),
            (&["run", "--max-hold", "0s", "a", "--", "true"], "leave the option out"),
            (&["run", "--schedule", "@daily", "--once-per", "1d", "a", "--", "true"], "cannot be used with"),
            (&["run", "--schedule", "@daily", "--offset", "1h", "a", "--", "true"], "cannot be used with"),
            (&["run", "--time-zone", "UTC", "--once-per", "1d", "a", "--", "true"], "cannot be used with"),
            (&["run", "--time-zone", "UTC", "a", "--", "true"], "--schedule"),
            (&["inspect", "-x"], "lockctl inspect -- -x; see 'lockctl inspect --help'"),
            (&["force-release", "-x", "--token", "3"], "write: lockctl force-release --token TOKEN -- -x;"),
            (&["snapshot", "save"], "missing argument: <FILE>; see 'lockctl snapshot save --help'"),
            (&["inspect", "a", "b"], "unexpected argument 'b'; see 'lockctl inspect --help'"),
            (&["lock", "a"], "no command 'lock'; write 'lockctl run NAME -- COMMAND', or 'lockctl acquire NAME'"),
            (&["--json", "unlock", "a"], "write 'lockctl release NAME'"),
            (&["run", "-n", "a", "--", "true"], "for this option of flock, write --try"),
            (&["acquire", "a", "--", "./job"], "lockctl run NAME... -- COMMAND"),
            (&["acquire", "--outage-grace", "1m", "a"], "only 'run' has the option --outage-grace"),
            (&["release", "a", "17"], "takes one name and no token"),
            (&["force-release", "a"], "'lockctl inspect NAME' shows the token"),
            (&["run", "a", "-c", "echo a"], "sh -c 'LINE'"),
            (&["run", "a", "./job", "-s"], "unknown option '-s'; write '--' before"),
            (&["a", "--", "true"], "no command 'a'; write 'lockctl run"),
            (&["version"], "write 'lockctl --version'"),
            (&["--nonsense"], "'--nonsense'"),
            (&["nonsense"], "see 'lockctl --help'"),
            (&["--json", "inspect", "a\nb"], "see 'lockctl inspect --help'"),
        ] {
            let line = [&["lockctl"], line].concat();
            let error = Arguments::try_parse_from(&line).expect_err("an invalid line");
            let line: Vec<OsString> = line.iter().map(OsString::from).collect();
            let text = crate::output::text::one_line(&explain(&line, &error));
            assert!(text.contains(expected) && !text.contains("Usage"), "{text}");
        }
    }
}
