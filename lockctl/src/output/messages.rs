//! Writes messages to stderr from a dedicated thread.
//!
//! A full pipe or a stopped terminal (Ctrl-S) can block a write indefinitely. A process that holds a lock must not
//! block, because it has to terminate the command before the lock is lost. Messages are therefore queued, and we only
//! wait for them on exit, after the locks have been released.

use daemon::output::{self, LogLine};

/// Writes to stderr in call order, without ever blocking. If too many messages are queued, the oldest are dropped and
/// counted.
pub(crate) fn write(text: impl Into<Vec<u8>>) {
    // Start the threads lazily, because `run` blocks its signals before the first thread exists.
    output::start();
    output::stderr(text);
}

/// A writer for one log line. Like [`write()`], it never blocks.
pub(crate) fn log_line() -> LogLine {
    output::start();
    LogLine::default()
}

/// Waits up to 2 s for everything to be written.
pub(crate) fn finish() {
    output::flush();
}
