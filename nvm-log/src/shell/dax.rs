//! The `Dax` medium: persistent memory, mapped with `MAP_SYNC` through a file system. A flush is
//! one fence.
//!
//! The kernel grants `MAP_SYNC` only if the mapping is the medium itself, and it makes a page's offset in the file
//! durable before the page can be written. A flush therefore only has to write back the CPU caches, and not even that
//! if the caches survive power loss, which the kernel reports for each region of persistent memory.

use std::fs::File;
use std::io;

use crate::medium::Guarantee;
use crate::shell::mapped::MappedMedium;
use crate::shell::mapping::{Mapping, WriteBack};
use crate::shell::platform::keeps_caches;

/// Persistent memory.
#[derive(Debug)]
pub struct Persistent;

/// A mapped file on persistent memory.
pub type DaxMedium = MappedMedium<Persistent>;

impl DaxMedium {
    /// Maps the whole file, whose blocks must all be allocated. Hands the file back if it is not on directly mapped
    /// persistent memory.
    pub fn new(file: File) -> io::Result<Result<DaxMedium, File>> {
        if cfg!(not(target_arch = "x86_64")) {
            return Ok(Err(file));
        }
        let write_back = if keeps_caches(&file) { WriteBack::Nothing } else { WriteBack::of_this_processor() };
        let name = if write_back == WriteBack::Nothing { "dax (caches survive)" } else { "dax" };
        match Mapping::of_medium(file.try_clone()?, write_back) {
            Ok(mapping) => Ok(Ok(MappedMedium::of(mapping, Guarantee::Durable, name))),
            // The file system, the medium or the kernel does not support `MAP_SYNC`.
            Err(error) if is_map_sync_unsupported(&error) => Ok(Err(file)),
            Err(error) => Err(error),
        }
    }
}

fn is_map_sync_unsupported(error: &io::Error) -> bool {
    let refusals = [rustix::io::Errno::OPNOTSUPP, rustix::io::Errno::INVAL];
    refusals.iter().any(|refusal| error.raw_os_error() == Some(refusal.raw_os_error()))
}
