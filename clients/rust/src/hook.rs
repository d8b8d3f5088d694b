//! A Rust application's revoke hook, and the rule that it must not call its own client.

use std::cell::Cell;
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lock_client::{FlushError, LockClient, Revocation};

use crate::engine::Hook;

thread_local! {
    /// The hook whose future this thread is polling.
    static RUNNING: Cell<Option<HookId>> = const { Cell::new(None) };
}

/// Identifies the hook of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HookId(u64);

impl HookId {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        HookId(NEXT.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether the caller is this hook.
    #[inline]
    pub(crate) fn is_running(self) -> bool {
        RUNNING.get() == Some(self)
    }

    /// Wraps the application's function in the form that a new session needs.
    pub(crate) fn wrap<H, Fut, E>(self, hook: Arc<H>) -> Hook
    where
        H: Fn(Revocation) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        Arc::new(move |session: &LockClient| {
            let hook = Arc::clone(&hook);
            session.on_revoke(move |revocation| {
                let hook = Arc::clone(&hook);
                self.run(async move { hook(revocation).await.map_err(FlushError::new) })
            });
        })
    }

    async fn run<T>(self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|context| {
            let _running = RestoreRunningHook(RUNNING.replace(Some(self)));
            future.as_mut().poll(context)
        })
        .await
    }
}

/// Restores the previous value, even after a panic.
struct RestoreRunningHook(Option<HookId>);

impl Drop for RestoreRunningHook {
    fn drop(&mut self) {
        RUNNING.set(self.0);
    }
}
