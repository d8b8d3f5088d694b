//! Common parts of this package's programs.

use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// File name of the lock server with break points.
pub const SERVER: &str = "lock-server-under-test";

/// A program of this package beside the running one.
///
/// # Errors
/// The program does not exist. The message says how to build it.
pub fn beside(name: &str) -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| format!("this program does not know where it is: {error}"))?;
    existing(own.with_file_name(name))
}

/// The lock server that the caller chose, or the one beside the running program.
///
/// # Errors
/// The server does not exist. The message says how to build it.
pub fn server(chosen: Option<&Path>) -> Result<PathBuf, String> {
    chosen.map_or_else(|| beside(SERVER), |chosen| existing(chosen.to_path_buf()))
}

/// The path of a program of this package.
///
/// # Errors
/// The program does not exist. The message says how to build it.
pub fn existing(path: PathBuf) -> Result<PathBuf, String> {
    if path.exists() {
        Ok(path)
    } else {
        Err(format!("{} is missing: build the package plumeria-tests", path.display()))
    }
}

/// A single-threaded runtime.
///
/// # Errors
/// The system refused it.
pub fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("the runtime cannot start: {error}"))
}

/// Runs `work`. On SIGINT or SIGTERM, drops it and exits, so that its clusters remove their directories first.
///
/// # Errors
/// The work failed, or the signals cannot be handled.
pub async fn interruptible<E: From<std::io::Error>>(work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let received = tokio::select! {
        // Ctrl-C also stops the members, which the work would report as a failure.
        biased;
        _ = interrupt.recv() => SignalKind::interrupt(),
        _ = terminate.recv() => SignalKind::terminate(),
        outcome = work => return outcome,
    };
    std::process::exit(128 + received.as_raw_value())
}

/// Prints an error of `program` and returns its exit status.
pub fn ended(program: &str, outcome: Result<(), impl Display>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(line) => {
            eprintln!("{program}: {line}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a program to its end for a test, and returns its standard output.
///
/// # Panics
/// The program did not start, or it failed.
pub fn expect_success(command: &mut Command) -> String {
    let _turn = crate::lab::Turn::wait();
    let output = command.output().expect("the program starts");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    // `println` output is shown only for failed tests, but skipped parts and seeds must always be
    // visible.
    write!(std::io::stderr(), "{stdout}").expect("stderr is open");
    assert!(output.status.success(), "{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr));
    stdout
}
