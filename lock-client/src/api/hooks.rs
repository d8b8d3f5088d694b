//! Hooks: application callbacks that the client invokes.

use std::sync::Arc;

use futures::FutureExt;

use crate::api::client::LockClient;
use crate::core::session_events::SessionEvent;
use crate::error::FlushError;
use crate::shell::background::Background;
use crate::shell::hooks::releaser::Revocation;

impl LockClient {
    /// Sets the revoke hook, which flushes the data a lock protects before the session releases or
    /// downgrades the lock.
    ///
    /// The hook runs on the client's hook thread, for both exclusive and shared locks, but not for a
    /// lock that was never used. If it fails or exceeds [`crate::Builder::flush_limit`], the session
    /// keeps the lock and retries the hook after a delay. The hook must not acquire the lock it is
    /// flushing.
    ///
    /// The hook may write only while the lease is valid. If the lease runs out first, the client drops
    /// the hook's future at its next await, and calls the hook again if the session resumes. The future
    /// is dropped for good if the session has ended or an operator forced the release. Blocking hooks
    /// and spawned tasks cannot be cancelled, so limit each of their writes to
    /// [`Revocation::valid_for`].
    ///
    /// A hook that owns a clone of the client keeps the session alive until you call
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

    /// Sets a hook that runs when the lease runs out. At that point, all guards are invalid and no lock
    /// can be acquired.
    pub fn on_suspend(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.on_event(SessionEvent::Suspended, Arc::new(hook));
    }

    /// Sets a hook that runs when the lease is renewed after running out. The session keeps its cached
    /// locks.
    pub fn on_resume(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.on_event(SessionEvent::Resumed, Arc::new(hook));
    }

    /// Sets a hook that runs when the server has terminated the session. Any unflushed data is lost.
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
