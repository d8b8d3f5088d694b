//! An application's user-visible names, and its command line.
//!
//! The help texts of [`CommonSettings`](crate::CommonSettings) and [`CertsFlags`](crate::CertsFlags) contain
//! [`Program`]'s field names in braces, which [`Program::command`] replaces with their values.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::builder::{Resettable, StyledStr};
use clap::{Command, CommandFactory, Parser};

/// The names used by an application that runs members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Program {
    /// Name in messages, for example `lock-server`.
    pub name: &'static str,
    /// Its crates, as they are written in `RUST_LOG`. The first is the application's own.
    pub crates: &'static [&'static str],
    /// Prefix of its environment variables, for example `LOCK_SERVER`.
    pub variables: &'static str,
    /// Prefix of its metric names, for example `plumeria`.
    pub metrics: &'static str,
    /// Default cluster name.
    pub cluster: &'static str,
    /// What its members store, in the plural, for help texts.
    pub contents: &'static str,
    /// Default size of a member's log in MiB.
    pub log_mib: u64,
}

impl Program {
    /// Returns an environment variable's full name.
    pub fn variable(&self, name: &str) -> String {
        format!("{}_{name}", self.variables)
    }

    /// Returns a command-line definition with this application's names filled into its texts.
    pub fn command<F: CommandFactory>(&self) -> Command {
        self.fill_in_names(F::command())
    }

    fn fill_in_names(&self, command: Command) -> Command {
        let named = |text: &StyledStr| {
            let text = text.to_string().replace("{variables}", self.variables).replace("{contents}", self.contents);
            let text = text.replace("{log_mib}", &self.log_mib.to_string());
            StyledStr::from(text.replace("{cluster}", self.cluster))
        };
        let command = command.mut_args(|argument| {
            let help = argument.get_help().map(named);
            let long_help = argument.get_long_help().map(named);
            let argument = argument.help(Resettable::from(help)).long_help(Resettable::from(long_help));
            if argument.get_default_values() == ["{cluster}"] { argument.default_value(self.cluster) } else { argument }
        });
        command.mut_subcommands(|subcommand| self.fill_in_names(subcommand))
    }

    /// Parses a command line. If the user asks for help or there is an error, prints the help or
    /// one line about the error.
    ///
    /// # Errors
    /// If help or an error was printed, returns the status that the process must exit with.
    pub fn parse<F: Parser>(&self, arguments: impl Iterator<Item = OsString>) -> Result<F, ExitCode> {
        self.try_parse(arguments).map_err(|error| {
            if error.use_stderr() {
                self.complain(&self.one_line(&error.to_string()))
            } else {
                self.exit_code_after_print(error.print())
            }
        })
    }

    fn try_parse<F: Parser>(&self, arguments: impl Iterator<Item = OsString>) -> Result<F, clap::Error> {
        let mut matches = self.command::<F>().try_get_matches_from(arguments)?;
        F::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut self.command::<F>()))
    }

    /// Returns the first paragraph of a clap error, with its tip, on one line.
    fn one_line(&self, text: &str) -> String {
        let text = ["\n\nUsage:", "\n\nFor more"].iter().fold(text, |text, end| text.split(end).next().unwrap_or(text));
        let text = text.strip_prefix("error: ").unwrap_or(text).replace("\n\n", "; ");
        format!("{} (see {} --help)", text.split_whitespace().collect::<Vec<_>>().join(" "), self.name)
    }

    /// Runs the application's work on one thread, and returns its exit status.
    pub fn run(&self, work: impl Future<Output = ExitCode>) -> ExitCode {
        let runtime = match single_threaded_runtime() {
            Ok(runtime) => runtime,
            Err(error) => return self.complain(&format!("cannot start the async runtime: {error}")),
        };
        let status = runtime.block_on(work);
        // Do not wait for name lookups, which can be slow.
        runtime.shutdown_background();
        daemon::output::flush();
        status
    }
}

/// A runtime for one of a member's threads.
pub(crate) fn single_threaded_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    // Tasks woken by the replica thread have replies to send. By default, the runtime would run 30 other tasks for each
    // of them.
    tokio::runtime::Builder::new_current_thread().global_queue_interval(2).enable_all().build()
}

/// An application for this crate's tests.
#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::CommonSettings;

    pub(crate) const PROGRAM: Program = Program {
        name: "counter",
        crates: &["counter"],
        variables: "COUNTER",
        metrics: "counter",
        cluster: "numbers",
        contents: "sums",
        log_mib: 64,
    };

    #[derive(Debug, Parser)]
    #[command(name = "counter")]
    pub(crate) struct Flags {
        #[command(flatten)]
        pub(crate) serve: CommonSettings,
    }

    /// Parses a member's flags.
    pub(crate) fn flags(arguments: &[&str]) -> Result<CommonSettings, clap::Error> {
        let arguments = ["counter"].iter().chain(arguments).map(OsString::from);
        PROGRAM.try_parse::<Flags>(arguments).map(|flags| flags.serve)
    }

    #[test]
    fn help_texts_use_the_programs_names() {
        let help = PROGRAM.command::<Flags>().render_long_help().to_string();
        let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in ["[env: COUNTER_ID]", "[default: numbers]", "[default: 64]", "Which failures the sums survive"]
        {
            assert!(help.contains(expected), "wanted: {expected}\n{help}");
        }
        assert!(!help.contains('{'), "{help}");
    }

    #[test]
    fn an_error_in_the_command_line_is_one_line_with_its_cause() {
        let cases: &[(&[&str], &str)] = &[
            (&["--lunch"], "unexpected argument '--lunch'"),
            (&["--id", "x"], "invalid value 'x'"),
            (&["--cluster", "1=127.0.0.1"], "use HOST:PORT"),
            (&["--cluster", "1=a:1,1=b:2"], "member 1 is in the list twice"),
            (&["--durability", "rong"], "nvm, full-ss, epoch-ss, ring"),
            (&["--listen", "here"], "use HOST:PORT"),
            (&["--data-dir", "~/plumeria"], "'~' is not expanded"),
            (&["--tls-cert="], "it is empty"),
            (&["--otlp-endpoint", "https://a:1"], "uses https"),
            (&["--log-mib", "3"], "must be from 4 to 65536"),
            (&["--allow-volatile=perhaps"], "invalid value 'perhaps'"),
        ];
        for (arguments, expected) in cases {
            let line = PROGRAM.one_line(&flags(arguments).expect_err("refused").to_string());
            assert!(line.contains(expected) && line.ends_with("(see counter --help)"), "{arguments:?}: {line}");
            assert!(!line.contains('\n') && !line.contains("For more"), "{arguments:?}: {line}");
        }
    }
}
