//! Tells a clerk's thread which of its sessions have work.

use std::sync::Arc;

use lock_protocol::SessionId;

use crate::shell::sync::atomic::{AtomicBool, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// The sessions of one clerk that have work. Each is listed at most once.
#[derive(Debug)]
pub(crate) struct Inbox {
    listed: Mutex<Vec<(SessionId, Arc<AtomicBool>)>>,
    pub(crate) changed: Notify,
}

impl Inbox {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Inbox { listed: Mutex::new(Vec::new()), changed: Notify::default() })
    }

    /// Empties the list. The clerk must look at the sessions after this call.
    pub(crate) fn take(&self, mut each: impl FnMut(SessionId)) {
        for (session, is_listed) in self.listed.lock().drain(..) {
            is_listed.swap(false, Ordering::SeqCst);
            each(session);
        }
    }
}

/// Wakes the clerk for one session.
#[derive(Debug)]
pub(crate) struct WorkSignal {
    session: SessionId,
    is_listed: Arc<AtomicBool>,
    pub(crate) inbox: Arc<Inbox>,
}

impl WorkSignal {
    pub(crate) fn new(session: SessionId, inbox: Arc<Inbox>) -> Self {
        WorkSignal { session, is_listed: Arc::default(), inbox }
    }

    pub(crate) fn notify_one(&self) {
        if !self.is_listed.swap(true, Ordering::SeqCst) {
            self.inbox.listed.lock().push((self.session, Arc::clone(&self.is_listed)));
            self.inbox.changed.notify_one();
        }
    }
}
