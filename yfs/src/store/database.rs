//! A redb database file that holds a file system's rows.
//!
//! It has a single table, in which each value ends with the CRC-32C of the key and value. `pages` verifies every page
//! that redb reads, so a lookup never misses a row.

use std::fmt::{self, Display};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::{Builder, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};

use super::pages::{self, Found, VerifiedFile};
use super::state::rows::{Base, Order, Row, RowIterator};
use crate::program::PROGRAM;

/// Name of the file in a data directory.
pub(crate) const FILE: &str = "state.redb";

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// Size of the page cache in bytes.
const CACHE_BYTES: usize = 256 << 20;

#[derive(Clone)]
pub(crate) struct Database {
    file: Arc<redb::Database>,
    pages: Arc<VerifiedFile>,
    path: PathBuf,
}

/// A snapshot of the rows after one transaction.
pub(crate) struct Checkpoint {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// Keeps the file open.
    database: Database,
}

impl Database {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Database::from_pages(VerifiedFile::open(File::options().read(true).write(true).open(path)?)?, path)
    }

    /// Creates an empty database, replacing any existing file, which must not be in use.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        remove(path)?;
        daemon::files::create(path, &[], 0o600)?;
        Database::from_pages(VerifiedFile::new(File::options().read(true).write(true).open(path)?), path)
    }

    fn from_pages(pages: Arc<VerifiedFile>, path: &Path) -> io::Result<Self> {
        let file = Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(pages.backend()?);
        Ok(Database { file: Arc::new(file.map_err(io::Error::other)?), pages, path: path.to_owned() })
    }

    /// Sets and removes rows in one durable transaction.
    pub(crate) fn write<'a>(&self, rows: impl IntoIterator<Item = (&'a Bytes, &'a Option<Bytes>)>) -> io::Result<()> {
        let write = || -> Result<(), redb::Error> {
            let mut transaction = self.file.begin_write()?;
            // Otherwise, redb reads the whole file after a crash.
            transaction.set_quick_repair(true);
            let mut table = transaction.open_table(ROWS)?;
            for (key, value) in rows {
                match value {
                    Some(value) => drop(table.insert(&**key, &*[value, &checksum(key, value)[..]].concat())?),
                    None => drop(table.remove(&**key)?),
                }
            }
            drop(table);
            Ok(transaction.commit()?)
        };
        write().map_err(io::Error::other)
    }

    /// Returns the rows as of the last transaction.
    pub(crate) fn read(&self) -> io::Result<Arc<Checkpoint>> {
        let table = self.file.begin_read().map_err(io::Error::other)?.open_table(ROWS).map_err(io::Error::other)?;
        Ok(Arc::new(Checkpoint { table, database: self.clone() }))
    }

    /// Durably renames the complete file within its directory, replacing any file of that name.
    pub(crate) fn rename(&mut self, name: &str) -> io::Result<()> {
        // A single bit with no checksum selects either the last commit or the one before it, so both must be complete.
        self.write([])?;
        let path = self.path.with_file_name(name);
        fs::rename(&self.path, &path)?;
        self.path = path;
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}

impl Checkpoint {
    fn verified_value(&self, key: &[u8], stored: &[u8]) -> Bytes {
        value_of(key, stored).unwrap_or_else(|| self.fail("a row has a bad checksum"))
    }

    fn fail(&self, problem: impl Display) -> ! {
        crash_process(&unreadable_message(&self.database.path, problem))
    }
}

impl Base for Checkpoint {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let found = self.table.get(key).unwrap_or_else(|error| self.fail(error))?;
        Some(self.verified_value(key, found.value()))
    }

    fn range(&self, from: &[u8], to: &[u8], order: Order) -> RowIterator<'_> {
        let rows = self.table.range(from..to).unwrap_or_else(|error| self.fail(error)).map(|row| {
            let (key, value) = row.unwrap_or_else(|error| self.fail(error));
            (Bytes::copy_from_slice(key.value()), self.verified_value(key.value(), value.value()))
        });
        match order {
            Order::Ascending => Box::new(rows),
            Order::Descending => Box::new(rows.rev()),
        }
    }

    fn verify(&self, from: &[u8], to: &[u8]) {
        self.database.pages.verify(from..to).unwrap_or_else(|error| self.fail(error));
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.database.fmt(f)
    }
}

/// Reads all rows from a possibly damaged file, without changing it. `visit` receives `None` where rows are lost.
/// Returns the first damage found.
pub(crate) fn scan(path: &Path, mut visit: impl FnMut(Option<Row>) -> io::Result<()>) -> io::Result<Option<String>> {
    let file = File::open(path)?;
    let mut damage = VerifiedFile::open(file.try_clone()?).err();
    pages::walk_rows(&file, &mut |found| match found {
        Found::Page(..) => Ok(()),
        Found::Row(key, stored) => {
            let value = value_of(key, stored);
            damage = damage.take().or_else(|| value.is_none().then(|| io::Error::other("a row has a bad checksum")));
            visit(value.map(|value| (Bytes::copy_from_slice(key), value)))
        }
        Found::Damage(error) => {
            damage.get_or_insert(error);
            Ok(())
        }
        Found::Gap => visit(None),
    })?;
    Ok(damage.map(|error| error.to_string()))
}

/// Returns the value, or `None` if its checksum is wrong.
fn value_of(key: &[u8], stored: &[u8]) -> Option<Bytes> {
    let (value, found) = stored.split_last_chunk()?;
    (*found == checksum(key, value)).then(|| Bytes::copy_from_slice(value))
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), value).to_le_bytes()
}

/// Removes a file if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(super) fn unreadable_message(path: &Path, problem: impl Display) -> String {
    format!(
        "cannot read the database {}: {problem}; if the file is damaged, move it aside and restart the member to \
         fetch a new copy (or restore a backup if this is the only member)",
        path.display()
    )
}

/// Terminates the process as if it had crashed, because its database has failed (Y10).
pub(super) fn crash_process(line: &str) -> ! {
    if cfg!(test) {
        panic!("{line}");
    }
    PROGRAM.warn(line);
    daemon::output::flush();
    std::process::exit(rsm_service::EXIT_FAULT.into())
}
