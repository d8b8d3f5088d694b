//! Checks that the manual contains the current `lock-server` help text.

#[path = "../../tests/reference/check.rs"]
mod check;
