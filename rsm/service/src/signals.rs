//! The signals that stop the process, and the one that must not.

use std::process::ExitCode;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGTERM and SIGINT. Once this value is created, they no longer terminate the process by themselves.
#[derive(Debug)]
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// Returns a one-line reason if the signals cannot be handled.
    pub fn new() -> Result<Self, String> {
        Ok(StopSignals {
            terminate: install_handler(SignalKind::terminate())?,
            interrupt: install_handler(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal, and returns the exit status that a shell reports for a process killed by it.
    pub async fn next(&mut self) -> ExitCode {
        let kind = tokio::select! {
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
        };
        ExitCode::from(u8::try_from(128 + kind.as_raw_value()).unwrap_or(u8::MAX))
    }
}

/// Keeps SIGHUP, which asks for a reload, from killing the process before there is anything to reload.
pub(crate) fn survive_sighup() -> Result<(), String> {
    // Tokio never removes a handler, so the stream need not be kept.
    install_handler(SignalKind::hangup()).map(drop)
}

fn install_handler(kind: SignalKind) -> Result<Signal, String> {
    signal(kind).map_err(|error| format!("cannot install a signal handler: {error}"))
}
