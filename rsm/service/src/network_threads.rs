//! The threads that serve client connections.
//!
//! The member's own runtime serves the other members and the first few connections, so a lone client's request does not
//! have to wake another thread. Every other connection goes to the network thread with the fewest connections and stays
//! there, so that a large number of clients does not delay messages between members.
//!
//! Each thread has its own single-threaded runtime, because a call needs less CPU time when its tasks do not move
//! between threads.

use std::io;
use std::sync::Arc;

use futures::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::program::single_threaded_runtime;

/// Maximum number of connections on the member's own runtime when there are network threads.
const HOME_CONNECTIONS: usize = 12;

/// A member's runtimes. Clones share them, and the threads exit when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct NetworkThreads(Arc<Runtimes>);

#[derive(Debug)]
struct Runtimes {
    /// Each connection holds a reference to its runtime, so the reference count measures the load.
    home: Arc<Handle>,
    /// A thread exits when its sender is dropped.
    others: Vec<(Arc<Handle>, oneshot::Sender<()>)>,
}

impl NetworkThreads {
    /// Starts this many threads in addition to the current runtime.
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        let start = |_| {
            let (end, ended) = oneshot::channel();
            let (started, handle) = std::sync::mpsc::channel();
            // The thread builds its own runtime, because a runtime must not be dropped from within a task.
            std::thread::Builder::new().name("network".into()).spawn(move || match single_threaded_runtime() {
                Ok(runtime) => drop(started.send(Ok(runtime.handle().clone())).map(|()| runtime.block_on(ended))),
                Err(error) => drop(started.send(Err(error))),
            })?;
            Ok((Arc::new(handle.recv().map_err(io::Error::other)??), end))
        };
        let others = (0..count).map(start).collect::<io::Result<_>>()?;
        Ok(NetworkThreads(Arc::new(Runtimes { home: Arc::new(Handle::current()), others })))
    }

    /// The runtime in which the member was started.
    pub(crate) fn home(&self) -> &Handle {
        &self.0.home
    }

    /// Whether this result of [`NetworkThreads::choose`] is the member's own runtime.
    pub(crate) fn is_home(&self, runtime: &Arc<Handle>) -> bool {
        Arc::ptr_eq(runtime, &self.0.home)
    }

    /// Picks the runtime for a new connection, which counts towards its load until the result is dropped.
    pub(crate) fn choose(&self) -> Arc<Handle> {
        let Runtimes { home, others } = &*self.0;
        if connections(home) < HOME_CONNECTIONS {
            return Arc::clone(home);
        }
        let least_used = others.iter().map(|(runtime, _)| runtime).min_by_key(|runtime| connections(runtime));
        Arc::clone(least_used.unwrap_or(home))
    }

    /// Waits until the caller's thread and every thread with connections have polled their sockets once.
    pub async fn turn(&self) {
        let used = self.0.others.iter().filter(|(runtime, _)| connections(runtime) > 0);
        let turns: Vec<_> = used.map(|(runtime, _)| runtime.spawn(tokio::task::yield_now())).collect();
        tokio::task::yield_now().await;
        join_all(turns).await;
    }
}

fn connections(runtime: &Arc<Handle>) -> usize {
    Arc::strong_count(runtime) - 1
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_first_connections_use_the_members_own_runtime_and_the_rest_are_spread_evenly() {
        let threads = NetworkThreads::start(3).expect("threads");
        let mut chosen: Vec<_> = (0..HOME_CONNECTIONS + 6).map(|_| threads.choose()).collect();
        assert!(threads.0.others.iter().all(|(runtime, _)| connections(runtime) == 2));
        chosen.remove(0);
        assert!(threads.is_home(&threads.choose()));
    }

    #[tokio::test]
    async fn l6_a_turn_waits_for_a_thread_that_is_held_up() {
        let threads = NetworkThreads::start(1).expect("a thread");
        let chosen: Vec<_> = (0..=HOME_CONNECTIONS).map(|_| threads.choose()).collect();
        let (go_on, held) = std::sync::mpsc::channel::<()>();
        chosen[HOME_CONNECTIONS].spawn(async move { held.recv() });
        let mut turn = std::pin::pin!(threads.turn());
        assert!((0..10).all(|_| turn.as_mut().now_or_never().is_none()));
        drop(go_on);
        turn.await;
    }
}
