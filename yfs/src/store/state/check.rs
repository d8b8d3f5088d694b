//! Checks whether the file system is consistent.

use std::collections::BTreeMap;

use bytes::Bytes;
use rustix::fs::FileType;

use super::checkpoints::HeadRow;
use super::image::{ExtentUse, Object};
use super::keys::{self, Key, Part};
use crate::model::change::ExtentId;
use crate::model::inode::{Extra, Ino};

/// Maximum number of problems to report.
pub(crate) const PROBLEMS_MAX: usize = 1000;

/// Checks a file system's rows, using about 100 bytes of memory per inode.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Removed inodes that still have objects left.
    dying: imbl::OrdSet<Ino>,
    /// The inodes, in order.
    inodes: Vec<SeenInode>,
    /// What the entries say about each inode.
    names_by_inode: BTreeMap<Ino, InodeNames>,
    /// The extents that files refer to, with the used blocks that no row has confirmed yet.
    extents: BTreeMap<ExtentId, (Ino, u32)>,
    problems: Vec<String>,
}

#[derive(Debug)]
struct SeenInode {
    ino: Ino,
    kind: u32,
    links: u32,
    directory: Option<Box<Directory>>,
}

#[derive(Debug)]
struct Directory {
    parent: Ino,
    /// Number of entries according to the inode.
    recorded_entries: u64,
    /// Number of entries found, and how many of them are directories.
    entries: u64,
    subdirectories: u32,
}

#[derive(Clone, Copy, Debug)]
struct InodeNames {
    names: u32,
    /// The type according to the entries, or 0 if they disagree.
    kind: u32,
    /// The directory that contains the most recently found name.
    parent: Ino,
}

impl Checker {
    /// Checks the next row, and records any problem. Rows must arrive in key order: the head, each inode's objects, and
    /// then each extent's usage.
    pub(crate) fn add(&mut self, key: &Bytes, value: &[u8]) {
        let problem = if *key == keys::HEAD {
            self.add_head(value)
        } else if let Some(extent) = keys::extent(key) {
            self.add_extent_use(extent, value)
        } else if let Some(key) = Key::from_bytes(key) {
            self.add_object(key, postcard::from_bytes(value).ok())
        } else {
            // The row with a file's block count is not checked.
            None
        };

        if let Some(problem) = problem
            && self.problems.len() < PROBLEMS_MAX
        {
            self.problems.push(problem);
        }
    }

    /// Records the removed inodes that the head lists. Returns a problem if the head cannot be decoded.
    fn add_head(&mut self, value: &[u8]) -> Option<String> {
        match HeadRow::decode(value) {
            Ok(saved) => {
                self.dying = saved.head().upgraded.unwrap_or_default().dying;
                None
            }
            Err(problem) => Some(problem),
        }
    }

    /// Returns a problem if an extent's used block count differs from what the files refer to.
    fn add_extent_use(&mut self, extent: ExtentId, value: &[u8]) -> Option<String> {
        // Reset the count, so that `finish` can find the extents that lack this row.
        let found = match self.extents.get_mut(&extent) {
            Some((_, blocks)) => std::mem::take(blocks),
            None => 0,
        };
        match postcard::from_bytes::<ExtentUse>(value) {
            Ok(counted) if counted.used_blocks == found => None,
            _ => Some(format!("extent {extent}: the recorded number of used blocks is wrong (expected {found})")),
        }
    }

    fn add_object(&mut self, Key { ino, part }: Key, object: Option<Object>) -> Option<String> {
        match (part, object) {
            (Part::Inode, Some(Object::Inode(known))) => {
                let directory = match known.inode.extra {
                    Extra::Directory { parent, entries: counted, .. } => {
                        Some(Box::new(Directory { parent, recorded_entries: counted, entries: 0, subdirectories: 0 }))
                    }
                    Extra::None | Extra::Link(_) => None,
                };
                let kind = known.inode.kind().as_raw_mode();
                let links = known.inode.links;
                self.inodes.push(SeenInode { ino, kind, links, directory });
            }
            (Part::Entry(_), Some(Object::Entry(entry))) => {
                let named = self.names_by_inode.entry(entry.ino).or_insert(InodeNames {
                    names: 0,
                    kind: entry.kind,
                    parent: ino,
                });
                let kind = if named.kind == entry.kind { entry.kind } else { 0 };
                *named = InodeNames { names: named.names + 1, kind, parent: ino };
                let seen = self.inodes.last_mut().filter(|seen| seen.ino == ino);
                let Some(directory) = seen.and_then(|seen| seen.directory.as_mut()) else {
                    return Some(format!("inode {ino} contains a directory entry, but is not a directory"));
                };
                directory.entries += 1;
                directory.subdirectories += u32::from(entry.kind == FileType::Directory.as_raw_mode());
            }
            (Part::Block(_), Some(Object::Run(run))) => {
                self.extents.entry(run.extent).or_insert((ino, 0)).1 += run.count
            }
            (Part::Block(_), Some(Object::Patched(patched))) => {
                self.extents.entry(patched.extent).or_insert((ino, 0)).1 += 1
            }
            (Part::Attribute(_), Some(Object::Attribute(_)))
            | (Part::Ranges, Some(Object::Ranges(_)))
            | (Part::Block(_), Some(Object::Block(_))) => {}
            _ => return Some(format!("inode {ino}: a database row has the wrong type")),
        }
        let exists = self.inodes.last().is_some_and(|seen| seen.ino == ino) || self.dying.contains(&ino);
        (!exists).then(|| format!("inode {ino} does not exist, but still has rows in the database"))
    }

    /// The extents that files refer to, each with one of these files.
    pub(crate) fn extents(&self) -> Vec<(ExtentId, Ino)> {
        self.extents.iter().map(|(extent, (ino, _))| (*extent, *ino)).collect()
    }

    /// Returns one line for each problem.
    pub(crate) fn finish(self) -> Vec<String> {
        let Checker { inodes, names_by_inode: mut named, extents, mut problems, .. } = self;
        let wrong = inodes.iter().filter_map(|seen| inode_problem(seen, named.remove(&seen.ino)));
        problems.extend(wrong.take(PROBLEMS_MAX));
        let absent = |(ino, named): (&Ino, &InodeNames)| {
            format!("directory {}: an entry refers to missing inode {ino}", named.parent)
        };
        problems.extend(named.iter().map(absent).take(PROBLEMS_MAX));
        let uncounted = extents.iter().filter(|(_, (_, blocks))| *blocks > 0);
        let uncounted =
            uncounted.map(|(extent, (ino, _))| format!("inode {ino} uses extent {extent}, which is marked as unused"));
        problems.extend(uncounted.take(PROBLEMS_MAX));
        problems.truncate(PROBLEMS_MAX);
        problems
    }
}

/// Compares an inode with the entries that refer to it, and returns the first inconsistency.
fn inode_problem(seen: &SeenInode, named: Option<InodeNames>) -> Option<String> {
    let SeenInode { ino, kind, links, .. } = *seen;
    if let Some(named) = named
        && named.kind != kind
    {
        return Some(format!("directory {}: the entry for inode {ino} has the wrong file type", named.parent));
    }
    if let Some(directory) = &seen.directory {
        return directory_problem(seen, directory, named);
    }

    let names = named.map_or(0, |named| named.names);
    if links != names {
        return Some(format!("inode {ino}: the link count is {links}, but should be {names}"));
    }
    None
}

/// Checks that a directory has exactly one name, which is in its parent, and that its entry and link counts are
/// correct. Returns the first inconsistency.
fn directory_problem(seen: &SeenInode, directory: &Directory, named: Option<InodeNames>) -> Option<String> {
    let SeenInode { ino, links, .. } = *seen;
    let Directory { parent, recorded_entries: counted, entries, subdirectories: directories } = *directory;
    // No entry refers to the root.
    let names = if ino == Ino::ROOT { 1 } else { named.map_or(0, |named| named.names) };
    if links == 0 && entries == 0 && names == 0 {
        // Removed, but still in use by an application.
        return None;
    }

    if names != 1 {
        return Some(format!("directory {ino} appears in {names} directory entries, but should appear in exactly one"));
    }
    if ino != Ino::ROOT && named.map(|named| named.parent) != Some(parent) {
        return Some(format!("directory {ino} is not in its recorded parent, directory {parent}"));
    }
    if entries != counted {
        return Some(format!("directory {ino}: the entry count is {counted}, but should be {entries}"));
    }

    // A directory's links are its name, its own ".", and the ".." in each subdirectory.
    let found = 2 + directories;
    if links != found {
        return Some(format!("directory {ino}: the link count is {links}, but should be {found}"));
    }
    None
}
