//! The files that a member keeps open.

use std::path::PathBuf;

use crate::{Durability, NodeSettings};

impl NodeSettings {
    /// The files of this member's store.
    pub fn store_files(&self) -> Vec<PathBuf> {
        let memory_dir = (self.durability == Durability::Ring).then_some(&self.memory_dir);
        [&self.data_dir].into_iter().chain(memory_dir).flat_map(|dir| nvm_log::Store::files(dir)).collect()
    }
}
