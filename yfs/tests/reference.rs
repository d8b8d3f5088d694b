//! Checks that the manual contains the current help text for `yfs`.

#[path = "../../tests/reference/check.rs"]
mod check;
