//! Checks that the manual contains `lockctl`'s current help text.

#[path = "../../tests/reference/check.rs"]
mod check;
