//! The clerk's thread: it opens the sessions of one connection, and serves them as
//! [`core::clerk::Clerk`](crate::core::clerk::Clerk) decides.
//!
//! It is one task on a runtime of its own. So the client works under any executor or none, and no
//! task of the program can keep a lease from being renewed. The thread ends with its last session.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use wire::route::Route;

use crate::core::clerk::Clerk;
use crate::core::clock::Clocks;
use crate::core::session::Session;
use crate::error::ConnectError;
use crate::fork::Origin;
use crate::shell::background::Background;
use crate::shell::connection::Connection;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::search::Search;
use crate::shell::drop_wait::mark_clerk;
use crate::shell::shared::{ClerkContext, Shared};
use crate::shell::state::{Observer, Observers};
use crate::shell::sync::Mutex;

/// Makes the state of a session that was opened, and passes the result to the program.
pub(crate) type Start =
    Box<dyn FnOnce(Result<(Session, &ClerkContext, Arc<Background>), ConnectError>) -> Started + Send>;
type Started = Option<Served>;

/// A session to serve.
pub(crate) struct Served {
    pub(crate) shared: Arc<Shared>,
    pub(crate) observer: Option<Observer>,
    pub(crate) in_use: InUse,
}

/// The clerk drops this when it has let go of a session. If that was its last one, it has closed its
/// sockets and dropped its runtime before (C9).
pub(crate) type InUse = watch::Sender<()>;

/// The request for a session. The clerk drops it without an answer if its thread ends first.
pub(crate) struct Join {
    pub(crate) search: Search,
    pub(crate) start: Start,
}

/// The way to a cluster that several clients can share. It has a thread and a connection while it
/// has sessions.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) origin: Origin,
    /// The thread that runs the clerk. Without it, the clerk has one of its own.
    thread: Option<ClerkThread>,
    /// The queue needs no limit, because a caller waits for each request.
    joins: Mutex<Option<mpsc::UnboundedSender<Join>>>,
}

/// A thread for the clerks of many connections. With it, a benchmark can stand in for thousands of
/// client hosts. It runs until the process ends.
#[derive(Clone, Debug)]
pub struct ClerkThread(Arc<Background>);

impl ClerkThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system refuses a thread or a runtime.
    pub fn start() -> io::Result<Self> {
        spawn(|_| std::future::pending::<()>()).map(ClerkThread)
    }
}

/// The thread drops the result of the work after its reference to the runtime.
fn spawn<F: Future>(work: impl FnOnce(Arc<Background>) -> F + Send + 'static) -> io::Result<Arc<Background>> {
    let runtime = Arc::new(Background::new()?);
    let own = Arc::clone(&runtime);
    let run = move || {
        let result = own.runtime().block_on(work(Arc::clone(&own)));
        drop((own, result));
    };
    std::thread::Builder::new().name("plumeria-clerk".to_owned()).spawn(run)?;
    Ok(runtime)
}

impl Link {
    pub(crate) fn new(cluster: Arc<Cluster>, thread: Option<ClerkThread>) -> io::Result<Self> {
        Ok(Link { cluster, origin: Origin::current()?, thread, joins: Mutex::new(None) })
    }

    /// This link, or a new one to the same cluster if a fork has copied this one.
    pub(crate) fn in_this_process(self: &Arc<Self>) -> io::Result<Arc<Self>> {
        match self.origin.is_forked() {
            true => Link::new(self.cluster.copy(), None).map(Arc::new),
            false => Ok(Arc::clone(self)),
        }
    }

    /// Passes the request to the clerk's thread. Returns whether it has started that thread.
    pub(crate) fn join(self: &Arc<Self>, join: Join) -> Result<bool, ConnectError> {
        let mut joins = self.joins.lock();
        let join = match &*joins {
            Some(sender) => match sender.send(join) {
                Ok(()) => return Ok(false),
                Err(returned) => returned.0,
            },
            None => join,
        };
        let (sender, later) = mpsc::unbounded_channel();
        self.start(join, later)?;
        *joins = Some(sender);
        Ok(true)
    }

    /// Drops the requests that have arrived, and refuses later ones. Without the lock, a request that is
    /// sent at the same moment could stay in the channel, and its caller would wait for ever.
    fn refuse(&self, mut joins: mpsc::UnboundedReceiver<Join>) {
        let no_sends = self.joins.lock();
        joins.close();
        drop(no_sends);
    }

    /// Starts a thread for this session. It also serves the requests of `later`.
    fn start(self: &Arc<Self>, first: Join, later: mpsc::UnboundedReceiver<Join>) -> Result<(), ConnectError> {
        let route = self.cluster.route().ok_or(ConnectError::NoEndpoint)?;
        let link = Arc::clone(self);
        let work = move |runtime| run(route, link, runtime, first, later);
        match &self.thread {
            Some(ClerkThread(runtime)) => drop(runtime.runtime().spawn(work(Arc::clone(runtime)))),
            None => drop(spawn(work)?),
        }
        Ok(())
    }
}

/// Serves sessions until the last one has ended.
async fn run(
    mut route: Route,
    link: Arc<Link>,
    runtime: Arc<Background>,
    Join { search, start }: Join,
    mut joins: mpsc::UnboundedReceiver<Join>,
) -> Vec<InUse> {
    mark_clerk();
    // Boxed, so that a connection does not keep the memory of the search.
    let (opened, found) = match Box::pin(search.run(&mut route, &link.cluster)).await {
        Ok(found) => found,
        Err(error) => {
            link.refuse(joins);
            return start(Err(error)).map(|served| served.in_use).into_iter().collect();
        }
    };
    let context = ClerkContext::new(tokio::runtime::Handle::current());
    let mut core = Clerk::new(Clocks::now(), found.0.clone(), route);
    let mut connection = Connection::new(found, Arc::clone(&link.cluster), Arc::clone(&context.calls));
    let begin = |core: &mut Clerk<Shared>,
                 observers: &mut Observers,
                 start: Start,
                 opened: Result<(Session, u128), ConnectError>| {
        let nonce = opened.as_ref().map_or(0, |(_, nonce)| *nonce);
        let shared = start(opened.map(|(session, _)| (session, &context, Arc::clone(&runtime))));
        let Served { shared, observer, in_use } = shared?;
        let session = shared.session_id();
        observer.into_iter().for_each(|observer| observers.add(Arc::clone(&shared), observer));
        core.add(shared, nonce);
        Some((session, in_use))
    };
    let mut observers = Observers::default();
    let mut served = BTreeMap::from_iter(begin(&mut core, &mut observers, start, Ok(opened)));
    let mut opens = FuturesUnordered::new();
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    loop {
        core.revision = connection.revision();
        connection.set_lease(core.lease());
        context.inbox.take(|session| core.on_work(session));
        let now = Clocks::now();
        let mut ended = Vec::new();
        let visited = |shared: &Shared| {
            link.cluster.on_lease(shared.session.lock().deadline_ns());
            match shared.is_over() {
                true => {
                    connection.forget(shared.session_id());
                    ended.extend(served.remove(&shared.session_id()));
                }
                false => shared.recoverer.carry_out(shared.weak()),
            }
            observers.check(shared.session_id(), || connection.describe());
        };
        let was_disconnected = context.calls.is_disconnected();
        core.act(now, visited).into_iter().for_each(|effect| connection.carry_out(effect));
        if context.calls.is_disconnected() != was_disconnected {
            observers.check_all(|| connection.describe());
        }
        if !core.is_needed() && opens.is_empty() {
            link.refuse(joins);
            // The runtime must run once more to close the sockets. Handles can keep it for a long time.
            drop(connection);
            tokio::task::yield_now().await;
            return ended;
        }
        drop(ended);
        // A timer that ends too early costs one turn. Moving it for each request costs more.
        let next = Instant::now() + until_next(&core, now);
        if timer.is_elapsed() || next < timer.deadline() {
            timer.as_mut().reset(next);
        }
        tokio::select! {
            biased;
            event = connection.event() => core.on_event(Clocks::now(), event),
            Some((opened, join)) = opens.next() => match (opened, join) {
                (Some(opened), Join { start, .. }) => served.extend(begin(&mut core, &mut observers, start, opened)),
                // The session needs a connection of its own. After an error, the caller asks again.
                (None, join) => drop(link.start(join, mpsc::unbounded_channel().1)),
            },
            Some(mut join) = joins.recv() => {
                let calls = Arc::clone(&context.calls);
                opens.push(async move { (join.search.run_on(&calls).await, join) });
            }
            () = context.inbox.changed.notified() => {}
            () = &mut timer => {}
        }
    }
}

/// How long the clerk sleeps. At least 1 ms, so that the loop does not spin if the next time is
/// very close. At most a tenth of the lease, because tokio's clock stops while the machine is
/// suspended.
fn until_next(core: &Clerk<Shared>, now: Clocks) -> Duration {
    let next_ns = core.next_ns().unwrap_or(u64::MAX);
    Duration::from_nanos(next_ns.saturating_sub(now.boot_ns)).min(core.lease() / 10).max(Duration::from_millis(1))
}
