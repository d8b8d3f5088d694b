//! Shows a long-running command's progress on stderr.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Delay before the first line, and between lines, on a terminal.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the first line, and between lines, in a log.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One step of a command. A step that finishes quickly prints nothing.
#[derive(Debug)]
pub(super) struct Progress {
    label: &'static str,
    done: u64,
    total: Option<u64>,
    shown_at: Instant,
    is_terminal: bool,
    /// Whether the terminal is showing a line that the next one will overwrite.
    has_line: bool,
}

impl Progress {
    /// `what` describes the unit and the work, as in "extents copied".
    pub(super) fn new(what: &'static str, total: Option<u64>) -> Self {
        let is_terminal = std::io::stderr().is_terminal();
        Progress { label: what, done: 0, total, shown_at: Instant::now(), is_terminal, has_line: false }
    }

    pub(super) fn add(&mut self, count: u64) {
        self.done += count;
        if self.shown_at.elapsed() < if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        let total = self.total.map(|total| format!(" of {total}")).unwrap_or_default();
        let line = format!("{}{total} {}", self.done, self.label);
        daemon::output::stderr(if self.is_terminal { format!("\r{line}") } else { line + "\n" });
        self.shown_at = Instant::now();
        self.has_line = self.is_terminal;
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.has_line {
            daemon::output::stderr("\r\x1b[K");
        }
    }
}
