//! The call site at which a critical section was entered.
//!
//! Python tells `__exit__` nothing about its section, and threads share lock objects. But a `with`
//! statement calls `__enter__` and `__exit__` from one frame, even if a generator moves to another
//! thread in between. So the frame identifies the section.
//!
//! Reading a frame's attribute can trigger garbage collection, which runs Python code. Only [`Site::is_at`] and
//! [`Stack::contains`] may be called under a mutex.

use pyo3::intern;
use pyo3::prelude::*;

use crate::interpreter::Interpreter;

/// The instruction that looks up `__enter__` or `__aenter__` in CPython 3.15. If a later version uses a different one,
/// no critical section is recognised as a `with` statement, and no deadlock is reported.
const WITH: &str = "LOAD_SPECIAL";
/// The instructions that then call and await that method.
const CALL: [&str; 7] = ["CACHE", "CALL", "EXTENDED_ARG", "GET_AWAITABLE", "LOAD_COMMON_CONSTANT", "PUSH_NULL", "SEND"];
/// Code object flags.
const CO_COROUTINE: u32 = 0x80;
const CO_ASYNC_GENERATOR: u32 = 0x200;
/// Length of an instruction in bytes.
const INSTRUCTION_BYTES: usize = 2;

/// The result of `sys.getrefcount`, which may include references from the call itself.
pub(crate) fn reference_count(object: &Bound<'_, PyAny>) -> PyResult<usize> {
    Interpreter::get().get_refcount.bind(object.py()).call1((object,))?.extract()
}

pub(crate) struct Site {
    /// Holding the reference stops another frame from reusing this address.
    frame: Py<PyAny>,
    /// Offset of the instruction that entered the critical section. `None` for the library's own sections.
    offset: Option<usize>,
}

impl Site {
    /// The current instruction of a frame that calls `__enter__` or `__aenter__`.
    pub(crate) fn of_caller(frame: Bound<'_, PyAny>) -> PyResult<Self> {
        let offset = frame.getattr(intern!(frame.py(), "f_lasti"))?.extract().unwrap_or(0);
        Ok(Site { frame: frame.unbind(), offset: Some(offset) })
    }

    /// A library frame that ends the critical section before it returns.
    pub(crate) fn of_library(frame: Bound<'_, PyAny>) -> Self {
        Site { frame: frame.unbind(), offset: None }
    }

    pub(crate) fn clone_ref(&self, py: Python<'_>) -> Self {
        Site { frame: self.frame.clone_ref(py), offset: self.offset }
    }

    pub(crate) fn is_at(&self, frame: &Bound<'_, PyAny>) -> bool {
        self.frame.is(frame)
    }

    /// Whether only this frame can end the critical section. That is unknown after a direct call to `__enter__`, such
    /// as `ExitStack` makes.
    pub(crate) fn ends_in_its_frame(&self, py: Python<'_>) -> bool {
        self.offset.is_none_or(|offset| self.is_with_statement(py, offset).unwrap_or(false))
    }

    /// Whether the frame belongs to an `async def`.
    pub(crate) fn is_coroutine(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.flags(py)? & (CO_COROUTINE | CO_ASYNC_GENERATOR) != 0)
    }

    /// Whether the frame belongs to an `async def` without `yield`.
    pub(crate) fn is_plain_coroutine(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(self.flags(py)? & CO_COROUTINE != 0)
    }

    fn flags(&self, py: Python<'_>) -> PyResult<u32> {
        self.frame.bind(py).getattr("f_code")?.getattr("co_flags")?.extract()
    }

    fn is_with_statement(&self, py: Python<'_>, offset: usize) -> PyResult<bool> {
        let names = Interpreter::get().instruction_names.bind(py);
        let code = self.frame.bind(py).getattr("f_code")?.getattr("co_code")?;
        for at in (0..=offset).rev().step_by(INSTRUCTION_BYTES) {
            let name: String = names.get_item(code.get_item(at)?)?.extract()?;
            if !CALL.contains(&name.as_str()) {
                return Ok(name == WITH);
            }
        }
        Ok(false)
    }
}

/// The innermost Python frame, which is the one that called this module.
pub(crate) fn calling_frame(py: Python<'_>) -> Option<Bound<'_, PyAny>> {
    Interpreter::get().get_frame.bind(py).call0().ok()
}

/// The frames that cannot continue until the current call returns.
pub(crate) struct Stack<'py>(Vec<Bound<'py, PyAny>>);

impl<'py> Stack<'py> {
    pub(crate) fn current(py: Python<'py>) -> Self {
        let caller = |frame: &Bound<'py, PyAny>| frame.getattr(intern!(py, "f_back")).ok().filter(|it| !it.is_none());
        Stack(std::iter::successors(calling_frame(py), caller).collect())
    }

    pub(crate) fn contains(&self, site: &Site) -> bool {
        self.0.iter().any(|frame| site.is_at(frame))
    }
}
