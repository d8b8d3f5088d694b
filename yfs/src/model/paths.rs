//! Turns inode numbers into paths, for reporting damaged files and lost changes.

use std::collections::BTreeMap;

use super::inode::{Ino, Name};

/// Maps a set of inodes to one parent directory and name each.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paths(BTreeMap<Ino, (Ino, Name)>);

impl Paths {
    pub(crate) fn add(&mut self, dir: Ino, name: Name, ino: Ino) {
        self.0.insert(ino, (dir, name));
    }

    pub(crate) fn remove(&mut self, ino: Ino) {
        self.0.remove(&ino);
    }

    /// An inode's parent directory and name.
    pub(crate) fn entry(&self, ino: Ino) -> Option<(Ino, &Name)> {
        self.0.get(&ino).map(|(dir, name)| (*dir, name))
    }

    /// The inodes that last had this name. There are several if the file was replaced.
    pub(crate) fn inodes_named(&self, dir: Ino, name: &[u8]) -> Vec<Ino> {
        self.0.iter().filter(|(_, entry)| entry.0 == dir && entry.1 == name).map(|(ino, _)| *ino).collect()
    }

    /// The path of a name in a directory.
    pub(crate) fn of_entry(&self, dir: Ino, name: &Name) -> String {
        format!("{}/{}", self.path_of(dir).trim_end_matches('/'), one_line(name))
    }

    /// The path from the root, as a single line. It starts with an inode number if a name is missing.
    pub(crate) fn path_of(&self, mut ino: Ino) -> String {
        let mut path = String::new();
        // The bound guards against cycles.
        for _ in 0..self.0.len() {
            let Some((dir, name)) = self.0.get(&ino) else { break };
            path = format!("/{}{path}", one_line(name));
            ino = *dir;
        }
        match ino {
            Ino::ROOT if path.is_empty() => "/".into(),
            Ino::ROOT => path,
            _ => format!("inode {ino}{path}"),
        }
    }
}

fn one_line(name: &Name) -> String {
    String::from_utf8_lossy(name).replace('\n', "\\n")
}
