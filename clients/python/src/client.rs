//! The client and its shutdown.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use lock_client::LockName;
use plumeria::binding::{Mutex, Options, ProcessLocal, Settings};
use pyo3::prelude::*;

use crate::arguments::text;
use crate::errors::{exception, invalid};
use crate::events::{Events, Observed};
use crate::holds::{Hold, Holds};
use crate::operation::Operation;
use crate::owner::Caller;
use crate::revocation::Revocations;
use crate::site::Stack;
use crate::watch::{Watch, lock_row, semaphore_row};

/// The part of a client that its lock objects refer to.
#[pyclass(frozen, subclass, weakref, module = "plumeria._native")]
pub(crate) struct Client {
    pub(crate) client: plumeria::binding::Client,
    pub(crate) holds: Mutex<Holds>,
    /// Semaphores have their own namespace.
    pub(crate) permits: Mutex<Holds>,
    /// While the revoke hook runs, every acquire takes the slow path, which rejects those made by the hook.
    pub(crate) is_hook_running: AtomicBool,
    /// Whether the checks of fenced transactions raise errors instead of logging warnings.
    #[pyo3(get)]
    pub(crate) is_strict: bool,
    /// The `threading` module.
    pub(crate) threading: Py<PyModule>,
}

/// The attributes of `plumeria._session.Settings`.
#[derive(FromPyObject)]
struct Arguments {
    endpoints: Option<String>,
    name: Py<PyAny>,
    lease: Option<f64>,
    lock_delay: Option<f64>,
    connect_timeout: Option<f64>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_ca: Option<PathBuf>,
    tls_cluster: Option<String>,
    credentials: Option<String>,
    on_revoke: Option<Py<PyAny>>,
    cache: Option<bool>,
    strict: bool,
    listener: Option<Py<PyAny>>,
}

#[pymethods]
impl Client {
    #[new]
    fn new(py: Python<'_>, arguments: Arguments) -> PyResult<Self> {
        let options = Options {
            endpoints: arguments.endpoints,
            name: text("the client name", arguments.name.bind(py))?.to_owned(),
            lease_s: arguments.lease,
            lock_delay_s: arguments.lock_delay,
            connect_timeout_s: arguments.connect_timeout,
            tls_cert: arguments.tls_cert,
            tls_key: arguments.tls_key,
            tls_ca: arguments.tls_ca,
            tls_cluster: arguments.tls_cluster,
            has_revoke_hook: arguments.on_revoke.is_some(),
            cache: arguments.cache,
        };
        let settings = Settings::with_credentials(&options, arguments.credentials.as_deref()).map_err(exception)?;
        let settings = settings.with_listener(arguments.listener.is_some());
        let client = plumeria::binding::Client::new(settings);
        Ok(Client {
            client,
            holds: Mutex::default(),
            permits: Mutex::default(),
            is_hook_running: AtomicBool::new(false),
            is_strict: arguments.strict,
            threading: py.import("threading")?.unbind(),
        })
    }

    fn connect(&self) -> Operation {
        Operation::new(self.client.connect())
    }

    fn cancel_ticket(&self, ticket: &str) -> PyResult<Operation> {
        Ok(Operation::new(self.client.with_grace(Duration::ZERO).cancel_ticket(ticket.parse().map_err(invalid)?)))
    }

    fn inspect(&self, name: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let name = text("the name", name)?;
        Ok(Operation::new(self.client.inspect(LockName::new(name).map_err(invalid)?).map_ok(lock_row)))
    }

    fn inspect_semaphore(&self, name: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let name = LockName::new(text("the name", name)?).map_err(invalid)?;
        Ok(Operation::new(self.client.inspect_semaphore(name).map_ok(semaphore_row)))
    }

    fn watch(&self, name: &Bound<'_, PyAny>, is_prefix: bool) -> PyResult<Watch> {
        let name = text("the name", name)?.to_owned();
        Ok(Watch::new(self.client.watch(name, is_prefix).map_err(exception)?)?)
    }

    fn revocations(&self) -> Revocations {
        Revocations(ProcessLocal::new(self.client.revocations()))
    }

    fn set_hook_running(&self, is_running: bool) {
        self.is_hook_running.store(is_running, Ordering::Relaxed);
    }

    fn events(&self) -> Events {
        Events(ProcessLocal::new(self.client.events()))
    }

    fn observed(&self) -> Observed {
        Observed(ProcessLocal::new((self.client.observed(), self.client.current_uses())))
    }

    #[getter]
    fn state(&self) -> &'static str {
        self.client.state().as_str()
    }

    /// Whether any code other than `caller` holds a lock or permit that is not lost.
    fn is_used_by_others(&self, py: Python<'_>, caller: Caller) -> bool {
        let stack = Stack::current(py);
        self.all_holds(py).iter().any(|hold| !hold.lock().is_lost() && !hold.is_used_by(py, caller, &stack))
    }

    /// Frees the locks that `caller` is using. Releasing them later raises `LockLost`.
    ///
    /// `is_alone` means that there is no other thread or task, so no other code can resume a generator whose critical
    /// section the caller has entered.
    fn free_own_locks(&self, py: Python<'_>, caller: Caller, is_alone: bool) {
        let stack = Stack::current(py);
        let is_own = |hold: &&Hold| (is_alone && hold.caller == caller) || hold.is_used_by(py, caller, &stack);
        for hold in self.all_holds(py).iter().filter(is_own) {
            drop(hold.lock().release());
        }
    }

    /// Frees all locks when the process exits.
    fn free_all_locks(&self, py: Python<'_>) {
        for hold in &self.all_holds(py) {
            drop(hold.lock().release());
        }
    }

    fn lose_locks(&self) -> Operation {
        Operation::new(self.client.lose_locks())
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

impl Client {
    fn all_holds(&self, py: Python<'_>) -> Vec<Hold> {
        let holds = self.holds.lock();
        let permits = self.permits.lock();
        holds.all().chain(permits.all()).map(|hold| hold.clone_ref(py)).collect()
    }
}
