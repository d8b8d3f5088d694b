//! The runtime for one of the client's threads.

use std::io;

use tokio::runtime::Runtime;

/// A runtime that does not wait for its tasks when dropped, because its last owner may drop it inside another runtime.
#[derive(Debug)]
pub(crate) struct Background(Option<Runtime>);

impl Background {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Background(Some(tokio::runtime::Builder::new_current_thread().enable_all().build()?)))
    }

    /// A runtime that has no file descriptors.
    pub(crate) fn without_io() -> io::Result<Self> {
        Ok(Background(Some(tokio::runtime::Builder::new_current_thread().enable_time().build()?)))
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("taken by drop only")
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
