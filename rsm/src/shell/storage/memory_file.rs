//! The file that names the current memory in the mode `ring`: a hash, the incarnation and the memory number.
//!
//! It is separate from the control record, because version 0.1.6 refuses a record with another field.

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

/// Replaces the file atomically. Durable on return.
pub(super) fn write(dir: &Path, incarnation: Incarnation, memory: MemoryId) -> Result<(), nvm_log::Error> {
    let write = || {
        let body = postcard::to_stdvec(&(incarnation, memory)).map_err(io::Error::other)?;
        let mut file = File::create(dir.join(UNFINISHED))?;
        file.write_all(&[&RunningHash::of(&body).to_le_bytes()[..], &body].concat())?;
        file.sync_all()?;
        fs::rename(dir.join(UNFINISHED), dir.join(FILE))?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|source| nvm_log::Error::Io { doing: "recording the current memory", source })
}
