//! Watching the locks with a common prefix (L26).
//!
//! The watch first reads the state, page by page, and then fetches the changes. The pages show the
//! state at different ops. So before the watch reports the state, it applies all changes up to the
//! op of the last page, except those that a page already contains. The result is the state at the
//! op of the last page. Every later change follows exactly once.

use std::collections::{BTreeMap, VecDeque};

use lock_protocol::{
    Changes, FetchChanges, LockEvent, LockName, LocksPage, PAGE_MAX_ENTRIES, ReadLocks, WatchPosition, WatchedLock,
};

/// How long the server may wait for a change, in ms.
pub(crate) const WAIT_MS: u32 = 5_000;

/// What a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The current state. It replaces everything that the watch has reported before. It comes first,
    /// and again if changes were missed: after a fail-over, or if the program was too slow.
    State(WatchedState),
    /// The next change.
    Change(LockEvent),
    /// No primary has answered for nine tenths of the client's lease. The locks may have changed
    /// meanwhile, and another program may be the leader. The watch keeps trying.
    Silent,
    /// A primary answers again. The events since [`WatchEvent::Silent`] have brought its state or the
    /// first of the missed changes.
    Resumed,
}

/// The locks that are held or waited for at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchedState {
    /// Number of the op at that moment. Later changes have greater op numbers.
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

/// The next question to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchQuestion {
    /// Read this page. The answer goes to [`Watching::on_page`].
    Read(ReadLocks),
    /// Fetch these changes. The answer goes to [`Watching::on_changes`].
    Fetch(FetchChanges),
}

/// A watch.
#[derive(Debug)]
pub struct Watching {
    prefix: String,
    /// The watch covers only the lock whose name is `prefix`.
    is_exact: bool,
    /// The watch has reported silence, and not yet its end.
    is_silent: bool,
    step: WatchStep,
    /// Not reported yet.
    events: VecDeque<WatchEvent>,
}

#[derive(Debug)]
enum WatchStep {
    /// Reads pages.
    Reading(PartialState),
    /// Fetches the changes up to the last page.
    CatchingUp(PartialState, WatchPosition),
    /// Has reported the state.
    Following(WatchPosition),
}

/// What was read so far.
#[derive(Debug, Default)]
struct PartialState {
    state: WatchedState,
    /// Last lock name and op of each page, except for the last page.
    pages: Vec<(LockName, u64)>,
    /// Position after the first page.
    position: Option<WatchPosition>,
}

impl PartialState {
    /// Applies a change unless the page with this lock contains it.
    fn apply(&mut self, event: &LockEvent) {
        let page = self.pages.partition_point(|(last, _)| *last < event.name);
        let read_op = self.pages.get(page).map_or(self.state.op, |(_, op)| *op);
        if event.op > read_op {
            let op = self.state.op;
            self.state.apply(event);
            self.state.op = op;
        }
    }
}

impl Watching {
    /// Begins a watch.
    pub fn new(prefix: impl Into<String>) -> Watching {
        let step = WatchStep::Reading(PartialState::default());
        Watching { prefix: prefix.into(), is_exact: false, is_silent: false, step, events: VecDeque::new() }
    }

    /// Begins a watch of one lock. Servers know only prefixes, so the watch ignores longer names.
    pub fn exact(name: &LockName) -> Watching {
        Watching { is_exact: true, ..Watching::new(name.as_str()) }
    }

    /// No primary answers.
    pub fn on_silence(&mut self) {
        if !std::mem::replace(&mut self.is_silent, true) {
            self.events.push_back(WatchEvent::Silent);
        }
    }

    /// Whether the watch has reported silence, and not yet its end.
    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// The next thing to report.
    pub fn next_event(&mut self) -> Option<WatchEvent> {
        self.events.pop_front()
    }

    /// What to ask the primary. To be called when [`Watching::next_event`] returns nothing, and again if
    /// there was no answer.
    pub fn question(&self) -> WatchQuestion {
        let fetch =
            |position, wait_ms| WatchQuestion::Fetch(FetchChanges { prefix: self.prefix.clone(), position, wait_ms });
        match &self.step {
            WatchStep::Reading(partial) => WatchQuestion::Read(ReadLocks {
                prefix: self.prefix.clone(),
                after: partial.pages.last().map(|(last, _)| last.clone()),
                // A name comes before all longer names that begin with it.
                limit: if self.is_exact { 1 } else { u32::try_from(PAGE_MAX_ENTRIES).unwrap_or(u32::MAX) },
                // Also for later pages, so that the server does not forget the watch before the last one.
                watch: true,
            }),
            WatchStep::CatchingUp(_, position) => fetch(*position, 0),
            WatchStep::Following(position) => fetch(*position, if self.is_silent { 0 } else { WAIT_MS }),
        }
    }

    /// The answer to [`WatchQuestion::Read`].
    pub fn on_page(&mut self, mut page: LocksPage) {
        page.locks.retain(|lock| self.covers(&lock.name));
        page.more &= !self.is_exact;
        self.take_page(page);
        self.end_silence();
    }

    fn take_page(&mut self, page: LocksPage) {
        let WatchStep::Reading(partial) = &mut self.step else { return };
        partial.position = partial.position.or(page.position);
        let last = page.locks.last().map(|lock| lock.name.clone());
        partial.state.locks.extend(page.locks.into_iter().map(|lock| (lock.name.clone(), lock)));
        partial.state.op = page.op;
        if page.more
            && let Some(last) = last
        {
            partial.pages.push((last, page.op));
            return;
        }
        let partial = std::mem::take(partial);
        // A server that was asked for a position returns one.
        let Some(position) = partial.position else { return };
        match partial.pages.is_empty() {
            true => self.report_state(partial.state, position),
            false => self.step = WatchStep::CatchingUp(partial, position),
        }
    }

    /// The answer to [`WatchQuestion::Fetch`].
    pub fn on_changes(&mut self, changes: Changes) {
        let Changes::Next { mut events, position } = changes else {
            self.step = WatchStep::Reading(PartialState::default());
            return;
        };
        events.retain(|event| self.covers(&event.name));
        self.take_changes(events, position);
        self.end_silence();
    }

    fn take_changes(&mut self, events: Vec<LockEvent>, next: WatchPosition) {
        match &mut self.step {
            WatchStep::Reading(_) => {}
            WatchStep::Following(position) => {
                *position = next;
                self.events.extend(events.into_iter().map(WatchEvent::Change));
            }
            WatchStep::CatchingUp(partial, position) => {
                *position = next;
                let (earlier, later): (Vec<_>, Vec<_>) =
                    events.into_iter().partition(|event| event.op <= partial.state.op);
                let has_all = earlier.is_empty() || !later.is_empty();
                earlier.iter().for_each(|event| partial.apply(event));
                if has_all {
                    let state = std::mem::take(&mut partial.state);
                    self.report_state(state, next);
                    self.events.extend(later.into_iter().map(WatchEvent::Change));
                }
            }
        }
    }

    fn covers(&self, name: &LockName) -> bool {
        !self.is_exact || name.as_str() == self.prefix
    }

    fn end_silence(&mut self) {
        if matches!(self.step, WatchStep::Following(_)) && std::mem::take(&mut self.is_silent) {
            self.events.push_back(WatchEvent::Resumed);
        }
    }

    fn report_state(&mut self, state: WatchedState, position: WatchPosition) {
        self.events.push_back(WatchEvent::State(state));
        self.step = WatchStep::Following(position);
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{FencingToken, Holder, LockChange, Mode, SessionId, WatchedHolder};

    use super::*;

    const START: WatchPosition = WatchPosition { watch: 7, next: 0 };

    fn name(text: &str) -> LockName {
        LockName::new(text).expect("a name")
    }

    fn holder(token: u64) -> Holder {
        let (client, host) = ("c".to_owned(), "h".to_owned());
        let (session, token) = (SessionId(token), FencingToken(token));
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

    /// The op of the state, and the holders' tokens by lock.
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
        assert!(matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position == START));
        watching.on_changes(changes(vec![granted(6, "ab")], 1));
        assert_eq!(watching.next_event(), Some(WatchEvent::Change(granted(6, "ab"))));
        assert!(matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position.next == 1));
    }

    #[test]
    fn l26_a_state_in_several_pages_is_that_of_one_op() {
        let mut watching = Watching::new("");
        watching.on_page(page(10, &[("a", 3), ("b", 4)], true, true));
        watching.on_page(page(20, &[("c", 5), ("d", 15)], true, false));
        watching.on_page(page(30, &[("e", 6)], false, false));
        // "b" was released after its page, and "bb" is new. "d" is in its page already.
        let missed = vec![released(12, "b", 4), granted(15, "d"), granted(25, "bb")];
        watching.on_changes(changes(missed, 3));
        assert_eq!(watching.next_event(), None, "there may be more changes up to op 30");
        assert!(matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.wait_ms == 0));
        watching.on_changes(changes(vec![released(28, "c", 5), granted(31, "f")], 5));
        assert_eq!(state(&mut watching), (30, "a=3 bb=25 d=15 e=6".to_owned()));
        assert_eq!(watching.next_event(), Some(WatchEvent::Change(granted(31, "f"))));
        assert_eq!(watching.next_event(), None);
    }

    #[test]
    fn each_page_tells_the_server_that_the_watch_goes_on() {
        let mut watching = Watching::new("");
        watching.on_page(page(10, &[("a", 3)], true, true));
        let WatchQuestion::Read(read) = watching.question() else { panic!("there are more pages") };
        assert!(read.watch && read.after == Some(name("a")));
        let later = WatchPosition { next: 9, ..START };
        watching.on_page(LocksPage { position: Some(later), ..page(20, &[("b", 4)], false, false) });
        assert!(
            matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.position == START),
            "the changes between the pages are needed"
        );
    }

    #[test]
    fn silence_is_reported_once_and_ends_after_the_missed_changes_or_the_new_state() {
        let mut watching = Watching::new("");
        watching.on_page(page(5, &[("a", 4)], false, true));
        watching.next_event();
        watching.on_silence();
        watching.on_silence();
        assert!(matches!(watching.question(), WatchQuestion::Fetch(fetch) if fetch.wait_ms == 0));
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
        assert!(matches!(watching.question(), WatchQuestion::Read(read) if read.watch));
        watching.on_page(page(9, &[("b", 8)], false, true));
        assert_eq!(state(&mut watching), (9, "b=8".to_owned()));
    }
}
