//! Turns inode numbers into paths, to name damaged files.

use std::collections::BTreeMap;

use crate::model::inode::{Ino, Name};

/// One directory and name for each of some inodes.
#[derive(Debug, Default)]
pub(crate) struct Paths(BTreeMap<Ino, (Ino, Name)>);

impl Paths {
    pub(crate) fn add(&mut self, dir: Ino, name: Name, ino: Ino) {
        self.0.insert(ino, (dir, name));
    }

    /// The path from the root, on one line. It begins with an inode number if a name is missing.
    pub(crate) fn of(&self, mut ino: Ino) -> String {
        let mut path = String::new();
        // The limit ends a cycle.
        for _ in 0..self.0.len() {
            let Some((dir, name)) = self.0.get(&ino) else { break };
            path = format!("/{}{path}", String::from_utf8_lossy(name).replace('\n', "\\n"));
            ino = *dir;
        }
        match ino {
            Ino::ROOT if path.is_empty() => "/".into(),
            Ino::ROOT => path,
            _ => format!("inode {ino}{path}"),
        }
    }
}
