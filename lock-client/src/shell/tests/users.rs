//! The application in a schedule: its users and its revoke hook.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::{Either, select};
use shuttle::future::{block_on, yield_now};
use shuttle::rand::{Rng, thread_rng};
use tokio::sync::Notify;

use super::oracle::Oracle;
use crate::core::cache::acquisitions::CacheMode;
use crate::core::cache::tests::interleavings::Server;
use crate::error::AcquireError;
use crate::shell::hooks::releaser::{Job, Work};
use crate::shell::locks::acquire::Acquire;
use crate::shell::locks::guard::{LockGuard, UpgradeError};
use crate::shell::locks::local_lock::LocalLock;
use crate::shell::locks::maintenance::Locks;
use crate::shell::locks::sets;
use crate::shell::parts::SessionParts;
use crate::shell::shared::Shared;
use lock_protocol::{FencingToken, Mode};

/// How many times each user acquires the lock.
const ACQUIRES: usize = 2;

/// The state shared by one schedule's threads. Its counters and mutexes come from the standard library, so the checker
/// does not switch threads there.
pub(super) struct Bench {
    pub(super) shared: Arc<Shared>,
    pub(super) parts: Arc<SessionParts>,
    pub(super) oracle: Arc<Oracle>,
    pub(super) server: Mutex<Server>,
    users: AtomicUsize,
    /// Grants whose users wait until their guards die. The clerk takes each of them once, so that a
    /// lost wake-up is not hidden.
    waiting_for_loss: Mutex<Vec<FencingToken>>,
    server_ends: AtomicUsize,
    /// Hooks that start from now on run until they are stopped.
    hooks_hang: AtomicBool,
    stop: Notify,
}

impl Bench {
    pub(super) fn new(parts: Arc<SessionParts>, oracle: Arc<Oracle>) -> Self {
        let zero = || AtomicUsize::new(0);
        let users = zero();
        let server_ends = zero();
        Bench {
            shared: Arc::clone(&parts.shared),
            parts,
            oracle,
            server: Mutex::default(),
            users,
            waiting_for_loss: Mutex::default(),
            server_ends,
            hooks_hang: AtomicBool::new(false),
            stop: Notify::new(),
        }
    }

    pub(super) fn enter(&self, users: usize) {
        self.users.store(users, Ordering::SeqCst);
    }

    pub(super) fn leave(&self) {
        self.users.fetch_sub(1, Ordering::SeqCst);
        self.wake_clerk();
    }

    pub(super) fn users_left(&self) -> usize {
        self.users.load(Ordering::SeqCst)
    }

    fn wait_for_loss(&self, token: FencingToken) {
        self.waiting_for_loss.lock().expect("a thread that panics fails the whole schedule").push(token);
        self.wake_clerk();
    }

    pub(super) fn take_waiting_for_loss(&self) -> Vec<FencingToken> {
        std::mem::take(&mut self.waiting_for_loss.lock().expect("a thread that panics fails the whole schedule"))
    }

    pub(super) fn wake_clerk(&self) {
        self.shared.wake_clerk();
    }

    /// Lets the clerk end the session on the server.
    pub(super) fn allow_session_end(&self) {
        self.server_ends.store(1, Ordering::SeqCst);
        self.wake_clerk();
    }

    pub(super) fn server_ends(&self) -> bool {
        self.server_ends.swap(0, Ordering::SeqCst) == 1
    }

    /// Whether the server knows this grant of ours, or is waiting for its forced release to be confirmed.
    pub(super) fn server_knows_grant(&self, token: u64) -> bool {
        let server = self.server.lock().expect("a thread that panics fails the whole schedule");
        server.holders.iter().any(|holder| (holder.0, holder.3) == (0, token)) || server.forced.contains(&(0, token))
    }

    pub(super) fn let_hooks_hang(&self) {
        self.hooks_hang.store(true, Ordering::SeqCst);
    }

    /// Stops the releaser.
    pub(super) fn stop(&self) {
        self.stop.notify_one();
    }
}

/// A user acquires the lock, uses it and drops it. Sometimes it gives up waiting, or waits until its guard dies.
pub(super) fn user(bench: &Arc<Bench>) {
    block_on(async {
        for _ in 0..ACQUIRES {
            let mode = if thread_rng().gen_range(0..2) == 0 { Mode::Shared } else { Mode::Exclusive };
            use_lock(bench, mode).await;
        }
    });
    bench.leave();
}

async fn use_lock(bench: &Bench, mode: Mode) {
    let locks = &bench.parts.locks;
    let Ok(local) = locks.table.local("l") else { panic!("it is a name") };
    let yields_max = if thread_rng().gen_range(0..3) == 0 { thread_rng().gen_range(0..6) } else { usize::MAX };
    let result = {
        let waiting = std::pin::pin!(acquire_alone_or_as_set(locks, &local, mode));
        if yields_max == usize::MAX {
            waiting.await
        } else {
            match select(waiting, std::pin::pin!(yield_times(yields_max))).await {
                Either::Left((result, _)) => result,
                Either::Right(_) => return,
            }
        }
    };
    let Ok(guard) = result else { return };
    let held = bench.server_knows_grant(guard.token().0);
    let id = bench.oracle.begin(&guard, held);
    let Some(guard) = change_mode(bench, guard, id, &local).await else { return };
    match thread_rng().gen_range(0..8) {
        0 => {
            bench.wait_for_loss(guard.token());
            guard.lost().await;
            assert!(!guard.is_valid());
        }
        pause => yield_times(pause).await,
    }
    bench.oracle.assert_invalid_after_term(&guard);
    bench.oracle.end(id);
    drop(guard);
}

/// Acquires the lock alone or as a set of one.
async fn acquire_alone_or_as_set(locks: &Locks, local: &Arc<LocalLock>, mode: Mode) -> Result<LockGuard, AcquireError> {
    let modes = [CacheMode::Explicit, CacheMode::Explicit, CacheMode::Hot, CacheMode::Never];
    let cache_mode = modes[thread_rng().gen_range(0..modes.len())];
    if thread_rng().gen_range(0..3) > 0 {
        return Acquire { locks, local, mode, cache_mode }.unlimited().await;
    }
    let guards = sets::acquire_all(locks, Arc::new([(Arc::clone(local), mode)]), cache_mode).await?;
    Ok(guards.into_iter().next().expect("one for each"))
}

/// Sometimes changes the guard's mode, and sometimes abandons an upgrade. Returns `None` if the guard is gone.
async fn change_mode(bench: &Bench, mut guard: LockGuard, id: u64, local: &LocalLock) -> Option<LockGuard> {
    if thread_rng().gen_range(0..4) > 0 {
        return Some(guard);
    }
    if guard.mode() == Mode::Exclusive {
        bench.oracle.begin_downgrade(id);
        guard.downgrade();
        return Some(guard);
    }
    let is_patient = thread_rng().gen_range(0..2) == 0;
    let give_up = async {
        if is_patient {
            std::future::pending::<()>().await;
        }
        yield_times(2).await;
    };
    let upgrading = std::pin::pin!(guard.upgrade());
    match select(upgrading, std::pin::pin!(give_up)).await {
        Either::Left((Ok(guard) | Err(UpgradeError::NotAlone(guard)), _)) => {
            bench.oracle.replace_guard(id, &guard, local);
            Some(guard)
        }
        Either::Left((Err(UpgradeError::Ended(_)), _)) | Either::Right(_) => {
            bench.oracle.end(id);
            None
        }
    }
}

pub(super) async fn yield_times(count: usize) {
    for _ in 0..count {
        yield_now().await;
    }
}

/// The releaser without timers: it runs one hook at a time, and no hook fails.
pub(super) fn run_releaser(bench: &Arc<Bench>, work: Work) {
    let mut queue = work.into_queue();
    block_on(async {
        loop {
            let job = match select(std::pin::pin!(queue.recv()), std::pin::pin!(bench.stop.notified())).await {
                Either::Left((Some(job), _)) => job,
                Either::Left((None, _)) | Either::Right(_) => return,
            };
            let Job::Flush(flush) = job else { continue };
            let lease = flush.local.lease();
            loop {
                let changed = lease.changed.notified();
                if bench.shared.is_over() || lease.live_term().is_some() {
                    break;
                }
                changed.await;
            }
            if bench.shared.is_over() {
                continue;
            }
            if !flush.is_moot() {
                bench.oracle.begin_flush(flush.token, flush.to, &flush.local);
                if bench.hooks_hang.load(Ordering::SeqCst) {
                    flush.until_obsolete().await;
                } else {
                    yield_times(2).await;
                }
                bench.oracle.end_flush();
            }
            flush.end();
        }
    });
}
