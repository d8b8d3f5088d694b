//! The Python objects that this module keeps, and the rule that only one interpreter may import it.
//!
//! A process can run several interpreters, as under mod_wsgi. PyO3 would share the native classes between them, which
//! corrupts Python's method cache: a method of one class is then found on another.
//!
//! The objects are fetched when the module is imported, because importing them later would run Python code, and would
//! fail while the interpreter is exiting.

use std::sync::OnceLock;

use pyo3::exceptions::PyImportError;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PyTuple, PyType};

/// Never freed, because a destructor can call into this module at any point during shutdown.
static INTERPRETER: OnceLock<Interpreter> = OnceLock::new();

const SECOND_INTERPRETER: &str = "plumeria supports only one Python interpreter per process, and another one has \
    already imported it; under mod_wsgi, give each application its own WSGIDaemonProcess, and set \
    WSGIApplicationGroup %{GLOBAL}";

pub(crate) struct Interpreter {
    /// The classes of `plumeria.errors`, in the order of the names given to [`Interpreter::register`].
    pub(crate) errors: Vec<Py<PyType>>,
    /// `sys.modules`, which also identifies the interpreter.
    pub(crate) modules: Py<PyDict>,
    /// `sys._getframe`
    pub(crate) get_frame: Py<PyAny>,
    /// `sys.getrefcount`
    pub(crate) get_refcount: Py<PyAny>,
    /// `opcode.opname`
    pub(crate) instruction_names: Py<PyAny>,
    /// The context variable used by [`crate::context_marker`].
    pub(crate) context_markers: Py<PyAny>,
    /// The context variables used by [`crate::acquisitions`].
    pub(crate) acquisitions: Py<PyAny>,
    pub(crate) transactions: Py<PyAny>,
    /// `acquisitions.get`, which each acquire calls.
    pub(crate) get_acquisitions: Py<PyAny>,
}

impl Interpreter {
    /// The interpreter that imported this module. This runs no Python code.
    pub(crate) fn get() -> &'static Self {
        INTERPRETER.get().expect("only an interpreter that has imported this module calls it")
    }

    /// Fetches the objects of the interpreter that is importing this module.
    ///
    /// # Errors
    /// Fails if another interpreter has already imported it, even one that has since exited.
    pub(crate) fn register(py: Python<'_>, error_names: &[&str]) -> PyResult<()> {
        let errors = py.import("plumeria.errors")?;
        let sys = py.import("sys")?;
        let modules = sys.getattr("modules")?.cast_into::<PyDict>()?;
        let class = |name: &&str| Ok(errors.getattr(*name)?.cast_into::<PyType>()?.unbind());
        let acquisitions = context_variable(py, "acquisitions", py.None().bind(py))?;
        let importing = Interpreter {
            errors: error_names.iter().map(class).collect::<PyResult<_>>()?,
            modules: modules.clone().unbind(),
            get_frame: sys.getattr("_getframe")?.unbind(),
            get_refcount: sys.getattr("getrefcount")?.unbind(),
            instruction_names: py.import("opcode")?.getattr("opname")?.unbind(),
            context_markers: context_variable(py, "reentrant_holds", py.None().bind(py))?.unbind(),
            get_acquisitions: acquisitions.getattr("get")?.unbind(),
            acquisitions: acquisitions.unbind(),
            transactions: context_variable(py, "transactions", &PyTuple::empty(py))?.unbind(),
        };
        let first = INTERPRETER.get_or_init(|| importing);
        if !first.modules.is(&modules) {
            return Err(PyImportError::new_err(SECOND_INTERPRETER));
        }

        // A test runner or reloader can clear `sys.modules` and import the package again. Both copies can stay in use,
        // so they need the same classes.
        error_names.iter().zip(&first.errors).try_for_each(|(name, class)| errors.setattr(*name, class))
    }
}

fn context_variable<'py>(py: Python<'py>, name: &str, default: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
    let keywords = [("default", default)].into_py_dict(py)?;
    py.import("contextvars")?.call_method("ContextVar", (name,), Some(&keywords))
}
