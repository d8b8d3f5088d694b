//! Many sessions that hold many locks.
//!
//! Each session keeps its locks in its cache, which is large enough for all of them. At the end, the service is asked
//! how many locks are held.

use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use lock_client::{LOCKS_MAX, LockClient, Mode};
use rustix::process::setpriority_process;

use plumeria_tests::lab::{Checked, Failure};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for an acquire.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(120);
/// Long enough that no cached lock is released for being idle.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Priority (nice value) of the sessions' threads. The members normally have 0.
pub(super) const LOW_PRIORITY_NICE: i32 = 15;
/// Number of sessions that are opened concurrently.
const CONCURRENT_OPENS: usize = 8;
/// Number of sessions that acquire locks concurrently.
const CONCURRENT_SESSIONS: usize = 16;
/// Concurrent acquires per session.
const IN_FLIGHT: usize = 64;

#[derive(Debug)]
pub(super) struct Sessions {
    sessions: Vec<LockClient>,
    rounds: u64,
}

impl Sessions {
    /// Opens `count` sessions. Their threads have a low priority, because real clients run on other
    /// machines.
    pub(super) fn connect(endpoints: &[String], count: u64, lease: Duration) -> Checked<Sessions> {
        let opened = std::thread::scope(|scope| scope.spawn(|| open_with_low_priority(endpoints, count, lease)).join());
        let sessions = opened.map_err(|_| Failure::Wrong("the thread that opens sessions panicked".into()))??;
        Ok(Sessions { sessions, rounds: 0 })
    }

    /// Makes each session acquire and keep this many locks.
    pub(super) async fn acquire_locks(&self, locks_each: u64) -> Checked<()> {
        let each = (0..).zip(&self.sessions).map(|(number, session)| acquire_locks(session, number, locks_each));
        stream::iter(each).buffer_unordered(CONCURRENT_SESSIONS).try_collect().await
    }

    /// Makes all sessions acquire one more lock at the same time, and returns once they all have it.
    pub(super) async fn acquire_extra_locks(&mut self) -> Checked<()> {
        self.rounds += 1;
        let each = self
            .sessions
            .iter()
            .map(|session| acquire_one(session, format!("round-{}/{}", self.rounds, session.session())));
        futures::future::try_join_all(each).await.map(drop)
    }

    pub(super) fn len(&self) -> u64 {
        self.sessions.len() as u64
    }

    /// Locks acquired by [`Sessions::acquire_extra_locks`].
    pub(super) fn extra_locks(&self) -> u64 {
        self.rounds * self.len()
    }

    /// Drops the sessions without closing them, because the cluster is about to shut down.
    pub(super) fn abandon(self) {
        for session in &self.sessions {
            session.abandon();
        }
    }
}

/// Opens `count` sessions whose threads have a low priority. Call it on a new thread, because it
/// lowers the priority of the calling thread. On Linux, threads started from there inherit it.
fn open_with_low_priority(endpoints: &[String], count: u64, lease: Duration) -> Checked<Vec<LockClient>> {
    if let Err(error) = setpriority_process(None, LOW_PRIORITY_NICE) {
        eprintln!("the sessions' threads do not give way: {error}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let one = |number| open_session(endpoints, format!("sessions-{number}"), lease);
    runtime.block_on(stream::iter(0..count).map(one).buffer_unordered(CONCURRENT_OPENS).try_collect())
}

/// Opens a session that keeps all its locks.
pub(super) async fn open_session(endpoints: &[String], name: String, lease: Duration) -> Checked<LockClient> {
    let builder = LockClient::builder(endpoints).name(name).lease(lease).connect_timeout(CONNECT_TIMEOUT);
    Ok(builder.cache(LOCKS_MAX, IDLE_MAX).connect().await?)
}

/// Acquires `locks` locks with 32-byte names.
pub(super) async fn acquire_locks(session: &LockClient, number: u64, locks: u64) -> Checked<()> {
    let each = (0..locks).map(|lock| acquire_one(session, format!("{}{lock:014}", prefix(number))));
    stream::iter(each).buffer_unordered(IN_FLIGHT).try_collect().await
}

/// Common prefix of the names that [`acquire_locks`] acquires for this session.
pub(super) fn prefix(number: u64) -> String {
    format!("volume-{number:04}/inode/")
}

async fn acquire_one(session: &LockClient, name: String) -> Result<(), Failure> {
    session.acquire_timeout(name, Mode::Exclusive, ACQUIRE_TIMEOUT).await.map(drop).map_err(Failure::from)
}
