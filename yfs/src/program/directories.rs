//! Checks the directories passed to a command, before it contacts a server or copies anything.

use std::io::ErrorKind;
use std::path::Path;

/// Fails unless the path is a directory. `role` describes the argument, as in "the mount point".
pub(super) fn require(role: &str, path: &Path) -> Result<(), String> {
    if exists(role, path)? { Ok(()) } else { Err(format!("{role} {} does not exist", path.display())) }
}

/// Returns whether the directory exists. Fails if it does not exist and could not be created.
pub(super) fn exists(role: &str, path: &Path) -> Result<bool, String> {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Ok(true),
        Ok(_) => Err(format!("{role} {} must be a directory, not a file", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(format!("cannot use {role} {}: {error}", wire::input::quoted(&path.to_string_lossy()))),
    }
}
