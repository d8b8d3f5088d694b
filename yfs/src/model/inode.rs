//! Inodes and directory entries.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};

/// An inode number. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Ino(pub(crate) u64);

impl Ino {
    pub(crate) const ROOT: Ino = Ino(1);
}

impl fmt::Display for Ino {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Name of a directory entry or an extended attribute.
pub(crate) type Name = Bytes;

/// A time relative to the Unix epoch. Earlier times have negative seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Time {
    /// Whole seconds, rounded down.
    pub(crate) seconds: i64,
    /// Additional nanoseconds, below 10^9.
    pub(crate) nanoseconds: u32,
}

/// A file's metadata: everything except its data, entries and extended attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inode {
    /// Type and permissions, as in `st_mode`.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The link count. A directory also counts itself and its subdirectories.
    pub(crate) links: u32,
    /// Length of a file or of a symbolic link's target, in bytes.
    pub(crate) size: u64,
    pub(crate) device: u32,
    /// Access time. It only changes if an application sets it, not when the file is read.
    pub(crate) accessed_at: Time,
    /// When the content last changed.
    pub(crate) modified_at: Time,
    /// When the inode last changed.
    pub(crate) changed_at: Time,
    /// Type-specific fields.
    pub(crate) extra: Extra,
}

/// Fields that only some types of inode have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Extra {
    /// Files, devices, sockets and pipes.
    None,
    /// A directory.
    Directory {
        /// The parent directory. The root is its own parent.
        parent: Ino,
        /// Number of entries.
        entries: u64,
        /// Listing position for the next new entry.
        next_position: u64,
    },
    /// The target of a symbolic link.
    Link(Bytes),
}

/// A directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) ino: Ino,
    /// The inode's type, as in `st_mode`.
    pub(crate) kind: u32,
    /// Position in the directory listing. It never changes while the name exists, so an application can continue a
    /// listing while entries are being added and removed.
    pub(crate) position: u64,
}

impl Inode {
    /// A directory owned by root, whose parent is the root directory.
    pub(crate) fn empty_directory(permissions: u32, time: Time) -> Self {
        Inode {
            mode: FileType::Directory.as_raw_mode() | permissions,
            uid: 0,
            gid: 0,
            links: 2,
            size: 0,
            device: 0,
            accessed_at: time,
            modified_at: time,
            changed_at: time,
            extra: Extra::Directory { parent: Ino::ROOT, entries: 0, next_position: 1 },
        }
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.kind() == FileType::Directory
    }
}

impl Time {
    /// The current time on this host's clock.
    pub(crate) fn now() -> Self {
        SystemTime::now().into()
    }

    /// Returns the current time, or `last` plus one nanosecond if this host's clock is not past `last`. This keeps a
    /// file's timestamps increasing even when several hosts modify it.
    pub(crate) fn after(last: Time) -> Self {
        let now = Time::now();
        if now > last {
            return now;
        }
        match last.nanoseconds {
            999_999_999 => Time { seconds: last.seconds.saturating_add(1), nanoseconds: 0 },
            nanoseconds => Time { nanoseconds: nanoseconds + 1, ..last },
        }
    }
}

impl From<SystemTime> for Time {
    fn from(time: SystemTime) -> Self {
        let seconds = |whole: Duration| i64::try_from(whole.as_secs()).unwrap_or(i64::MAX);
        match time.duration_since(UNIX_EPOCH) {
            Ok(since) => Time { seconds: seconds(since), nanoseconds: since.subsec_nanos() },
            Err(error) => {
                let before = error.duration();
                match before.subsec_nanos() {
                    0 => Time { seconds: -seconds(before), nanoseconds: 0 },
                    part => Time { seconds: -seconds(before) - 1, nanoseconds: 1_000_000_000 - part },
                }
            }
        }
    }
}

impl From<Time> for SystemTime {
    fn from(time: Time) -> Self {
        let part = Duration::from_nanos(time.nanoseconds.into());
        let whole = Duration::from_secs(time.seconds.unsigned_abs());
        let start = if time.seconds < 0 { UNIX_EPOCH.checked_sub(whole) } else { UNIX_EPOCH.checked_add(whole) };
        start.and_then(|start| start.checked_add(part)).unwrap_or(UNIX_EPOCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_and_after_1970_survive_the_conversion() {
        for (seconds, nanoseconds) in [(0, 0), (5, 999_999_999), (-1, 1), (-7, 0), (4_000_000_000, 3)] {
            let time = Time { seconds, nanoseconds };
            assert_eq!(Time::from(SystemTime::from(time)), time);
        }
        assert!(Time { seconds: -1, nanoseconds: 1 } < Time::default());
    }

    #[test]
    fn file_timestamps_increase_even_if_the_clock_is_behind() {
        let ahead = Time { seconds: 9_000_000_000, nanoseconds: 999_999_999 };
        assert_eq!(Time::after(ahead), Time { seconds: 9_000_000_001, nanoseconds: 0 });
        assert!(Time::after(Time::default()) > Time { seconds: 1_000_000_000, nanoseconds: 0 });
    }
}
