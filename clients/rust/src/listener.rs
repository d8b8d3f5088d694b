//! Events that a client reports to its [listener](crate::Builder::listener) (C15).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_client::LockName;
use lock_client::blocking::block_on;
use tokio::sync::watch;

/// A change in the client's state.
pub use crate::engine::EventKind as Change;
use crate::engine::Queue;
use crate::{Error, ErrorKind};

/// Minimum interval between two reports of a listener panic.
const PANIC_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// An event passed to a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// An acquisition has ended, or an acquire call has failed.
    Use(Use),
    /// The client's state has changed.
    State(Change),
}

/// One acquisition of a lock, permit or job run. Each lock in a set is reported separately.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Use {
    /// Name of the lock, semaphore or job.
    pub name: LockName,
    /// What the call requested.
    pub kind: Kind,
    /// How long the call waited before it was granted or failed.
    pub wait: Duration,
    /// How long the acquisition lasted, or zero if nothing was granted.
    pub hold: Duration,
    /// How the acquisition or call ended.
    pub outcome: Outcome,
}

/// A pending call or an active acquisition. Each lock in a set is listed separately.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CurrentUse {
    /// Name of the lock, semaphore or job.
    pub name: LockName,
    /// What the call requested.
    pub kind: Kind,
    /// False while the call is waiting.
    pub is_granted: bool,
}

/// What a call requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A lock, including one in a lock set or claimed with a ticket.
    Lock,
    /// A semaphore permit.
    Permit,
    /// A job run.
    Run,
}

/// How an acquisition or call ended. Only the first three variants imply a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The guard stayed valid until it was released.
    Released,
    /// The application started a transfer.
    Transferred,
    /// The guard became invalid before the application released it.
    Lost,
    /// The lock was still in use at the timeout, or during a try-acquire.
    Timeout,
    /// The job has already run in this period, or is still running.
    Skipped,
    /// No primary responded.
    Unavailable,
    /// The application stopped waiting.
    Cancelled,
    /// The call failed for another reason.
    Error,
}

impl Kind {
    /// Returns the lowercase name, which is the same in all languages.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Lock => "lock",
            Kind::Permit => "permit",
            Kind::Run => "run",
        }
    }
}

impl Outcome {
    /// Returns the lowercase name, which is the same in all languages.
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Released => "released",
            Outcome::Transferred => "transferred",
            Outcome::Lost => "lost",
            Outcome::Timeout => "timeout",
            Outcome::Skipped => "skipped",
            Outcome::Unavailable => "unavailable",
            Outcome::Cancelled => "cancelled",
            Outcome::Error => "error",
        }
    }
}

/// A listener that forwards events to [`tracing`] under the `plumeria::listener` target, with times in seconds.
pub fn trace(event: &Event) {
    match event {
        Event::Use(Use { name, kind, wait, hold, outcome }) => tracing::info!(
            plumeria.name = name.as_str(),
            plumeria.kind = kind.as_str(),
            plumeria.outcome = outcome.as_str(),
            plumeria.client.wait.duration = wait.as_secs_f64(),
            plumeria.client.hold.duration = hold.as_secs_f64(),
        ),
        Event::State(change) => tracing::info!(plumeria.change = change.as_str()),
    }
}

pub(crate) type ListenerFn = Arc<dyn Fn(&Event) + Send + Sync>;

/// Starts the listener thread. The channel closes once that thread has delivered the last event.
pub(crate) fn start(listener: ListenerFn, queue: Queue<Event>) -> Result<watch::Receiver<()>, Error> {
    let (running, ended) = watch::channel(());
    let deliver = move || {
        // Dropping the sender closes the channel.
        let _running = running;
        deliver_events(&listener, &queue);
    };
    match std::thread::Builder::new().name("plumeria-listener".to_owned()).spawn(deliver) {
        Ok(_) => Ok(ended),
        Err(error) => Err(Error::new(
            ErrorKind::Other,
            format!("cannot start the listener's thread: {error}; check the process's limits"),
        )),
    }
}

/// Passes each event to the listener until the queue closes. A panic in the listener does not stop later events.
fn deliver_events(listener: &ListenerFn, queue: &Queue<Event>) {
    let mut next_report = Instant::now();
    while let Some(events) = block_on(queue.next_all()) {
        for event in events {
            let result = catch_unwind(AssertUnwindSafe(|| listener(&event)));
            if result.is_err() && Instant::now() >= next_report {
                next_report = Instant::now() + PANIC_REPORT_INTERVAL;
                tracing::warn!(target: "plumeria", "the listener failed with a panic; locks are not affected");
            }
        }
    }
}
