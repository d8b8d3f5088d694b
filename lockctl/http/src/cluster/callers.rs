//! Tracks whether any HTTP request is still waiting for a task's result.

use tokio::sync::watch;

/// The number of requests waiting for one task.
#[derive(Clone, Default)]
pub(crate) struct Callers(watch::Sender<usize>);

/// Counts as one of the [`Callers`] until it is dropped.
pub(crate) struct CallerGuard(Callers);

impl Callers {
    pub(crate) fn enter(&self) -> CallerGuard {
        self.0.send_modify(|count| *count += 1);
        CallerGuard(self.clone())
    }

    /// Runs a step only while a request is waiting. The step is cancelled when the last request leaves, and restarted
    /// when the next one arrives.
    pub(super) async fn while_callers_wait<F: Future>(&self, step: impl Fn() -> F) -> F::Output {
        loop {
            self.until(|count| *count > 0).await;
            tokio::select! {
                biased;
                () = self.until(|count| *count == 0) => {}
                result = step() => return result,
            }
        }
    }

    async fn until(&self, condition: fn(&usize) -> bool) {
        // This cannot fail, because `self` is a sender.
        drop(self.0.subscribe().wait_for(condition).await);
    }
}

impl Drop for CallerGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}
