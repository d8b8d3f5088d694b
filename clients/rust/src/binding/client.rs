//! A client that survives `fork()`, and whose futures own their data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::engine::{CurrentUses, Queue, Sessions, Watching};
use crate::listener;
use lock_client::{LockName, SemaphoreEntry, WatchedLock};

use super::acquiring::Acquiring;
use super::revocations;
use super::{Error, Events, Held, Mutex, ProcessLocal, Purpose, Request, Revocations, Settings, State, Watch};

/// A client. The host language must not fork while one of this type's methods is running.
pub struct Client {
    settings: Arc<Settings>,
    /// Only the host language's threads lock this mutex, so it is unlocked in a forked child.
    local: Mutex<ProcessLocal<ProcessState>>,
    /// Stays set in a forked child.
    is_closed: AtomicBool,
}

/// The part of a client that belongs to one process (B1).
struct ProcessState {
    sessions: Arc<Sessions>,
    revocations: Revocations,
    events: Events,
}

impl ProcessState {
    fn new(settings: &Arc<Settings>) -> Self {
        let (hook, revocations) = revocations::queue();
        let events = Events::default();
        let sessions =
            Sessions::new(Arc::clone(settings), settings.has_revoke_hook().then_some(hook), events.listener());
        ProcessState { sessions: Arc::new(sessions), revocations, events }
    }
}

impl Drop for ProcessState {
    fn drop(&mut self) {
        self.events.end();
    }
}

impl Client {
    /// Creates a client, without opening a session or starting a thread.
    pub fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        let local = Mutex::new(ProcessLocal::new(ProcessState::new(&settings)));
        Client { settings, local, is_closed: AtomicBool::new(false) }
    }

    fn with_process_state<T>(&self, read: impl FnOnce(&ProcessState) -> T) -> T {
        let mut slot = self.local.lock();
        if let Some(local) = slot.get() {
            return read(local);
        }
        let local = ProcessState::new(&self.settings);
        if self.is_closed.load(Ordering::Relaxed) {
            local.sessions.refuse_calls();
            local.events.end();
            local.sessions.observed().end();
        }
        let result = read(&local);
        *slot = ProcessLocal::new(local);
        result
    }

    fn sessions(&self) -> Arc<Sessions> {
        self.with_process_state(|local| Arc::clone(&local.sessions))
    }

    /// See [`Sessions::connect`].
    pub fn connect(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let sessions = self.sessions();
        async move { sessions.connect().await }
    }

    /// See [`Sessions::state`].
    pub fn state(&self) -> State {
        self.sessions().state()
    }

    /// See [`Sessions::acquire_cached`].
    pub fn acquire_cached(&self, request: &Request, purpose: Purpose) -> Option<Held> {
        self.local.lock().get()?.sessions.acquire_cached(request, purpose)
    }

    /// See [`Sessions::has_stale_section`].
    pub fn has_stale_section(&self, name: &LockName) -> bool {
        self.sessions().has_stale_section(name)
    }

    /// See [`Sessions::end_grant`].
    pub fn end_grant(&self, name: &str, token: u64) -> bool {
        self.sessions().end_grant(name, token)
    }

    /// Gives access to the calls that begin an acquisition, with this outage grace period. Validate it with
    /// [`super::outage_grace`] first.
    pub fn with_grace(&self, grace: Duration) -> Acquiring {
        Acquiring { sessions: self.sessions(), grace, names_holder: true }
    }

    /// See [`Sessions::inspect`].
    pub fn inspect(&self, name: LockName) -> impl Future<Output = Result<WatchedLock, Error>> + use<> {
        let sessions = self.sessions();
        async move { sessions.inspect(&name).await }
    }

    /// See [`Sessions::inspect_semaphore`].
    pub fn inspect_semaphore(&self, name: LockName) -> impl Future<Output = Result<SemaphoreEntry, Error>> + use<> {
        let sessions = self.sessions();
        async move { sessions.inspect_semaphore(&name).await }
    }

    /// Watches one lock, or all locks whose names begin with `name`.
    ///
    /// # Errors
    /// Fails if a single lock is watched and its name is invalid.
    pub fn watch(&self, name: String, is_prefix: bool) -> Result<Watch, Error> {
        Watching::new(self.sessions(), name, is_prefix).map(Watch::new)
    }

    /// The locks in this process that are waiting for the revoke hook.
    pub fn revocations(&self) -> Revocations {
        self.with_process_state(|local| local.revocations.clone())
    }

    /// The session events in this process.
    pub fn events(&self) -> Events {
        self.with_process_state(|local| local.events.clone())
    }

    /// The events for the application's listener in this process. See [`Settings::with_listener`].
    pub fn observed(&self) -> Queue<listener::Event> {
        self.sessions().observed()
    }

    /// See [`Sessions::current_uses`].
    pub fn current_uses(&self) -> CurrentUses {
        self.sessions().current_uses()
    }

    /// See [`Sessions::close`]. Calls are rejected from now on, even before the first poll.
    pub fn close(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.is_closed.store(true, Ordering::Relaxed);
        let sessions = self.sessions();
        sessions.refuse_calls();
        async move { sessions.close().await }
    }

    /// See [`Sessions::end_session`].
    pub fn end_session(&self, flush: bool) -> impl Future<Output = Result<(), Error>> + use<> {
        self.sessions().end_session(flush)
    }

    /// See [`Sessions::detach_session`].
    pub fn detach_session(&self) {
        self.sessions().detach_session();
    }

    /// See [`Sessions::lose_locks`].
    pub fn lose_locks(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        let sessions = self.sessions();
        async move { sessions.lose_locks().await }
    }
}
