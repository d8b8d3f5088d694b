//! Code shared by this package's binaries.

use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// File name of the lock server with breakpoints.
pub const SERVER: &str = "lock-server-under-test";

/// Finds one of this package's binaries next to the running one.
///
/// # Errors
/// Fails if the binary does not exist, with a message that says how to build it.
pub fn sibling_binary(name: &str) -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|error| format!("this program does not know where it is: {error}"))?;
    require_binary(own.with_file_name(name))
}

/// The lock server that the caller chose, or else the one next to the running binary.
///
/// # Errors
/// Fails if the server does not exist, with a message that says how to build it.
pub fn server(chosen: Option<&Path>) -> Result<PathBuf, String> {
    chosen.map_or_else(|| sibling_binary(SERVER), |chosen| require_binary(chosen.to_path_buf()))
}

/// Checks the path of one of this package's binaries, and returns it.
///
/// # Errors
/// Fails if the binary does not exist, with a message that says how to build it.
pub fn require_binary(path: PathBuf) -> Result<PathBuf, String> {
    if path.exists() {
        Ok(path)
    } else {
        Err(format!("{} is missing: build the package plumeria-tests", path.display()))
    }
}

/// A single-threaded runtime.
///
/// # Errors
/// Fails if the runtime cannot be created.
pub fn runtime() -> Result<Runtime, String> {
    Builder::new_current_thread().enable_all().build().map_err(|error| format!("the runtime cannot start: {error}"))
}

/// Runs `work`. On SIGINT or SIGTERM, drops it before exiting, so that its clusters remove their directories.
///
/// # Errors
/// Fails if the work fails, or if the signal handlers cannot be installed.
pub async fn run_interruptibly<E: From<std::io::Error>>(work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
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

/// Prints the error from `program`, if any, and returns its exit status.
pub fn exit_code(program: &str, outcome: Result<(), impl Display>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(line) => {
            eprintln!("{program}: {line}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a command to completion for a test, and returns its standard output.
///
/// # Panics
/// Panics if the command cannot be started or fails.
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
