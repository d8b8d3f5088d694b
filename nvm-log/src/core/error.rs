//! Errors. Each message is one line with the cause and the remedy.

use std::io;
use std::path::PathBuf;

use crate::Backend;
use crate::medium::is_unreadable;

/// A part of a store that can be damaged beyond use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Both copies of the superblock.
    Superblock,
    /// The control record: no copy is intact, or the newest durable record is missing.
    Control,
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Part::Superblock => "superblock",
            Part::Control => "control record",
        })
    }
}

/// The error type for this crate.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory contains no store.
    #[error("{} contains no Plumeria data; check the path of the data directory", dir.display())]
    NotFound {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory already contains a store or parts of one.
    #[error("{} already contains data, which was not overwritten; to start from scratch, choose an empty \
        directory", dir.display())]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// Another process, or another part of this one, has the store open.
    #[error("the data directory {} is in use{}; stop that process first", dir.display(), by_process(*pid))]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// Id of the process that holds the lock, if the system reports it.
        pid: Option<u32>,
    },
    /// The `Shm` back end requires an in-memory file system.
    #[error("{} is not on tmpfs; choose a directory under /dev/shm, or use the file back end", dir.display())]
    NotTmpfs {
        /// The directory.
        dir: PathBuf,
    },
    /// The store is volatile and was written before the machine last started.
    #[error(
        "the data is on volatile storage and may be incomplete, because the machine has rebooted; start the member \
         with an empty data directory"
    )]
    OtherBoot,
    /// The store was formatted for another back end.
    #[error("the data directory was formatted for the '{stored}' back end, not '{requested}'; open it with '{stored}'")]
    OtherBackend {
        /// Back end that the store was formatted for.
        stored: Backend,
        /// Back end requested in the options.
        requested: Backend,
    },
    /// The store uses a format version that this binary cannot read.
    #[error(
        "the data directory has format version {found}, but this binary reads version {known}; run the Plumeria \
         version that wrote it"
    )]
    Version {
        /// The store's format version.
        found: u32,
        /// Format version that this binary can read.
        known: u32,
    },
    /// An essential part of the store is damaged, so the promises recorded in it are lost.
    #[error("the {part} is damaged ({detail}); move the directory away and start the member with an empty one")]
    Damaged {
        /// The damaged part.
        part: Part,
        /// Description of the damage.
        detail: &'static str,
    },
    /// The medium failed, and the store rejects all further calls. A failed flush is never retried, because the kernel
    /// may have dropped the data and report success the next time.
    #[error("{doing} failed: {source}; {}", remedy(source))]
    Io {
        /// What the store was doing.
        doing: &'static str,
        /// The underlying system error.
        source: io::Error,
    },
    /// The file system has no room for a new store. The unfinished files were removed.
    #[error("not enough disk space in {} for a log of {bytes} bytes; free up space, or choose a smaller \
             log", dir.display())]
    NoRoom {
        /// The directory.
        dir: PathBuf,
        /// Size of the store without its snapshots.
        bytes: u64,
    },
    /// The file system has no room for a snapshot. The previous snapshot is still in place, and the
    /// store still works.
    #[error("not enough disk space for a snapshot of {bytes} bytes; free up space, then try again")]
    NoSpace {
        /// Size of the snapshot, as far as it is known.
        bytes: u64,
    },
    /// An earlier call returned [`Error::Io`].
    #[error("writes are disabled after an earlier disk failure; check the disk, then restart")]
    Poisoned,
    /// The log buffer has no room for the frame. Nothing was written.
    #[error("the log is full ({need_bytes} bytes needed, {free_bytes} free); nothing was written")]
    Full {
        /// Bytes that the frame needs, with padding at the end of the buffer.
        need_bytes: u64,
        /// Free bytes, see [`crate::Store::free_bytes`].
        free_bytes: u64,
    },
    /// A frame body, control blob or snapshot exceeds its limit. Nothing was written.
    #[error("the {what} is {bytes} bytes long, but the limit is {limit_bytes}; nothing was written")]
    TooLarge {
        /// Name of the part that is too large.
        what: &'static str,
        /// Its size in bytes.
        bytes: u64,
        /// Its maximum size in bytes.
        limit_bytes: u64,
    },
    /// The log has damaged ops, and accepts no other changes until they are repaired.
    #[error("log entries {first_op} to {last_op} are damaged; nothing can be written until they are repaired")]
    Unrepaired {
        /// First op that may be missing.
        first_op: u64,
        /// Last op of the log, as far as it is known.
        last_op: u64,
    },
    /// The requested log buffer size is invalid.
    #[error("the log cannot be {bytes} bytes long; choose a multiple of 4096 from 16384 to 68719476736")]
    RingSize {
        /// The requested size.
        bytes: u64,
    },
    /// The frame does not follow the last op, or it has no ops. Nothing was written.
    #[error(
        "cannot append {count} entries at log position {first_op} (after {previous_op}), because the log ends at \
         {last_op}; nothing was written"
    )]
    NotContiguous {
        /// First op of the frame.
        first_op: u64,
        /// Number of ops in the frame.
        count: u32,
        /// Op that the frame declares as its predecessor.
        previous_op: u64,
        /// Last op of the log.
        last_op: u64,
    },
    /// No snapshot is in progress: none was started, or the last one is finished. Nothing was written.
    #[error("no snapshot is in progress; nothing was written")]
    NoSnapshot,
    /// The op is outside the range that the call accepts. Nothing was written.
    #[error("cannot {doing} log position {op}, which is outside the range {low} to {high}; nothing was written")]
    OutOfRange {
        /// What the call was trying to do.
        doing: &'static str,
        /// The rejected op.
        op: u64,
        /// Lowest allowed op.
        low: u64,
        /// Highest allowed op.
        high: u64,
    },
}

impl Error {
    /// Whether the error was caused only by a full file system.
    pub fn is_out_of_space(&self) -> bool {
        match self {
            Error::NoRoom { .. } | Error::NoSpace { .. } => true,
            Error::Io { source, .. } => is_full(source),
            _ => false,
        }
    }

    /// For `map_err`: adds what the store was doing when the medium failed.
    pub(crate) fn io(doing: &'static str) -> impl Fn(io::Error) -> Error {
        move |source| Error::Io { doing, source }
    }

    /// Whether the error was caused only by an unreadable range.
    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self, Error::Io { source, .. } if is_unreadable(source))
    }
}

/// Whether the file system is full, or the user's quota is used up.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "use chown -R to make the server's user the owner of the directory and its files"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "choose a writable directory (see systemd's ReadWritePaths), or check the mount"
        }
        _ => "check the disk, then restart",
    }
}

fn by_process(pid: Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" by process {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_is_one_line_with_a_remedy() {
        let dir = PathBuf::from("/data/m1");
        let all = [
            Error::NotFound { dir: dir.clone() },
            Error::Exists { dir: dir.clone() },
            Error::Locked { dir: dir.clone(), pid: Some(7) },
            Error::Locked { dir: dir.clone(), pid: None },
            Error::NotTmpfs { dir: dir.clone() },
            Error::NoRoom { dir, bytes: 1 },
            Error::OtherBoot,
            Error::OtherBackend { stored: Backend::Shm, requested: Backend::File },
            Error::Version { found: 9, known: 1 },
            Error::Damaged { part: Part::Control, detail: "no copy is intact" },
            Error::Io { doing: "flush", source: io::Error::other("gone") },
            Error::NoSpace { bytes: 1 },
            Error::Poisoned,
            Error::Full { need_bytes: 2, free_bytes: 1 },
            Error::TooLarge { what: "control blob", bytes: 2, limit_bytes: 1 },
            Error::Unrepaired { first_op: 3, last_op: 5 },
            Error::RingSize { bytes: 3 },
            Error::NotContiguous { first_op: 3, count: 1, previous_op: 2, last_op: 1 },
            Error::NoSnapshot,
            Error::OutOfRange { doing: "release", op: 9, low: 1, high: 2 },
        ];
        for error in all {
            let text = error.to_string();
            assert!(!text.contains('\n') && text.contains("; "), "{text}");
        }
        let locked = Error::Locked { dir: PathBuf::from("/data/m1"), pid: Some(7) }.to_string();
        assert_eq!(locked, "the data directory /data/m1 is in use by process 7; stop that process first");
    }
}
