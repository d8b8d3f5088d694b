//! How a session's users reach its clerk.

use std::sync::{Arc, Weak};

use lock_protocol::SessionId;

use crate::shell::sync::atomic::{AtomicBool, Ordering};
use crate::shell::sync::{Mutex, Notify};

/// The part of a clerk that other threads can run.
pub(crate) trait ShortPath: Send + Sync {
    /// Writes the session's next requests without waiting. Returns false if the clerk thread is needed.
    fn try_send(&self, session: SessionId) -> bool;
}

/// A clerk's sessions that have work.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// Each session with its flag for [`Inbox::add`].
    listed: Mutex<Vec<(SessionId, Arc<AtomicBool>)>>,
    pub(crate) changed: Notify,
    short_path: Option<Weak<dyn ShortPath>>,
}

impl Inbox {
    pub(crate) fn new(short_path: Weak<impl ShortPath + 'static>) -> Self {
        Inbox { short_path: Some(short_path), ..Inbox::default() }
    }

    /// See [`ShortPath::try_send`].
    pub(crate) fn try_send(&self, session: SessionId) -> bool {
        self.short_path.as_ref().and_then(Weak::upgrade).is_some_and(|path| path.try_send(session))
    }

    /// Wakes the clerk. The flag keeps the session from being listed twice.
    pub(crate) fn add(&self, session: SessionId, is_listed: &Arc<AtomicBool>) {
        if !is_listed.swap(true, Ordering::SeqCst) {
            self.listed.lock().push((session, Arc::clone(is_listed)));
            self.changed.notify_one();
        }
    }

    /// Empties the list. The clerk must check the sessions after this call.
    pub(crate) fn take(&self, mut each: impl FnMut(SessionId)) {
        for (session, is_listed) in self.listed.lock().drain(..) {
            is_listed.swap(false, Ordering::SeqCst);
            each(session);
        }
    }
}
