//! Runs the operations for kernel requests, and replies to them.
//!
//! A request that can be served entirely from the caches is answered on the thread that read it, which avoids waking
//! another thread. A request that has to wait is spawned as a task.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use fuser::{INodeNo, LockType, ReplyEmpty, ReplyEntry, Request, RequestId};
use futures::FutureExt;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::file_locks::Range;
use super::handles::HandleId;
use super::keeper::Mount;
use super::names::NewFile;
use super::privileges::Caller;
use super::replies::Reply;
use super::session::Session;
use crate::model::inode::{Ino, Name};

type Waits = Mutex<HashMap<RequestId, Arc<Notify>>>;

/// The kernel's interface to a mount.
#[derive(Debug)]
pub(crate) struct FileSystem {
    pub(super) mount: Arc<Mount>,
    runtime: Handle,
    /// The kinds of change that must be stored before replying.
    synchronous: Changes,
    /// Requests that are waiting for file locks. A signal interrupts them.
    pub(super) waits: Arc<Waits>,
}

/// Kinds of change. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changes {
    None,
    /// Changes to directories.
    Names,
    /// Changes to data and attributes as well.
    All,
}

impl FileSystem {
    pub(crate) fn new(mount: Arc<Mount>, runtime: Handle, synchronous: Changes) -> Self {
        FileSystem { mount, runtime, synchronous, waits: Arc::default() }
    }

    /// Replies to a request with the result of a task. The task is dropped if the thread with this id gives up.
    pub(super) fn answer<T, F>(&self, thread: u32, reply: impl Reply<T>, task: impl FnOnce(Arc<Mount>) -> F)
    where
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        let task = task(Arc::clone(&self.mount));
        let mount = Arc::clone(&self.mount);
        self.start(async move {
            reply.send(tokio::select! {
                biased;
                result = task => result,
                error = mount.caller_gives_up(thread) => Err(error),
            });
        });
    }

    /// Like [`FileSystem::answer`], for a task that removes locks. It continues if the thread gives up.
    pub(super) fn unlock<F>(&self, thread: u32, reply: ReplyEmpty, task: impl FnOnce(Arc<Mount>) -> F)
    where
        F: Future<Output = Result<(), Errno>> + Send + 'static,
    {
        let mut task = task(Arc::clone(&self.mount)).boxed();
        let mount = Arc::clone(&self.mount);
        self.start(async move {
            tokio::select! {
                biased;
                result = &mut task => reply.send(result),
                error = mount.caller_gives_up(thread) => {
                    reply.send(Err(error));
                    task.await.unwrap_or_default();
                }
            }
        });
    }

    /// Releases a handle, and replies without waiting for its locks to be removed.
    ///
    /// The kernel only sends a few background requests at a time. Releases and write-backs are both background
    /// requests, so outstanding releases could block the very write-backs that they are waiting for (K7).
    pub(super) fn release_handle(&self, ino: Ino, handle: HandleId, reply: ReplyEmpty) {
        let mount = Arc::clone(&self.mount);
        // The kernel ignores the result of a release.
        self.start(async move { mount.release(ino, handle).await.unwrap_or_default() });
        reply.ok();
    }

    fn start(&self, request: impl Future<Output = ()> + Send + 'static) {
        let mut request = request.boxed();
        let _runtime = self.runtime.enter();
        if request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            drop(self.runtime.spawn(request));
        }
    }

    /// Runs an operation and replies to the request.
    pub(super) fn serve<T, A, F>(
        &self,
        request: &Request,
        reply: impl Reply<T>,
        arguments: A,
        operation: impl Fn(Arc<Session>, A) -> F + Send + Sync + 'static,
    ) where
        T: Send + 'static,
        A: Clone + Send + Sync + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        let thread = request.pid();
        self.answer(thread, reply, async move |mount| {
            mount.run_for(thread, |session| operation(session, arguments.clone())).await
        });
    }

    /// Like [`FileSystem::serve`], for a step in path resolution. It serves barred processes too, because a failed
    /// lookup makes the kernel drop the name for all processes, along with any mounts below it.
    pub(super) fn resolve<T, A, F>(
        &self,
        request: &Request,
        reply: impl Reply<T>,
        arguments: A,
        operation: impl Fn(Arc<Session>, A) -> F + Send + Sync + 'static,
    ) where
        T: Send + 'static,
        A: Clone + Send + Sync + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        self.answer(request.pid(), reply, async move |mount| {
            mount.run(|session| operation(session, arguments.clone())).await
        });
    }

    /// Like [`FileSystem::serve`], for an operation that makes a change of this kind.
    pub(super) fn change<T, A, F>(
        &self,
        request: &Request,
        kind: Changes,
        reply: impl Reply<T>,
        arguments: A,
        operation: impl Fn(Arc<Session>, A) -> F + Send + Sync + 'static,
    ) where
        T: Send + 'static,
        A: Clone + Send + Sync + 'static,
        F: Future<Output = Result<T, Errno>> + Send + 'static,
    {
        if !self.is_synchronous(kind) {
            return self.serve(request, reply, arguments, operation);
        }
        let thread = request.pid();
        self.answer(thread, reply, async move |mount| {
            mount.run_and_store(thread, |session| operation(session, arguments.clone())).await
        });
    }

    /// Whether the `sync` or `dirsync` option covers this kind of change.
    pub(super) fn is_synchronous(&self, kind: Changes) -> bool {
        kind <= self.synchronous
    }

    pub(super) fn create_entry(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new: NewFile,
        reply: ReplyEntry,
    ) {
        self.change(
            request,
            Changes::Names,
            reply,
            (ino(parent), to_name(name), new),
            async |session, (dir, name, new)| {
                let held = session.create(dir, &name, new).await?;
                Ok((held.ino(), held.inode()))
            },
        );
    }

    /// Locks or unlocks a range.
    pub(super) fn lock(
        &self,
        request: &Request,
        number: INodeNo,
        range: Range,
        kind: LockType,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let file = ino(number);
        let id = request.request_id();
        let thread = request.pid();
        let is_write = match kind {
            LockType::Unlock => {
                return self.unlock(thread, reply, async move |mount| {
                    let written_back = mount.write_back_before_unlock(file, range).await;
                    let stored = mount.run(|session| async move { session.before_unlock(file, range).await }).await;
                    mount.unlock_range(file, range).await.and(written_back).and(stored)
                });
            }
            LockType::Read => false,
            LockType::Write => true,
        };
        let wait = Wait { all: Arc::clone(&self.waits), id, signal: Arc::default() };
        self.waits.lock().insert(id, Arc::clone(&wait.signal));
        self.answer(thread, reply, async move |mount| {
            let wait = wait;
            let releases = &mount.releases;
            let lock = |session: Arc<Session>| async move {
                session.handles.check_not_barred(thread, Some(range.owner))?;
                // A request that is going to wait for the lock anyway must not lose its place in the queue.
                if !waits {
                    releases.wait(file).await;
                }
                session.lock_range(file, range, is_write, waits).await
            };
            let locked = async {
                // A read lock can replace the same owner's write lock.
                if !is_write {
                    mount.write_back_before_unlock(file, range).await?;
                }
                if waits { mount.run_without_timeout(Duration::ZERO, lock).await } else { mount.run(lock).await }
            };
            tokio::select! {
                biased;
                locked = locked => locked?,
                () = wait.signal.notified() => return Err(Errno::INTR),
            }
            mount.update_lock_list(file, range);
            // A signal does not interrupt this wait (K7), because the caller already has the lock.
            mount.pages.finish_drops().await;
            Ok(())
        });
    }
}

/// An entry in [`FileSystem::waits`], which is removed when the request finishes.
struct Wait {
    all: Arc<Waits>,
    id: RequestId,
    signal: Arc<Notify>,
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.all.lock().remove(&self.id);
    }
}

pub(super) fn ino(number: INodeNo) -> Ino {
    Ino(number.0)
}

pub(super) fn caller(request: &Request) -> Caller {
    let uid = request.uid().unwrap_or_default();
    let gid = request.gid().unwrap_or_default();
    Caller { uid, gid, pid: request.pid() }
}

pub(super) fn to_name(name: &OsStr) -> Name {
    Name::copy_from_slice(name.as_bytes())
}
