//! Keeps a member's files private to its user, because the store contains client data.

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

/// Creates a file and any missing parent directories, which only their owner can access.
///
/// # Errors
/// Fails if the file already exists or cannot be written.
pub fn create_private_file(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    daemon::files::create_dir(path.parent().unwrap_or(path), 0o700)?;
    daemon::files::create(path, text.as_bytes(), mode)
}

/// Creates a private directory atomically. Each file is given as its path within the directory, its contents and its
/// mode.
///
/// # Errors
/// Fails if the directory already contains files or cannot be written.
pub fn create_private_directory(directory: &Path, files: &[(String, String, u32)]) -> io::Result<()> {
    let unfinished = directory.with_file_name(format!(".new-{}", std::process::id()));
    let written =
        files.iter().try_for_each(|(name, text, mode)| create_private_file(&unfinished.join(name), text, *mode));
    written.and_then(|()| fs::rename(&unfinished, directory)).inspect_err(|_| drop(fs::remove_dir_all(&unfinished)))
}

/// Warns if an existing data directory is world-readable. Its permissions are left alone, because the directory may be
/// shared on purpose or contain other files.
pub(crate) fn warn_if_public(data_dir: &Path) {
    if fs::metadata(data_dir).is_ok_and(|found| found.permissions().mode() & 0o007 != 0) {
        let dir = data_dir.display();
        tracing::warn!("all users of this host have access to {dir}; run: chmod -R o= {dir}");
    }
}
