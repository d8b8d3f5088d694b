//! Messages on stderr, written by a thread of their own.
//!
//! A full pipe or a stopped terminal (Ctrl-S) can block a write for any length of time. A process
//! that holds a lock must not be blocked, because it has to end the command before the lock is
//! lost. So messages are queued, and only the end of the program waits for them, after the locks
//! are released.

use daemon::output::{self, LogLine};

/// Writes to stderr, in the order of the calls. Never blocks. Drops and counts the oldest messages if
/// too many wait.
pub(crate) fn write(text: impl Into<Vec<u8>>) {
    // The threads start only now, because `run` blocks its signals before the first thread exists.
    output::start();
    output::stderr(text);
}

/// A writer for one line of the log. Like [`write()`], it never blocks.
pub(crate) fn log_line() -> LogLine {
    output::start();
    LogLine::default()
}

/// Waits until everything is written, for at most 2 s.
pub(crate) fn finish() {
    output::flush();
}
