//! What a backup's database contains, and what is wrong with it. Nothing here writes to the backup.
//!
//! Rows are the database's keys and values. An extent is an immutable sequence of a file's blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::FileType;

use super::progress::Progress;
use crate::model::change::ExtentId;
use crate::model::inode::Ino;
use crate::model::limits::EXTENT_MAX_BLOCKS;
use crate::model::paths::Paths;
use crate::store::extents::Blocks;
use crate::store::state::check::Checker;
use crate::store::state::checkpoints::HeadRow;
use crate::store::state::image::Object;
use crate::store::state::keys::{self, Key, Part};
use crate::store::{database, extents};

const _: () = assert!(EXTENT_MAX_BLOCKS <= u64::BITS);

#[derive(Debug, Default)]
pub(super) struct Contents {
    path: PathBuf,
    /// `None` if that row is lost.
    pub(super) saved: Option<HeadRow>,
    /// The extents that files refer to, each with its file and a bit mask of the blocks that the file uses.
    pub(super) extents: BTreeMap<ExtentId, (Ino, u64)>,
    /// The first damage found in the file.
    pub(super) damage: Option<String>,
    /// Whether some rows are unreadable.
    pub(super) has_gaps: bool,
    /// Inconsistencies between the rows, if there are no gaps.
    pub(super) problems: Vec<String>,
}

impl Contents {
    /// Scans the database at `path`. Damage is described in the result rather than treated as an error. Fails if the
    /// file cannot be read, or if an intact head cannot be decoded, for example because a newer version wrote it.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut contents = Contents { path: path.to_owned(), ..Contents::default() };
        let mut checker = Checker::default();
        let mut progress = Progress::new("rows checked", None);
        contents.damage = database::scan(path, |row| {
            // The scan passes `None` in place of rows that it cannot read.
            let Some((key, value)) = row else {
                contents.has_gaps = true;
                return Ok(());
            };
            progress.add(1);
            checker.add(&key, &value);
            // The head is the row that holds the file system's global state, such as its id. An object is a row that
            // holds part of an inode.
            if key == keys::HEAD {
                contents.saved = Some(HeadRow::decode(&value).map_err(io::Error::other)?);
            } else if let Some((key, object)) = object(&key, &value)
                && let Some(run) = object.run()
            {
                // A run is a sequence of a file's blocks within one extent, and `run.first` is relative to the start of
                // the extent. The upper bound keeps the shift within 64 bits, even for an invalid run.
                let (_, used_blocks) = contents.extents.entry(run.extent).or_insert((key.ino, 0));
                for number in (run.first..EXTENT_MAX_BLOCKS).take(run.count as usize) {
                    *used_blocks |= 1 << number;
                }
            }
            Ok(())
        })?;

        if contents.saved.is_none() {
            contents.has_gaps = true;
            contents.damage.get_or_insert_with(|| "the file system's header is missing".into());
        }
        // The checker would report the effects of each gap as inconsistencies.
        if !contents.has_gaps {
            contents.problems = checker.finish();
        }
        Ok(contents)
    }

    /// Reads an extent's intact blocks from the backup.
    pub(super) fn blocks(&self, extent: ExtentId) -> Blocks {
        extents::read_blocks(&self.path.with_file_name(extents::DIRECTORY), extent)
    }

    /// The blocks of an extent that its file uses, but that are missing from `blocks`.
    pub(super) fn missing_blocks(&self, extent: ExtentId, blocks: &Blocks) -> Vec<u32> {
        let used = self.extents.get(&extent).map_or(0, |(_, used)| *used);
        (0..EXTENT_MAX_BLOCKS).filter(|number| used >> number & 1 == 1 && !blocks.contains_key(number)).collect()
    }

    /// Returns one line for each file that uses one of these extents.
    pub(super) fn describe_affected_files(&self, lost: &[ExtentId]) -> io::Result<Vec<String>> {
        let files: BTreeSet<Ino> = lost.iter().filter_map(|extent| Some(self.extents.get(extent)?.0)).collect();
        if files.is_empty() {
            return Ok(Vec::new());
        }

        // Building the paths takes the entries for these files, and for all directories, since any may be an ancestor.
        let mut paths = Paths::default();
        database::scan(&self.path, |row| {
            let Some((key, value)) = row else { return Ok(()) };
            if let Some((Key { ino: dir, part: Part::Entry(name) }, Object::Entry(entry))) = object(&key, &value) {
                let is_directory = entry.kind == FileType::Directory.as_raw_mode();
                if is_directory || files.contains(&entry.ino) {
                    paths.add(dir, name, entry.ino);
                }
            }
            Ok(())
        })?;
        Ok(files
            .into_iter()
            .map(|ino| format!("{}: some of its data is missing or damaged", paths.path_of(ino)))
            .collect())
    }
}

fn object(key: &Bytes, value: &[u8]) -> Option<(Key, Object)> {
    Some((Key::from_bytes(key)?, postcard::from_bytes(value).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_without_rows_is_damaged() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(database::FILE);
        drop(database::Database::create(&path).expect("created"));
        let contents = Contents::read(&path).expect("read");
        assert!(contents.has_gaps && contents.damage.is_some(), "{contents:?}");
    }
}
