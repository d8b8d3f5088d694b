//! Reads the entries that a member skipped at startup, when the replica asks for them.
//!
//! They can run to gigabytes, so they are read on a separate thread, which is joined only after it has finished. A
//! stopping member abandons that thread, which is harmless because it only reads.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use nvm_log::medium::Medium;
use nvm_log::{FileMedium, SkippedFrames, Store, StoreContents};

use crate::Entry;
use crate::shell::storage::format;

/// The skipped entries of one store.
#[derive(Debug, Default)]
pub(crate) enum SkippedReader {
    Unread(Arc<(SkippedFrames, FileMedium)>),
    Reading(JoinHandle<Vec<Entry>>),
    /// Nothing was skipped, or the replica already has the entries.
    #[default]
    Done,
}

impl SkippedReader {
    /// The reader for the store that was just opened in `dir`. It opens the file right away, because a member that is
    /// serving many clients may have no file descriptors left later.
    pub(crate) fn open(dir: &Path, opened: &StoreContents) -> Result<SkippedReader, nvm_log::Error> {
        let Some(frames) = &opened.skipped else { return Ok(SkippedReader::Done) };
        let [log, ..] = Store::files(dir);
        match File::open(log).and_then(FileMedium::new) {
            Ok(medium) => Ok(SkippedReader::Unread(Arc::new((frames.clone(), medium)))),
            Err(source) => Err(nvm_log::Error::Io { doing: "opening the data directory", source }),
        }
    }

    /// Starts reading in the background, unless it has already started.
    pub(crate) fn start(&mut self) {
        let SkippedReader::Unread(source) = self else { return };
        let source = Arc::clone(source);
        let read = move || {
            let (frames, medium) = &*source;
            read_skipped(frames, medium)
        };
        match std::thread::Builder::new().name("log-reader".into()).spawn(read) {
            Ok(thread) => *self = SkippedReader::Reading(thread),
            // The replica asks again each time a request is retried.
            Err(error) => tracing::warn!(%error, "cannot start a thread to read older log entries; trying again later"),
        }
    }

    /// Returns the entries exactly once, after the thread has read them.
    pub(crate) fn poll(&mut self) -> Option<Vec<Entry>> {
        match std::mem::take(self) {
            SkippedReader::Reading(thread) if thread.is_finished() => {
                Some(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            }
            unfinished => {
                *self = unfinished;
                None
            }
        }
    }

    /// Reads the entries on this thread instead.
    pub(crate) fn read_now(&mut self) -> Vec<Entry> {
        let SkippedReader::Unread(source) = std::mem::take(self) else { return Vec::new() };
        let (frames, medium) = &*source;
        read_skipped(frames, medium)
    }
}

/// Reads skipped entries from a store's main medium, for [`crate::Input::SkippedRead`]. A failure is no reason to stop
/// the member, because its snapshot can take their place.
pub fn read_skipped(skipped: &SkippedFrames, medium: &impl Medium) -> Vec<Entry> {
    let read = || -> Result<Vec<Entry>, Box<dyn std::error::Error>> {
        let frames = skipped.read(medium)?;
        Ok(frames.into_iter().map(|frame| format::entry_of(&frame)).collect::<Result<_, _>>()?)
    };
    match read() {
        Ok(entries) => {
            tracing::info!(entries = entries.len(), bytes = skipped.bytes(), "read the skipped log entries");
            let (_, previous_op) = skipped.previous();
            if entries.first().is_none_or(|first| first.previous.op > previous_op) {
                tracing::warn!("some older log entries are damaged, so lagging members may get a snapshot instead");
            }
            entries
        }
        Err(error) => {
            tracing::warn!(%error, "cannot read older log entries, so lagging members will get a snapshot instead");
            Vec::new()
        }
    }
}
