//! A socket through which tests set break points. It exists only in test builds.
//!
//! A request is one line: `arm NAME`, or `clear`, which also heals a partition. The response is `ok` or an error.

use std::io;

use rsm::{BreakPoint, Handle};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use wire::{Connection, Endpoint, Listener};

/// Returns the usual timers, plus any extra silence that a test allows through `PLUMERIA_TEST_SILENCE_MS`.
pub(crate) fn timing() -> rsm::Timing {
    let more_ms = std::env::var("PLUMERIA_TEST_SILENCE_MS").map_or(0, |ms| ms.parse::<u64>().expect("a number"));
    let mut timing = rsm::Timing::default();
    for timer in [&mut timing.suspect, &mut timing.step_down, &mut timing.stall] {
        *timer += 1000 * more_ms;
    }
    timing
}

/// Starts listening.
pub(crate) async fn start(endpoint: &Endpoint, handle: Handle) -> io::Result<()> {
    let listener = Listener::bind(endpoint).await?;
    drop(tokio::spawn(async move {
        while let Ok(connection) = listener.accept().await {
            drop(tokio::spawn(serve(connection, handle.clone())));
        }
    }));
    Ok(())
}

async fn serve(connection: Connection, handle: Handle) -> io::Result<()> {
    let mut connection = BufReader::new(connection);
    let mut line = String::new();
    while connection.read_line(&mut line).await? > 0 {
        let answer = match execute(line.trim(), &handle) {
            Ok(()) => "ok".to_owned(),
            Err(problem) => problem,
        };
        connection.write_all(format!("{answer}\n").as_bytes()).await?;
        connection.flush().await?;
        line.clear();
    }
    Ok(())
}

fn execute(line: &str, handle: &Handle) -> Result<(), String> {
    match line.split_once(' ') {
        Some(("arm", name)) => handle.set_break_point(name.parse::<BreakPoint>()?),
        None if line == "clear" => handle.clear_break_points(),
        _ => return Err(format!("'{line}' is not a command; use 'arm NAME' or 'clear'")),
    }
    Ok(())
}
