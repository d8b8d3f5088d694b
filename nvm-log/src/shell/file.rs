//! The `File` medium: `pwrite` and `fdatasync` on a file whose blocks are all allocated, so that a
//! flush writes no metadata. The file is not mapped, because `msync` takes three to five times as
//! long.
//!
//! The blocks of a new file are not written in advance, because that would barely speed up the first pass through the
//! log.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::io::Errno;

use crate::medium::{Guarantee, Medium};
use crate::shell::mapping::page_bytes;
use crate::shell::platform::{allocate, is_in_memory};

/// An ordinary file.
#[derive(Debug)]
pub struct FileMedium {
    file: File,
    size: u64,
    guarantee: Guarantee,
}

impl FileMedium {
    /// Uses the file as it is. On an in-memory file system, the medium is volatile.
    pub fn new(file: File) -> io::Result<FileMedium> {
        let size = file.metadata()?.len();
        let guarantee = if is_in_memory(&file)? { Guarantee::Volatile } else { Guarantee::Durable };
        Ok(FileMedium { file, size, guarantee })
    }
}

impl Medium for FileMedium {
    fn size(&self) -> u64 {
        self.size
    }

    /// When the file grows, allocates its blocks immediately if the file system supports that.
    fn resize(&mut self, size: u64) -> io::Result<()> {
        if size > self.size {
            match allocate(&self.file, self.size, size - self.size) {
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
                Err(error) => {
                    self.file.set_len(self.size)?; // frees the blocks that were allocated
                    return Err(error.into());
                }
            }
        }
        self.file.set_len(size)?;
        self.size = size;
        Ok(())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(into, offset)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn gathers(&self) -> bool {
        true
    }

    fn page_bytes(&self) -> u64 {
        page_bytes()
    }

    fn guarantee(&self) -> Guarantee {
        self.guarantee
    }

    fn name(&self) -> &'static str {
        "file"
    }
}
