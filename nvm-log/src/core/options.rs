//! Options for formatting and opening a store.

use std::fmt;

/// The kind of medium.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    /// Ordinary files, written with `pwrite` and flushed with `fdatasync`. The store survives a
    /// loss of power if the file system does.
    #[default]
    File,
    /// Files on tmpfs, mapped into memory. The store survives the end of the process, but not a
    /// restart of the machine.
    Shm,
}

impl Backend {
    pub(crate) fn code(self) -> u8 {
        match self {
            Backend::File => 1,
            Backend::Shm => 2,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Backend> {
        match code {
            1 => Some(Backend::File),
            2 => Some(Backend::Shm),
            _ => None,
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::File => "file",
            Backend::Shm => "shm",
        })
    }
}

/// When a flush mark becomes durable. The mark shows whether an incomplete tail of the log was ever
/// durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushMarkMode {
    /// With the next flush, at no cost. If the frames of the last flush before a loss of power are
    /// damaged, they can look as if they had never been flushed.
    #[default]
    Lazy,
    /// At once, with an additional flush of the medium each time. Damage is always recognized.
    Sync,
}

/// How to format or open a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Back end of the store. A store must be opened with the back end for which it was formatted.
    pub backend: Backend,
    /// Size of the log buffer in bytes: a multiple of 4096 from 16 KiB to 64 GiB. Used only for
    /// formatting.
    pub ring_bytes: u64,
    /// When flush marks become durable.
    pub witness: FlushMarkMode,
    /// Whether the file back end maps a file on persistent memory. Otherwise it writes the file
    /// like any other.
    pub may_map: bool,
    /// Whether an opening leaves the frames that the newest snapshot contains unread, see
    /// [`crate::SkippedFrames`]. It still reads a log that is damaged, repaired or more than half full.
    pub skip_covered: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            backend: Backend::File,
            ring_bytes: 64 << 20,
            witness: FlushMarkMode::Lazy,
            may_map: true,
            skip_covered: false,
        }
    }
}
