//! Counts a client's running critical sections, so that a close can wait for them (C5).
//!
//! A section first increments the count and then reads the flag. A close first sets the flag and then reads the count.
//! Both are in the same word, so one of the two sees the other (B5).

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The bit that is set once a close has begun.
const CLOSING: usize = 1 << (usize::BITS - 1);

#[derive(Debug, Default)]
pub(super) struct Sections {
    /// Number of running critical sections, and [`CLOSING`].
    word: AtomicUsize,
    ended: Notify,
}

/// A running critical section. Drop it after its guards.
pub(crate) struct Section<'a>(&'a Sections);

impl Drop for Section<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.end();
    }
}

impl Sections {
    /// Returns `None` if a close has begun.
    #[inline]
    pub(super) fn enter(&self) -> Option<Section<'_>> {
        let may_run = self.begin();
        let section = Section(self);
        may_run.then_some(section)
    }

    /// Counts a section until [`Sections::end`]. Returns false if a close has begun, in which case the critical section
    /// must end without running.
    #[inline]
    pub(super) fn begin(&self) -> bool {
        self.word.fetch_add(1, Ordering::AcqRel) & CLOSING == 0
    }

    #[inline]
    pub(super) fn end(&self) {
        if self.word.fetch_sub(1, Ordering::AcqRel) == CLOSING + 1 {
            self.ended.notify_waiters();
        }
    }

    pub(super) fn begin_close(&self) {
        self.word.fetch_or(CLOSING, Ordering::AcqRel);
    }

    pub(super) fn running(&self) -> usize {
        self.word.load(Ordering::Acquire) & !CLOSING
    }

    /// Resolves once no critical section is running. Call [`Sections::begin_close`] first.
    pub(super) async fn all_ended(&self) {
        loop {
            let mut ended = pin!(self.ended.notified());
            ended.as_mut().enable();
            if self.running() == 0 {
                return;
            }
            ended.await;
        }
    }
}
