//! The data directory for commands like `dev`.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::Program;

/// A directory, which is removed on drop if it is temporary.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The flag that selects a different directory.
    flag: &'static str,
    program: Program,
    is_temporary: bool,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if self.is_temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            self.program.warn(&format!("cannot remove {}: {error}; delete it manually", self.path.display()));
        }
    }
}

impl DataDir {
    /// Returns the directory that the user specified, or creates a temporary one.
    ///
    /// # Errors
    /// Returns a one-line message with the cause and the `flag` that selects a different directory.
    pub fn new(program: &Program, flag: &'static str, given: Option<&Path>) -> Result<DataDir, String> {
        let problem =
            |path: &Path, error: io::Error| format!("cannot use {}: {error}; choose another {flag}", path.display());
        if let Some(path) = given {
            daemon::files::create_dir(path, 0o777).map_err(|error| problem(path, error))?;
            let path = path.canonicalize().map_err(|error| problem(path, error))?;
            return Ok(DataDir { path, flag, program: *program, is_temporary: false });
        }
        // Neither this process nor an earlier one with the same id has used this name.
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let since = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("{}-dev-{}-{}-{number}", program.name, std::process::id(), since.as_micros());
        let path = std::env::temp_dir().join(name);
        std::fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| problem(&path, error))?;
        Ok(DataDir { path, flag, program: *program, is_temporary: true })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn flag(&self) -> &'static str {
        self.flag
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    pub(crate) fn program(&self) -> &Program {
        &self.program
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::tests::PROGRAM;

    #[test]
    fn directories_created_at_the_same_time_have_different_names() {
        let make = || (0..200).map(|_| DataDir::new(&PROGRAM, "TMPDIR", None)).collect::<Result<Vec<_>, _>>();
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(make)).collect();
            for thread in threads {
                assert_eq!(thread.join().expect("it ends").expect("all are made").len(), 200);
            }
        });
    }
}
