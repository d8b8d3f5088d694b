//! The file that records the current memory in `ring` mode. It holds a hash, the incarnation and the memory number.
//!
//! It is separate from the control record, whose stored format has no field for it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::core::ring::current_memory::CurrentMemory;
use crate::{Incarnation, MemoryId, RunningHash};

pub(super) const FILE: &str = "current-memory";
const UNFINISHED: &str = "current-memory.new";

pub(super) fn read(dir: &Path) -> CurrentMemory {
    match fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => CurrentMemory::Unnamed,
        bytes => bytes.ok().as_deref().and_then(decode).unwrap_or(CurrentMemory::Unreadable),
    }
}

fn decode(bytes: &[u8]) -> Option<CurrentMemory> {
    let (hash, body) = bytes.split_first_chunk()?;
    let (incarnation, memory) = postcard::from_bytes(body).ok()?;
    (u64::from_le_bytes(*hash) == RunningHash::of(body)).then_some(CurrentMemory::Named(incarnation, memory))
}

/// Records this memory as the current one. Durable on return. On a full disk, a directory without the file still has no
/// memory recorded.
pub(super) fn write(dir: &Path, incarnation: Incarnation, memory: MemoryId) -> Result<(), nvm_log::Error> {
    let write = || {
        let body = postcard::to_vec(&(incarnation, memory)).map_err(io::Error::other)?;
        let bytes = [&RunningHash::of(&body).to_le_bytes()[..], &body].concat();
        replace(dir, &bytes).or_else(|error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => overwrite(dir, &bytes),
            _ => Err(error),
        })
    };
    write().map_err(|source| nvm_log::Error::Io { doing: "recording the location of the in-memory log", source })
}

/// Replaces the file atomically.
fn replace(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(dir.join(UNFINISHED))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(dir.join(UNFINISHED), dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

/// Needs no free space. A crash can leave an unreadable file, which excludes every memory.
fn overwrite(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = match File::options().write(true).open(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            tracing::warn!(
                "cannot create the file '{FILE}', because the disk is full; free up space and restart this member, \
                 and do not change data-dir or memory-dir until then"
            );
            return Ok(());
        }
        file => file?,
    };
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_all()?;
    File::open(dir)?.sync_all()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_causes_no_error_and_leaves_no_outdated_name() {
        let owner = Incarnation(7);
        let memory = MemoryId(1);
        for (exists, expected) in [(false, CurrentMemory::Unnamed), (true, CurrentMemory::Named(owner, memory))] {
            let dir = tempfile::tempdir().expect("a directory");
            if exists {
                write(dir.path(), owner, MemoryId(u64::MAX)).expect("written");
            }
            std::os::unix::fs::symlink("/dev/full", dir.path().join(UNFINISHED)).expect("linked");
            write(dir.path(), owner, memory).expect("no error");
            assert_eq!(read(dir.path()), expected);
        }
    }
}
