//! Creates files and directories durably, without leaving them half-written after a failure.
//!
//! A file is written under a temporary name in its directory, flushed and renamed. Then the
//! directory is flushed. The umask applies to all modes.
//!
//! A killed process can leave a `.new-*` file behind, which does not affect the next attempt.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Creates a file with this content.
///
/// # Errors
/// See [`NewFile::create`].
pub fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    NewFile::with_content(path, bytes, mode)?.create()
}

/// Creates or replaces a file with this content.
///
/// # Errors
/// See [`NewFile::replace`].
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    NewFile::with_content(path, bytes, mode)?.replace()
}

/// Creates a directory and its missing parents. Succeeds if the directory exists.
///
/// # Errors
/// Returns any I/O error.
pub fn create_dir(path: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(flush_parent)
}

/// A file that is being written under a temporary name. Dropping it removes the file.
#[derive(Debug)]
pub struct NewFile {
    file: NamedTempFile,
    path: PathBuf,
}

impl NewFile {
    /// Creates an empty temporary file that will be renamed to `path`.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn new(path: &Path, mode: u32) -> io::Result<Self> {
        // If the library opened the file itself, its errors would include the temporary name.
        let open = |name: &Path| File::options().write(true).create_new(true).mode(mode).open(name);
        let file = tempfile::Builder::new().prefix(".new-").make_in(parent(path), open)?;
        Ok(NewFile { file, path: path.to_owned() })
    }

    /// Like [`NewFile::new`], but also writes and flushes the content. To create several files together, call this for
    /// all of them first.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn with_content(path: &Path, bytes: &[u8], mode: u32) -> io::Result<Self> {
        let mut file = NewFile::new(path, mode)?;
        file.write_all(bytes)?;
        file.file.as_file().sync_all()?;
        Ok(file)
    }

    /// Moves the file to its final path, unless that path already exists.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::AlreadyExists`] or another I/O error. The file is not created in that case.
    pub fn create(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist_noclobber(&self.path)?;
        flush_parent(&self.path).inspect_err(|_| drop(fs::remove_file(&self.path)))
    }

    /// Moves the file to its final path, replacing any file or symbolic link there.
    ///
    /// # Errors
    /// Returns any I/O error. The path then holds either the complete old content or the complete new content.
    pub fn replace(self) -> io::Result<()> {
        self.file.as_file().sync_all()?;
        self.file.persist(&self.path)?;
        flush_parent(&self.path)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn flush_parent(path: &Path) -> io::Result<()> {
    match File::open(parent(path)).and_then(|dir| dir.sync_all()) {
        // The directory is writable but not readable for this user, or the file system cannot flush directories.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn count(dir: &Path) -> usize {
        fs::read_dir(dir).expect("a directory").count()
    }

    #[test]
    fn a_file_appears_only_when_complete_and_an_abandoned_one_leaves_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        let half = NewFile::with_content(&path, b"sec", 0o600).expect("written");
        assert!(!path.exists());
        drop(half);
        assert_eq!(count(dir.path()), 0);
        create(&path, b"secret", 0o600).expect("created");
        assert_eq!(fs::read(&path).expect("a file"), b"secret");
        assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn only_replace_overwrites_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        replace(&path, b"first", 0o600).expect("created");
        assert_eq!(create(&path, b"second", 0o600).expect_err("refused").kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("a file"), b"first");
        replace(&path, b"third", 0o600).expect("replaced");
        assert_eq!(fs::read(&path).expect("a file"), b"third");
        assert_eq!(count(dir.path()), 1);
    }

    #[test]
    fn a_directory_is_created_with_its_parents_but_not_in_place_of_a_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a/b");
        for _ in 0..2 {
            create_dir(&path, 0o700).expect("it exists");
        }
        create(&path.join("file"), b"", 0o600).expect("created");
        create_dir(&path.join("file"), 0o700).expect_err("a file");
    }
}
