//! A memory-mapped file. Writes bypass the CPU caches, and a fence makes them durable.
//!
//! This file and `direct_io.rs` are the only ones in the crate with `unsafe` code.
//!
//! **Memory safety.** The mapped memory is accessed only through bounds-checked copies. No reference to it exists, so
//! another process may change the file at any time. If a page disappears because the file was truncated or the medium
//! failed, the kernel raises SIGBUS. The store is then unusable, so the handler prints a message and exits.
//!
//! **Durability.** Each write bypasses the caches or is followed by a write-back of every cache
//! line that it touched. [`Mapping::fence`] orders these write-backs before the caller reports
//! anything.
#![allow(unsafe_code, reason = "all file mappings and cache instructions of the crate are in this file")]

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::ptr::NonNull;
use std::sync::Once;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use memmap2::{MmapOptions, MmapRaw};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use crate::core::layout::PAGE;
use crate::shell::platform::MAP_SYNC;

/// Exit code when a mapped store is lost: `EX_IOERR` from `sysexits.h`.
const EXIT_CODE: i32 = 74;
/// Number of mappings whose loss prints a message. Losing any other mapping kills the process silently.
const LOSS_MESSAGES_MAX: usize = 64;

/// Size of this host's memory pages in bytes. The kernel reads and writes files in such pages.
pub(crate) fn page_bytes() -> u64 {
    // SAFETY: `sysconf` takes no pointer and changes nothing.
    u64::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(PAGE)
}

/// How stored bytes leave the CPU caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteBack {
    /// They stay there, because the caches survive power loss (eADR).
    Nothing,
    /// Aligned 16-byte words bypass the caches, and the instruction writes back all other bytes.
    NonTemporal(FlushInstruction),
}

/// The instruction that writes back a cache line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code, reason = "only x86-64 has a choice"))]
pub(crate) enum FlushInstruction {
    /// `clwb`: the line may stay in the cache.
    Clwb,
    /// `clflushopt`: the line leaves the cache. Not ordered with other flushes.
    Clflushopt,
    /// `clflush`: available on every x86-64 processor.
    Clflush,
}

impl WriteBack {
    /// The cheapest method on this processor, assuming that its caches do not survive power loss.
    pub(crate) fn of_this_processor() -> WriteBack {
        WriteBack::NonTemporal(arch::flush_instruction())
    }
}

/// The mapped memory. It is unmapped when this is dropped.
#[derive(Debug)]
enum Region {
    Ordinary(MmapRaw),
    Synchronous(SynchronousMap),
}

/// A mapping with `MAP_SYNC`, which `memmap2` does not offer.
#[derive(Debug)]
struct SynchronousMap {
    start: NonNull<u8>,
    len: usize,
}

impl SynchronousMap {
    /// Maps the whole file. `flags` are [`MAP_SYNC`], except in tests on ordinary files.
    fn new(file: &File, flags: MapFlags) -> io::Result<SynchronousMap> {
        let len = usize::try_from(file.metadata()?.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
        // SAFETY: the kernel chooses the address, so the call replaces no existing mapping.
        let start = unsafe { mmap(std::ptr::null_mut(), len, ProtFlags::READ | ProtFlags::WRITE, flags, file, 0)? };
        let start = NonNull::new(start.cast()).ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(SynchronousMap { start, len })
    }
}

impl Drop for SynchronousMap {
    fn drop(&mut self) {
        // SAFETY: this value owns the whole mapping, and no reference to the memory exists.
        if let Err(error) = unsafe { munmap(self.start.as_ptr().cast(), self.len) } {
            tracing::warn!(%error, "cannot unmap a data file after closing it; no data is affected");
        }
    }
}

/// A file in memory.
#[derive(Debug)]
pub(crate) struct Mapping {
    start: NonNull<u8>,
    len: usize,
    write_back: WriteBack,
    loss_message: Option<&'static LossMessage>,
    _region: Region,
    /// Holds the lock on the store.
    _file: File,
}

// SAFETY: within the process, only this value accesses the memory, and the memory is not tied to a thread.
unsafe impl Send for Mapping {}

impl Mapping {
    /// Maps the whole file. All its blocks must be allocated, or a write to a full file system would kill the process.
    pub(crate) fn of_tmpfs(file: File, write_back: WriteBack) -> io::Result<Mapping> {
        // `populate` avoids a page fault on the first access to each page, which would cost more than the access
        // itself.
        let region = Region::Ordinary(MmapOptions::new().populate().map_raw(&file)?);
        Mapping::new(file, region, write_back)
    }

    /// Maps the whole file so that written-back bytes are durable without a system call. Fails if
    /// the file is not on directly mapped persistent memory.
    pub(crate) fn of_medium(file: File, write_back: WriteBack) -> io::Result<Mapping> {
        let flags = MAP_SYNC.ok_or(rustix::io::Errno::OPNOTSUPP)?;
        let region = Region::Synchronous(SynchronousMap::new(&file, flags)?);
        Mapping::new(file, region, write_back)
    }

    fn new(file: File, region: Region, write_back: WriteBack) -> io::Result<Mapping> {
        let (start, len) = match &region {
            Region::Ordinary(map) => {
                (NonNull::new(map.as_mut_ptr()).ok_or(io::ErrorKind::AddrNotAvailable)?, map.len())
            }
            Region::Synchronous(map) => (map.start, map.len),
        };
        let loss_message = LossMessage::register(start.as_ptr() as usize, len, file.as_raw_fd());
        Ok(Mapping { start, len, write_back, loss_message, _region: region, _file: file })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    fn at(&self, offset: u64, len: usize) -> io::Result<*mut u8> {
        let start = usize::try_from(offset).ok();
        let within = start.filter(|start| start.checked_add(len).is_some_and(|end| end <= self.len));
        // SAFETY: the check above ensures that the offset is within the mapping.
        within.map(|start| unsafe { self.start.as_ptr().add(start) }).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    pub(crate) fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let from = self.at(offset, into.len())?;
        // SAFETY: the mapping has that many bytes at `from`, and `into` is memory outside the
        // mapping.
        unsafe { std::ptr::copy_nonoverlapping(from, into.as_mut_ptr(), into.len()) };
        Ok(())
    }

    #[inline]
    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let to = self.at(offset, bytes.len())?;
        // SAFETY: the mapping has that many bytes at `to`, and `bytes` is memory outside the
        // mapping.
        unsafe {
            match self.write_back {
                WriteBack::Nothing => std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()),
                WriteBack::NonTemporal(instruction) => arch::store(to, bytes, instruction),
            }
        }
        Ok(())
    }

    /// Returns after all earlier writes have reached the memory.
    #[inline]
    pub(crate) fn fence(&self) {
        arch::fence();
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // Do this before the region is unmapped, because another mapping may then reuse its addresses.
        if let Some(message) = self.loss_message {
            message.start.store(0, Ordering::Release);
        }
    }
}

#[cfg(target_arch = "x86_64")]
mod arch {
    use std::arch::asm;
    use std::arch::x86_64::{
        __cpuid, __cpuid_count, __m128i, _mm_clflush, _mm_loadu_si128, _mm_sfence, _mm_stream_si128,
    };

    use super::FlushInstruction;

    /// Size of a cache line in bytes.
    const LINE: usize = 64;
    /// Size of one non-temporal store in bytes.
    const WORD: usize = 16;

    pub(super) fn flush_instruction() -> FlushInstruction {
        // Leaf 7 of `cpuid` lists the instructions in EBX: bit 24 is clwb, bit 23 is clflushopt.
        let features = if __cpuid(0).eax >= 7 { __cpuid_count(7, 0).ebx } else { 0 };
        match (features >> 24 & 1, features >> 23 & 1) {
            (1, _) => FlushInstruction::Clwb,
            (_, 1) => FlushInstruction::Clflushopt,
            _ => FlushInstruction::Clflush,
        }
    }

    /// Stores aligned words without going through the caches, and writes back the other bytes after storing them.
    ///
    /// # Safety
    /// `to` must be valid for writes of that many bytes, and no reference may cover them.
    #[inline]
    pub(super) unsafe fn store(to: *mut u8, bytes: &[u8], instruction: FlushInstruction) {
        let before = to.align_offset(WORD).min(bytes.len());
        let streamed = (bytes.len() - before) / WORD * WORD;
        // SAFETY: all addresses are within the caller's range, and the streamed part is aligned to
        // a word.
        unsafe {
            through(to, &bytes[..before], instruction);
            for at in (before..before + streamed).step_by(WORD) {
                let word = _mm_loadu_si128(bytes.as_ptr().add(at).cast::<__m128i>());
                _mm_stream_si128(to.add(at).cast::<__m128i>(), word);
            }
            let rest = before + streamed;
            through(to.add(rest), &bytes[rest..], instruction);
        }
    }

    /// Stores bytes through the caches and writes their lines back.
    ///
    /// # Safety
    /// As for [`store`].
    #[inline]
    unsafe fn through(to: *mut u8, bytes: &[u8], instruction: FlushInstruction) {
        if bytes.is_empty() {
            return;
        }
        // SAFETY: the range is the caller's. The first line may begin before the range, but it is
        // on the same page, which is mapped.
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len());
            let first = to.sub(to as usize % LINE);
            for at in (0..to as usize % LINE + bytes.len()).step_by(LINE) {
                write_back(first.add(at), instruction);
            }
        }
    }

    /// Writes one cache line back.
    ///
    /// # Safety
    /// The address must be mapped.
    #[inline]
    unsafe fn write_back(at: *mut u8, instruction: FlushInstruction) {
        // SAFETY: the instructions change neither memory nor registers. Without the option `nomem`,
        // the compiler does not move them before the store that they write back.
        unsafe {
            match instruction {
                FlushInstruction::Clwb => asm!("clwb [{}]", in(reg) at, options(nostack, preserves_flags)),
                FlushInstruction::Clflushopt => asm!("clflushopt [{}]", in(reg) at, options(nostack, preserves_flags)),
                FlushInstruction::Clflush => _mm_clflush(at),
            }
        }
    }

    #[inline]
    pub(super) fn fence() {
        // SAFETY: every x86-64 processor has `sfence`. The empty assembly blocks keep the compiler
        // from moving stores across it.
        unsafe {
            asm!("", options(nostack, preserves_flags));
            _mm_sfence();
            asm!("", options(nostack, preserves_flags));
        }
    }
}

/// No cache instructions are used on other architectures, which is fine for memory that only has to outlive the
/// process.
#[cfg(not(target_arch = "x86_64"))]
mod arch {
    use super::FlushInstruction;

    pub(super) fn flush_instruction() -> FlushInstruction {
        FlushInstruction::Clflush
    }

    /// # Safety
    /// `to` must be valid for writes of that many bytes, and no reference may cover them.
    pub(super) unsafe fn store(to: *mut u8, bytes: &[u8], _: FlushInstruction) {
        // SAFETY: the range is the caller's.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), to, bytes.len()) }
    }

    pub(super) fn fence() {
        std::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
    }
}

/// The addresses of a mapping, and what the signal handler prints if one of its pages disappears.
#[derive(Debug)]
struct LossMessage {
    /// First address. 0 if this entry is free, 1 while it is being filled.
    start: AtomicUsize,
    end: AtomicUsize,
    text: AtomicPtr<u8>,
    text_len: AtomicUsize,
}

static LOSS_MESSAGES: [LossMessage; LOSS_MESSAGES_MAX] = [const {
    LossMessage {
        start: AtomicUsize::new(0),
        end: AtomicUsize::new(0),
        text: AtomicPtr::new(std::ptr::null_mut()),
        text_len: AtomicUsize::new(0),
    }
}; LOSS_MESSAGES_MAX];

impl LossMessage {
    fn register(start: usize, len: usize, file: RawFd) -> Option<&'static LossMessage> {
        static HANDLER: Once = Once::new();
        HANDLER.call_once(install);
        let path = std::fs::read_link(format!("/proc/self/fd/{file}")).unwrap_or_default();
        let dir = path.parent().unwrap_or(&path).display().to_string();
        let text = format!(
            "error: a data file in {dir} was truncated, or its device failed, while it was in use (SIGBUS); check the \
             disk, then restart\n"
        );
        let is_free =
            |message: &&LossMessage| message.start.compare_exchange(0, 1, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        let message = LOSS_MESSAGES.iter().find(is_free)?;
        // Never freed, because the signal handler may read it at any time.
        let text: &'static mut str = text.leak();
        message.end.store(start + len, Ordering::Relaxed);
        message.text.store(text.as_mut_ptr(), Ordering::Relaxed);
        message.text_len.store(text.len(), Ordering::Relaxed);
        message.start.store(start, Ordering::Release);
        Some(message)
    }
}

fn install() {
    // SAFETY: an all-zero `sigaction` is valid, and the handler only does what a signal handler may
    // do.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_sigbus as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut());
    }
}

/// Prints the lost mapping's message and exits. Uses only atomic loads and two system calls, so that it is safe in a
/// signal handler.
extern "C" fn on_sigbus(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`. A message's text is set before its start and never
    // freed.
    unsafe {
        let at = (*info).si_addr() as usize;
        for message in &LOSS_MESSAGES {
            let start = message.start.load(Ordering::Acquire);
            if start > 1 && (start..message.end.load(Ordering::Relaxed)).contains(&at) {
                let text = message.text.load(Ordering::Relaxed);
                libc::write(2, text.cast(), message.text_len.load(Ordering::Relaxed));
                libc::_exit(EXIT_CODE);
            }
        }
        // There is no message for this address. The instruction runs again and kills the process, as if there were no
        // handler.
        libc::signal(libc::SIGBUS, libc::SIG_DFL);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    const LEN: usize = 8192;

    /// Calls `check` with a zero-filled mapped file, for each way of mapping it and writing it back.
    fn for_each_mapping(check: impl Fn(Mapping, File)) {
        let ways =
            [WriteBack::Nothing, WriteBack::of_this_processor(), WriteBack::NonTemporal(FlushInstruction::Clflush)];
        for (write_back, is_own_call) in ways.into_iter().flat_map(|way| [(way, false), (way, true)]) {
            let file = tempfile::tempfile_in("/dev/shm").expect("a file on tmpfs");
            file.write_all_at(&[0; LEN], 0).expect("there is room");
            let other = file.try_clone().expect("a second handle");
            let mapping = if is_own_call {
                SynchronousMap::new(&file, MapFlags::SHARED)
                    .and_then(|map| Mapping::new(file, Region::Synchronous(map), write_back))
            } else {
                Mapping::of_tmpfs(file, write_back)
            };
            check(mapping.expect("tmpfs can be mapped"), other);
        }
    }

    #[test]
    fn stored_bytes_are_in_the_file_and_their_neighbours_are_unchanged() {
        for_each_mapping(|mut mapping, file| {
            let mut expected = vec![0; LEN];
            for (offset, len) in [(0, 1), (7, 64), (100, 15), (128, 128), (4090, 300), (LEN - 33, 33)] {
                let bytes: Vec<u8> = (0..len).map(|at| (at + offset) as u8 | 1).collect();
                mapping.write(offset as u64, &bytes).expect("it is within the file");
                expected[offset..offset + len].copy_from_slice(&bytes);
            }
            mapping.fence();
            let mut found = vec![0; LEN];
            mapping.read(0, &mut found).expect("it is within the file");
            assert_eq!(found, expected);
            drop(mapping);
            file.read_exact_at(&mut found, 0).expect("it is within the file");
            assert_eq!(found, expected);
        });
    }

    #[test]
    fn an_access_beyond_the_end_is_refused() {
        for_each_mapping(|mut mapping, _| {
            for (offset, len) in [(LEN as u64, 1), (LEN as u64 - 1, 2), (u64::MAX, 1)] {
                assert!(mapping.write(offset, &vec![1; len]).is_err());
                assert!(mapping.read(offset, &mut vec![0; len]).is_err());
            }
            assert_eq!(mapping.len(), LEN);
        });
    }
}
