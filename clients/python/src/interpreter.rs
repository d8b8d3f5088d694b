//! The Python objects that this module keeps, with one set for each interpreter.
//!
//! A process can run several interpreters, as under mod_wsgi. They share this module's statics, but each has its own
//! modules and classes, so no other static may hold a Python object. The objects are fetched when the module is
//! imported, because a later import would run Python code, and fail while the interpreter exits.
//!
//! PyO3 still shares the native classes and interned names. That requires a shared GIL, and Python rejects the import
//! in an interpreter that has its own.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use lock_binding::v2::Mutex;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyType};

/// By the interpreter's id. Entries are never freed, because a destructor can call us at any point of an exit.
static INTERPRETERS: LazyLock<Mutex<BTreeMap<i64, &Interpreter>>> = LazyLock::new(|| Mutex::new(BTreeMap::new()));

pub(crate) struct Interpreter {
    /// The classes of `plumeria.errors`, in the order of the names given to [`Interpreter::register`].
    pub(crate) errors: Vec<Py<PyType>>,
    /// `sys.modules`
    pub(crate) modules: Py<PyDict>,
    /// `sys._getframe`
    pub(crate) get_frame: Py<PyAny>,
    /// `sys.getrefcount`
    pub(crate) get_refcount: Py<PyAny>,
    /// `opcode.opname`
    pub(crate) instruction_names: Py<PyAny>,
    /// The context variable of [`crate::context_mark`].
    pub(crate) context_marks: Py<PyAny>,
}

impl Interpreter {
    /// The interpreter of the calling code. This runs no Python code.
    pub(crate) fn current(py: Python<'_>) -> &'static Self {
        Self::find(py).expect("only an interpreter that has imported this module calls it")
    }

    /// Fetches the objects of the interpreter that is importing this module.
    pub(crate) fn register(py: Python<'_>, error_names: &[&str]) -> PyResult<()> {
        let errors = py.import("plumeria.errors")?;
        let sys = py.import("sys")?;
        let modules = sys.getattr("modules")?.cast_into::<PyDict>()?;
        // The id alone does not prove a repeated import, because a host that restarts Python gets the same ids again.
        if let Some(known) = Self::find(py)
            && known.modules.is(&modules)
        {
            // A test runner or reloader has cleared `sys.modules`. Both copies of the package can stay in use, so they
            // need the same classes.
            return error_names.iter().zip(&known.errors).try_for_each(|(name, class)| errors.setattr(*name, class));
        }

        let class = |name: &&str| Ok(errors.getattr(*name)?.cast_into::<PyType>()?.unbind());
        let interpreter = Interpreter {
            errors: error_names.iter().map(class).collect::<PyResult<_>>()?,
            modules: modules.unbind(),
            get_frame: sys.getattr("_getframe")?.unbind(),
            get_refcount: sys.getattr("getrefcount")?.unbind(),
            instruction_names: py.import("opcode")?.getattr("opname")?.unbind(),
            context_marks: py.import("contextvars")?.call_method1("ContextVar", ("reentrant_holds",))?.unbind(),
        };
        INTERPRETERS.lock().insert(current_id(py), Box::leak(Box::new(interpreter)));
        Ok(())
    }

    fn find(py: Python<'_>) -> Option<&'static Self> {
        INTERPRETERS.lock().get(&current_id(py)).copied()
    }
}

#[expect(unsafe_code, reason = "PyO3 has no safe call that identifies the interpreter")]
fn current_id(_attached: Python<'_>) -> i64 {
    // SAFETY: The token proves that this thread is attached, so the first call returns a live interpreter.
    unsafe { ffi::PyInterpreterState_GetID(ffi::PyInterpreterState_Get()) }
}
