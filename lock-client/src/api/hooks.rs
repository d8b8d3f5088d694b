//! Hooks: functions of the program that the client calls.

use std::sync::Arc;

use futures::FutureExt;

use crate::api::client::LockClient;
use crate::core::session_events::SessionEvent;
use crate::error::FlushError;
use crate::shell::background::Background;
use crate::shell::hooks::releaser::Revocation;

impl LockClient {
    /// Sets the hook that writes out what a lock protects, before the session releases or
    /// downgrades the lock.
    ///
    /// The client calls it for exclusive and shared locks, but not for a lock that was never used.
    /// It runs on the releaser's thread. If it fails or takes longer than
    /// [`crate::Builder::flush_limit`], the session keeps the lock and calls the hook again after a
    /// pause. The hook must not acquire the lock that it is called for.
    ///
    /// The hook may write only while the lease is valid. If the lease ends first, the client drops
    /// the hook's future at its next await, and calls the hook again if the session resumes. It
    /// drops the future for good if the session has ended or an operator took the lock by force. A
    /// hook that blocks and tasks that a hook spawned cannot be stopped: limit the time of each of
    /// their writes to [`Revocation::valid_for`].
    ///
    /// A hook that owns a clone of the client keeps the session alive. Such a client ends only with
    /// [`LockClient::close`] or [`LockClient::abandon`].
    pub fn on_revoke<F, Fut>(&self, hook: F)
    where
        F: Fn(Revocation) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), FlushError>> + Send + 'static,
    {
        if !self.is_inherited() {
            self.parts().releaser.start(self.shared(), Background::new);
            self.parts()
                .releaser
                .on_revoke(&self.parts().locks.context, Arc::new(move |revocation| hook(revocation).boxed()));
        }
    }

    /// Sets a hook that is called when the lease ends. All guards are invalid, and no lock can be
    /// acquired.
    pub fn on_suspend(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.on_event(SessionEvent::Suspended, Arc::new(hook));
    }

    /// Sets a hook that is called when the lease is renewed after its end. The session still has
    /// its cached locks.
    pub fn on_resume(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.on_event(SessionEvent::Resumed, Arc::new(hook));
    }

    /// Sets a hook that is called when the server has ended the session. What was not flushed is
    /// lost.
    pub fn on_lost(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.on_event(SessionEvent::Lost, Arc::new(hook));
    }

    fn on_event(&self, event: SessionEvent, hook: Arc<dyn Fn() + Send + Sync>) {
        if !self.is_inherited() {
            self.parts().releaser.start(self.shared(), Background::new);
            self.parts().releaser.on_event(event, hook);
        }
    }
}
