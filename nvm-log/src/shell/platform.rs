//! Platform-specific code.
//!
//! `--cfg plumeria_portable` selects the macOS fallback on Linux too.
//!
//! Flushes need no code here. On macOS, `fsync` leaves data in the drive's cache, so the standard
//! library uses `F_FULLFSYNC` for `sync_data` and `sync_all`.

#[cfg(all(target_os = "linux", not(plumeria_portable)))]
pub(crate) use linux::*;
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
pub(crate) use portable::*;

#[cfg(all(target_os = "linux", not(plumeria_portable)))]
mod linux {
    use std::fs::{self, File};
    use std::io;
    use std::os::unix::fs::MetadataExt;

    use rustix::fs::{FallocateFlags, fallocate, major, minor};
    use rustix::mm::MapFlags;

    pub(crate) use crate::shell::direct_io::DirectReader;

    /// Flags that map persistent memory directly, if the system has them.
    pub(crate) const MAP_SYNC: Option<MapFlags> =
        Some(MapFlags::SHARED_VALIDATE.union(MapFlags::SYNC).union(MapFlags::POPULATE));
    /// Magic numbers of tmpfs and ramfs, from `statfs(2)`.
    const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

    /// Whether the file's contents are lost when the machine restarts.
    pub(crate) fn is_in_memory(file: &File) -> io::Result<bool> {
        Ok(MEMORY_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(file)?.f_type as u32)))
    }

    /// Allocates the blocks of a range.
    pub(crate) fn allocate(file: &File, offset: u64, bytes: u64) -> rustix::io::Result<()> {
        fallocate(file, FallocateFlags::empty(), offset, bytes)
    }

    /// Id of the machine's current boot. All zero if the system does not report one.
    pub(crate) fn boot_id() -> [u8; 16] {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
        u128::from_str_radix(&digits, 16).map_or([0; 16], u128::to_be_bytes)
    }

    /// Whether the CPU caches survive power loss, according to the kernel's report for this memory.
    pub(crate) fn keeps_caches(file: &File) -> bool {
        let domain = || {
            let device = file.metadata().ok()?.dev();
            let major = major(device);
            let minor = minor(device);
            let device = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}")).ok()?;
            device.ancestors().find_map(|dir| fs::read_to_string(dir.join("persistence_domain")).ok())
        };
        domain().is_some_and(|domain| domain.trim() == "cpu_cache")
    }

    /// Id of the process that holds the `flock` on this file, from the kernel's list of locks.
    pub(crate) fn lock_holder(file: &File) -> Option<u32> {
        let found = file.metadata().ok()?;
        let major = major(found.dev());
        let minor = minor(found.dev());
        let id = format!("{major:02x}:{minor:02x}:{}", found.ino());
        let locks = fs::read_to_string("/proc/locks").ok()?;
        let line =
            locks.lines().find(|line| line.contains("FLOCK") && line.split_whitespace().any(|word| word == id))?;
        line.split_whitespace().nth(4)?.parse().ok()
    }
}

/// The fallback cannot detect RAM disks or persistent memory, so it treats every store as an
/// ordinary file on a disk.
#[cfg(any(plumeria_portable, not(target_os = "linux")))]
mod portable {
    use std::fs::File;
    use std::io;

    pub(crate) const MAP_SYNC: Option<rustix::mm::MapFlags> = None;

    /// Reads through the page cache. macOS's `F_NOCACHE` would not help, because it still returns cached pages.
    #[derive(Default)]
    pub(crate) struct DirectReader {}

    impl DirectReader {
        pub(crate) fn read(&self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<()> {
            std::os::unix::fs::FileExt::read_exact_at(file, into, offset)
        }
    }

    pub(crate) fn is_in_memory(_: &File) -> io::Result<bool> {
        Ok(false)
    }

    pub(crate) fn allocate(_: &File, _: u64, _: u64) -> rustix::io::Result<()> {
        Err(rustix::io::Errno::OPNOTSUPP)
    }

    pub(crate) fn boot_id() -> [u8; 16] {
        [0; 16]
    }

    pub(crate) fn keeps_caches(_: &File) -> bool {
        false
    }

    pub(crate) fn lock_holder(_: &File) -> Option<u32> {
        None
    }
}
