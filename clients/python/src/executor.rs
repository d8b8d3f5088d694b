//! A thread that runs futures while no Python code is waiting for them.

use std::io;
use std::sync::{Arc, LazyLock, Weak};
use std::thread;

use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::{BoxFuture, RemoteHandle};
use futures::{FutureExt, StreamExt};
use lock_client::blocking::block_on;
use plumeria::binding::{Mutex, ProcessLocal};

static SHARED: LazyLock<Mutex<ProcessLocal<Weak<Executor>>>> =
    LazyLock::new(|| Mutex::new(ProcessLocal::new(Weak::new())));

/// Its thread exits when the last user drops it. Each user has at most one future in the queue.
pub(crate) struct Executor(UnboundedSender<BoxFuture<'static, ()>>);

impl Executor {
    /// Returns the executor of this process, and starts one if none is in use.
    pub(crate) fn shared() -> io::Result<Arc<Self>> {
        let mut shared = SHARED.lock();
        if let Some(executor) = shared.get().and_then(Weak::upgrade) {
            return Ok(executor);
        }
        let (sender, tasks) = unbounded();
        let run = move || block_on(tasks.for_each_concurrent(None, |task| task));
        thread::Builder::new().name("plumeria-watches".to_owned()).spawn(run)?;
        let executor = Arc::new(Executor(sender));
        *shared = ProcessLocal::new(Arc::downgrade(&executor));
        Ok(executor)
    }

    /// Runs `future` until it finishes, or the returned handle is dropped.
    pub(crate) fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> RemoteHandle<T> {
        let (task, handle) = future.remote_handle();
        self.0.unbounded_send(task.boxed()).expect("the thread runs as long as the executor exists");
        handle
    }
}
