//! Reads a file from its device, bypassing the page cache, with as little delay as possible for its writer.
//!
//! A plain `pread` with `O_DIRECT` is not enough, even on another thread: ext4 and XFS hold the inode's lock until the
//! device answers, and every write needs that lock. With Linux's asynchronous I/O, they hold it only while the read is
//! submitted. io_uring would work too, but container runtimes commonly block it.
//!
//! On recent kernels, ext4 still makes a write wait for the one direct read that is in progress. Evicting the range and
//! reading it normally would avoid that, but it would discard the good copy, and eviction can fail silently.
//!
//! open(2) advises against mixing direct and buffered I/O. It is safe here because only reads are direct, so the cache
//! never becomes stale, and because the kernel writes the dirty pages of a range before it reads the range directly.
#![allow(unsafe_code, reason = "neither the standard library nor rustix wraps Linux's asynchronous I/O")]

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use libc::{c_long, c_ulong};
use memmap2::{Advice, MmapMut};
use rustix::fs::{OFlags, fcntl_setfl};

use crate::shell::mapping::page_bytes;

const IOCB_CMD_PREAD: u16 = 0;
const ONE_REQUEST: c_long = 1;

/// Reads one range at a time. Do not keep an idle reader around: the kernel takes tens of milliseconds to free its
/// context, and a killed process closes its sockets only after that, which would delay a failover.
#[derive(Default)]
pub(crate) struct DirectReader {
    /// The kernel's `aio_context_t`, created by the first read.
    context: Cell<Option<c_ulong>>,
}

/// `struct iocb` of io_submit(2).
#[repr(C)]
#[derive(Default)]
struct Request {
    data: u64,
    key_and_rw_flags: u64,
    opcode: u16,
    priority: i16,
    descriptor: u32,
    buffer: u64,
    bytes: u64,
    offset: u64,
    reserved: u64,
    flags: u32,
    event_descriptor: u32,
}

/// `struct io_event` of io_getevents(2).
#[repr(C)]
#[derive(Default)]
struct Completion {
    data: u64,
    request: u64,
    /// The number of bytes read, or a negated error number.
    result: i64,
    second_result: i64,
}

const _: () = assert!(size_of::<Request>() == 64 && size_of::<Completion>() == 32);

impl DirectReader {
    /// Reads exactly these bytes, which need not be aligned. The call temporarily changes the flags of `file`, so
    /// nothing else may use that open file.
    pub(crate) fn read(&self, file: &File, offset: u64, into: &mut [u8]) -> io::Result<()> {
        // Direct I/O needs an aligned offset, length and buffer, and the buffer must not take part in a fork.
        let skipped = offset % page_bytes();
        let wanted = skipped as usize..skipped as usize + into.len();
        let mut pages = MmapMut::map_anon(wanted.end.max(1).next_multiple_of(page_bytes() as usize))?;
        pages.advise(Advice::DontFork)?;
        // Btrfs silently reads from the cache if the pages of the buffer have not been faulted in.
        pages.fill(0);

        fcntl_setfl(file, OFlags::DIRECT)?;
        let read_bytes = self.read_pages(file, offset - skipped, &mut pages);
        fcntl_setfl(file, OFlags::empty())?;

        if read_bytes? < wanted.end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        into.copy_from_slice(&pages[wanted]);
        Ok(())
    }

    /// Returns the number of bytes that were read.
    fn read_pages(&self, file: &File, offset: u64, pages: &mut [u8]) -> io::Result<usize> {
        let context = self.context()?;
        let mut request = Request {
            opcode: IOCB_CMD_PREAD,
            descriptor: file.as_raw_fd().cast_unsigned(),
            buffer: pages.as_mut_ptr() as u64,
            bytes: pages.len() as u64,
            offset,
            ..Request::default()
        };
        let requests = [&raw mut request];
        // SAFETY: the request is valid, and its buffer is neither used nor freed until the read has completed.
        check(unsafe { libc::syscall(libc::SYS_io_submit, context, ONE_REQUEST, requests.as_ptr()) })?;

        // If the wait fails, the read may still be in progress, and it must finish before its buffer is freed.
        let result = wait_for_completion(context).inspect_err(|_| self.destroy_context())?.result;
        usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result as i32))
    }

    fn context(&self) -> io::Result<c_ulong> {
        if let Some(context) = self.context.get() {
            return Ok(context);
        }
        let mut context: c_ulong = 0;
        // SAFETY: the kernel writes only to `context`.
        check(unsafe { libc::syscall(libc::SYS_io_setup, ONE_REQUEST, &raw mut context) })?;
        self.context.set(Some(context));
        Ok(context)
    }

    /// Blocks until no read is in progress.
    fn destroy_context(&self) {
        if let Some(context) = self.context.take() {
            // SAFETY: this value owned the context, and no longer refers to it.
            unsafe { libc::syscall(libc::SYS_io_destroy, context) };
        }
    }
}

impl Drop for DirectReader {
    fn drop(&mut self) {
        self.destroy_context();
    }
}

/// Waits for as long as the device takes, like an ordinary read.
fn wait_for_completion(context: c_ulong) -> io::Result<Completion> {
    let mut completion = Completion::default();
    let no_timeout = std::ptr::null::<libc::timespec>();
    loop {
        // SAFETY: the kernel writes at most one completion.
        let count = unsafe {
            libc::syscall(libc::SYS_io_getevents, context, ONE_REQUEST, ONE_REQUEST, &raw mut completion, no_timeout)
        };
        match check(count) {
            Ok(ONE_REQUEST) => return Ok(completion),
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
}

fn check(result: c_long) -> io::Result<c_long> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}
