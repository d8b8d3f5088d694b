//! Code shared by the memory-mapped media. A flush is a single fence, with no system call.

use std::io;
use std::marker::PhantomData;

use crate::medium::{Guarantee, Medium};
use crate::shell::mapping::{Mapping, page_bytes};

/// A mapped file. `Memory` is the kind of memory behind it.
#[derive(Debug)]
pub struct MappedMedium<Memory> {
    mapping: Mapping,
    guarantee: Guarantee,
    name: &'static str,
    memory: PhantomData<Memory>,
}

impl<Memory> MappedMedium<Memory> {
    pub(super) fn of(mapping: Mapping, guarantee: Guarantee, name: &'static str) -> Self {
        MappedMedium { mapping, guarantee, name, memory: PhantomData }
    }
}

impl<Memory> Medium for MappedMedium<Memory> {
    fn size(&self) -> u64 {
        self.mapping.len() as u64
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        if size == self.size() { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.mapping.read(offset, into)
    }

    #[inline]
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.mapping.write(offset, bytes)
    }

    #[inline]
    fn flush(&mut self) -> io::Result<()> {
        self.mapping.fence();
        Ok(())
    }

    fn gathers(&self) -> bool {
        false
    }

    fn page_bytes(&self) -> u64 {
        page_bytes()
    }

    fn guarantee(&self) -> Guarantee {
        self.guarantee
    }

    fn name(&self) -> &'static str {
        self.name
    }
}
