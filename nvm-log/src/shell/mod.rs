//! The I/O around the core: files, mapped files, and what the machine reports about itself.

pub(crate) mod dax;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod host;
pub(crate) mod mapped;
pub(crate) mod mapping;
pub(crate) mod native;
pub(crate) mod platform;
pub(crate) mod read_only;
pub(crate) mod shm;
