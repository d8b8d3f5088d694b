//! Detects, after a restart, that the cluster has lost a committed entry.
//!
//! The log does not say which of its entries are committed, so the `committed` file records a recent one. Any earlier
//! contents of the file are still true, so it needs no flush. A missing or damaged file only disables the check.
//!
//! The `flushed` file, which holds the member's [`FlushNote`], is written the same way.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::handle::Handle;
use super::inbox::Inbox;
use crate::core::flush_note::FlushNote;
use crate::{ClusterId, Replica, RunningHash, StateMachine, Viewstamp};

const FILE: &str = "committed";
const FLUSHED_FILE: &str = "flushed";
/// Minimum interval between writes of a file.
const INTERVAL: Duration = Duration::from_micros(FlushNote::INTERVAL);

/// An entry that a cluster has committed.
type Commit = (ClusterId, Viewstamp);

/// What this member knows to be committed, in this run or an earlier one.
#[derive(Default)]
pub(super) struct CommitNote(Mutex<Known>);

#[derive(Default)]
struct Known {
    last: Option<Commit>,
    lost: Option<Viewstamp>,
    flushed: Option<FlushNote>,
}

impl CommitNote {
    /// Advances the note to the replica's last commit, after checking that the log contains the noted entry.
    pub(super) fn follow(&self, replica: &Replica<impl StateMachine>) {
        let Some(cluster) = replica.view().map(|view| view.cluster) else { return };
        let mut known = self.0.lock();
        known.flushed = FlushNote::of(replica);
        let noted = known.last.filter(|(of, _)| *of == cluster).map(|(_, entry)| entry).unwrap_or_default();
        if replica.commit() > noted {
            known.last = Some((cluster, replica.commit()));
        }
        if known.lost.is_none() && replica.has_lost(noted) {
            known.lost = Some(noted);
            tracing::error!(
                entry = %noted,
                "committed entries are lost, probably because another member started from an older copy of its data; \
                 check the data that the locks protect"
            );
        }
    }
}

/// Reads the note from the last run. The returned task keeps both files up to date, and never finishes.
pub(super) fn persist_in(dir: &Path, inbox: Arc<Inbox>) -> impl Future<Output = ()> + use<> {
    let path = dir.join(FILE);
    let flushed_path = dir.join(FLUSHED_FILE);
    let mut written = read(&path);
    let mut written_flushed = None;
    inbox.commit_note.0.lock().last = written;
    async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Known { last, flushed, .. } = *inbox.commit_note.0.lock();
            update(&flushed_path, flushed, &mut written_flushed).await;
            update(&path, last, &mut written).await;
        }
    }
}

/// The flush note in this data directory.
pub(super) fn read_flush_note(dir: &Path) -> Option<FlushNote> {
    read(&dir.join(FLUSHED_FILE))
}

async fn update<T: Copy + PartialEq + Serialize + Send + 'static>(
    path: &Path,
    last: Option<T>,
    written: &mut Option<T>,
) {
    if last == *written {
        return;
    }
    let Some(note) = last else { return };
    let file = path.to_owned();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || write(file, note)).await {
        tracing::debug!(%error, path = %path.display(), "cannot write the commit note");
    }
    *written = last;
}

fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let bytes = fs::read(path).ok()?;
    let (hash, note): (u64, &[u8]) = postcard::from_bytes(&bytes).ok()?;
    if hash != RunningHash::of(note) {
        return None;
    }
    postcard::from_bytes(note).ok()
}

/// Overwrites the file in place, because ext4 flushes a file that is truncated or renamed.
fn write(path: PathBuf, note: impl Serialize) -> io::Result<()> {
    let bytes = postcard::to_vec(&note).and_then(|bytes| postcard::to_vec(&(RunningHash::of(&bytes), bytes)));
    File::options().write(true).create(true).truncate(false).open(path)?.write_all(&bytes.map_err(io::Error::other)?)
}

impl Handle {
    /// The last commit that this member knew of when it found that committed entries had been lost, which happens if
    /// another member starts from an older copy of its store. A restart clears it.
    pub fn lost_commit(&self) -> Option<Viewstamp> {
        self.shared.inbox.commit_note.0.lock().lost
    }
}
