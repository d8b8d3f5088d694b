//! The steps of a watch, for locks and for semaphores (L26).
//!
//! The watch first reads the state page by page, and then fetches the changes. The pages show the state at different
//! ops, so before the watch reports the state, it applies all changes up to the last page's op, except those that a
//! page already contains. The result is the state as of that op. Every later change is then reported exactly once.

use std::collections::VecDeque;
use std::fmt::Debug;

use lock_protocol::{FetchChanges, WATCH_WAIT_MAX_MS, WatchPosition};

/// The state that a watch reads.
pub(crate) trait Watched: Debug + Default {
    /// Orders the entries in the pages.
    type Key: Clone + Debug + Ord;
    type Entry;
    type Change;
    /// What the watch reports.
    type Event: Debug;

    const SILENT: Self::Event;
    const RESUMED: Self::Event;
    const CHANGED: fn(Self::Change) -> Self::Event;

    /// Adds an entry from a page, and returns its key.
    fn add(&mut self, entry: Self::Entry) -> Self::Key;
    /// A change's op, and the key of its entry.
    fn locate(change: &Self::Change) -> (u64, Self::Key);
    fn change(&mut self, change: Self::Change);
    /// The event that reports this state at this op.
    fn into_event(self, op: u64) -> Self::Event;
}

/// The next request to the primary.
pub(crate) enum Question<K> {
    /// Read the page after this key. Each page must renew the watch, so that the server does not forget
    /// it before the last one.
    Read(Option<K>),
    Fetch(FetchChanges),
}

/// A watch on all entries with a common prefix.
#[derive(Debug)]
pub(crate) struct Follower<W: Watched> {
    pub(crate) prefix: String,
    /// The watch has reported silence, but not yet its end.
    is_silent: bool,
    /// `None` once the state has been reported.
    unreported: Option<Unreported<W>>,
    /// `None` before the first page.
    position: Option<WatchPosition>,
    events: VecDeque<W::Event>,
}

#[derive(Debug)]
struct Unreported<W: Watched> {
    state: W,
    /// The last key and the op of every page but the last.
    pages: Vec<(W::Key, u64)>,
    /// The last page's op, once it has been read.
    op: Option<u64>,
}

impl<W: Watched> Unreported<W> {
    /// Applies a change if its entry's page was read before it happened. The change must not be later than the last
    /// page.
    fn apply_if_missing(&mut self, change: W::Change) {
        let (change_op, key) = W::locate(&change);
        let page = self.pages.partition_point(|(last_key, _)| *last_key < key);
        // The last page is not in the list, and already contains the change.
        let Some(&(_, page_op)) = self.pages.get(page) else { return };
        if change_op > page_op {
            self.state.change(change);
        }
    }
}

impl<W: Watched> Follower<W> {
    pub(crate) fn new(prefix: String) -> Self {
        let mut follower = Follower { prefix, is_silent: false, unreported: None, position: None, events: [].into() };
        follower.read_again();
        follower
    }

    /// Called when the server does not have all changes since the position.
    pub(crate) fn read_again(&mut self) {
        self.unreported = Some(Unreported { state: W::default(), pages: Vec::new(), op: None });
        self.position = None;
    }

    /// Called when no primary is responding.
    pub(crate) fn on_silence(&mut self) {
        if !std::mem::replace(&mut self.is_silent, true) {
            self.events.push_back(W::SILENT);
        }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent
    }

    pub(crate) fn next_event(&mut self) -> Option<W::Event> {
        self.events.pop_front()
    }

    /// What to ask the primary next: a page while the state is incomplete, and then the changes.
    pub(crate) fn question(&self) -> Question<W::Key> {
        if let Some(unreported) = &self.unreported
            && unreported.op.is_none()
        {
            let last_key = unreported.pages.last().map(|(key, _)| key.clone());
            return Question::Read(last_key);
        }
        let Some(position) = self.position else { return Question::Read(None) };

        // Reporting the state, or the end of a silence, must not wait for the next change.
        let wait_ms = if self.is_silent || self.unreported.is_some() { 0 } else { WATCH_WAIT_MAX_MS };
        Question::Fetch(FetchChanges { prefix: self.prefix.clone(), position, wait_ms })
    }

    /// Handles the answer to [`Question::Read`]: a page of the state at `op`. `more` says whether more pages follow.
    pub(crate) fn on_page(&mut self, op: u64, entries: Vec<W::Entry>, more: bool, position: Option<WatchPosition>) {
        let Some(unreported @ Unreported { op: None, .. }) = &mut self.unreported else { return };
        // Only the watch that served the last page is sure to have all changes up to it. A deposed primary can still
        // answer for an earlier page's watch, but lacks its successor's changes.
        if let (Some(first), Some(this)) = (self.position, position)
            && first.watch != this.watch
        {
            return self.read_again();
        }
        // Keep the first page's position, because that page lacks all changes after it.
        self.position = self.position.or(position);

        let mut last_key = None;
        for entry in entries {
            last_key = Some(unreported.state.add(entry));
        }
        if more && let Some(last_key) = last_key {
            unreported.pages.push((last_key, op));
            return;
        }

        // A server that was asked for a position returns one. Without it, the watch could not fetch changes.
        if self.position.is_none() {
            return self.read_again();
        }
        // A single page shows the state at one op, so it needs no changes.
        if unreported.pages.is_empty() {
            return self.report(op, Vec::new());
        }
        unreported.op = Some(op);
    }

    /// Handles the answer to [`Question::Fetch`]. If the state has not been reported yet, the changes up to its last
    /// page's op are folded into it. All other changes are reported as events.
    pub(crate) fn on_changes(&mut self, changes: Vec<W::Change>, position: WatchPosition) {
        let Some(unreported) = &mut self.unreported else {
            self.position = Some(position);
            return self.report(0, changes);
        };
        let Some(op) = unreported.op else { return };
        self.position = Some(position);
        let (earlier, later): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| W::locate(change).0 <= op);
        // An answer that contains only earlier changes may have been truncated, so the watch fetches again.
        let has_all = earlier.is_empty() || !later.is_empty();
        for change in earlier {
            unreported.apply_if_missing(change);
        }
        if has_all {
            self.report(op, later);
        }
    }

    /// Reports the state at `op` if it has not been reported yet, followed by the changes.
    fn report(&mut self, op: u64, changes: Vec<W::Change>) {
        self.events.extend(self.unreported.take().map(|unreported| unreported.state.into_event(op)));
        self.events.extend(changes.into_iter().map(W::CHANGED));
        if std::mem::take(&mut self.is_silent) {
            self.events.push_back(W::RESUMED);
        }
    }
}
