//! Maps each kernel request to an operation, which `serving.rs` then runs.
//!
//! An operation runs within the mount's session with the lock service. If that session ends, the mount opens a new one.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fuser::{
    FallocateFlags, FileHandle, Filesystem, INodeNo, InitFlags, KernelConfig, LockOwner, LockType, OpenFlags, Owner,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, TimeOrNow, Whence,
    WriteFlags, XattrFlags,
};
use lock_client::Mode;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::attributes::{Exists, NewAttributes, NewTime};
use super::callers::KERNEL;
use super::data::{AllocateOptions, Start, Writer};
use super::file_locks::Range;
use super::handles::HandleId;
use super::losses;
use super::names::{NewFile, RemoveKind};
use super::open_files::Reference;
use super::privileges::Caller;
use super::rename::OnExisting;
use super::replies::{AttributeData, DOT_ENTRIES, Listed, OpenDirectory, OpenFile, Reply, Space};
use super::serving::{Changes, FileSystem, caller, ino, to_name};
use super::session::{Session, can_write};
use crate::model::inode::Extra;
use crate::model::ranges::Kind;

/// Maximum size of a write from the kernel, in bytes.
const WRITE_MAX_BYTES: u32 = 1 << 20;

impl Filesystem for FileSystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let locks = InitFlags::FUSE_FLOCK_LOCKS | InitFlags::FUSE_POSIX_LOCKS;
        // Without `FUSE_DIRECT_IO_ALLOW_MMAP`, which was added in Linux 6.6, applications cannot use `MAP_SHARED`.
        for flag in [InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP, InitFlags::FUSE_PARALLEL_DIROPS, locks] {
            if let Err(missing) = config.add_capabilities(flag) {
                tracing::info!(
                    ?missing,
                    "continuing without an optional FUSE feature that this kernel does not support (for example, \
                     MAP_SHARED requires Linux 6.6)"
                );
            }
        }
        // With this feature, the parts of a large asynchronous write arrive concurrently, so an append could store them
        // in the wrong order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // The error contains the nearest value that the kernel accepts.
        let is_set = config.set_max_write(WRITE_MAX_BYTES).or_else(|accepted| config.set_max_write(accepted));
        is_set.map(drop).map_err(|_| {
            io::Error::other(
                "the kernel rejected every maximum FUSE write size that yfs offered; report this as a bug, with the \
                 kernel version",
            )
        })
    }

    fn interrupt(&self, _: &Request, id: RequestId) -> Result<(), fuser::Errno> {
        if let Some(signal) = self.waits.lock().get(&id) {
            signal.notify_one();
        }
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.resolve(
            request,
            reply,
            (request.pid(), ino(parent), to_name(name)),
            async |session, (thread, dir, name)| session.look_up(thread, dir, &name).await,
        );
    }

    fn forget(&self, _: &Request, number: INodeNo, references: u64) {
        self.mount.open_files.forget(ino(number), references);
        if !self.mount.kernel.refers_to(ino(number)) {
            self.mount.pages.forget(ino(number));
            self.mount.losses.paths.lock().remove(ino(number));
        }
    }

    fn getattr(&self, request: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.mount.kernel.lookups.forget(request.pid());
        self.resolve(request, reply, ino(number), async |session, ino| {
            session.attributes_for_kernel(ino, Reference::NotAdded).await
        });
    }

    fn setattr(
        &self,
        request: &Request,
        number: INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let time = |time| match time {
            TimeOrNow::Now => NewTime::Now,
            TimeOrNow::SpecificTime(time) => NewTime::At(time.into()),
        };
        let new = NewAttributes {
            permissions: changes.mode.map(|mode| mode.bits().into()),
            uid: changes.uid,
            gid: changes.gid,
            size: changes.size,
            accessed_at: changes.atime.map(time),
            modified_at: changes.mtime.map(time),
        };
        self.change(
            request,
            Changes::All,
            reply,
            (ino(number), new, caller(request)),
            move |session, (ino, new, caller)| async move {
                handle.map_or(Ok(()), |handle| session.handles.check_locks(HandleId(handle.0), None))?;
                session.handles.check_process(ino, caller)?;
                Ok((ino, session.set_attributes(ino, new, caller).await?))
            },
        );
    }

    fn readlink(&self, request: &Request, number: INodeNo, reply: ReplyData) {
        self.resolve(request, reply, ino(number), async |session, ino| match session.inode(ino).await?.extra {
            Extra::Link(target) => Ok(target.into()),
            Extra::None | Extra::Directory { .. } => Err(Errno::INVAL),
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: fuser::FileType,
        mode: fuser::Mode,
        _: fuser::Mode,
        device: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = match kind {
            fuser::FileType::RegularFile => FileType::RegularFile,
            fuser::FileType::NamedPipe => FileType::Fifo,
            fuser::FileType::Socket => FileType::Socket,
            fuser::FileType::CharDevice => FileType::CharacterDevice,
            fuser::FileType::BlockDevice => FileType::BlockDevice,
            // The kernel has separate requests for creating these.
            fuser::FileType::Directory | fuser::FileType::Symlink => return reply.error(fuser::Errno::EINVAL),
        };
        self.create_entry(request, parent, name, NewFile { device, ..new(request, kind, mode) }, reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        self.create_entry(request, parent, name, new(request, FileType::Directory, mode), reply);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let link = new(request, FileType::Symlink, fuser::Mode::from_bits_retain(0o777));
        self.create_entry(request, parent, name, NewFile { target: Some(to_name(target.as_os_str())), ..link }, reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: fuser::Mode,
        _: fuser::Mode,
        OpenFlags(flags): OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let new = new(request, FileType::RegularFile, mode);
        let arguments = (ino(parent), to_name(name), new);
        if self.is_synchronous(Changes::Names) {
            let thread = request.pid();
            return self.answer(thread, reply, async move |mount| mount.create_durably(thread, arguments, flags).await);
        }
        self.serve(request, reply, arguments, move |session, (dir, name, new)| async move {
            session.open_new(dir, &name, new, flags).await
        });
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.change(request, Changes::Names, reply, (ino(parent), to_name(name)), async |session, (dir, name)| {
            session.remove(dir, &name, RemoveKind::File).await
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.change(request, Changes::Names, reply, (ino(parent), to_name(name)), async |session, (dir, name)| {
            session.remove(dir, &name, RemoveKind::Directory).await
        });
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let existing = match flags {
            flags if flags.is_empty() => OnExisting::Replace,
            RenameFlags::RENAME_NOREPLACE => OnExisting::Keep,
            RenameFlags::RENAME_EXCHANGE => OnExisting::Exchange,
            _ => return reply.error(fuser::Errno::EINVAL),
        };
        let names = (ino(parent), to_name(name), ino(new_parent), to_name(new_name));
        self.change(request, Changes::Names, reply, names, move |session, (dir, name, new_dir, new_name)| async move {
            session.rename((dir, &name), (new_dir, &new_name), existing).await
        });
    }

    fn link(&self, request: &Request, number: INodeNo, new_parent: INodeNo, new_name: &OsStr, reply: ReplyEntry) {
        let names = (ino(number), ino(new_parent), to_name(new_name));
        self.change(request, Changes::Names, reply, names, async |session, (ino, dir, name)| {
            Ok((ino, session.link(ino, dir, &name).await?))
        });
    }

    fn open(&self, request: &Request, number: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        self.serve(request, reply, (ino(number), can_write(flags.0)), async |session, (ino, can_write)| {
            Ok(OpenFile(session.open_file(ino, can_write).await?))
        });
    }

    fn release(
        &self,
        _: &Request,
        number: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.release_handle(ino(number), HandleId(handle.0), reply);
    }

    fn read(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // Only direct reads have an owner.
        let pages = owner.is_none().then(|| self.mount.pages.on_request(ino(number)));
        let thread = request.pid();
        self.answer(thread, reply, async move |mount| {
            let _pages = pages;
            let read = |session: Arc<Session>| async move {
                if let Some(owner) = owner {
                    session.handles.check_not_barred(thread, Some(owner.0))?;
                }
                session.handles.check_locks(HandleId(handle.0), owner.map(|owner| owner.0))?;
                if owner.is_none() {
                    session.claim_if_mapped(ino(number), HandleId(handle.0)).await?;
                }
                session.read(ino(number), offset, size).await
            };
            mount.run(read).await
        });
    }

    /// Writes data to a file, and replies with its length. A synchronous write also waits until the store has the data.
    ///
    /// The request is either an application's `write`, or a write-back of a memory mapping's dirty pages by the kernel.
    /// `owner` is the kernel's id for the writer as a holder of file locks.
    fn write(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let file = ino(number);
        let handle = HandleId(handle.0);
        let owner = owner.map(|owner| owner.0);
        let writer = writer_of(request, how);
        let is_write_back = writer == Writer::Mapping;
        let start = write_start(writer, flags, offset);

        // A write-back has no calling thread, and the kernel cannot drop the file's pages until we reply. Register it,
        // so that a release of the inode's lock, which it may need, does not wait for that drop.
        let (thread, page_request) =
            if is_write_back { (KERNEL, Some(self.mount.pages.on_request(file))) } else { (request.pid(), None) };
        // With direct I/O, the kernel only passes the flags and sends no `fsync`. `O_SYNC` includes the `O_DSYNC` bit,
        // and `Changes::All` corresponds to the `sync` mount option.
        let is_synchronous = flags.0 & libc::O_DSYNC != 0 || self.is_synchronous(Changes::All);
        let data = Bytes::copy_from_slice(data);

        self.answer(thread, reply, async move |mount| {
            // This moves the registration into the task. `data` is borrowed, because `write` runs again in the next
            // session if the current one ends.
            let data = &data;
            let _page_request = page_request;
            let write = |session: Arc<Session>| async move {
                // These checks reject data that relies on a file lock or on pages that were lost with a session.
                if is_write_back {
                    session.check_write_back(file, handle).await?;
                } else {
                    // A process that has lost an `fcntl` write lock is barred from all files on the mount.
                    session.handles.check_not_barred(thread, owner)?;
                }
                session.handles.check_locks(handle, owner)?;
                session.write(file, start, data, writer).await?;
                if let (Start::At(0), Some(owner)) = (start, owner) {
                    session.claim_if_new_tdb(file, Range::whole(Kind::Range, owner, handle, 0), data).await;
                }
                Ok(())
            };

            // The kernel does not retry a failed write-back, so it may get a grace period (a longer timeout during an
            // outage), and its failure is recorded as lost data. `STALE` is not a loss, because the file is gone.
            let grace = if is_write_back { mount.write_back_grace(file) } else { Duration::ZERO };
            let written = mount.run_with_grace(grace, write).await;
            if let Err(error) = written {
                if is_write_back && error != Errno::STALE {
                    mount.losses.add_write_back_failure(file, error);
                }
                return Err(error);
            }

            if is_synchronous {
                mount.sync(thread, file, handle).await?;
            }
            Ok(u32::try_from(data.len()).unwrap_or(u32::MAX))
        });
    }

    fn flush(&self, request: &Request, number: INodeNo, handle: FileHandle, owner: LockOwner, reply: ReplyEmpty) {
        let range = Range::whole(Kind::Range, owner.0, HandleId(handle.0), 0);
        let thread = request.pid();
        self.unlock(thread, reply, async move |mount| mount.close(thread, ino(number), range).await);
    }

    fn fsync(&self, request: &Request, number: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        let thread = request.pid();
        self.answer(thread, reply, async move |mount| {
            mount.sync(thread, ino(number), HandleId(handle.0)).await?;
            // A synchronous write does not report this, because a write that fails with `NOSPC` must have had no
            // effect.
            mount.handles.report_refusal(HandleId(handle.0))
        });
    }

    fn opendir(&self, request: &Request, number: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.serve(request, reply, ino(number), async |session, dir| {
            Ok(OpenDirectory(session.open(&session.hold_directory(dir, Mode::Shared).await?, false)?))
        });
    }

    fn readdir(&self, request: &Request, dir: INodeNo, handle: FileHandle, offset: u64, reply: ReplyDirectory) {
        self.serve(request, reply, (dir, HandleId(handle.0), offset), async |session, (dir, handle, offset)| {
            let after = (offset > 0).then(|| offset.saturating_sub(DOT_ENTRIES));
            Ok(Listed { dir, offset, listing: session.list(ino(dir), handle, after).await? })
        });
    }

    fn releasedir(&self, _: &Request, number: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.release_handle(ino(number), HandleId(handle.0), reply);
    }

    fn fsyncdir(&self, request: &Request, dir: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.fsync(request, dir, handle, only_data, reply);
    }

    fn statfs(&self, request: &Request, _: INodeNo, reply: ReplyStatfs) {
        self.serve(request, reply, (), async |session, ()| {
            Ok(Space {
                used: session.log.space_used(),
                free_disk: session.free_bytes(),
                free_data: session.free_data_bytes(),
                details: session.copies.details(),
            })
        });
    }

    fn lseek(&self, request: &Request, number: INodeNo, _: FileHandle, offset: u64, whence: Whence, reply: ReplyLseek) {
        self.serve(
            request,
            reply,
            (ino(number), offset, whence == Whence::Data),
            async |session, (ino, offset, wants_data)| session.seek(ino, offset, wants_data).await,
        );
    }

    fn setxattr(
        &self,
        request: &Request,
        number: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        // This file system does not enforce access control lists, so it refuses to store them.
        if name.as_bytes().starts_with(b"system.") {
            return reply.error(fuser::Errno::EOPNOTSUPP);
        }
        let exists = match flags {
            XattrFlags::XATTR_CREATE => Exists::No,
            XattrFlags::XATTR_REPLACE => Exists::Yes,
            _ => Exists::Any,
        };
        let value = Bytes::copy_from_slice(value);
        let attribute = (ino(number), to_name(name), value);
        let caller = caller(request);
        self.change(request, Changes::All, reply, attribute, move |session, (ino, name, value)| async move {
            session.handles.check_process(ino, caller)?;
            session.set_attribute(ino, &name, Some(value), exists).await
        });
    }

    fn getxattr(&self, request: &Request, number: INodeNo, name: &OsStr, room: u32, reply: ReplyXattr) {
        if let Some(page) = losses::page_number(ino(number), name) {
            return reply.send(self.mount.losses.page(page, caller(request).uid).map(|page| AttributeData(page, room)));
        }
        self.serve(request, reply, (ino(number), to_name(name)), move |session, (ino, name)| async move {
            Ok(AttributeData(session.attribute(ino, &name).await?.into(), room))
        });
    }

    fn listxattr(&self, request: &Request, number: INodeNo, room: u32, reply: ReplyXattr) {
        self.serve(request, reply, (ino(number), caller(request)), move |session, (ino, caller)| async move {
            let mut names = session.attributes(ino).await?;
            caller.hide_attributes(&mut names);
            Ok(AttributeData(names.iter().flat_map(|name| name.iter().copied().chain([0])).collect(), room))
        });
    }

    fn removexattr(&self, request: &Request, number: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if losses::page_number(ino(number), name) == Some(0) {
            return reply.send(self.mount.losses.acknowledge(caller(request).uid));
        }
        let attribute = (ino(number), to_name(name), caller(request));
        self.change(request, Changes::All, reply, attribute, async |session, (ino, name, caller)| {
            session.handles.check_process(ino, caller)?;
            session.set_attribute(ino, &name, None, Exists::Yes).await
        });
    }

    fn getlk(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let range = Range { kind: Kind::Range, owner: owner.0, handle: HandleId(handle.0), pid: 0, start, end };
        self.serve(
            request,
            reply,
            (ino(number), range, kind != LockType::Read),
            async |session, (ino, range, is_write)| session.find_conflict(ino, range, is_write).await,
        );
    }

    fn setlk(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let range = Range { kind: Kind::Range, owner: owner.0, handle: HandleId(handle.0), pid, start, end };
        self.lock(request, number, range, kind, waits, reply);
    }

    fn flock(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let range = Range::whole(Kind::File, owner.0, HandleId(handle.0), pid);
        self.lock(request, number, range, kind, waits, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let clearing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        let known = clearing | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        if !known.contains(mode) {
            return reply.error(fuser::Errno::EOPNOTSUPP);
        }
        let how = AllocateOptions {
            clears: mode.intersects(clearing),
            keeps_size: mode.contains(FallocateFlags::FALLOC_FL_KEEP_SIZE),
            caller: caller(request),
        };
        let part = (ino(number), offset, length, how);
        self.change(request, Changes::All, reply, part, move |session, (ino, offset, length, how)| async move {
            session.handles.check_locks(HandleId(handle.0), None)?;
            session.handles.check_process(ino, how.caller)?;
            session.allocate(ino, offset, length, how).await
        });
    }
}

fn new(request: &Request, kind: FileType, permissions: fuser::Mode) -> NewFile {
    let Caller { uid, gid, .. } = caller(request);
    NewFile { mode: kind.as_raw_mode() | u32::from(permissions.bits()), uid, gid, device: 0, target: None }
}

/// Where a write comes from. The kernel sets `FUSE_WRITE_KILL_SUIDGID` if the caller lacks `CAP_FSETID`.
fn writer_of(request: &Request, how: WriteFlags) -> Writer {
    if how.contains(WriteFlags::FUSE_WRITE_CACHE) {
        Writer::Mapping
    } else if how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID) {
        Writer::Ordinary(caller(request))
    } else {
        Writer::Privileged
    }
}

/// Where a write begins. An append ignores `offset`, because the kernel computes it from a size that may be stale.
fn write_start(writer: Writer, flags: OpenFlags, offset: u64) -> Start {
    // A mapping's pages have their own offset, even if the file was opened for appending.
    let appends = flags.0 & libc::O_APPEND != 0 && writer != Writer::Mapping;
    if appends { Start::End } else { Start::At(offset) }
}
