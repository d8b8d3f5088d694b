//! Checks whether the file system is consistent.

use std::collections::BTreeMap;

use super::image::{Image, Object, Part};
use crate::model::inode::{Extra, Ino, Inode};

/// Most problems that are reported.
const PROBLEMS_MAX: usize = 1000;

/// What all directory entries together say about an inode.
#[derive(Debug, Default)]
struct Found {
    /// Number of names.
    names: u32,
    /// For a directory: its entries, and the directories among them.
    entries: u64,
    directories: u32,
    /// The directory that contains the name of the inode that was found last.
    parent: Option<Ino>,
}

/// Returns one line for each problem.
pub(crate) fn check(image: &Image) -> Vec<String> {
    let mut inodes: BTreeMap<Ino, &Inode> = BTreeMap::new();
    let mut found: BTreeMap<Ino, Found> = BTreeMap::new();
    let mut problems = Vec::new();
    for (key, object) in image.range(..) {
        match (&key.part, object) {
            (Part::Inode, Object::Inode(known)) => drop(inodes.insert(key.ino, &known.inode)),
            (Part::Entry(name), Object::Entry(entry)) => {
                let kind = image.inode(entry.ino).map(|inode| inode.kind().as_raw_mode());
                if kind != Some(entry.kind) {
                    let name = String::from_utf8_lossy(name);
                    problems.push(format!("directory {}: '{name}' has no inode {} of its type", key.ino, entry.ino));
                }
                let child = found.entry(entry.ino).or_default();
                child.names += 1;
                child.parent = Some(key.ino);
                let is_directory = image.inode(entry.ino).is_some_and(Inode::is_directory);
                let dir = found.entry(key.ino).or_default();
                dir.entries += 1;
                dir.directories += u32::from(is_directory);
            }
            (Part::Attribute(_), Object::Attribute(_))
            | (Part::Ranges, Object::Ranges(_))
            | (Part::Block(_), Object::Block(_) | Object::Run(_)) => {
                if !inodes.contains_key(&key.ino) {
                    problems.push(format!("inode {} does not exist, but a part of it does", key.ino));
                }
            }
            _ => problems.push(format!("inode {}: a part has the wrong type", key.ino)),
        }
        if problems.len() >= PROBLEMS_MAX {
            return problems;
        }
    }
    let nothing = Found::default();
    for (ino, inode) in inodes {
        let found = found.get(&ino).unwrap_or(&nothing);
        problems.extend(problem_of(ino, inode, found));
    }
    problems.truncate(PROBLEMS_MAX);
    problems
}

fn problem_of(ino: Ino, inode: &Inode, found: &Found) -> Option<String> {
    let Extra::Directory { parent, entries, .. } = inode.extra else {
        let differs = inode.links != found.names;
        return differs.then(|| format!("inode {ino} has {} names, but counts {}", found.names, inode.links));
    };
    let names = if ino == Ino::ROOT { 1 } else { found.names };
    if inode.links == 0 && found.entries == 0 && names == 0 {
        // Removed, but a program still uses it.
        return None;
    }
    if names != 1 {
        return Some(format!("directory {ino} has {names} names"));
    }
    if ino != Ino::ROOT && found.parent != Some(parent) {
        return Some(format!("directory {ino} names {parent} as its parent, which does not contain it"));
    }
    if entries != found.entries {
        return Some(format!("directory {ino} has {} entries, but counts {entries}", found.entries));
    }
    let links = 2 + found.directories;
    (inode.links != links).then(|| format!("directory {ino} has {links} links, but counts {}", inode.links))
}
