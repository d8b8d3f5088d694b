//! Keeps the files of a member private to its user: the store contains what clients sent.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;

/// Makes all files that this process creates from now on private to its user, whatever the umask
/// was. Returns the old umask.
#[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
pub fn make_new_files_private() -> u32 {
    rustix::process::umask(Mode::RWXG | Mode::RWXO).as_raw_mode().into()
}

/// Warns about an existing data directory that all users may read. Its permissions stay as they
/// are, because the directory may be shared on purpose or contain other files.
pub(crate) fn warn_if_public(data_dir: &Path) {
    if fs::metadata(data_dir).is_ok_and(|found| found.permissions().mode() & 0o007 != 0) {
        let dir = data_dir.display();
        tracing::warn!("all users of this host have access to {dir}; run: chmod -R o= {dir}");
    }
}
