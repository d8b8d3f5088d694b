//! The client and its end.

use std::path::PathBuf;

use futures::TryFutureExt;
use lock_binding::{Mutex, Options, ProcessLocal, Settings};
use lock_client::LockName;
use pyo3::prelude::*;

use crate::errors::{exception, invalid};
use crate::holds::{Holds, Owner};
use crate::operation::Operation;
use crate::request::is_valid;
use crate::revocation::Revocations;
use crate::watch::{Watch, lock_row};

/// The part of a client that its lock objects refer to.
#[pyclass(frozen, subclass, weakref, module = "plumeria._native")]
pub(crate) struct Client {
    pub(crate) client: lock_binding::Client,
    pub(crate) holds: Mutex<Holds>,
    /// Semaphores have names of their own.
    pub(crate) permits: Mutex<Holds>,
    /// The module `threading`.
    pub(crate) threading: Py<PyModule>,
}

/// The attributes of `plumeria._session.Settings`.
#[derive(FromPyObject)]
struct Arguments {
    endpoints: Option<String>,
    name: String,
    lease: Option<f64>,
    lock_delay: Option<f64>,
    connect_timeout: Option<f64>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_ca: Option<PathBuf>,
    tls_cluster: Option<String>,
    on_revoke: Option<Py<PyAny>>,
}

#[pymethods]
impl Client {
    #[new]
    fn new(py: Python<'_>, arguments: Arguments) -> PyResult<Self> {
        let options = Options {
            endpoints: arguments.endpoints,
            name: arguments.name,
            lease_s: arguments.lease,
            lock_delay_s: arguments.lock_delay,
            connect_timeout_s: arguments.connect_timeout,
            tls_cert: arguments.tls_cert,
            tls_key: arguments.tls_key,
            tls_ca: arguments.tls_ca,
            tls_cluster: arguments.tls_cluster,
            has_revoke_hook: arguments.on_revoke.is_some(),
        };
        let client = lock_binding::Client::new(Settings::new(&options).map_err(exception)?);
        Ok(Client {
            client,
            holds: Mutex::default(),
            permits: Mutex::default(),
            threading: py.import("threading")?.unbind(),
        })
    }

    fn connect(&self) -> Operation {
        Operation::new(self.client.connect())
    }

    fn inspect(&self, name: &str) -> PyResult<Operation> {
        Ok(Operation::new(self.client.inspect(LockName::new(name).map_err(invalid)?).map_ok(lock_row)))
    }

    fn watch(&self, name: String, is_prefix: bool) -> PyResult<Watch> {
        self.client.watch(name, is_prefix).map(Watch).map_err(exception)
    }

    fn revocations(&self) -> Revocations {
        Revocations(ProcessLocal::new(self.client.revocations()))
    }

    /// The threads or tasks that hold valid locks or permits.
    fn owners(&self) -> Vec<Owner> {
        let (holds, permits) = (self.holds.lock(), self.permits.lock());
        holds.all().chain(permits.all()).filter(|hold| is_valid(hold)).map(|hold| hold.owner).collect()
    }

    /// Frees the locks of one owner, or of all. Their later release raises `LockLost`.
    fn free_locks(&self, owner: Option<Owner>) {
        let (holds, permits) = (self.holds.lock(), self.permits.lock());
        let owned = holds.all().chain(permits.all()).filter(|hold| owner.is_none_or(|owner| hold.owner == owner));
        owned.filter_map(|hold| hold.held.get().get().ok()).for_each(|held| drop(held.release()));
    }

    fn close(&self) -> Operation {
        Operation::new(self.client.close())
    }

    fn end_session(&self, flush: bool) -> Operation {
        Operation::new(self.client.end_session(flush))
    }

    fn detach_session(&self) {
        self.client.detach_session();
    }
}
