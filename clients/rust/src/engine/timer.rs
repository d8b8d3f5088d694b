//! A thread for timers that must run without a session, even while the host language is hung.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::{Error, ErrorKind};

/// The thread exits when this value is dropped.
#[derive(Debug)]
pub(crate) struct Timer {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Timer {
    pub(crate) fn start() -> Result<Self, Error> {
        let failed = |error| {
            Error::new(ErrorKind::Other, format!("cannot start the timer thread: {error}; check the process's limits"))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(failed)?;
        let (stop, stopped) = oneshot::channel();
        let timer = Timer { handle: runtime.handle().clone(), _stop: stop };
        let thread = std::thread::Builder::new().name("plumeria-timer".to_owned());
        thread.spawn(move || runtime.block_on(stopped)).map_err(failed)?;
        Ok(timer)
    }

    /// Returns `None` if the future has not finished within `limit`.
    pub(crate) async fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let limited = {
            let _runtime = self.handle.enter();
            tokio::time::timeout(limit, future)
        };
        limited.await.ok()
    }

    /// Runs a future on the timer's thread.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.handle.spawn(future).abort_handle()
    }
}
