//! Records a history while threads, tasks or processes are running.
//!
//! An operation's call is timestamped before the call is made, its return after the answer arrives, and the end of a
//! guard before the release. A cancelled future or a panic leaves an operation with an unknown outcome. Another process
//! can supply its own timestamps.

use std::sync::{Arc, Mutex, PoisonError};

use lock_protocol::{FencingToken, Mode, SessionId};

use super::operation::{Action, Answer, History, Operation};
use super::promises::Guarantee;

/// Records a history, which all clones share.
#[derive(Clone, Debug, Default)]
pub struct Recorder(Arc<Mutex<History>>);

impl Recorder {
    /// An empty history.
    pub fn new() -> Self {
        Recorder::default()
    }

    /// The machine's monotonic clock in ns, so that histories of several processes can be merged.
    pub fn now() -> u64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        u64::try_from(now.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
    }

    /// Records that an operation is being called now.
    pub fn call(&self, lock: impl Into<String>, session: SessionId, action: Action) -> Call {
        self.call_at(lock.into(), session, action, Recorder::now())
    }

    fn call_at(&self, lock: String, session: SessionId, action: Action, called: u64) -> Call {
        let operation = Operation { session: session.0, action, called, returned: None };
        Call { recorder: self.clone(), lock: Some(lock), operation }
    }

    /// Records that an acquire is being called now.
    pub fn acquire(&self, lock: impl Into<String>, session: SessionId, mode: Mode) -> Call {
        self.call(lock, session, Action::Acquire { mode })
    }

    /// Records that an acquire was called at this time.
    pub fn acquire_at(&self, lock: impl Into<String>, session: SessionId, mode: Mode, called: u64) -> Call {
        self.call_at(lock.into(), session, Action::Acquire { mode }, called)
    }

    /// Records that a session has ended. Its client relied on it until `since` at the latest. `certain` means that the
    /// service has confirmed the end.
    pub fn end(&self, session: SessionId, since: u64, certain: bool) {
        let returned = certain.then(|| Recorder::now().max(since));
        self.history_mut(|history| history.add_end(session.0, since, returned));
    }

    /// The history so far. Drop every [`Call`] and [`Guard`] first, because outstanding operations are not included.
    pub fn history(&self) -> History {
        self.history_mut(|history| history.clone())
    }

    fn add(&self, lock: String, operation: Operation) {
        self.history_mut(|history| history.add(lock, operation));
    }

    fn history_mut<T>(&self, act: impl FnOnce(&mut History) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// An outstanding operation. Dropping it records an unknown outcome.
#[derive(Debug)]
#[must_use = "dropping it says that its outcome is unknown"]
pub struct Call {
    recorder: Recorder,
    lock: Option<String>,
    operation: Operation,
}

impl Call {
    /// The acquire was granted: the user has a guard.
    pub fn granted(self, token: FencingToken) -> Guard {
        self.granted_at(token, Recorder::now())
    }

    /// The acquire was granted and returned at this time.
    pub fn granted_at(mut self, token: FencingToken, returned: u64) -> Guard {
        let Action::Acquire { mode } = self.operation.action else { panic!("only an acquire is granted") };
        let lock = self.finish(Answer::Granted { token: token.0 }, returned);
        Guard {
            recorder: self.recorder.clone(),
            lock: Some(lock),
            session: self.operation.session,
            token: token.0,
            mode,
        }
    }

    /// The acquire was abandoned or rejected, and will never be granted.
    pub fn withdrawn(self) {
        self.withdrawn_at(Recorder::now());
    }

    /// Like [`Call::withdrawn`], but with an explicit return time.
    pub fn withdrawn_at(mut self, returned: u64) {
        self.finish(Answer::Withdrawn, returned);
    }

    /// Records that the operation has just been answered.
    pub fn answered(mut self, answer: Answer) {
        self.finish(answer, Recorder::now());
    }

    fn finish(&mut self, answer: Answer, returned: u64) -> String {
        let lock = self.lock.take().expect("a call is finished once, by a method that consumes it");
        self.operation.returned = Some((returned, answer));
        self.recorder.add(lock.clone(), self.operation.clone());
        lock
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(lock) = self.lock.take() {
            self.recorder.add(lock, self.operation.clone());
        }
    }
}

/// A user's guard. If it is dropped without a report, it counts as held until the end of its
/// session.
#[derive(Debug)]
#[must_use = "a guard that is dropped counts as held until its session ends"]
pub struct Guard {
    recorder: Recorder,
    lock: Option<String>,
    session: u64,
    token: u64,
    mode: Mode,
}

impl Guard {
    /// Records that the guard reported being valid until this time. `dropped` is the time just before its user dropped
    /// it, or `None` if it never did.
    pub fn guaranteed(&self, until: u64, dropped: Option<u64>) {
        let lock = self.lock.clone().expect("a guard ends once, by a method that consumes it");
        let guarantee = Guarantee { session: self.session, token: self.token, mode: self.mode, until, dropped };
        self.recorder.history_mut(|history| history.add_guarantee(lock, guarantee));
    }

    /// Call this just before the user drops the guard.
    pub fn release(self) {
        let now = Recorder::now();
        self.lapsed(now);
    }

    /// The guard was last seen valid at `last_valid`, and is gone now.
    pub fn lapsed(self, last_valid: u64) {
        self.lapsed_at(last_valid, Recorder::now());
    }

    /// Like [`Guard::lapsed`], with the time by which the guard was gone.
    pub fn lapsed_at(self, last_valid: u64, gone: u64) {
        self.end(last_valid, Some((gone.max(last_valid), Answer::Done)));
    }

    /// The guard was last seen valid at `last_valid`, and it is unknown when it ended.
    pub fn lost(self, last_valid: u64) {
        self.end(last_valid, None);
    }

    fn end(mut self, last_valid: u64, returned: Option<(u64, Answer)>) {
        let lock = self.lock.take().expect("a guard ends once, by a method that consumes it");
        let action = Action::Release { token: self.token };
        self.recorder.add(lock, Operation { session: self.session, action, called: last_valid, returned });
    }
}
