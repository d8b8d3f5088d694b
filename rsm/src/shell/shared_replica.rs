//! The replica and its thread, as other threads see them.
//!
//! Waking a thread takes longer than handling most requests, so under light load, the thread that submits a request
//! also handles it: a network thread handles the messages and commands that it reads, and the log writer handles the
//! completion of its flush. Under heavier load, requests wait for the replica thread, which handles many in one round
//! while the other threads do their own work.
//!
//! **Requests from one thread keep their order.** Only the lock holder takes requests from the queue, and a thread
//! handles its own request only if it holds the lock and the queue is empty.
//!
//! **The replica thread waits for requests and for the replica without yielding its core.** On a busy machine, it would
//! get the core back only after all other threads, and its heartbeats would be late. The blocking calls in crossbeam
//! and parking_lot yield first, so this file does not use them.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::inbox::{AtOnce, Request};
use super::replica_thread::ReplicaThread;
use crate::shell::storage::store::RecordStore;

/// The replica and its thread's state, or `None` once the member has stopped.
pub(super) struct SharedReplica<S>(Mutex<Option<ReplicaThread<S>>>);

impl<S: RecordStore> SharedReplica<S> {
    pub(super) fn new(thread: ReplicaThread<S>) -> Self {
        SharedReplica(Mutex::new(Some(thread)))
    }

    /// The replica thread. Runs until the member has to stop.
    pub(super) fn run(&self) {
        let Some(requests) = self.lock().as_ref().map(|thread| thread.requests.clone()) else { return };
        let mut pause = Duration::ZERO;
        loop {
            if requests.is_empty() {
                std::thread::park_timeout(pause);
            }
            let Some(next_pause) = self.round() else { break };
            pause = next_pause;
        }

        let thread = self.lock().take();
        if let Some(thread) = thread {
            thread.end();
        }
    }

    /// Runs a round with the waiting requests. Returns the time until the next one, or `None` if the member stops.
    fn round(&self) -> Option<Duration> {
        run(&mut self.lock(), |thread| {
            let continues = thread.round();
            if continues { Some(thread.pause()) } else { None }
        })?
    }

    fn lock(&self) -> MutexGuard<'_, Option<ReplicaThread<S>>> {
        self.0.lock().expect("`run` catches the panics of rounds")
    }
}

impl<S: RecordStore> AtOnce for SharedReplica<S> {
    fn at_once(&self, request: Request) -> Option<Request> {
        match self.0.try_lock() {
            Ok(mut thread) if thread.as_ref().is_some_and(ReplicaThread::is_lightly_loaded) => {
                run(&mut thread, |thread| thread.round_for(request));
                None
            }
            _ => Some(request),
        }
    }
}

/// Runs a round. After a failed assertion, the replica is dropped, and the member stops.
fn run<S: RecordStore, T>(
    shared: &mut MutexGuard<'_, Option<ReplicaThread<S>>>,
    round: impl FnOnce(&mut ReplicaThread<S>) -> T,
) -> Option<T> {
    let thread = shared.as_mut()?;
    let view = thread.view_span();
    let done = view.in_scope(|| catch_unwind(AssertUnwindSafe(|| round(thread))).ok());
    if done.is_none() {
        thread.fail();
        **shared = None;
    }
    done
}
