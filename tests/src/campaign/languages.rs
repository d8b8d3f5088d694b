//! The client languages in a campaign.

use std::path::{Path, PathBuf};

/// The languages other than Rust. These are also the file names of their drivers.
const OTHERS: [&str; 4] = ["python", "node", "go", "java"];

/// The available drivers; see `driver.rs`.
#[derive(Clone, Debug, Default)]
pub struct Languages([Option<PathBuf>; OTHERS.len()]);

impl Languages {
    /// Looks for the drivers in a directory populated by `tests/scripts/build-drivers`.
    pub fn find(dir: &Path) -> Languages {
        Languages(OTHERS.map(|name| dir.join(name).canonicalize().ok()))
    }

    /// The languages without a driver. Rust clients run in their place.
    pub fn missing(&self) -> Vec<&'static str> {
        OTHERS.into_iter().zip(&self.0).filter(|(_, driver)| driver.is_none()).map(|(name, _)| name).collect()
    }

    /// The language and driver of the client in this slot. The first slot always holds a Rust client.
    pub(super) fn of(&self, slot: usize) -> (&'static str, Option<&Path>) {
        let other = slot.checked_sub(1).and_then(|at| Some((*OTHERS.get(at)?, Some(self.0[at].as_deref()?))));
        other.unwrap_or(("rust", None))
    }
}
