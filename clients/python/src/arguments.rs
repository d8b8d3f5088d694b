//! Argument conversions whose errors include the argument's name, unlike PyO3's own.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::errors::invalid;

/// Returns the argument `what` as a string. An error shows only the type, because the value may contain a secret.
pub(crate) fn text<'a>(what: &str, value: &'a Bound<'_, PyAny>) -> PyResult<&'a str> {
    let Ok(string) = value.cast::<PyString>() else { return Err(wrong_type(what, "a str", value)) };
    string.to_str().map_err(|_| invalid(format!("{what} must be valid Unicode")))
}

/// Returns the argument `what` as a boolean.
pub(crate) fn flag(what: &str, value: &Bound<'_, PyAny>) -> PyResult<bool> {
    value.extract().map_err(|_| wrong_type(what, "a bool", value))
}

/// Returns the argument `what` as a number of semaphore units.
pub(crate) fn units(what: &str, value: &Bound<'_, PyAny>) -> PyResult<u32> {
    value.extract().map_err(|error: PyErr| {
        if error.is_instance_of::<PyTypeError>(value.py()) {
            wrong_type(what, "an int", value)
        } else {
            invalid(format!("{what} must be between 1 and {}, not {value}", u32::MAX))
        }
    })
}

fn wrong_type(what: &str, expected: &str, value: &Bound<'_, PyAny>) -> PyErr {
    match value.get_type().name() {
        Ok(actual) => PyTypeError::new_err(format!("{what} must be {expected}, not {actual}")),
        Err(error) => error,
    }
}
