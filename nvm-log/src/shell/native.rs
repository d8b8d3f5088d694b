//! The media of a store in a directory: ordinary files and mapped files.

use std::io;

use crate::medium::{Guarantee, Medium};
use crate::shell::dax::DaxMedium;
use crate::shell::file::FileMedium;
use crate::shell::shm::ShmMedium;

/// One medium of a store in a directory.
#[derive(Debug)]
pub enum Native {
    /// An ordinary file. The snapshot areas are always of this kind, because they grow.
    File(FileMedium),
    /// A mapped file on tmpfs.
    Shm(ShmMedium),
    /// A mapped file on persistent memory. The file back end uses it wherever the file system
    /// allows.
    Dax(DaxMedium),
}

macro_rules! on_any {
    ($self:ident, $medium:ident => $call:expr) => {
        match $self {
            Native::File($medium) => $call,
            Native::Shm($medium) => $call,
            Native::Dax($medium) => $call,
        }
    };
}

impl Medium for Native {
    fn size(&self) -> u64 {
        on_any!(self, medium => medium.size())
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        on_any!(self, medium => medium.resize(size))
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        on_any!(self, medium => medium.read(offset, into))
    }

    #[inline]
    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        on_any!(self, medium => medium.write(offset, bytes))
    }

    #[inline]
    fn flush(&mut self) -> io::Result<()> {
        on_any!(self, medium => medium.flush())
    }

    #[inline]
    fn gathers(&self) -> bool {
        on_any!(self, medium => medium.gathers())
    }

    fn page_bytes(&self) -> u64 {
        on_any!(self, medium => medium.page_bytes())
    }

    fn guarantee(&self) -> Guarantee {
        on_any!(self, medium => medium.guarantee())
    }

    fn name(&self) -> &'static str {
        on_any!(self, medium => medium.name())
    }
}
