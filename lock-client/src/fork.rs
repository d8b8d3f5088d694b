//! Keeps a forked process from using its parent's clients (L29).
//!
//! A forked child has a copy of each client's memory and descriptors, but none of its threads. Its copy of the cache
//! says that the locks are held, and a mutex may be locked by a thread that does not exist in the child. The sockets
//! and the runtime's event queue also still belong to the parent.
//!
//! Every function and every drop therefore checks its [`Origin`] first. In a child, it reads only fields that never
//! change, returns an error, and leaks the client's state.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::Poll;

use futures::FutureExt;

/// The process that created the first client.
static FIRST_PROCESS: OnceLock<Origin> = OnceLock::new();

/// Identifies the process in which a client was created.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origin(forkguard::Guard);

impl Origin {
    /// The current process. Returns an error if the system has no memory for a fork handler.
    pub(crate) fn current() -> io::Result<Self> {
        let origin = Origin(forkguard::Guard::try_new().map_err(io::Error::other)?);
        FIRST_PROCESS.get_or_init(|| origin.clone());
        Ok(origin)
    }

    /// Whether the current process is a forked descendant of this one. It reads one counter and makes
    /// no system call.
    #[inline]
    pub(crate) fn is_forked(&self) -> bool {
        // `detected_fork` reports a fork only once, so call it on a copy.
        self.0.clone().detected_fork()
    }

    /// Runs a future in this process only. In a forked process, the result is the `forked` error, and the future is
    /// neither polled nor dropped, even if it was pending at the time of the fork.
    pub(crate) fn run_unless_forked<T, E>(
        &self,
        forked: E,
        future: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        // An async function would reserve space for the future in addition to the box.
        let mut confined = LeakOnFork { origin: self, future: Some(Box::pin(future)) };
        let result = poll_fn(move |context| match &mut confined.future {
            Some(future) if !confined.origin.is_forked() => future.as_mut().poll(context).map(Some),
            _ => Poll::Ready(None),
        });
        result.map(|result| result.unwrap_or(Err(forked)))
    }
}

/// A future that is leaked in a forked process.
struct LeakOnFork<'a, F> {
    origin: &'a Origin,
    future: Option<Pin<Box<F>>>,
}

impl<F> Drop for LeakOnFork<'_, F> {
    fn drop(&mut self) {
        if self.origin.is_forked() {
            std::mem::forget(self.future.take());
        }
    }
}

/// The suffix for error messages from an inherited client. It is empty unless the current process has inherited a
/// client.
pub(crate) fn hint() -> &'static str {
    if FIRST_PROCESS.get().is_some_and(Origin::is_forked) {
        " (a client created before fork() cannot be used in the child process)"
    } else {
        ""
    }
}
