//! An application's output and exit status.
//!
//! In an application that logs or runs other processes, output never blocks; see [`daemon::output`].

use std::io::{ErrorKind, Write};
use std::process::ExitCode;

use crate::Program;

/// The member or a write failed. A service manager may restart the process.
pub const EXIT_FAULT: u8 = 1;
/// The command line, the configuration or the store is invalid, or the member was removed. Restarting will not help.
pub const EXIT_USAGE: u8 = 2;

impl Program {
    /// Prints text to stdout and returns the exit status for the process.
    pub fn print(&self, text: &str) -> ExitCode {
        if daemon::output::is_started() {
            daemon::output::stdout(text);
            return ExitCode::SUCCESS;
        }
        self.exit_code_after_print(std::io::stdout().write_all(text.as_bytes()))
    }

    /// Prints text to stdout, for a process that carries on even if that fails.
    pub fn announce(&self, text: &str) {
        let _status = self.print(text);
    }

    /// Returns the exit status for a process whose write to stdout had this result.
    ///
    /// A closed pipe is not an error, because it only means that its reader, such as `head`, has read enough.
    pub fn exit_code_after_print(&self, result: std::io::Result<()>) -> ExitCode {
        match result.and_then(|()| std::io::stdout().flush()) {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => {
                self.warn(&format!("cannot write the output: {error}"));
                ExitCode::from(EXIT_FAULT)
            }
            _ => ExitCode::SUCCESS,
        }
    }

    /// Prints a one-line error to stderr and returns [`EXIT_USAGE`].
    pub fn complain(&self, line: &str) -> ExitCode {
        self.warn(line);
        ExitCode::from(EXIT_USAGE)
    }

    /// Prints a line to stderr with the application's name, hiding any parts that could be secrets.
    pub fn warn(&self, line: &str) {
        print_to_stderr(&format!("{}: {}", self.name, wire::secret::hide_in(line)));
    }
}

/// Prints a line to stderr. If stderr is closed, there is nowhere else to put it.
pub fn print_to_stderr(line: &str) {
    daemon::output::stderr(format!("{line}\n"));
}
