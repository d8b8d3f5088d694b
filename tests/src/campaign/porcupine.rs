//! A second check of a history, using the binary built from `tests/porcupine`, which shares no code with our checker.

use std::path::Path;

use tokio::process::Command;

use crate::lab::{Checked, Failure};
use crate::linearizability::locks::History;

/// Porcupine's exit status if its search took too long.
const UNDECIDED: i32 = 3;

/// Returns the verdict: "linearizable" or "undecided".
///
/// # Errors
/// Fails if Porcupine rejects the history or cannot check it.
pub(super) async fn check(program: &Path, history: &History) -> Checked<&'static str> {
    let mut file = tempfile::NamedTempFile::new()?;
    history.write(&mut file)?;
    let output = Command::new(program).arg(file.path()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| Failure::Wrong(format!("{} does not start: {error}", program.display())))?;
    match output.status.code() {
        Some(0) => Ok("linearizable"),
        Some(UNDECIDED) => Ok("undecided"),
        _ => {
            let text = [output.stdout, output.stderr].concat();
            Err(Failure::Wrong(format!("Porcupine ({}): {}", output.status, String::from_utf8_lossy(&text).trim())))
        }
    }
}
