//! Watching the locks with a common prefix; see [`follower`](crate::core::follower).

use std::collections::BTreeMap;

use lock_protocol::{Changes, FetchChanges, LockEvent, LockName, LocksPage, PAGE_MAX_ENTRIES, ReadLocks, WatchedLock};

use crate::core::follower::{Follower, Question, Watched};

/// An event from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The current state, which replaces everything reported so far. It is sent first, and again if
    /// changes were missed because of a failover or a slow consumer.
    State(WatchedState),
    /// The next change.
    Change(LockEvent),
    /// No primary has responded for nine tenths of the client's lease. The locks may have changed since,
    /// and another process may be the leader. The watch keeps trying.
    Silent,
    /// A primary is responding again. The events since [`WatchEvent::Silent`] delivered either its state
    /// or the first of the missed changes.
    Resumed,
}

/// A snapshot of the locks that have holders or waiters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchedState {
    /// The op number at that moment. Later changes have higher op numbers.
    pub op: u64,
    /// The locks, by name.
    pub locks: BTreeMap<LockName, WatchedLock>,
}

impl WatchedState {
    /// Applies a change, so that the state stays current.
    pub fn apply(&mut self, event: &LockEvent) {
        self.op = event.op;
        let free = || WatchedLock::free(event.name.clone());
        let lock = self.locks.entry(event.name.clone()).or_insert_with(free);
        lock.apply(&event.change);
        if lock.is_free() {
            self.locks.remove(&event.name);
        }
    }
}

/// The next request to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchQuestion {
    /// Read this page. The answer goes to [`Watching::on_page`].
    Read(ReadLocks),
    /// Fetch these changes. The answer goes to [`Watching::on_changes`].
    Fetch(FetchChanges),
}

impl Watched for WatchedState {
    type Key = LockName;
    type Entry = WatchedLock;
    type Change = LockEvent;
    type Event = WatchEvent;

    const SILENT: WatchEvent = WatchEvent::Silent;
    const RESUMED: WatchEvent = WatchEvent::Resumed;
    const CHANGED: fn(LockEvent) -> WatchEvent = WatchEvent::Change;

    fn add(&mut self, lock: WatchedLock) -> LockName {
        let name = lock.name.clone();
        self.locks.insert(name.clone(), lock);
        name
    }

    fn locate(event: &LockEvent) -> (u64, LockName) {
        (event.op, event.name.clone())
    }

    fn change(&mut self, event: LockEvent) {
        self.apply(&event);
    }

    fn into_event(self, op: u64) -> WatchEvent {
        WatchEvent::State(WatchedState { op, ..self })
    }
}

/// A watch on locks.
#[derive(Debug)]
pub struct Watching {
    pub(crate) follower: Follower<WatchedState>,
    /// The watch covers only the lock whose name is the prefix.
    is_exact: bool,
}

impl Watching {
    /// Begins a watch.
    pub fn new(prefix: impl Into<String>) -> Watching {
        Watching { follower: Follower::new(prefix.into()), is_exact: false }
    }

    /// Begins a watch on a single lock. Servers only support prefixes, so the watch ignores longer names.
    pub fn exact(name: &LockName) -> Watching {
        Watching { is_exact: true, ..Watching::new(name.as_str()) }
    }

    /// Called when no primary is responding.
    pub fn on_silence(&mut self) {
        self.follower.on_silence();
    }

    /// The next thing to report.
    pub fn next_event(&mut self) -> Option<WatchEvent> {
        self.follower.next_event()
    }

    /// What to ask the primary. Call this when [`Watching::next_event`] returns nothing, and again if there was no
    /// answer.
    pub fn question(&self) -> WatchQuestion {
        // A name sorts before all longer names that begin with it.
        let limit = if self.is_exact { 1 } else { u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX) };
        match self.follower.question() {
            Question::Read(after) => {
                WatchQuestion::Read(ReadLocks { prefix: self.follower.prefix.clone(), after, limit, watch: true })
            }
            Question::Fetch(fetch) => WatchQuestion::Fetch(fetch),
        }
    }

    /// Handles the answer to [`WatchQuestion::Read`].
    pub fn on_page(&mut self, mut page: LocksPage) {
        page.locks.retain(|lock| self.covers(&lock.name));
        self.follower.on_page(page.op, page.locks, page.more && !self.is_exact, page.position);
    }

    /// Handles the answer to [`WatchQuestion::Fetch`].
    pub fn on_changes(&mut self, changes: Changes) {
        let Changes::Next { mut events, position } = changes else { return self.follower.read_again() };
        events.retain(|event| self.covers(&event.name));
        self.follower.on_changes(events, position);
    }

    fn covers(&self, name: &LockName) -> bool {
        !self.is_exact || name.as_str() == self.follower.prefix
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use lock_protocol::{FencingToken, Holder, LockChange, Mode, SessionId, WatchPosition, WatchedHolder};

    use super::*;

    const START: WatchPosition = WatchPosition { watch: 7, next: 0 };

    fn name(text: &str) -> LockName {
        LockName::new(text).expect("a name")
    }

    fn holder(token: u64) -> Holder {
        let client = "c".to_owned();
        let host = "h".to_owned();
        let session = SessionId(token);
        let token = FencingToken(token);
        Holder { session, client, host, pid: 1, mode: Mode::Exclusive, token, since_ms: 0 }
    }

    fn lock(text: &str, token: u64) -> WatchedLock {
        let holders = vec![WatchedHolder { holder: holder(token), value: None }];
        WatchedLock { name: name(text), holders, waiters: Vec::new() }
    }

    fn page(op: u64, locks: &[(&str, u64)], more: bool, is_first: bool) -> LocksPage {
        let locks = locks.iter().map(|(text, token)| lock(text, *token)).collect();
        LocksPage { op, locks, more, position: is_first.then_some(START) }
    }

    fn granted(op: u64, text: &str) -> LockEvent {
        LockEvent { op, name: name(text), change: LockChange::Granted(holder(op)) }
    }

    fn released(op: u64, text: &str, token: u64) -> LockEvent {
        let change = LockChange::Released { session: SessionId(token), token: FencingToken(token) };
        LockEvent { op, name: name(text), change }
    }

    fn changes(events: Vec<LockEvent>, next: u64) -> Changes {
        Changes::Next { events, position: WatchPosition { next, ..START } }
    }

    /// The state's op, and the holders' tokens by lock.
    fn state(watching: &mut Watching) -> (u64, String) {
        let Some(WatchEvent::State(state)) = watching.next_event() else { panic!("no state") };
        let locks = state.locks.values().map(|lock| format!("{}={}", lock.name, lock.holders[0].holder.token));
        (state.op, locks.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_watch_reports_the_state_and_then_each_change() {
        let mut watching = Watching::new("a");
        let WatchQuestion::Read(read) = watching.question() else { panic!("no state is known") };
        assert!(read.watch && read.after.is_none() && read.prefix == "a");
        watching.on_page(page(5, &[("a", 4)], false, true));
        assert_eq!(state(&mut watching), (5, "a=4".to_owned()));
        assert_matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position == START);
        watching.on_changes(changes(vec![granted(6, "ab")], 1));
        assert_eq!(watching.next_event(), Some(WatchEvent::Change(granted(6, "ab"))));
        assert_matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position.next == 1);
    }

    #[test]
    fn l26_a_state_read_in_several_pages_is_consistent_as_of_one_op() {
        let mut watching = Watching::new("");
        watching.on_page(page(10, &[("a", 3), ("b", 4)], true, true));
        watching.on_page(page(20, &[("c", 5), ("d", 15)], true, false));
        watching.on_page(page(30, &[("e", 6)], false, false));
        // "b" was released after its page was read, and "bb" is new. "d" is already in its page.
        let missed = vec![released(12, "b", 4), granted(15, "d"), granted(25, "bb")];
        watching.on_changes(changes(missed, 3));
        assert_eq!(watching.next_event(), None, "there may be more changes up to op 30");
        assert_matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.wait_ms == 0);
        watching.on_changes(changes(vec![released(28, "c", 5), granted(31, "f")], 5));
        assert_eq!(state(&mut watching), (30, "a=3 bb=25 d=15 e=6".to_owned()));
        assert_eq!(watching.next_event(), Some(WatchEvent::Change(granted(31, "f"))));
        assert_eq!(watching.next_event(), None);
    }

    #[test]
    fn each_page_request_keeps_the_watch_alive_on_the_server() {
        let mut watching = Watching::new("");
        watching.on_page(page(10, &[("a", 3)], true, true));
        let WatchQuestion::Read(read) = watching.question() else { panic!("there are more pages") };
        assert!(read.watch && read.after == Some(name("a")));
        let later = WatchPosition { next: 9, ..START };
        watching.on_page(LocksPage { position: Some(later), ..page(20, &[("b", 4)], false, false) });
        assert_matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position == START,
            "the changes between the pages are needed");
    }

    #[test]
    fn l26_a_page_from_another_primary_restarts_the_read() {
        let mut watching = Watching::new("");
        watching.on_page(page(10, &[("a", 3)], true, true));
        let elsewhere = WatchPosition { watch: 8, next: 0 };
        watching.on_page(LocksPage { position: Some(elsewhere), ..page(20, &[("b", 4)], false, false) });
        assert_matches!(watching.question(), WatchQuestion::Read(read) if read.after.is_none());
        watching.on_page(LocksPage { position: Some(elsewhere), ..page(21, &[("b", 4)], false, false) });
        assert_eq!(state(&mut watching), (21, "b=4".to_owned()));
    }

    #[test]
    fn silence_is_reported_once_and_ends_after_the_missed_changes_or_the_new_state() {
        let mut watching = Watching::new("");
        watching.on_page(page(5, &[("a", 4)], false, true));
        watching.next_event();
        watching.on_silence();
        watching.on_silence();
        assert_matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.wait_ms == 0);
        watching.on_changes(changes(vec![granted(6, "b")], 1));
        watching.on_silence();
        watching.on_changes(Changes::Lost);
        let events: Vec<_> = std::iter::from_fn(|| watching.next_event()).collect();
        let change = WatchEvent::Change(granted(6, "b"));
        assert_eq!(events, [WatchEvent::Silent, change, WatchEvent::Resumed, WatchEvent::Silent]);
        watching.on_page(page(9, &[("b", 8)], false, true));
        assert_eq!(state(&mut watching), (9, "b=8".to_owned()));
        assert_eq!(watching.next_event(), Some(WatchEvent::Resumed));
    }

    #[test]
    fn a_watch_of_one_lock_ignores_longer_names() {
        for (first, expected) in [("leader", "leader=4"), ("leader-test", "")] {
            let mut watching = Watching::exact(&name("leader"));
            watching.on_page(page(5, &[(first, 4)], true, true));
            assert_eq!(state(&mut watching), (5, expected.to_owned()));
            watching.on_changes(changes(vec![granted(6, "leader/2"), granted(7, "leader")], 2));
            assert_eq!(watching.next_event(), Some(WatchEvent::Change(granted(7, "leader"))));
            assert_eq!(watching.next_event(), None);
        }
    }

    #[test]
    fn l26_after_missed_changes_a_watch_reports_the_state_again() {
        let mut watching = Watching::new("");
        watching.on_page(page(5, &[("a", 4)], false, true));
        watching.next_event();
        watching.on_changes(Changes::Lost);
        assert_eq!(watching.next_event(), None);
        assert_matches!(watching.question(), WatchQuestion::Read(read) if read.watch);
        watching.on_page(page(9, &[("b", 8)], false, true));
        assert_eq!(state(&mut watching), (9, "b=8".to_owned()));
    }
}
