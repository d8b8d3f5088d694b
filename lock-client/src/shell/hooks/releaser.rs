//! The releaser, which is the thread that runs the application's hooks. A client without hooks does not start it.
//!
//! A revoke arrives on the clerk thread, which must always be free to renew the lease, so hooks run on the releaser
//! thread instead. A hook that blocks there delays only other hooks. If a hook fails, panics or takes too long, the
//! session keeps the lock and retries the hook after a growing pause (L17).
//!
//! A hook may write only while the lease is valid, because another client may write once it has expired. Without a
//! valid lease no hook is called, and the futures of running hooks are dropped at their next await (L10). They are
//! dropped for good if the grant was forcibly released (L23) or the session has ended. A blocking hook reads its
//! remaining time from [`Revocation::valid_for`].
//!
//! The queue needs no limit: a lock is in it at most once, because it stays in its flushing state
//! until the hook has succeeded.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, OptionFuture, select};
use lock_protocol::{FencingToken, LockName, Mode};
use tokio::sync::{Semaphore, mpsc};

use crate::core::session_events::SessionEvent;
use crate::error::FlushError;
use crate::shell::background::Background;
use crate::shell::lease::CLOCK_POLL_INTERVAL;
use crate::shell::locks::local_lock::{Flush, LocalLock, LockContext};
use crate::shell::shared::Shared;
use crate::shell::sync::unpoisoned;

/// The number of hooks that can run concurrently: enough to overlap their waits without overloading a store.
const CONCURRENT_FLUSHES_MAX: usize = 32;
/// The pause after a hook's first failure. It doubles with each further failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The maximum pause after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The argument passed to a revoke hook.
#[derive(Clone, Debug)]
pub struct Revocation {
    /// Name of the lock.
    pub name: LockName,
    /// Mode in which the session holds the lock.
    pub from: Mode,
    /// Mode that the session keeps: shared, or `None` if it releases the lock.
    pub to: Option<Mode>,
    /// Fencing token of the grant.
    pub token: FencingToken,
    local: Arc<LocalLock>,
}

impl Revocation {
    /// Returns how long the hook may keep writing, even if the lease is not renewed. Use it as an upper
    /// bound for I/O timeouts.
    ///
    /// The result is zero if the lease has run out, or the lock or session was taken away, so another
    /// client may soon get the lock. The client then drops an async hook's future, but a blocking hook
    /// must check this value before each write.
    pub fn valid_for(&self) -> Duration {
        self.local.guarantee_hook(self.token)
    }
}

type RevokeHook = Arc<dyn Fn(Revocation) -> BoxFuture<'static, Result<(), FlushError>> + Send + Sync>;
type Hook = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
struct Hooks {
    revoke: Option<RevokeHook>,
    /// Indexed by [`SessionEvent`].
    events: [Option<Hook>; 3],
    /// The session has ended. No hook is called or stored.
    ended: bool,
}

/// Work for the releaser thread.
pub(crate) enum Job {
    Flush(Flush),
    Tell(SessionEvent),
    /// The session has ended, and this is the last job.
    End,
}

/// Sends work to the releaser thread.
pub(crate) struct Releaser {
    hooks: Arc<RwLock<Hooks>>,
    jobs: mpsc::UnboundedSender<Job>,
    /// The work, until the first hook starts the thread.
    unstarted_work: Mutex<Option<Work>>,
}

impl Releaser {
    /// Creates a releaser that has no thread until [`Releaser::start`] is called.
    pub(crate) fn on_demand(flush_limit: Duration) -> Self {
        let (releaser, work) = Releaser::new(flush_limit);
        Releaser { unstarted_work: Mutex::new(Some(work)), ..releaser }
    }

    /// Starts the thread if it is not already running. Call this before you set a hook.
    pub(crate) fn start(&self, shared: &Shared, runtime: fn() -> io::Result<Background>) {
        let Some(work) = unpoisoned(self.unstarted_work.lock()).take() else { return };
        // A failed start drops its closure, so the work must outlive the closure.
        let work = Arc::new(Mutex::new(Some(work)));
        let run = |work: Arc<Mutex<Option<Work>>>| async move {
            let work = unpoisoned(work.lock()).take();
            OptionFuture::from(work.map(|work| work.run())).await;
        };
        if let Err(error) = runtime().and_then(|runtime| spawn(runtime, run(Arc::clone(&work)))) {
            tracing::error!(
                %error,
                "cannot start the thread for hooks, so a hook that blocks will delay lease renewals; check the \
                 process's limits"
            );
            drop(shared.handle.spawn(run(work)));
        }
    }

    /// Returns the sender, and the work for the releaser thread.
    pub(crate) fn new(flush_limit: Duration) -> (Self, Work) {
        let (jobs, queue) = mpsc::unbounded_channel();
        let hooks = Arc::new(RwLock::new(Hooks::default()));
        (
            Releaser { hooks: Arc::clone(&hooks), jobs, unstarted_work: Mutex::new(None) },
            Work { hooks, queue, flush_limit },
        )
    }

    pub(crate) fn on_revoke(&self, locks: &LockContext, hook: RevokeHook) {
        let mut hooks = unpoisoned(self.hooks.write());
        if !hooks.ended {
            hooks.revoke = Some(hook);
            let jobs = self.jobs.clone();
            locks.revoke_hook.get_or_init(|| Box::new(move |flush| drop(jobs.send(Job::Flush(flush)))));
        }
    }

    pub(crate) fn on_event(&self, event: SessionEvent, hook: Hook) {
        let mut hooks = unpoisoned(self.hooks.write());
        if !hooks.ended {
            hooks.events[event as usize] = Some(hook);
        }
    }

    pub(crate) fn tell(&self, event: SessionEvent) {
        if unpoisoned(self.unstarted_work.lock()).is_none() {
            // The send fails only after the releaser thread has exited, and then there is no hook to call.
            drop(self.jobs.send(Job::Tell(event)));
        }
    }

    /// Removes the hooks once the session has ended.
    pub(crate) fn end(&self) {
        let unstarted = unpoisoned(self.unstarted_work.lock()).take();
        match unstarted {
            Some(work) => work.remove_hooks(),
            None => drop(self.jobs.send(Job::End)),
        }
    }
}

/// The releaser thread's work.
pub(crate) struct Work {
    hooks: Arc<RwLock<Hooks>>,
    queue: mpsc::UnboundedReceiver<Job>,
    flush_limit: Duration,
}

impl Work {
    /// Returns the job queue, for an owner that runs the hooks itself.
    pub(crate) fn into_queue(self) -> mpsc::UnboundedReceiver<Job> {
        self.queue
    }

    async fn run(mut self) {
        let permits = Arc::new(Semaphore::new(CONCURRENT_FLUSHES_MAX));
        while let Some(job) = self.queue.recv().await {
            match job {
                Job::Tell(event) => self.call(event),
                Job::End => self.remove_hooks(),
                Job::Flush(job) => {
                    drop(tokio::spawn(flush(job, Arc::clone(&self.hooks), Arc::clone(&permits), self.flush_limit)));
                }
            }
        }
    }

    /// Drops all hooks. This is necessary because a hook may own the client, and the client owns
    /// the hooks.
    fn remove_hooks(&self) {
        let hooks = std::mem::replace(&mut *unpoisoned(self.hooks.write()), Hooks { ended: true, ..Hooks::default() });
        // The mutex must be unlocked here, because dropping a hook's captured values may call the client.
        drop(hooks);
    }

    fn call(&self, event: SessionEvent) {
        let hook = unpoisoned(self.hooks.read()).events[event as usize].clone();
        if let Some(hook) = hook
            && std::panic::catch_unwind(AssertUnwindSafe(|| hook())).is_err()
        {
            let name = match event {
                SessionEvent::Suspended => "suspended",
                SessionEvent::Resumed => "resumed",
                SessionEvent::Lost => "lost",
            };
            tracing::error!(hook = name, "a session hook panicked; the client ignores the panic");
        }
    }
}

/// Starts the releaser thread, which exits with the client.
fn spawn(runtime: Background, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let name = "plumeria-releaser".to_owned();
    std::thread::Builder::new().name(name).spawn(move || runtime.runtime().block_on(work)).map(drop)
}

/// Calls the hook until it succeeds or must no longer run.
async fn flush(flush: Flush, hooks: Arc<RwLock<Hooks>>, permits: Arc<Semaphore>, limit: Duration) {
    select(
        std::pin::pin!(flush.until_obsolete()),
        std::pin::pin!(retry_until_flushed(&flush, &hooks, &permits, limit)),
    )
    .await;
    flush.end();
}

async fn retry_until_flushed(flush: &Flush, hooks: &RwLock<Hooks>, permits: &Semaphore, limit: Duration) {
    let lease = flush.local.lease();
    let mut pause = RETRY_PAUSE_MIN;
    loop {
        // Waiting for the permit can take a long time, so the lease is checked afterwards.
        let permit = permits.acquire().await;
        let changed = lease.changed.notified();
        if lease.time_left().is_zero() {
            drop(permit);
            drop(tokio::time::timeout(CLOCK_POLL_INTERVAL, changed).await);
            continue;
        }
        let over = std::pin::pin!(lease.until_lapsed());
        let attempt = std::pin::pin!(attempt(flush, hooks, limit));
        let error = match select(over, attempt).await {
            Either::Left(_) => continue,
            Either::Right((Ok(()), _)) => return,
            Either::Right((Err(error), _)) => error,
        };
        drop(permit);
        let name = flush.local.name();
        tracing::warn!(
            %name, token = %flush.token, %error, pause = %wire::readable(pause),
            "the revoke hook failed; the client keeps the lock and tries again"
        );
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_PAUSE_MAX);
    }
}

async fn attempt(flush: &Flush, hooks: &RwLock<Hooks>, limit: Duration) -> Result<(), FlushError> {
    let Some(hook) = unpoisoned(hooks.read()).revoke.clone() else { return Ok(()) };
    let Flush { ref local, from, to, token } = *flush;
    let revocation = Revocation { name: local.name().clone(), from, to, token, local: Arc::clone(local) };
    let call = AssertUnwindSafe(async move { hook(revocation).await }).catch_unwind();
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(FlushError::new("the hook panicked")),
        Err(_) => Err(FlushError(format!("the hook took longer than {}", wire::readable(limit)))),
    }
}
