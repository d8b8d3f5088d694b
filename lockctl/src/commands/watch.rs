//! `lockctl watch`: prints each change of locks.

use std::io::{IsTerminal, stdout};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lock_client::{QueryError, WatchEvent};
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::session::{close, connect_to_ask};
use crate::commands::watch_lines::{event_json, event_text};
use crate::options::arguments::{Common, WatchLocks};
use crate::options::usage::wildcard_hint;
use crate::options::values::lock_name;
use crate::output::failure::{Failure, exit};
use crate::output::{is_reader_gone, print, say};

/// Pause before the next search for a cluster that does not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks whether the reader of the output has gone.
const READER_CHECK: Duration = Duration::from_secs(1);

/// Prints events until Ctrl-C or SIGTERM, or until the reader of the output has gone.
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
        tokio::time::sleep(READER_CHECK).await;
    }
}

async fn print_events(options: &WatchLocks, common: &Common) -> Result<u8, Failure> {
    let mut client = connect_to_ask(common).await?;
    let mut printer = Printer { options, is_json: common.json, is_silent: false };
    let mut hint = wildcard_hint(&options.prefix);
    loop {
        let mut watch =
            if options.exact { client.watch_exact(&options.prefix)? } else { client.watch(&options.prefix) };
        let ended = loop {
            let event = match watch.next().await {
                Ok(event) => event,
                Err(error) => break error,
            };
            printer.print(&event)?;
            if let WatchEvent::State(state) = &event {
                // A watch of a new session does not know of the silence before it.
                printer.print(&WatchEvent::Resumed)?;
                hint.take().filter(|_| state.locks.is_empty()).iter().for_each(|hint| say(hint));
            }
        };
        if ended != QueryError::Closed {
            close(&client).await;
            return Err(ended.into());
        }
        printer.print(&WatchEvent::Silent)?;
        client = loop {
            match connect_to_ask(common).await {
                Ok(client) => break client,
                Err(failure) if failure.exit == exit::UNAVAILABLE => tokio::time::sleep(PAUSE).await,
                Err(failure) => return Err(failure),
            }
        };
    }
}

struct Printer<'a> {
    options: &'a WatchLocks,
    is_json: bool,
    /// Silence was printed, and not yet its end.
    is_silent: bool,
}

impl Printer<'_> {
    /// Prints an event. `Silent` and `Resumed` are printed only in turns.
    fn print(&mut self, event: &WatchEvent) -> Result<(), Failure> {
        if matches!(event, WatchEvent::Silent | WatchEvent::Resumed) {
            let is_silent = matches!(event, WatchEvent::Silent);
            if std::mem::replace(&mut self.is_silent, is_silent) == is_silent {
                return Ok(());
            }
        }
        let now = humantime::format_rfc3339_seconds(SystemTime::now().max(UNIX_EPOCH)).to_string();
        // Programs read pipes and files, so these get the time only on request.
        let time = match self.options.time {
            true => Some(now.as_str()),
            false => now.split_once('T').map(|(_, time)| time).filter(|_| !self.is_json && stdout().is_terminal()),
        };
        if self.is_json {
            let json =
                event_json(event, time).map_err(|error| Failure::system(format!("cannot write JSON: {error}")))?;
            return print(&(json + "\n"));
        }
        let before = time.map(|time| format!("{time} ")).unwrap_or_default();
        print(&event_text(event).lines().map(|line| format!("{before}{line}\n")).collect::<String>())
    }
}
