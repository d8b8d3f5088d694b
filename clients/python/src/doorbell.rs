//! A file descriptor that becomes readable when an operation can make progress.
//!
//! Python waits on a descriptor so that signals, asyncio and gevent work as they do with sockets. Callbacks from Rust
//! threads would need the GIL, and can crash an interpreter that is shutting down.

use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::task::{Wake, Waker};

use plumeria::binding::{Mutex, ProcessLocal};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

/// Wakes one waiting thread, or one event loop with any number of operations.
#[pyclass(frozen, module = "plumeria._native")]
pub(crate) struct Doorbell(ProcessLocal<Arc<Bell>>);

struct Bell {
    /// The reader and writer. `None` once closed, because a waker can outlive its wait.
    sockets: Mutex<Option<(UnixStream, UnixStream)>>,
    /// Keys of the operations that were woken. The first one adds a byte to the socket.
    woken_keys: Mutex<Vec<usize>>,
}

struct DoorbellWaker {
    bell: Arc<Bell>,
    key: usize,
}

impl Wake for DoorbellWaker {
    fn wake(self: Arc<Self>) {
        let is_first = {
            let mut woken = self.bell.woken_keys.lock();
            woken.push(self.key);
            woken.len() == 1
        };
        if is_first && let Some((_, writer)) = &mut *self.bell.sockets.lock() {
            // A full socket is already readable.
            drop(writer.write(&[0]));
        }
    }
}

impl Doorbell {
    fn bell(&self) -> PyResult<&Arc<Bell>> {
        self.0.get().ok_or_else(|| {
            PyRuntimeError::new_err("this call was started in the parent process, and cannot continue after a fork")
        })
    }

    pub(crate) fn waker(&self, key: usize) -> PyResult<Waker> {
        Ok(Arc::new(DoorbellWaker { bell: Arc::clone(self.bell()?), key }).into())
    }
}

#[pymethods]
impl Doorbell {
    #[new]
    fn new() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Doorbell(ProcessLocal::new(Arc::new(Bell {
            sockets: Mutex::new(Some((reader, writer))),
            woken_keys: Mutex::default(),
        }))))
    }

    /// Closes the descriptors. A forked child leaves its parent's descriptors alone.
    fn close(&self) {
        if let Some(bell) = self.0.get() {
            *bell.sockets.lock() = None;
        }
    }

    /// Returns -1 once closed, and in a forked child.
    fn fileno(&self) -> i32 {
        self.0.get().and_then(|bell| Some(bell.sockets.lock().as_ref()?.0.as_raw_fd())).unwrap_or(-1)
    }

    /// Returns the keys of the operations that were woken since the last call.
    fn drain(&self) -> PyResult<Vec<usize>> {
        let bell = self.bell()?;
        // Read first. Otherwise the read could consume the byte for a key that is added later.
        if let Some((reader, _)) = &mut *bell.sockets.lock() {
            drop(reader.read(&mut [0; 16]));
        }
        Ok(std::mem::take(&mut bell.woken_keys.lock()))
    }
}
