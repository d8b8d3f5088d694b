//! A scrub step that reads from the device, and can run on any thread while the store is in use.
//!
//! The page cache keeps a good copy of whatever the store has written, so a read through it would hide damage until the
//! next reboot, when that copy is gone.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Once};

use crate::core::scrub::{Plan, ScrubReport};
use crate::medium::{Guarantee, Media, Medium, is_unreadable};
use crate::shell::platform::DirectReader;
use crate::{Error, Store};

/// A planned step. It does not hold the store's lock, so the store can be closed and reopened during a slow read.
#[derive(Debug)]
pub struct ScrubStep {
    plan: Plan,
    /// In the order of [`Store::files`].
    sources: [Source; 3],
}

/// The files of a store, opened a second time so that they have their own flags and no lock.
#[derive(Debug)]
pub(crate) struct ScrubFiles([Arc<File>; 3]);

impl ScrubFiles {
    pub(crate) fn open(dir: &Path) -> io::Result<ScrubFiles> {
        let [store, area_a, area_b] = Store::files(dir).map(File::open);
        Ok(ScrubFiles([store?, area_a?, area_b?].map(Arc::new)))
    }
}

impl<M: Medium> Store<M> {
    /// Plans a step that checks about this many bytes. Run it and pass its result to [`Store::conclude_scrub`], or drop
    /// it, before you plan another. Returns `None` unless the store comes from [`Store::open`].
    pub fn next_scrub_step(&self, budget_bytes: u64) -> Option<ScrubStep> {
        let ScrubFiles([store, area_a, area_b]) = self.scrub_files.as_ref()?;
        let sources = [
            Source::new(store, &self.media.store),
            Source::new(area_a, &self.media.areas[0]),
            Source::new(area_b, &self.media.areas[1]),
        ];
        Some(ScrubStep { plan: self.plan_scrub(budget_bytes), sources })
    }
}

impl ScrubStep {
    /// Reads and compares the data. A failing disk can make this take minutes.
    ///
    /// # Errors
    /// Fails on any I/O error other than an unreadable range.
    pub fn run(self) -> Result<ScrubReport, Error> {
        let reader = DirectReader::default();
        let [store, area_a, area_b] = self.sources.map(|source| Device { source, reader: &reader });
        self.plan.check(&Media { store, areas: [area_a, area_b] })
    }
}

/// One file of a step.
#[derive(Debug)]
struct Source {
    file: Arc<File>,
    size: u64,
    /// Whether reads of the file go through the page cache.
    is_cached: bool,
}

impl Source {
    fn new(file: &Arc<File>, medium: &impl Medium) -> Source {
        // A store maps only tmpfs and persistent memory, where an ordinary read reaches the medium itself. So no file
        // is both mapped and read with direct I/O, which open(2) warns against.
        let is_mapped = !medium.gathers();
        let is_cached = !is_mapped && medium.guarantee() == Guarantee::Durable;
        Source { file: Arc::clone(file), size: medium.size(), is_cached }
    }
}

/// A read-only view of what the device holds for a file.
struct Device<'a> {
    source: Source,
    reader: &'a DirectReader,
}

impl Medium for Device<'_> {
    fn size(&self) -> u64 {
        self.source.size
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        if self.source.is_cached {
            match self.reader.read(&self.source.file, offset, into) {
                // A system that rejects direct I/O is no reason to report damage or to stop the store.
                Err(error) if !is_unreadable(&error) => warn_once(&error),
                result => return result,
            }
        }
        self.source.file.read_exact_at(into, offset)
    }

    fn resize(&mut self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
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
        "device"
    }
}

fn warn_once(error: &io::Error) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            %error,
            "the background integrity check (scrub) cannot bypass the page cache, so it may miss damage on the disk; \
             make sure that the file system supports O_DIRECT and that io_setup(2) is allowed"
        );
    });
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_rejects_direct_io_is_read_through_the_cache() {
        let file = Arc::new(File::open("/proc/self/status").expect("procfs is mounted"));
        let device = Device { source: Source { file, size: 5, is_cached: true }, reader: &DirectReader::default() };
        let mut bytes = [0; 5];
        device.read(0, &mut bytes).expect("it falls back");
        assert_eq!(&bytes, b"Name:");
    }
}
