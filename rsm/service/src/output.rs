//! Output of a program, and its exit status.
//!
//! In a program that logs or runs other processes, output never blocks; see [`daemon::output`].

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use crate::Program;

/// The member or a write has failed. A service manager may start the program again.
pub const EXIT_FAULT: u8 = 1;
/// The command line, the configuration or the store is wrong, or the member was removed. A restart
/// does not help.
pub const EXIT_USAGE: u8 = 2;

impl Program {
    /// Prints text on stdout and returns the program's exit status.
    pub fn print(&self, text: &str) -> ExitCode {
        if daemon::output::is_started() {
            daemon::output::stdout(text);
            return ExitCode::SUCCESS;
        }
        self.printed(std::io::stdout().write_all(text.as_bytes()))
    }

    /// Prints text on stdout, for a program that goes on with its work even if that fails.
    pub fn announce(&self, text: &str) {
        let _status = self.print(text);
    }

    /// Returns the exit status of a program that has printed to stdout with this result.
    ///
    /// A closed pipe is no error: its reader, for example `head`, has read enough.
    pub fn printed(&self, result: std::io::Result<()>) -> ExitCode {
        match result.and_then(|()| std::io::stdout().flush()) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                self.warn(&format!("cannot write the output: {error}"));
                ExitCode::from(EXIT_FAULT)
            }
            _ => ExitCode::SUCCESS,
        }
    }

    /// Prints one line about an error on stderr and returns [`EXIT_USAGE`].
    pub fn complain(&self, line: &str) -> ExitCode {
        self.warn(line);
        ExitCode::from(EXIT_USAGE)
    }

    /// Prints one line on stderr with the program's name, and without the parts that can be secrets.
    pub fn warn(&self, line: &str) {
        say(&format!("{}: {}", self.name, wire::secret::hide_in(line)));
    }
}

/// Prints one line on stderr. If stderr is closed, there is no other place for the line.
pub fn say(line: &str) {
    daemon::output::stderr(format!("{line}\n"));
}
