//! Keeps a member stopped if its log has committed entries that the cluster has lost.
//!
//! The log does not say which entries were executed, so a restarted member would replace them with the primary's,
//! destroying their only copy. The `diverged` file records why the member stopped.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::shell::node::StartError;

const FILE: &str = "diverged";

/// Records a fault after which a restart would destroy entries.
pub(crate) fn record(dir: &Path, fault: &str) {
    let write = || -> io::Result<()> {
        let mut file = File::create(dir.join(FILE))?;
        File::open(dir)?.sync_all()?;
        writeln!(file, "{fault}")?;
        file.sync_all()
    };
    if let Err(error) = write() {
        tracing::error!(
            %error,
            "cannot write the file that blocks a restart of this diverged member; copy its data directory before the \
             member restarts"
        );
    }
}

/// Rejects a directory with a recorded fault.
pub(crate) fn check(dir: &Path) -> Result<(), StartError> {
    let Ok(fault) = fs::read(dir.join(FILE)) else { return Ok(()) };
    let fault = String::from_utf8_lossy(&fault);
    let problem = format!(
        "this member has diverged from the cluster. According to the file '{FILE}', {}",
        fault.trim().replace('\n', " ")
    );
    Err(StartError::Content { dir: dir.to_owned(), problem })
}
