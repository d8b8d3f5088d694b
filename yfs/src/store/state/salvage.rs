//! Builds a consistent file system from the readable rows of a damaged database.
//!
//! A file that may be missing data is left out, because a missing block would read as zeros. A file whose name is lost
//! is moved to a new directory under the root.

use std::collections::{BTreeMap, BTreeSet};

use rustix::fs::FileType;

use super::checkpoints::HeadRow;
use super::image::{Image, LockAge, Object, StoredInode};
use super::keys::{self, Key, Part};
use super::machine::Head;
use super::rows::Row;
use crate::model::inode::{Entry, Extra, Ino, Inode, Name, Time};
use crate::model::limits::BLOCK_BYTES;
use crate::model::paths::Paths;

/// Consumes the rows in order, using about 200 bytes of memory per inode.
#[derive(Debug, Default)]
pub(crate) struct Salvage {
    pub(crate) image: Image,
    /// The head, whose counters stay above the numbers in the rows even if its own row is lost.
    head: Head,
    /// The inodes for which any row was found.
    found: BTreeSet<Ino>,
    entries: Vec<(Ino, Name, Entry)>,
    /// The inode that may still have more rows to come.
    unfinished: Option<Ino>,
    /// The inodes with a gap among or directly after their rows.
    torn: BTreeSet<Ino>,
    /// The torn inodes' stored block counts.
    block_counts: BTreeMap<Ino, u32>,
}

/// What the remaining entries say about an inode.
#[derive(Default)]
struct Counts {
    names: u32,
    parent: Option<Ino>,
    entries: u64,
    subdirectories: u32,
    last_position: u64,
}

impl Salvage {
    /// Adds the next row, or `None` for a gap, where rows are unreadable.
    pub(crate) fn add(&mut self, row: Option<Row>) {
        let Some((key, value)) = row else {
            if let Some(ino) = self.unfinished {
                self.torn.insert(ino);
            }
            return;
        };
        if key == keys::HEAD {
            self.head = HeadRow::decode(&value).map(|saved| saved.head()).unwrap_or_default();
            return;
        }
        if let Some(key) = Key::from_bytes(&key)
            && let Ok(object) = postcard::from_bytes(&value)
        {
            self.add_object(key, object);
            return;
        }

        // The other rows are counters, which the image recomputes. Each comes after all of an inode's objects. Keep a
        // torn inode's stored block count, because it shows whether the gap lost any data.
        let Some(ino) = self.unfinished.take() else { return };
        if key == keys::block_count(ino) && self.torn.contains(&ino) {
            self.block_counts.insert(ino, keys::decode(&value));
        }
    }

    /// Adds an object to the image, and updates the head to match, because the head's row may be lost.
    fn add_object(&mut self, key: Key, object: Object) {
        match (&key.part, &object) {
            (Part::Entry(name), Object::Entry(entry)) => self.entries.push((key.ino, name.clone(), *entry)),
            (_, Object::Inode(known)) => self.head.lock_services = self.head.lock_services.max(known.lock.0),
            (_, Object::Patched(_)) => self.head.has_patches = true,
            _ => {}
        }
        if let Some(run) = object.run() {
            self.head.last_mount = self.head.last_mount.max(run.extent.mount.0);
        }

        self.found.insert(key.ino);
        self.unfinished = Some(key.ino);
        self.image.set(key, Some(object));
    }

    /// Makes the collected rows consistent. Returns the state, and one line for each loss.
    pub(crate) fn finish(mut self) -> (Head, Image, Vec<String>) {
        let mut losses = self.remove_incomplete();
        self.recreate_directories(&mut losses);

        // Collect the paths before removing any entries, so that the report can list the lost files.
        let mut paths = Paths::default();
        for (dir, name, entry) in &self.entries {
            paths.add(*dir, name.clone(), entry.ino);
        }
        self.remove_dangling_entries(&mut losses);
        let counts = self.counts();
        self.report_lost_entries(&counts, &mut losses);

        // The directory for the orphans needs an unused inode number, even if the head is lost.
        self.head.next_ino = self.head.next_ino.max(self.found.last().map_or(0, |ino| ino.0 + 1));
        for (dir, name, entry) in self.name_orphans(&counts) {
            losses.entry(entry.ino).or_insert_with(|| "restored, but its original name is lost".into());
            self.image.set(Key::new(dir, Part::Entry(name.clone())), Some(Object::Entry(entry)));
            paths.add(dir, name.clone(), entry.ino);
            self.entries.push((dir, name, entry));
        }

        self.correct_counts();
        let lines = losses.into_iter().map(|(ino, loss)| format!("{}: {loss}", paths.path_of(ino))).collect();
        (self.head, self.image, lines)
    }

    /// Removes the entries whose inodes are lost or were left out.
    fn remove_dangling_entries(&mut self, losses: &mut BTreeMap<Ino, String>) {
        for (dir, name, entry) in std::mem::take(&mut self.entries) {
            if self.found.contains(&entry.ino) {
                self.entries.push((dir, name, entry));
            } else {
                self.image.set(Key::new(dir, Part::Entry(name)), None);
                losses.insert(entry.ino, "not restored, because its inode or part of its data is lost".into());
            }
        }
    }

    /// Adds a loss for each directory that has fewer entries than its inode says.
    fn report_lost_entries(&self, counts: &BTreeMap<Ino, Counts>, losses: &mut BTreeMap<Ino, String>) {
        for ino in self.found.iter().copied() {
            let found = counts.get(&ino).map_or(0, |counts| counts.entries);
            if let Some(Extra::Directory { entries, .. }) = self.image.inode(ino).map(|inode| inode.extra)
                && entries > found
            {
                losses.insert(ino, format!("{} of its {entries} entries are lost", entries - found));
            }
        }
    }

    /// Removes each file whose inode is lost, that was already unlinked, or that may be missing data. Returns a loss
    /// for each torn inode that is kept.
    fn remove_incomplete(&mut self) -> BTreeMap<Ino, String> {
        let mut losses = BTreeMap::new();
        for ino in self.found.clone() {
            let is_torn = self.torn.contains(&ino);
            let stays = match self.image.inode(ino) {
                Some(inode) if inode.links > 0 => !is_torn || self.has_all_data(ino, &inode),
                _ => false,
            };

            if !stays {
                self.image.remove_inode(ino, usize::MAX);
                self.found.remove(&ino);
            } else if is_torn {
                losses.insert(ino, "some extended attributes may be missing".into());
            }
        }
        losses
    }

    /// Whether a torn inode has definitely not lost any data blocks.
    fn has_all_data(&self, ino: Ino, inode: &Inode) -> bool {
        if inode.kind() != FileType::RegularFile {
            return true;
        }
        let blocks = self.image.block_count(ino);
        let has_no_holes = u64::from(blocks) >= inode.size.div_ceil(BLOCK_BYTES as u64);
        // Only the stored block count distinguishes a hole from a lost block.
        has_no_holes || self.block_counts.get(&ino) == Some(&blocks)
    }

    /// Recreates the directories whose inodes are lost, with their remaining entries.
    fn recreate_directories(&mut self, losses: &mut BTreeMap<Ino, String>) {
        let mut lost: BTreeSet<Ino> = self.entries.iter().map(|(dir, ..)| *dir).chain([Ino::ROOT]).collect();
        lost.retain(|dir| !self.found.contains(dir));
        for (dir, name, entry) in self.entries.iter().filter(|(dir, ..)| lost.contains(dir)) {
            self.image.set(Key::new(*dir, Part::Entry(name.clone())), Some(Object::Entry(*entry)));
        }
        for dir in lost {
            self.create_directory(dir);
            losses.insert(dir, "its owner, permissions and possibly some entries are lost".into());
        }
    }

    /// Creates a directory that only root can use.
    fn create_directory(&mut self, ino: Ino) {
        let inode = Inode::empty_directory(0o700, Time::now());
        let known = Object::Inode(Box::new(StoredInode { inode, lock: LockAge::default() }));
        self.image.set(Key::new(ino, Part::Inode), Some(known));
        self.found.insert(ino);
    }

    /// Returns new entries for the inodes without a name, and for their directory.
    fn name_orphans(&mut self, counts: &BTreeMap<Ino, Counts>) -> Vec<(Ino, Name, Entry)> {
        let dir = Ino(self.head.next_ino);
        let is_orphan = |ino: &&Ino| **ino != Ino::ROOT && counts.get(ino).is_none_or(|counts| counts.names == 0);
        let entry = |(place, ino): (u64, &Ino)| {
            let kind = self.image.inode(*ino)?.kind().as_raw_mode();
            Some((dir, ino.to_string().into(), Entry { ino: *ino, kind, position: place }))
        };
        let mut entries: Vec<_> = (1..).zip(self.found.iter().filter(is_orphan)).filter_map(entry).collect();
        if !entries.is_empty() {
            self.head.next_ino += 1;
            self.create_directory(dir);
            let place = counts.get(&Ino::ROOT).map_or(0, |counts| counts.last_position) + 1;
            let entry = Entry { ino: dir, kind: FileType::Directory.as_raw_mode(), position: place };
            entries.push((Ino::ROOT, format!("lost+found-{dir}").into(), entry));
        }
        entries
    }

    fn counts(&self) -> BTreeMap<Ino, Counts> {
        let mut all = BTreeMap::<Ino, Counts>::new();
        for (dir, _, entry) in &self.entries {
            let named = all.entry(entry.ino).or_default();
            named.names += 1;
            named.parent = Some(*dir);
            let dir = all.entry(*dir).or_default();
            dir.entries += 1;
            dir.subdirectories += u32::from(entry.kind == FileType::Directory.as_raw_mode());
            dir.last_position = dir.last_position.max(entry.position);
        }
        all
    }

    fn correct_counts(&mut self) {
        let mut counts = self.counts();
        for ino in self.found.iter().copied() {
            let (Some(before), counts) = (self.image.stored_inode(ino), counts.remove(&ino).unwrap_or_default()) else {
                continue;
            };
            let mut known = before.clone();
            known.inode.links = counts.names;
            if let Extra::Directory { parent, entries, next_position: next_place } = &mut known.inode.extra {
                *parent = counts.parent.unwrap_or(Ino::ROOT);
                *entries = counts.entries;
                *next_place = (*next_place).max(counts.last_position + 1);
                known.inode.links = 2 + counts.subdirectories;
            }
            if known != before {
                self.image.set(Key::new(ino, Part::Inode), Some(Object::Inode(Box::new(known))));
            }
        }
    }
}
