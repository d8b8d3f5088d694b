//! Parses a member's log to find out how its last start went: what its store contained, and how it caught up.
//!
//! A missing or malformed field is an error. The numbers are compared with what the test knows: which member started,
//! when, and how far the cluster had progressed.

use std::time::Duration;

use rsm::Durability;

use super::cluster::Cluster;
use super::failure::{Checked, wrong};

/// A store's contents, as reported by its member.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreContents {
    /// A [`nvm_log::Outcome`].
    pub outcome: String,
    /// The snapshot's op, or 0 if there is no snapshot.
    pub snapshot_op: u64,
    /// Size of the snapshot.
    pub snapshot_bytes: u64,
    /// The last op in the log or the snapshot.
    pub last_op: u64,
    /// Bytes of the log that were read and verified.
    pub scanned_bytes: u64,
    /// Bytes of the log that were not read, because the snapshot covers them.
    pub skipped_bytes: u64,
    /// Entries after the snapshot.
    pub replayed_entries: u64,
    /// Time taken to open and read the store.
    pub elapsed: Duration,
}

/// How a member caught up, as reported by the member.
#[derive(Clone, Debug, PartialEq)]
pub struct CaughtUp {
    /// The last op that it had at startup.
    pub op_at_start: u64,
    /// The op of the snapshot that it received, or 0 if it received none.
    pub installed_op: u64,
    /// Size of this snapshot.
    pub installed_bytes: u64,
    /// Entries received since startup.
    pub appended_entries: u64,
    /// The last op that it had executed by the time it caught up.
    pub executed_op: u64,
    /// Time from startup to its first acknowledgement, or `None` for a primary.
    pub first_ack: Option<Duration>,
    /// Time since startup.
    pub elapsed: Duration,
}

/// A member's report on one start.
#[derive(Clone, Debug, PartialEq)]
pub struct StartReport {
    /// `None` if it started with no stored state, as a new incarnation.
    pub found: Option<StoreContents>,
    /// How it caught up.
    pub caught_up: CaughtUp,
}

impl StartReport {
    /// Parses what a member has logged since it started. Returns `None` until it has caught up.
    ///
    /// # Errors
    /// Fails if a line is missing or malformed.
    pub fn parse(log: &str) -> Checked<Option<StartReport>> {
        let line_with = |text: &str| log.lines().rfind(|line| line.contains(text));
        let Some(line) = line_with(" caught up ") else { return Ok(None) };
        let caught_up = CaughtUp {
            op_at_start: number(line, "had_op")?,
            installed_op: number(line, "installed_op")?,
            installed_bytes: number(line, "installed_bytes")?,
            appended_entries: number(line, "appended_entries")?,
            executed_op: number(line, "executed_op")?,
            first_ack: value(line, "first_ack_ms").map(|_| time(line, "first_ack_ms")).transpose()?,
            elapsed: time(line, "elapsed_ms")?,
        };
        let found = match (line_with(" store opened "), line_with(" starting with an empty log and state")) {
            (Some(line), None) => Some(StoreContents {
                outcome: value(line, "outcome").unwrap_or_default().to_owned(),
                snapshot_op: number(line, "snapshot_op")?,
                snapshot_bytes: number(line, "snapshot_bytes")?,
                last_op: number(line, "last_op")?,
                scanned_bytes: number(line, "scanned_bytes")?,
                skipped_bytes: number(line, "skipped_bytes")?,
                replayed_entries: number(line, "replayed_entries")?,
                elapsed: time(line, "elapsed_ms")?,
            }),
            (None, Some(_)) => None,
            (recovered, empty) => {
                return wrong(format!("expected one line about the content of the store: {recovered:?}, {empty:?}"));
            }
        };
        Ok(Some(StartReport { found, caught_up }))
    }

    /// Checks the report against the mode, the time since startup, and what the member had executed before.
    ///
    /// # Errors
    /// Fails if the report is inconsistent with them.
    pub fn check_plausible(&self, remembers: bool, since_start: Duration, executed_before: u64) -> Checked<()> {
        let StartReport { found, caught_up } = self;
        let in_time = |time: Duration| time > Duration::ZERO && time <= since_start;
        let found_fits = match found {
            None => !remembers && caught_up.op_at_start == 0,
            Some(found) => {
                remembers
                    && matches!(found.outcome.as_str(), "Clean" | "Torn" | "Uncertain")
                    && found.last_op > 0
                    && found.last_op >= found.snapshot_op
                    // An entry contains at least one op.
                    && found.last_op - found.snapshot_op >= found.replayed_entries
                    && (found.last_op > found.snapshot_op) == (found.replayed_entries > 0)
                    && caught_up.op_at_start == found.last_op
                    && (found.scanned_bytes > 0 || found.replayed_entries == 0)
                    && (found.skipped_bytes == 0 || found.snapshot_op > 0)
                    && (found.snapshot_bytes > 0) == (found.snapshot_op > 0)
                    && in_time(found.elapsed)
                    && found.elapsed <= caught_up.elapsed
            }
        };
        let got_what_it_lacked = found.is_some() || caught_up.installed_op > 0 || caught_up.appended_entries > 0;
        let caught_up_fits = in_time(caught_up.elapsed)
            && caught_up.first_ack.is_none_or(|time| time <= caught_up.elapsed)
            && caught_up.executed_op >= executed_before;
        if found_fits && got_what_it_lacked && caught_up_fits {
            return Ok(());
        }
        wrong(format!(
            "after {since_start:?}, with memory {remembers}, op {executed_before} executed before, a member cannot report {self:?}"
        ))
    }
}

/// Whether the log survives when its process exits.
pub(crate) fn outlives_process(mode: Durability) -> bool {
    mode != Durability::EpochSs
}

impl Cluster {
    /// Length of a member's log file in bytes.
    ///
    /// # Errors
    /// Fails if the file does not exist.
    pub fn log_bytes(&self, id: u64) -> Checked<u64> {
        Ok(std::fs::metadata(self.log(id))?.len())
    }

    /// The report on a start that began when the log file had this length, or `None` until the member has caught up.
    ///
    /// # Errors
    /// See [`StartReport::parse`].
    pub fn start_report(&self, id: u64, since_bytes: u64) -> Checked<Option<StartReport>> {
        StartReport::parse(&self.logged_since(id, since_bytes)?)
    }

    /// What a member has logged since its log file had this length.
    pub(super) fn logged_since(&self, id: u64, since_bytes: u64) -> Checked<String> {
        let log = std::fs::read(self.log(id))?;
        let since = usize::try_from(since_bytes).unwrap_or(usize::MAX).min(log.len());
        Ok(String::from_utf8_lossy(&log[since..]).into_owned())
    }
}

fn value<'a>(line: &'a str, field: &str) -> Option<&'a str> {
    line.split_whitespace().find_map(|word| word.strip_prefix(field)?.strip_prefix('='))
}

pub(super) fn number(line: &str, field: &str) -> Checked<u64> {
    match value(line, field).map(str::parse) {
        Some(Ok(number)) => Ok(number),
        _ => wrong(format!("no number {field} in: {line}")),
    }
}

fn time(line: &str, field: &str) -> Checked<Duration> {
    match value(line, field).map(str::parse).map(|ms| ms.map(|ms: f64| Duration::try_from_secs_f64(ms / 1e3))) {
        Some(Ok(Ok(time))) => Ok(time),
        _ => wrong(format!("no time {field} in: {line}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECOVERED: &str = "t INFO rsm::shell::store: store opened dir=/d member=1 outcome=Torn { dropped_bytes: 64 } volatile=false \
         snapshot_op=40 snapshot_bytes=900 last_op=50 scanned_frames=20 scanned_bytes=4096 skipped_bytes=8192 replayed_entries=10 elapsed_ms=1.5";
    const EMPTY: &str = "t INFO rsm: starting with an empty log and state member=1 view=3";
    const CAUGHT_UP: &str = "t INFO rsm::shell::rejoin: caught up member=1 view=3 primary=false had_op=50 installed_op=0 \
         installed_bytes=0 appended_entries=7 executed_op=57 first_ack_ms=3.25 elapsed_ms=12.5";

    fn parse_lines(lines: &[&str]) -> Option<StartReport> {
        StartReport::parse(&lines.join("\n")).expect("lines as members log them")
    }

    #[test]
    fn a_start_report_says_what_was_found_and_how_the_member_caught_up() {
        assert_eq!(parse_lines(&[RECOVERED]), None);
        let report = parse_lines(&[RECOVERED, CAUGHT_UP]).expect("both lines");
        let found = report.found.as_ref().expect("a store");
        assert_eq!((found.outcome.as_str(), found.last_op, found.scanned_bytes), ("Torn", 50, 4096));
        assert_eq!(report.caught_up.first_ack, Some(Duration::from_micros(3250)));
        report.check_plausible(true, Duration::from_millis(20), 57).expect("it fits");
        assert!(report.check_plausible(true, Duration::from_millis(20), 58).is_err(), "it has forgotten op 58");
        assert!(report.check_plausible(true, Duration::from_millis(12), 57).is_err(), "longer than it runs");
        assert!(report.check_plausible(false, Duration::from_millis(20), 57).is_err(), "nothing could be found");
    }

    #[test]
    fn a_missing_line_or_number_is_an_error() {
        assert!(StartReport::parse(CAUGHT_UP).is_err());
        assert!(StartReport::parse(&format!("{RECOVERED}\n{}", CAUGHT_UP.replace("had_op=50", "had_op=x"))).is_err());
    }

    #[test]
    fn a_member_without_its_memory_starts_empty_and_copies_everything() {
        let came = CAUGHT_UP.replace("had_op=50", "had_op=0");
        let report = parse_lines(&[EMPTY, &came]).expect("both lines");
        report.check_plausible(false, Duration::from_secs(1), 57).expect("it fits");
        assert!(report.check_plausible(true, Duration::from_secs(1), 57).is_err(), "its log should have been there");
    }
}
