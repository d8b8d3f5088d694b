//! Turns command-line errors into one line that gives the cause and the remedy.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ErrorKind};

use crate::options::arguments::Arguments;
use crate::output::text::{quoted, shell_argument};

/// Maximum length of an invalid value that a message repeats.
const SHOWN_VALUE_MAX_BYTES: usize = 200;
/// Commands whose positional argument is a lock name.
const COMMANDS_WITH_LOCK_NAME: [&str; 8] =
    ["acquire", "release", "holds", "inspect", "force-release", "locks", "why", "delete-mark"];
/// Commands from other tools, and what to write instead. The parser would only suggest similar spellings.
const FOREIGN_COMMANDS: [(&str, &str); 8] = [
    ("transfer", "'lockctl run --transfer FILE --within TIME NAME -- COMMAND'"),
    ("claim", "'lockctl run --claim FILE NAME -- COMMAND'"),
    ("lock", "'lockctl run NAME -- COMMAND', or 'lockctl acquire --pid $$ NAME' in a script"),
    ("unlock", "'lockctl release --pid $$ NAME', or 'lockctl force-release' for another process's lock"),
    ("version", "'lockctl --version'"),
    ("list", "'lockctl locks'"),
    ("ls", "'lockctl locks'"),
    ("exec", "'lockctl run NAME -- COMMAND'"),
];
/// Options of `flock`, and what to write instead.
const FLOCK_OPTIONS: [(&[&str], &str); 7] = [
    (&["-n", "--nb", "--nonblock"], "use --try"),
    (&["-w"], "use --wait with a unit, such as --wait 30s"),
    (&["-c", "--command"], "use -- sh -c 'LINE'"),
    (&["-s"], "use --shared"),
    (&["-F", "--no-fork"], "omit it, because lockctl forwards signals to the command"),
    (&["-x", "-e", "--exclusive"], "omit it, because a lock is exclusive by default"),
    (&["-E", "--conflict-exit-code"], "test for exit code 75"),
];

/// Returns a one-line message for an error that the parser found in `arguments`, with the cause and, for common
/// mistakes, some advice.
pub(crate) fn explain(arguments: &[OsString], error: &clap::Error) -> String {
    let root = Arguments::command();
    let line = CommandLine::new(arguments, &root, error);

    // For these mistakes, we replace the parser's message with our own.
    if let Some(message) = line.explain_unknown_command() {
        return message;
    }
    if let Some(message) = line.explain_dashed_value() {
        return message;
    }
    if let Some(message) = line.explain_run_only_option() {
        return message;
    }

    let mut parts = vec![line.cause()];
    parts.extend(line.advice_for_flock_option());
    parts.extend(line.remedy());
    parts.push(format!("see '{} --help'", line.path));
    parts.join("; ")
}

/// A command line that the parser rejected.
struct CommandLine<'a> {
    /// All words, starting with the name of the binary.
    arguments: &'a [OsString],
    error: &'a clap::Error,
    /// Definition of `lockctl`, with the global options.
    root: &'a clap::Command,
    /// Definition of the last command in `path`.
    innermost: &'a clap::Command,
    /// The full command path, such as "lockctl members add".
    path: String,
    /// The first command after `lockctl`, such as "members". Empty if there is none.
    command: &'a str,
    /// Whether the line contains `--`, after which `run` expects the user's command.
    has_separator: bool,
    /// The option or other word that the parser did not expect. `None` for other kinds of error.
    unexpected_word: Option<String>,
}

impl<'a> CommandLine<'a> {
    /// Collects the facts that the advice depends on. The parser's error does not say which command was used, so we
    /// search the arguments for it.
    fn new(arguments: &'a [OsString], root: &'a clap::Command, error: &'a clap::Error) -> Self {
        let mut command = "";
        let mut path = "lockctl".to_owned();
        let mut innermost = root;
        for argument in arguments.iter().skip(1) {
            let Some(subcommand) = innermost.find_subcommand(argument) else { continue };
            if command.is_empty() {
                command = subcommand.get_name();
            }
            path += &format!(" {}", subcommand.get_name());
            innermost = subcommand;
        }

        let has_separator = arguments.iter().any(|argument| argument == "--");
        let unknown = match error.kind() {
            ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg).map(ToString::to_string),
            _ => None,
        };
        CommandLine { arguments, error, root, innermost, path, command, has_separator, unexpected_word: unknown }
    }

    /// Returns a message if the first command does not exist, but the user's intent is clear.
    fn explain_unknown_command(&self) -> Option<String> {
        if !self.command.is_empty() {
            return None;
        }
        let typed = self.error.get(ContextKind::InvalidSubcommand)?.to_string();
        if let Some((name, instead)) = FOREIGN_COMMANDS.iter().find(|(name, _)| *name == typed) {
            return Some(format!("there is no command '{name}'; use {instead}"));
        }

        // A line such as `lockctl NAME -- COMMAND` is only missing the word `run`.
        if self.has_separator {
            return Some(format!("there is no command {}; use 'lockctl run NAME -- COMMAND'", quoted(&typed)));
        }
        None
    }

    /// Returns a message if the parser mistook an option's value for a short option, as in `--value -x`.
    fn explain_dashed_value(&self) -> Option<String> {
        let unknown = self.unexpected_word.as_deref()?;
        let (option, value) = dashed_value(self.arguments, unknown, [self.root, self.innermost])?;

        // Advising '=' is useless if the value is invalid in that form too, such as a negative duration.
        let joined = format!("{option}={value}");
        let corrected_line = self.path.split(' ').chain([joined.as_str()]);
        let cause = match Arguments::command().try_get_matches_from(corrected_line) {
            Err(error) if error.kind() == ErrorKind::ValueValidation => parser_message(&error),
            _ => format!("a value that starts with '-' must be attached with '=', as in {option}={}", quoted(value)),
        };
        Some(format!("{cause}; see '{} --help'", self.path))
    }

    /// Returns a message if `acquire` was given an option that only `run` supports.
    fn explain_run_only_option(&self) -> Option<String> {
        if self.command != "acquire" {
            return None;
        }
        let word = self.unexpected_word.as_deref()?;
        let long_name = word.strip_prefix("--")?;
        let run = self.root.find_subcommand("run")?;
        if !run.get_arguments().any(|option| option.get_long() == Some(long_name)) {
            return None;
        }
        Some(format!("only 'run' supports {word}; use: lockctl run {word} ... NAME -- COMMAND"))
    }

    /// Describes what is wrong with the line.
    fn cause(&self) -> String {
        if self.error.kind() == ErrorKind::MissingRequiredArgument
            && let Some(missing) = self.error.get(ContextKind::InvalidArg)
        {
            return format!("missing argument: {missing}");
        }
        let Some(argument) = &self.unexpected_word else { return parser_message(self.error) };
        if !argument.starts_with('-') {
            return format!("unexpected argument '{argument}'");
        }

        // The manual says "grace period" for `--outage-grace`, but the parser would suggest only `--grace`.
        if self.command == "run" && self.has_separator && argument.contains("grace") {
            return format!(
                "unknown option '{argument}'; use '--outage-grace' to survive a cluster outage, or '--grace' for the \
                 time between SIGTERM and SIGKILL"
            );
        }

        // Without `--`, the option probably belongs to the user's command, so a suggestion would be misleading.
        if !self.is_run_without_separator()
            && let Some(similar) = self.error.get(ContextKind::SuggestedArg)
        {
            return format!("unknown option '{argument}'; did you mean '{similar}'?");
        }
        format!("unknown option '{argument}'")
    }

    fn is_run_without_separator(&self) -> bool {
        self.command == "run" && !self.has_separator
    }

    /// Returns what to write instead, if `run` or `acquire` was given a `flock` option.
    fn advice_for_flock_option(&self) -> Option<String> {
        if !matches!(self.command, "run" | "acquire") {
            return None;
        }
        let option = self.unexpected_word.as_deref()?;

        // In `run NAME ./job -s`, the option belongs to the job, because it is preceded by more than just `run NAME`.
        if self.is_run_without_separator() && self.words_before(option) > 2 {
            return None;
        }
        let (_, instead) = FLOCK_OPTIONS.iter().find(|(names, _)| names.contains(&option))?;
        Some(format!("if you meant the flock option, {instead}"))
    }

    /// Counts the command and the words between it and `option`, excluding long options.
    fn words_before(&self, option: &str) -> usize {
        let from_command = self.arguments.iter().skip_while(|word| *word != self.command);
        let before_option = from_command.take_while(|word| *word != option);
        before_option.filter(|word| !word.to_string_lossy().starts_with("--")).count()
    }

    /// Returns advice for a missing or unexpected word, if we have any for this command.
    fn remedy(&self) -> Option<String> {
        let lacks_argument = self.error.kind() == ErrorKind::MissingRequiredArgument;
        if self.is_run_without_separator() && (self.unexpected_word.is_some() || lacks_argument) {
            return Some("put '--' before the command: lockctl run NAME -- COMMAND".to_owned());
        }
        if let Some(word) = &self.unexpected_word {
            return remedy_for_unknown_word(self.command, word);
        }

        let wrong_argument = self.error.get(ContextKind::InvalidArg)?.to_string();
        let remedy = match self.command {
            "force-release" if wrong_argument.contains("--token") => "'lockctl inspect NAME' shows the holder's token",
            "acquire" if lacks_argument && wrong_argument.contains("--pid") => {
                "to hold the lock until this shell exits, use 'lockctl acquire --pid $$ NAME || exit'; to hold it for \
                 one command, use 'lockctl run NAME -- COMMAND'"
            }
            "release" if lacks_argument && wrong_argument.contains("--pid") => {
                "use the same --pid as for 'lockctl acquire', as in 'lockctl release --pid $$ NAME' ('lockctl run' \
                 needs no --pid)"
            }
            _ => return None,
        };
        Some(remedy.to_owned())
    }
}

/// Returns advice for a word that `command` does not expect. Its leading dashes suggest what the user meant.
fn remedy_for_unknown_word(command: &str, word: &str) -> Option<String> {
    // A word with two dashes is probably a mistyped option.
    if word.starts_with("--") {
        return None;
    }

    // A word without a dash is one argument too many.
    if !word.starts_with('-') {
        return match command {
            "acquire" => {
                Some("to run a command, use 'lockctl run NAME -- COMMAND'; for several locks, add --all".to_owned())
            }
            "release" => Some(
                "'release' accepts only one lock name, and no token; to release another process's lock, use 'lockctl \
                 force-release NAME --token TOKEN'"
                    .to_owned(),
            ),
            _ => None,
        };
    }

    // A word with one dash may be meant as a lock name. `shell_argument` puts `--` before it.
    let name = shell_argument(word);
    if command == "run" {
        return Some(format!("if that is a lock name, use: lockctl run {name} -- COMMAND"));
    }
    if COMMANDS_WITH_LOCK_NAME.contains(&command) {
        // No options can follow `--`, so put the required one first.
        let options = match command {
            "force-release" => " --token TOKEN",
            "acquire" | "release" => " --pid $$",
            _ => "",
        };
        return Some(format!("if that is a lock name, use: lockctl {command}{options} {name}"));
    }
    None
}

/// The option and its value, if the parser mistook that value for the `unknown` short option.
fn dashed_value<'a>(
    arguments: &'a [OsString],
    unknown: &str,
    commands: [&clap::Command; 2],
) -> Option<(&'a str, &'a str)> {
    let is_short = unknown.starts_with('-') && !unknown.starts_with("--");
    if !is_short {
        return None;
    }

    // The parser only reports the start of the word, such as `-a` for `-abc`.
    let pair = arguments.windows(2).find(|pair| pair[1].to_string_lossy().starts_with(unknown))?;
    let option = pair[0].to_str()?;
    let value = pair[1].to_str()?;

    // The word before it must be a long option that takes a value.
    let long = option.strip_prefix("--")?;
    let mut known = commands.into_iter().flat_map(clap::Command::get_arguments);
    let found = known.find(|known| known.get_long_and_visible_aliases().is_some_and(|names| names.contains(&long)))?;
    if found.get_action().takes_values() { Some((option, value)) } else { None }
}

/// A hint for a prefix that matches no lock, if it looks like a pattern.
pub(crate) fn wildcard_hint(prefix: &str) -> Option<String> {
    wildcard_hint_for("lock", prefix)
}

/// The same hint for another kind of object, such as "mark".
pub(crate) fn wildcard_hint_for(kind: &str, prefix: &str) -> Option<String> {
    let (start, _) = prefix.split_once(['*', '?'])?;
    let remedy = if start.is_empty() { "omit the prefix".to_owned() } else { format!("use {}", shell_argument(start)) };
    Some(format!("no {kind} starts with {}: prefixes do not support wildcards; {remedy}", quoted(prefix)))
}

/// The parser's message on one line, without the usage and help text.
fn parser_message(error: &clap::Error) -> String {
    let mut rendered = error.render().to_string();
    // A long value would bury the cause. We don't truncate it, because the start of a secret might not be recognised as
    // one.
    if let Some(value) = error.get(ContextKind::InvalidValue).map(ToString::to_string) {
        let as_printed = format!(" '{value}'");
        if value.len() > SHOWN_VALUE_MAX_BYTES {
            rendered = rendered.replacen(&as_printed, "", 1);
        } else if value.contains(char::is_control) && !wire::secret::can_be_secret(&value) {
            // A carriage return from a Windows script would otherwise look like a space.
            rendered = rendered.replacen(&as_printed, &format!(" {}", quoted(&value)), 1);
        }
    }
    let without_usage = rendered.split("\n\nUsage:").next().unwrap_or(&rendered);
    let message = without_usage.split("\n\nFor more").next().unwrap_or(without_usage);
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
            (&["run", "a"][..], "put '--' before the command: lockctl run NAME -- COMMAND; see 'lockctl run --help'"),
            (&["run", "mylock", "./job.sh"], "put '--' before the command"),
            (&["run", "mylock", "./job.sh", "--fast"], "unknown option '--fast'; put '--' before the command"),
            (
                &["run", "-y", "--", "true"],
                "unknown option '-y'; if that is a lock name, use: lockctl run -- -y -- COMMAND",
            ),
            (&["run", "--shard", "a", "--", "true"], "unknown option '--shard'; did you mean '--shared'?"),
            (&["run", "--grace-period", "1m", "a", "--", "true"], "use '--outage-grace' to survive a cluster outage"),
            (&["run", "--wait", "forever", "a", "--", "true"], "to wait without a limit, omit the option"),
            (&["run", "--once-per", "1H", "a", "--", "true"], "h, d or w, in lower case; use a value such as 15m, 1h"),
            (&["reserve", "a", "--as", "b", "--for", "2y"], "between 1 s and 366 days; for a reservation that never"),
            (&["inspect", "deploy\r"], "invalid value $'deploy\\x0d' for"),
            (&["members", "promote", "two"], "expected a member's number"),
            (&["history", "--limit", "0"], "expected a whole number from 1 to 1000"),
            (&["run", "--xyz", "a", "--", "true"], "unknown option '--xyz'; see 'lockctl run --help'"),
            (&["run", "--once-per", "1d", "--offset", "-1h", "a", "--", "true"], "use --offset=23h"),
            (&["acquire", "--timeout", "-1s", "a"], "a duration cannot be negative"),
            (&["run", "--value", "-x", "a", "--", "true"], "with '=', as in --value='-x'"),
            (&["run", "--try", "-1h", "--", "true"], "if that is a lock name"),
            (&["run", "--max-hold", "0s", "a", "--", "true"], "greater than 0; for no limit, omit the option"),
            (&["run", "--schedule", "@daily", "--once-per", "1d", "a", "--", "true"], "cannot be used with"),
            (&["run", "--schedule", "@daily", "--offset", "1h", "a", "--", "true"], "cannot be used with"),
            (&["run", "--time-zone", "UTC", "--once-per", "1d", "a", "--", "true"], "cannot be used with"),
            (&["run", "--time-zone", "UTC", "a", "--", "true"], "--schedule"),
            (&["inspect", "-x"], "lockctl inspect -- -x; see 'lockctl inspect --help'"),
            (&["force-release", "-x", "--token", "3"], "use: lockctl force-release --token TOKEN -- -x;"),
            (&["snapshot", "save"], "missing argument: <FILE>; see 'lockctl snapshot save --help'"),
            (&["inspect", "a", "b"], "unexpected argument 'b'; see 'lockctl inspect --help'"),
            (&["lock", "a"], "no command 'lock'; use 'lockctl run NAME -- COMMAND', or 'lockctl acquire --pid"),
            (&["--json", "unlock", "a"], "use 'lockctl release --pid $$ NAME'"),
            (&["run", "-n", "a", "--", "true"], "if you meant the flock option, use --try"),
            (&["acquire", "a", "--", "./job"], "lockctl run NAME -- COMMAND"),
            (&["acquire", "--outage-grace", "1m", "a"], "only 'run' supports --outage-grace"),
            (&["release", "a", "17"], "only one lock name, and no token"),
            (&["force-release", "a"], "'lockctl inspect NAME' shows the holder's token"),
            (&["run", "a", "-c", "echo a"], "sh -c 'LINE'"),
            (&["run", "a", "./job", "-s"], "unknown option '-s'; put '--' before"),
            (&["a", "--", "true"], "no command 'a'; use 'lockctl run"),
            (&["version"], "use 'lockctl --version'"),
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
