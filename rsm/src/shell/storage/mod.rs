//! The store for each durability mode, and the threads that write to them.

pub(crate) mod durability;
pub(crate) mod epoch_store;
pub(crate) mod evidence;
mod files;
pub(crate) mod format;
pub(crate) mod log_writer;
mod memory_file;
pub(crate) mod mirror_copy;
pub(crate) mod old_store;
pub(crate) mod record_writer;
pub(crate) mod restored_store;
pub(crate) mod ring_store;
pub(crate) mod scrubber;
pub(crate) mod skipped_reader;
pub(crate) mod stable_control;
pub(crate) mod store;
