//! A store in a directory: the files `store`, `snapshot-a` and `snapshot-b`, and the lock.
//!
//! Formatting writes the whole file as `store.new` and renames it at the end, so a crash leaves a directory without a
//! store, and the next attempt starts over. A process locks `store.new` to format a store, and `store` to open one. The
//! lock survives the rename, because it is the same file.
//!
//! A file name is durable only once the directory that contains it has been flushed. The same goes for the name of a
//! new directory.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

use crate::core::control::Record;
use crate::core::error::is_full;
use crate::core::layout::{Geometry, PAGE};
use crate::core::superblock::Superblock;
use crate::medium::Media;
use crate::shell::dax::DaxMedium;
use crate::shell::file::FileMedium;
use crate::shell::host;
use crate::shell::mapping::page_bytes;
use crate::shell::native::Native;
use crate::shell::platform::{is_in_memory, lock_holder};
use crate::shell::read_only::ReadOnly;
use crate::shell::shm::ShmMedium;
use crate::{Backend, Error, Identity, Options, ScrubFiles, Store, StoreContents};

const STORE: &str = "store";
const UNFINISHED: &str = "store.new";
const AREAS: [&str; 2] = ["snapshot-a", "snapshot-b"];

impl Store<Native> {
    /// Creates a new store in a directory, creating the directory too if necessary.
    ///
    /// # Errors
    /// Fails if the directory contains a store or parts of one ([`Error::Exists`]), or if the files cannot be written.
    pub fn format(dir: &Path, options: &Options, identity: Identity) -> Result<Store, Error> {
        let geometry = Geometry::from_options(options, page_bytes())?;
        let media = create(dir, options, geometry.medium_bytes())?;
        let store = Store::format_on(media, options, identity, host::random_salt())?;
        publish(dir)?;
        Ok(store)
    }

    /// Opens the store in a directory and reads its contents.
    ///
    /// # Errors
    /// Fails if there is no store, another process is using it, or it cannot be read.
    pub fn open(dir: &Path, options: &Options) -> Result<(Store, StoreContents), Error> {
        let (mut store, contents) = Store::open_on(open(dir, options)?, options)?;
        store.scrub_files = Some(ScrubFiles::open(dir).map_err(Error::io("opening the data directory"))?);
        Ok((store, contents))
    }

    /// The files of the store in a directory.
    pub fn files(dir: &Path) -> [PathBuf; 3] {
        [STORE, AREAS[0], AREAS[1]].map(|name| dir.join(name))
    }

    /// Reads the contents of a store of any back end. Needs no write permission, and modifies no file.
    ///
    /// # Errors
    /// Fails if there is no store, another process is using it, or it cannot be read.
    pub fn read(dir: &Path) -> Result<StoreContents, Error> {
        let reading = Error::io("opening the data directory");
        let open = |name: &str| match File::open(dir.join(name)) {
            Err(error) if is_absent(&error) => Ok(None),
            opened => opened.map(Some).map_err(&reading),
        };
        let file = open(STORE)?.ok_or_else(|| Error::NotFound { dir: dir.to_owned() })?;
        check_lock(dir, &file, file.try_lock_shared())?;
        let medium = |file| ReadOnly::new(file).map_err(&reading);
        let media = Media { store: medium(Some(file))?, areas: [medium(open(AREAS[0])?)?, medium(open(AREAS[1])?)?] };
        Store::open_on(media, &Options::default()).map(|(_, contents)| contents)
    }

    /// Like [`Store::read`], but reads only [`StoreContents::control`].
    ///
    /// # Errors
    /// See [`Store::read`].
    pub fn read_control(dir: &Path) -> Result<Option<Vec<u8>>, Error> {
        let reading = Error::io("opening the data directory");
        let file = File::open(dir.join(STORE)).map_err(&reading)?;
        check_lock(dir, &file, file.try_lock_shared())?;
        let mut medium = ReadOnly::new(Some(file)).map_err(&reading)?;
        let superblock = Superblock::read(&mut medium)?;
        Ok(Record::read(&medium, superblock.geometry.layout, superblock.salt)?.blob)
    }

    /// Moves a closed store into the empty directory `to` on the same file system. After a crash, one of the two
    /// directories holds the complete store, and `from` never holds a store with missing files.
    ///
    /// # Errors
    /// Fails if the store is missing or open, or if the file system does not support hard links.
    pub fn set_aside(from: &Path, to: &Path) -> Result<(), Error> {
        let moving = Error::io("moving the store");
        let file = store_file(from)?.ok_or_else(|| Error::NotFound { dir: from.to_owned() })?;
        lock(from, &file)?;
        create_directory(to, flush_directory)?;
        let names: Vec<_> = [STORE, AREAS[0], AREAS[1]].into_iter().filter(|name| from.join(name).exists()).collect();
        names.iter().try_for_each(|name| fs::hard_link(from.join(name), to.join(name))).map_err(&moving)?;
        flush_directory(to)?;
        for name in names {
            fs::remove_file(from.join(name)).map_err(&moving)?;
            flush_directory(from)?;
        }
        Ok(())
    }

    /// Removes the store in a directory, whatever its back end and even if it is damaged. Does nothing if the directory
    /// has no store.
    ///
    /// # Errors
    /// Fails if the store is open ([`Error::Locked`]), or if a file cannot be removed.
    pub fn remove(dir: &Path) -> Result<(), Error> {
        remove(dir)
    }

    /// Moves a closed store to another directory on the same file system. When run as root, it makes that directory's
    /// owner the owner of the files. After a crash, `to` holds the complete store, none of its data, or parts that
    /// [`Store::format`] refuses to overwrite.
    ///
    /// # Errors
    /// Fails if `to` contains a store or parts of one ([`Error::Exists`]), or if a file cannot be moved.
    pub fn relocate(from: &Path, to: &Path) -> Result<(), Error> {
        let moving = Error::io("moving the store");
        reject_if_occupied(to)?;
        create_directory(to, flush_directory)?;
        let target = fs::metadata(to).map_err(&moving)?;
        for name in [AREAS[0], AREAS[1], STORE] {
            let path = from.join(name);
            if target.uid() != 0 && fs::symlink_metadata(&path).map_err(&moving)?.uid() == 0 {
                lchown(&path, Some(target.uid()), Some(target.gid())).map_err(&moving)?;
            }
            fs::rename(path, to.join(name)).map_err(&moving)?;
            flush_directory(to)?;
        }
        Ok(())
    }
}

/// Gives the formatted store its final name.
fn publish(dir: &Path) -> Result<(), Error> {
    flush_directory(dir)?;
    fs::rename(dir.join(UNFINISHED), dir.join(STORE)).map_err(Error::io("renaming the new store"))?;
    flush_directory(dir)
}

fn flush_directory(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io("flushing the directory"))
}

/// Creates a directory and any missing ancestors, and makes their names durable. The name of `dir` is flushed even if
/// it already exists, because an interrupted attempt or an operator may have just created it.
fn create_directory(dir: &Path, mut flush: impl FnMut(&Path) -> Result<(), Error>) -> Result<(), Error> {
    let preparing = Error::io("preparing the store");
    let dir = std::path::absolute(dir).map_err(&preparing)?;
    let missing = dir.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    fs::create_dir_all(&dir).map_err(&preparing)?;
    for parent in dir.ancestors().skip(1).take(missing.max(1)) {
        match flush(parent) {
            // If the directory was prepared for this process, its parent may be unreadable, or on a read-only file
            // system that does not support flushes.
            Err(Error::Io { source, .. }) if missing == 0 || source.kind() == io::ErrorKind::PermissionDenied => {
                tracing::debug!(parent = %parent.display(), %source, "cannot flush the parent directory");
            }
            flushed => flushed?,
        }
    }
    Ok(())
}

/// Creates the files for a new store of this size, locked and filled with zeros.
fn create(dir: &Path, options: &Options, size: u64) -> Result<Media<Native>, Error> {
    let preparing = Error::io("preparing the store");
    reject_if_occupied(dir)?;
    create_directory(dir, flush_directory)?;

    // Another process may be formatting this file, so it must not be truncated before it is locked.
    let path = dir.join(UNFINISHED);
    let file =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).map_err(&preparing)?;
    lock(dir, &file)?;
    // The previous lock holder may have finished formatting, in which case `file` is now its store.
    reject_if_occupied(dir)?;
    if !is_at_path(&file, &path) {
        return Err(Error::Exists { dir: dir.to_owned() });
    }

    if options.backend == Backend::Shm && !is_in_memory(&file).map_err(&preparing)? {
        fs::remove_file(&path).map_err(&preparing)?;
        return Err(Error::NotTmpfs { dir: dir.to_owned() });
    }

    // The file may contain leftovers from an interrupted attempt.
    let written = file.set_len(0).and_then(|()| write_zeros(&file, size)).and_then(|()| file.sync_all());
    written.map_err(|source| clean_up_if_disk_full(dir, &path, size, source))?;
    media(dir, file, options)
}

/// Whether the path still refers to this open file. Returns false if that cannot be determined.
fn is_at_path(file: &File, path: &Path) -> bool {
    let Ok(named) = fs::metadata(path) else { return false };
    let Ok(opened) = file.metadata() else { return false };
    named.ino() == opened.ino()
}

/// Removes the unfinished store if the file system is full.
fn clean_up_if_disk_full(dir: &Path, unfinished: &Path, bytes: u64, source: io::Error) -> Error {
    if is_full(&source) {
        drop(fs::remove_file(unfinished));
        return Error::NoRoom { dir: dir.to_owned(), bytes };
    }
    Error::Io { doing: "preparing the store", source }
}

fn reject_if_occupied(dir: &Path) -> Result<(), Error> {
    let filled = |name: &str| fs::metadata(dir.join(name)).is_ok_and(|found| found.len() > 0);
    let occupied = dir.join(STORE).exists() || AREAS.into_iter().any(filled);
    if occupied { Err(Error::Exists { dir: dir.to_owned() }) } else { Ok(()) }
}

/// Allocates every block, so that later writes change no metadata and cannot fail because the file
/// system is full.
fn write_zeros(file: &File, size: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut offset = 0;
    while offset < size {
        // Linux caches a large write as one unit, and examines the whole unit when part of it is flushed. Every flush
        // writes a flush proof to the first MiB, so that part is written in small units.
        let step = if offset < zeros.len() as u64 { PAGE } else { zeros.len() as u64 };
        let len = (size - offset).min(step);
        file.write_all_at(&zeros[..len as usize], offset)?;
        offset += len;
    }
    Ok(())
}

/// The file `store`, or `None` if the directory has none.
fn store_file(dir: &Path) -> Result<Option<File>, Error> {
    match OpenOptions::new().read(true).write(true).open(dir.join(STORE)) {
        Ok(file) => Ok(Some(file)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(source) => Err(Error::Io { doing: "opening the data directory", source }),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The files of an existing store, locked.
fn open(dir: &Path, options: &Options) -> Result<Media<Native>, Error> {
    let file = store_file(dir)?.ok_or_else(|| Error::NotFound { dir: dir.to_owned() })?;
    lock(dir, &file)?;
    let plain = file.try_clone().and_then(FileMedium::new);
    let stored = Superblock::read(&mut plain.map_err(Error::io("opening the data directory"))?)?.backend;
    if stored != options.backend {
        return Err(Error::OtherBackend { stored, requested: options.backend });
    }
    let media = media(dir, file, options)?;
    // The process that renamed the store may have died before its flush, and a snapshot file may be new.
    flush_directory(dir)?;
    Ok(media)
}

/// Removes a store's files. `store` goes last, so that the store can still be locked and removed after a crash.
fn remove(dir: &Path) -> Result<(), Error> {
    let file = store_file(dir)?;
    if let Some(file) = &file {
        lock(dir, file)?;
    }
    for name in [AREAS[0], AREAS[1], STORE] {
        match fs::remove_file(dir.join(name)) {
            Err(error) if !is_absent(&error) => {
                return Err(Error::Io { doing: "removing the store", source: error });
            }
            _ => {}
        }
    }
    Ok(())
}

fn media(dir: &Path, file: File, options: &Options) -> Result<Media<Native>, Error> {
    let opening = Error::io("opening the data directory");
    let area = |name: &str| {
        let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(dir.join(name));
        options.and_then(FileMedium::new).map(Native::File)
    };
    let areas = [area(AREAS[0]).map_err(&opening)?, area(AREAS[1]).map_err(&opening)?];
    if options.backend == Backend::Shm && !is_in_memory(&file).map_err(&opening)? {
        return Err(Error::NotTmpfs { dir: dir.to_owned() });
    }
    let store = match options.backend {
        Backend::File if options.may_map => match DaxMedium::new(file).map_err(&opening)? {
            Ok(medium) => Ok(Native::Dax(medium)),
            Err(file) => FileMedium::new(file).map(Native::File),
        },
        Backend::File => FileMedium::new(file).map(Native::File),
        Backend::Shm => ShmMedium::new(file).map(Native::Shm),
    };
    Ok(Media { store: store.map_err(&opening)?, areas })
}

fn lock(dir: &Path, file: &File) -> Result<(), Error> {
    check_lock(dir, file, file.try_lock())
}

fn check_lock(dir: &Path, file: &File, attempt: Result<(), TryLockError>) -> Result<(), Error> {
    match attempt {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(Error::Locked { dir: dir.to_owned(), pid: lock_holder(file) }),
        Err(TryLockError::Error(source)) => Err(Error::Io { doing: "locking the store", source }),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn flushed_directories(dir: &Path) -> Vec<PathBuf> {
        let mut flushed = Vec::new();
        let flush = |parent: &Path| {
            flushed.push(parent.to_owned());
            flush_directory(parent)
        };
        create_directory(dir, flush).expect("created");
        flushed
    }

    #[test]
    fn the_parent_of_each_new_directory_is_flushed() {
        let root = tempfile::tempdir().expect("a directory");
        let [outer, middle, dir] = ["a", "a/b", "a/b/c"].map(|name| root.path().join(name));
        assert_eq!(flushed_directories(&dir), [&middle, &outer, root.path()]);
        assert_eq!(flushed_directories(&dir), [middle], "a repeated attempt");
    }
}
