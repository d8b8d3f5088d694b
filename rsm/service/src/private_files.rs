//! Keeps the files of a member private to its user: the store contains what clients sent.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::{fs, io};

use rustix::fs::Mode;

/// Makes all files that this process creates from now on private to its user, whatever the umask
/// was. Returns the old umask.
#[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
pub fn make_new_files_private() -> u32 {
    rustix::process::umask(Mode::RWXG | Mode::RWXO).as_raw_mode().into()
}

/// Creates a file. Its missing directories are created, too, and only their owner can use them.
///
/// # Errors
/// The file exists, or cannot be written.
pub fn create_private_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    daemon::files::create_dir(path.parent().unwrap_or(path), 0o700)?;
    daemon::files::create(path, text.as_bytes(), mode)
}

/// Creates a private directory completely or not at all. Each file has its path in the directory, its text and its
/// mode.
///
/// # Errors
/// The directory has files already, or cannot be written.
pub fn create_private_directory(directory: &Path, files: &[(String, String, u32)]) -> io::Result<()> {
    let unfinished = directory.with_file_name(format!(".new-{}", std::process::id()));
    let written =
        files.iter().try_for_each(|(name, text, mode)| create_private_file(&unfinished.join(name), text, *mode));
    written.and_then(|()| fs::rename(&unfinished, directory)).inspect_err(|_| drop(fs::remove_dir_all(&unfinished)))
}

/// Warns about an existing data directory that all users may read. Its permissions stay as they
/// are, because the directory may be shared on purpose or contain other files.
pub(crate) fn warn_if_public(data_dir: &Path) {
    if fs::metadata(data_dir).is_ok_and(|found| found.permissions().mode() & 0o007 != 0) {
        let dir = data_dir.display();
        tracing::warn!("all users of this host have access to {dir}; run: chmod -R o= {dir}");
    }
}
