//! The protocol as plain data and logic, with no I/O, clocks, threads or randomness.

pub(crate) mod byte_strings;
pub(crate) mod change;
pub(crate) mod clock_comparison;
pub(crate) mod control;
pub(crate) mod entry;
pub(crate) mod flush_note;
pub(crate) mod ids;
pub(crate) mod image;
pub(crate) mod interface;
pub mod limits;
pub(crate) mod log;
pub(crate) mod message;
pub(crate) mod repair;
pub(crate) mod replica;
pub(crate) mod ring;
pub(crate) mod running_hash;
pub(crate) mod state_machine;
pub(crate) mod view;
