//! The human-readable and machine-readable output of `lockctl`.

pub(crate) mod failure;
pub(crate) mod messages;
pub(crate) mod reservation;
pub(crate) mod table;
pub(crate) mod text;

use std::io::{ErrorKind, IsTerminal, Write, stderr, stdout};
use std::os::fd::AsFd;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::tcgetwinsize;

use crate::output::failure::{Failure, exit};
use crate::output::table::Layout;

/// Width to assume if the terminal does not report its own.
const DEFAULT_COLUMNS: usize = 80;
/// A terminal that reports fewer columns is treated as this wide.
const COLUMNS_MIN: usize = 40;

/// The layout for standard output. Line length is unlimited in files and pipes, and if `is_wide` is set.
pub(crate) fn layout(is_wide: bool) -> Layout {
    if !stdout().is_terminal() {
        return Layout::default();
    }
    Layout { columns: (!is_wide).then(|| columns(stdout())), has_colour: allows_colour() }
}

/// The width of a terminal.
pub(crate) fn columns(terminal: impl AsFd) -> usize {
    match tcgetwinsize(terminal).map_or(0, |size| usize::from(size.ws_col)) {
        0 => DEFAULT_COLUMNS,
        columns => columns.max(COLUMNS_MIN),
    }
}

/// Whether the environment allows colour on a terminal: <https://no-color.org>.
pub(crate) fn allows_colour() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|terminal| terminal != "dumb")
}

/// Prints one line to standard error. Never blocks.
pub(crate) fn say(line: &str) {
    messages::write(format!("lockctl: {line}\n"));
}

/// Reports a failure after `prefix`. A terminal gets the hint on a second line, and a log gets a single line.
pub(crate) fn report_with_hint(prefix: &str, failure: &Failure) {
    match failure.parts() {
        (problem, Some(hint)) if stderr().is_terminal() => say(&format!("{prefix}{problem}\nhint: {hint}")),
        _ => say(&format!("{prefix}{}", failure.line)),
    }
}

/// Reports a failure unless it is quiet, and returns its exit status.
pub(crate) fn say_failure(failure: Failure) -> u8 {
    if !failure.line.is_empty() {
        report_with_hint("", &failure);
    }
    failure.exit_status
}

/// Reports an unknown outcome as text and as JSON, and returns its exit status. Other failures are passed through.
///
/// The JSON goes to stderr, because a script such as `reserve --json | jq -r .name` would mistake it for a result.
pub(crate) fn report_unknown_outcome_as_json(failure: Failure) -> Result<u8, Failure> {
    let Some(check) = &failure.check_command else { return Err(failure) };
    say(&failure.line);
    messages::write(format!("{}\n", serde_json::json!({ "outcome": failure.outcome(), "check": check })));
    Ok(failure.exit_status)
}

/// Prints text to standard output.
///
/// # Errors
/// See [`output_result`].
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = stdout().lock();
    output_result(stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()))
}

/// Converts an error on standard output into a failure. If the reader has closed the pipe, as `head` does, the failure
/// has no message and exit status 0.
pub(crate) fn output_result(written: std::io::Result<()>) -> Result<(), Failure> {
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => Failure::quiet(exit::OK),
        _ => Failure::system(format!("cannot write to standard output: {error}")),
    })
}

/// Treats output to a closed pipe as printed. A command needs this if it can still fail after printing, because the
/// status 0 from [`output_result`] would hide that failure.
pub(crate) fn ignore_closed_pipe(printed: Result<(), Failure>) -> Result<(), Failure> {
    match printed {
        Err(failure) if failure.exit_status == exit::OK => Ok(()),
        other => other,
    }
}

/// Whether the reader of standard output has closed its pipe.
pub(crate) fn is_reader_gone() -> bool {
    let stdout = stdout();
    let mut output = [PollFd::new(&stdout, PollFlags::empty())];
    // For a closed pipe, Linux reports `ERR` and other systems report `HUP`.
    poll(&mut output, Some(&Timespec::default())).is_ok()
        && output[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Prints one JSON value as a line on standard output.
pub(crate) fn print_json(value: &impl serde::Serialize) -> Result<(), Failure> {
    print(&format!("{}\n", json(value)?))
}

/// Serializes one JSON value, without a trailing newline.
pub(crate) fn json(value: &impl serde::Serialize) -> Result<String, Failure> {
    serde_json::to_string(value).map_err(|error| Failure::system(format!("cannot write JSON: {error}")))
}
