//! The second check of a history, by the program of `tests/porcupine`. It shares no code with our checker.

use std::path::Path;

use tokio::process::Command;

use crate::lab::{Checked, Failure};
use crate::linearizability::locks::History;

/// Exit status of the program if its search took too long.
const UNDECIDED: i32 = 3;

/// Returns the verdict: "linearizable" or "undecided".
///
/// # Errors
/// The program refuses the history, or cannot check it.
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
