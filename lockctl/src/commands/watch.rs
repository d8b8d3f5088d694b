//! `lockctl watch`: prints each change of locks.

use std::time::Duration;

use lock_client::QueryError;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::session::{close, connect_to_ask};
use crate::commands::watch_lines::{event_json, event_text};
use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::{is_reader_gone, print, say};

/// Pause before the next search for a cluster that does not answer.
const PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks whether the reader of the output has gone.
const READER_CHECK: Duration = Duration::from_secs(1);

/// Prints events until Ctrl-C or SIGTERM, or until the reader of the output has gone.
pub(crate) async fn watch(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let no_signals = |error| Failure::system(format!("cannot listen for signals: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
    tokio::select! {
        done = print_events(prefix, common) => done,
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

async fn print_events(prefix: &str, common: &Common) -> Result<u8, Failure> {
    let mut client = connect_to_ask(common).await?;
    loop {
        let mut watch = client.watch(prefix);
        let ended = loop {
            match watch.next().await {
                Ok(event) if common.json => {
                    let json = event_json(&event);
                    print(&(json.map_err(|error| Failure::system(format!("cannot write JSON: {error}")))? + "\n"))?;
                }
                Ok(event) => print(&event_text(&event))?,
                Err(error) => break error,
            }
        };
        if ended != QueryError::Closed {
            close(&client).await;
            return Err(ended.into());
        }
        say("the cluster did not answer for too long; waiting for it");
        client = loop {
            match connect_to_ask(common).await {
                Ok(client) => break client,
                Err(failure) if failure.exit == exit::UNAVAILABLE => tokio::time::sleep(PAUSE).await,
                Err(failure) => return Err(failure),
            }
        };
    }
}
