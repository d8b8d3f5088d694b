//! Options for formatting and opening a store.

use std::fmt;

/// The kind of medium.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    /// Ordinary files, written with `pwrite` and flushed with `fdatasync`. The store survives power loss if the file
    /// system does.
    #[default]
    File,
    /// Memory-mapped files on tmpfs. The store survives process exit, but not a reboot.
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

/// When a flush proof becomes durable. The proof shows whether an incomplete tail of the log was ever durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushProofMode {
    /// With the next flush, at no extra cost. If the frames of the last flush before a power loss are damaged, they can
    /// look as if they had never been flushed.
    #[default]
    Lazy,
    /// Immediately, at the cost of an extra flush each time. Damage is always detected.
    Sync,
}

/// How to format or open a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The store's back end. A store must be opened with the back end it was formatted for.
    pub backend: Backend,
    /// Size of the log buffer in bytes: a multiple of 4096 from 16 KiB to 64 GiB. Used only for
    /// formatting.
    pub ring_bytes: u64,
    /// When flush proofs become durable.
    pub witness: FlushProofMode,
    /// Whether the file back end maps a file that is on persistent memory, instead of writing it like any other file.
    pub may_map: bool,
    /// Whether opening the store skips the frames covered by the newest snapshot (see [`crate::SkippedFrames`]). A log
    /// that is damaged, repaired or more than half full is still read in full.
    pub skip_covered: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            backend: Backend::File,
            ring_bytes: 64 << 20,
            witness: FlushProofMode::Lazy,
            may_map: true,
            skip_covered: false,
        }
    }
}
