//! A medium that never modifies its file. Opening a store writes to its medium, so those writes are kept in memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use crate::medium::{Guarantee, Medium};

/// A read-only file, overlaid with this process's changes.
pub(crate) struct ReadOnly {
    /// `None` for a missing file, which counts as empty.
    file: Option<File>,
    /// Length in bytes of the part of the file that is still visible.
    file_bytes: u64,
    size: u64,
    /// Offset and bytes of each write, oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

impl ReadOnly {
    pub(crate) fn new(file: Option<File>) -> io::Result<ReadOnly> {
        let size = file.as_ref().map(File::metadata).transpose()?.map_or(0, |found| found.len());
        Ok(ReadOnly { file, file_bytes: size, size, writes: Vec::new() })
    }
}

impl Medium for ReadOnly {
    fn size(&self) -> u64 {
        self.size
    }

    fn resize(&mut self, size: u64) -> io::Result<()> {
        self.size = size;
        self.file_bytes = self.file_bytes.min(size);
        for (offset, bytes) in &mut self.writes {
            bytes.truncate(size.saturating_sub(*offset) as usize);
        }
        Ok(())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let end = offset.saturating_add(into.len() as u64);
        if end > self.size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (stored, added) = into.split_at_mut(end.min(self.file_bytes).saturating_sub(offset) as usize);
        if let Some(file) = &self.file {
            file.read_exact_at(stored, offset)?;
        }
        added.fill(0);
        for (at, bytes) in &self.writes {
            let from = offset.max(*at);
            let to = end.min(at + bytes.len() as u64);
            if from < to {
                let part = &bytes[(from - at) as usize..(to - at) as usize];
                into[(from - offset) as usize..(to - offset) as usize].copy_from_slice(part);
            }
        }
        Ok(())
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.writes.push((offset, bytes.to_vec()));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn gathers(&self) -> bool {
        true
    }

    fn guarantee(&self) -> Guarantee {
        Guarantee::Volatile
    }

    fn name(&self) -> &'static str {
        "read-only file"
    }
}
