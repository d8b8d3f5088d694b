//! The languages of the clients in a campaign.

use std::path::{Path, PathBuf};

/// Languages besides Rust. Their drivers have these file names.
const OTHERS: [&str; 4] = ["python", "node", "go", "java"];

/// The drivers that are there; see `driver.rs`.
#[derive(Clone, Debug, Default)]
pub struct Languages([Option<PathBuf>; OTHERS.len()]);

impl Languages {
    /// Looks for the drivers in a directory that `tests/scripts/build-drivers` has filled.
    pub fn find(dir: &Path) -> Languages {
        Languages(OTHERS.map(|name| dir.join(name).canonicalize().ok()))
    }

    /// Languages without a driver. Rust clients take their places.
    pub fn missing(&self) -> Vec<&'static str> {
        OTHERS.into_iter().zip(&self.0).filter(|(_, driver)| driver.is_none()).map(|(name, _)| name).collect()
    }

    /// Language and driver of the client in this place. The first place always has a Rust client.
    pub(super) fn of(&self, slot: usize) -> (&'static str, Option<&Path>) {
        let other = slot.checked_sub(1).and_then(|at| Some((*OTHERS.get(at)?, Some(self.0[at].as_deref()?))));
        other.unwrap_or(("rust", None))
    }
}
