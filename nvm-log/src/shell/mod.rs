//! The I/O around the core: files, mapped files, and what the machine reports about itself.

pub(crate) mod dax;
#[cfg(all(target_os = "linux", not(plumeria_portable)))]
pub(crate) mod direct_io;
pub(crate) mod directory;
pub(crate) mod file;
pub(crate) mod host;
pub(crate) mod mapped;
pub(crate) mod mapping;
pub(crate) mod native;
pub(crate) mod platform;
pub(crate) mod read_only;
pub(crate) mod scrub_step;
pub(crate) mod shm;
