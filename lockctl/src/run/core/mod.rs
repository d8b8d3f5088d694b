//! The decisions about a command and its processes, without I/O or clocks.

pub(super) mod countdown;
pub(super) mod schedule;
