//! `lockctl watch`: prints every change to locks and semaphores.

use std::io::{IsTerminal, stdout};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::{LockName, SemaphoreEvent, WatchEvent};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::session::operator;
use crate::commands::watch_lines::{event_json, event_text};
use crate::commands::watch_permits::{change_json, change_text, state_json, state_text};
use crate::options::arguments::{Common, WatchLocks};
use crate::options::usage::wildcard_hint;
use crate::options::values::lock_name;
use crate::output::failure::{Failure, exit};
use crate::output::{is_reader_gone, print, say};

/// How often to check whether the output's reader has gone away.
const READER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Prints events until Ctrl-C or SIGTERM, or until the output's reader has gone away.
pub(crate) async fn watch(options: &WatchLocks, common: &Common) -> Result<u8, Failure> {
    if options.exact {
        lock_name(&options.prefix).map_err(Failure::usage)?;
    }
    let no_signals = |error| Failure::system(format!("cannot listen for signals: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
    tokio::select! {
        done = print_events(options, common) => done,
        _ = interrupt.recv() => Ok(exit::OK),
        _ = terminate.recv() => Ok(exit::OK),
        () = reader_gone() => Ok(exit::OK),
    }
}

async fn reader_gone() {
    while !is_reader_gone() {
        tokio::time::sleep(READER_CHECK_INTERVAL).await;
    }
}

/// Watches the locks and the semaphores, and prints their events. Only returns on error.
async fn print_events(options: &WatchLocks, common: &Common) -> Result<u8, Failure> {
    let client = operator(common).await?;
    let mut printer = Printer { options, is_json: common.json, has_semaphores: false };
    // If the prefix contains `*` or `?` and matches no lock, this hint explains that prefixes do not support wildcards.
    let mut hint = wildcard_hint(&options.prefix);
    let WatchLocks { prefix, exact, .. } = options;
    let mut locks = if *exact { client.watch_exact(prefix)? } else { client.watch(prefix) };
    // This watch can only filter by prefix, so the printer applies `--exact` to its events.
    let mut semaphores = client.watch_semaphores(prefix);

    // The output starts with the state of the locks, so the semaphores wait for it.
    let mut has_state = false;
    loop {
        tokio::select! {
            event = locks.next() => {
                let event = event?;
                printer.print(&event)?;
                if let WatchEvent::State(state) = &event {
                    has_state = true;
                    // A watch can report the state again, but only the first one gets the hint.
                    let hint = hint.take();
                    if state.locks.is_empty()
                        && let Some(hint) = hint
                    {
                        say(&hint);
                    }
                }
            }
            event = semaphores.next(), if has_state => printer.print_semaphores(event?)?,
        }
    }
}

struct Printer<'a> {
    options: &'a WatchLocks,
    is_json: bool,
    /// Whether a semaphore has been printed, in which case an empty semaphore state is worth printing.
    has_semaphores: bool,
}

impl Printer<'_> {
    fn print(&self, event: &WatchEvent) -> Result<(), Failure> {
        self.write(|time| event_json(event, time), || event_text(event))
    }

    /// Prints the state of the watched semaphores, or a change to one permit.
    fn print_semaphores(&mut self, event: SemaphoreEvent) -> Result<(), Failure> {
        match event {
            SemaphoreEvent::State { op, mut semaphores } => {
                semaphores.retain(|entry| self.is_watched(&entry.name));
                // An empty state only matters if it replaces semaphores that were printed earlier.
                if semaphores.is_empty() && !self.has_semaphores {
                    return Ok(());
                }
                self.write(|time| state_json(op, &semaphores, time), || state_text(op, &semaphores))?;
            }
            SemaphoreEvent::Change(event) => {
                if !self.is_watched(&event.permit.name) {
                    return Ok(());
                }
                self.write(|time| change_json(&event, time), || change_text(&event))?;
            }
            // The lock watch already reports when an outage starts and ends.
            _ => return Ok(()),
        }
        self.has_semaphores = true;
        Ok(())
    }

    /// Applies `--exact` to a semaphore, because the library can only watch semaphores by prefix.
    fn is_watched(&self, name: &LockName) -> bool {
        !self.options.exact || name.as_str() == self.options.prefix
    }

    /// Prints an event in one of its two forms, with a timestamp if appropriate.
    fn write(
        &self,
        json: impl FnOnce(Option<&str>) -> serde_json::Result<String>,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        // `humantime` panics on a time before 1970, which a badly set clock can report.
        let now = humantime::format_rfc3339_seconds(SystemTime::now().max(UNIX_EPOCH)).to_string();
        let time = if self.options.time {
            Some(now.as_str())
        } else if !self.is_json && stdout().is_terminal() {
            now.split_once('T').map(|(_date, time_of_day)| time_of_day)
        } else {
            // Pipes and files are read by scripts, so they only get timestamps on request.
            None
        };

        if self.is_json {
            let json = json(time).map_err(|error| Failure::system(format!("cannot write JSON: {error}")))?;
            return print(&(json + "\n"));
        }
        let before = time.map(|time| format!("{time} ")).unwrap_or_default();
        print(&text().lines().map(|line| format!("{before}{line}\n")).collect::<String>())
    }
}
