//! The `Shm` medium: a mapped file on tmpfs. A write goes to memory and a flush is a fence, so neither needs a system
//! call. The contents survive process exit, but not a reboot.
//!
//! The medium uses the same cache instructions as persistent memory, even though tmpfs does not need them, so that
//! benchmarks on tmpfs show what the log costs on persistent memory.

use std::fs::File;
use std::io;

use crate::medium::Guarantee;
use crate::shell::mapped::MappedMedium;
use crate::shell::mapping::{Mapping, WriteBack};

/// Ordinary RAM.
#[derive(Debug)]
pub struct Tmpfs;

/// A mapped file on tmpfs.
pub type ShmMedium = MappedMedium<Tmpfs>;

impl ShmMedium {
    /// Maps the whole file. All its blocks must be allocated, or a write to a full tmpfs would kill the process.
    pub fn new(file: File) -> io::Result<ShmMedium> {
        let mapping = Mapping::of_tmpfs(file, WriteBack::of_this_processor())?;
        Ok(MappedMedium::of(mapping, Guarantee::Volatile, "shm"))
    }
}
