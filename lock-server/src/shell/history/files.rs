//! The history's files: JSON lines in `START_MS.jsonl`, plus the `clock` and `served` files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lock_protocol::history::Outage;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::core::history::{DroppedRecords, LastActive, Segment};

/// A new file is started when the newest one reaches the history's size divided by this number.
const FILE_COUNT: u64 = 16;
/// The history leaves this much disk space for the store, or a tenth of a small disk.
const RESERVE_BYTES: u64 = 256 << 20;
/// Maximum number of bytes read from the `clock` and `served` files.
const VALUE_MAX_BYTES: u64 = 1 << 16;

/// A line stating that the lines since the previous such line include every record that ended in this span.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename = "coverage")]
pub(super) struct Coverage {
    pub(super) start_ms: u64,
    pub(super) end_ms: u64,
    /// The records that are missing nonetheless.
    #[serde(default, skip_serializing_if = "DroppedRecords::is_empty")]
    pub(super) dropped: DroppedRecords,
    /// Whether a write failed, so that any record may be missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) failed: bool,
}

impl Coverage {
    /// An empty span.
    pub(super) fn at(time_ms: u64) -> Coverage {
        Coverage { start_ms: time_ms, end_ms: time_ms, ..Coverage::default() }
    }
}

/// The line for an outage. Versions that do not know its kind skip it.
#[derive(Serialize)]
#[serde(tag = "kind", rename = "outage")]
pub(super) struct OutageLine {
    #[serde(flatten)]
    pub(super) outage: Outage,
}

/// A record file.
#[derive(Debug)]
pub(super) struct RecordFile {
    pub(super) start_ms: u64,
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

/// The record files, oldest first. Files with other names are left alone.
pub(super) fn list(dir: &Path) -> Vec<RecordFile> {
    let listed = |entry: fs::DirEntry| {
        let start_ms = entry.file_name().to_str()?.strip_suffix(".jsonl")?.parse().ok()?;
        let bytes = entry.metadata().ok().filter(fs::Metadata::is_file)?.len();
        Some(RecordFile { start_ms, path: entry.path(), bytes })
    };
    let mut files: Vec<RecordFile> = fs::read_dir(dir).into_iter().flatten().flatten().filter_map(listed).collect();
    files.sort_by_key(|file| file.start_ms);
    files
}

/// The file for the records from `start_ms` on: the newest one, or a new one if that is full.
pub(super) fn choose_file(dir: &Path, history_bytes: u64, start_ms: u64) -> PathBuf {
    match list(dir).pop() {
        Some(newest) if newest.bytes < history_bytes / FILE_COUNT => newest.path,
        newest => {
            let least_ms = newest.map_or(0, |newest| newest.start_ms.saturating_add(1));
            dir.join(format!("{:013}.jsonl", start_ms.max(least_ms)))
        }
    }
}

/// Appends whole lines, first removing the oldest files until the lines fit within the history's size.
pub(super) fn append(dir: &Path, history_bytes: u64, path: &Path, lines: &[u8]) -> io::Result<()> {
    if let Err(error) = fs::create_dir(dir)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    remove_oldest(dir, history_bytes, path, lines.len() as u64)?;

    // The history must not take the space that the store needs.
    let disk = rustix::fs::statvfs(dir)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    let disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
    if free_bytes < RESERVE_BYTES.min(disk_bytes / 10) {
        return Err(io::Error::new(ErrorKind::StorageFull, "the disk is almost full"));
    }

    let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
    // A crash or a full disk can leave a partial line, which must not corrupt the first new one. An empty file leaves
    // `last` unchanged.
    let mut last = *b"\n";
    file.read_at(&mut last, file.metadata()?.len().saturating_sub(1))?;
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    file.write_all(lines)
}

/// Removes the oldest files except `current`, until the rest and `new_bytes` fit into `history_bytes`.
fn remove_oldest(dir: &Path, history_bytes: u64, current: &Path, new_bytes: u64) -> io::Result<()> {
    let files = list(dir);
    let mut total = files.iter().map(|file| file.bytes).sum::<u64>() + new_bytes;
    for oldest in &files {
        if total > history_bytes && oldest.path != current {
            fs::remove_file(&oldest.path)?;
            total -= oldest.bytes;
        }
    }
    Ok(())
}

pub(super) fn write_clock(dir: &Path, segments: &[Segment]) -> io::Result<()> {
    write_value(&dir.join("clock"), segments)
}

/// Reads the `clock` file. If it is missing or damaged, the start times of ongoing holds, waits and runs are estimated.
pub(super) fn read_clock(dir: &Path) -> Vec<Segment> {
    read_value(&dir.join("clock")).unwrap_or_default()
}

pub(super) fn write_served(dir: &Path, served: LastActive) -> io::Result<()> {
    write_value(&dir.join("served"), &served)
}

/// Reads the `served` file. If it is missing or damaged, this member reports no outage that began before it started.
pub(super) fn read_served(dir: &Path) -> Option<LastActive> {
    read_value(&dir.join("served"))
}

/// Overwrites a file in place, because a rename makes some file systems flush.
fn write_value(path: &Path, value: &(impl Serialize + ?Sized)) -> io::Result<()> {
    let mut bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    OpenOptions::new().write(true).create(true).truncate(false).open(path)?.write_all(&bytes)
}

fn read_value<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(VALUE_MAX_BYTES).read_to_end(&mut bytes).ok()?;
    let (value, rest) = postcard::take_from_bytes(&bytes).ok()?;
    rest.starts_with(&crc32c::crc32c(&bytes[..bytes.len() - rest.len()]).to_le_bytes()).then_some(value)
}
