//! The threads that serve the connections of clients.
//!
//! The member's own runtime serves the other members and the first few connections. So the request of a lone
//! client wakes no further thread. Each other connection goes to the network thread that has the fewest, and
//! stays there. A large number of clients then does not delay the messages of members.
//!
//! Each thread has its own single-threaded runtime, because a call needs less CPU time when its tasks do not move
//! between threads.

use std::io;
use std::sync::Arc;

use futures::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::program::single_threaded;

/// Most connections that the member's own runtime takes if there are network threads.
const HOME_CONNECTIONS: usize = 12;

/// The runtimes of a member. Clones share them, and the threads end with the last clone.
#[derive(Clone, Debug)]
pub struct NetworkThreads(Arc<Runtimes>);

#[derive(Debug)]
struct Runtimes {
    /// Each connection has a reference to its runtime, so the count of references is the load.
    home: Arc<Handle>,
    /// A thread ends when its sender is dropped.
    others: Vec<(Arc<Handle>, oneshot::Sender<()>)>,
}

impl NetworkThreads {
    /// Starts this number of threads beside the current runtime.
    pub(crate) fn start(count: usize) -> io::Result<Self> {
        let start = |_| {
            let (end, ended) = oneshot::channel();
            let (started, handle) = std::sync::mpsc::channel();
            // The thread makes its runtime itself, because a task must not drop one.
            std::thread::Builder::new().name("network".into()).spawn(move || match single_threaded() {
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

    /// The runtime for a new connection. It counts the connection until the result is dropped.
    pub(crate) fn choose(&self) -> Arc<Handle> {
        let Runtimes { home, others } = &*self.0;
        if connections(home) < HOME_CONNECTIONS {
            return Arc::clone(home);
        }
        let least_used = others.iter().map(|(runtime, _)| runtime).min_by_key(|runtime| connections(runtime));
        Arc::clone(least_used.unwrap_or(home))
    }

    /// Returns when the caller's thread and each thread with connections has polled its sockets once.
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
    async fn the_first_connections_stay_at_home_and_the_others_are_spread_evenly() {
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
