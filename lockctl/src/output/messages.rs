//! Messages on stderr, written by a thread of their own.
//!
//! A full pipe or a stopped terminal (Ctrl-S) can block a write for any length of time. A process
//! that holds a lock must not be blocked, because it has to end the command before the lock is
//! lost. So messages are queued, and only the end of the program waits for them, after the locks
//! are released.

use std::io::{self, Write, stderr};
use std::sync::OnceLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// Messages that can wait to be written. Later ones are dropped.
const QUEUED_MAX: usize = 1024;
/// Time that the end of the program waits for the messages to be written.
const FINISH_MAX: Duration = Duration::from_secs(5);

static QUEUE: OnceLock<Option<SyncSender<Entry>>> = OnceLock::new();

enum Entry {
    Text(Vec<u8>),
    /// Answered after everything before it is written.
    Flush(SyncSender<()>),
}

/// Writes to stderr, in the order of the calls. Never blocks.
pub(crate) fn write(text: impl Into<Vec<u8>>) {
    if let Some(queue) = QUEUE.get_or_init(start) {
        drop(queue.try_send(Entry::Text(text.into())));
    }
}

/// Waits until everything is written, for at most [`FINISH_MAX`]. Does not wait if the queue is
/// full.
pub(crate) fn finish() {
    let Some(Some(queue)) = QUEUE.get() else { return };
    let (written, wait) = sync_channel(1);
    if queue.try_send(Entry::Flush(written)).is_ok() {
        wait.recv_timeout(FINISH_MAX).ok();
    }
}

/// Returns `None` if no thread can be started. Then no messages are written.
fn start() -> Option<SyncSender<Entry>> {
    let (queue, entries) = sync_channel(QUEUED_MAX);
    let work = move || {
        for entry in entries {
            match entry {
                // A closed stderr must not end a process that holds a lock.
                Entry::Text(text) => drop(stderr().write_all(&text)),
                Entry::Flush(written) => drop(written.send(())),
            }
        }
    };
    std::thread::Builder::new().name("stderr".to_owned()).spawn(work).ok().map(|_| queue)
}

/// [`write()`] as a writer.
#[derive(Debug)]
pub(crate) struct Stderr;

impl Write for Stderr {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        write(text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
