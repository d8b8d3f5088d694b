//! The clerk thread, which opens one connection's sessions and serves them as
//! [`core::clerk::Clerk`](crate::core::clerk::Clerk) decides.
//!
//! It is a single task on its own runtime, so the client works with any executor or none, and no application task can
//! keep a lease from being renewed. The thread exits when its last session ends.
//!
//! While the connection is free, a user writes its own request ([`ShortPath`]). It holds the clerk's mutex for one
//! write that cannot block, and never waits for that mutex. All answers arrive on the clerk's thread.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use lock_protocol::SessionId;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep};

use crate::core::clerk::{Clerk, ClerkEvent};
use crate::core::clock::Clocks;
use crate::core::session::{Session, nanoseconds};
use crate::error::ConnectError;
use crate::fork::Origin;
use crate::shell::background::Background;
use crate::shell::connection::Connection;
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::line::Line;
use crate::shell::connection::search::{OpenedSession, Search};
use crate::shell::drop_wait::mark_clerk;
use crate::shell::inbox::{Inbox, ShortPath};
use crate::shell::parts::SessionParts;
use crate::shell::shared::ClerkContext;
use crate::shell::state::Observer;
use crate::shell::sync::unpoisoned;

/// Creates the state for a newly opened session, and passes the result to the application.
pub(crate) type Start =
    Box<dyn FnOnce(Result<(Session, &ClerkContext, Arc<Background>), ConnectError>) -> Started + Send>;
type Started = Option<ServedSession>;

/// A session to serve.
pub(crate) struct ServedSession {
    pub(crate) parts: Arc<SessionParts>,
    pub(crate) observer: Option<Observer>,
    pub(crate) in_use: InUse,
}

/// The clerk drops this when it has let go of a session. If that was its last session, it has already closed its
/// sockets and dropped its runtime by then (C9).
pub(crate) type InUse = watch::Sender<()>;

/// A request for a session. The clerk drops it unanswered if its thread exits first.
pub(crate) struct JoinRequest {
    pub(crate) search: Search,
    pub(crate) start: Start,
}

/// A link to a cluster, which several clients can share. It has a thread and a connection for as long as it has
/// sessions.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) origin: Origin,
    /// The thread that runs the clerk. If this is `None`, the clerk gets its own thread.
    thread: Option<ClerkThread>,
    /// The queue needs no limit, because each request has a caller waiting for it.
    joins: Mutex<Option<mpsc::UnboundedSender<JoinRequest>>>,
}

/// A thread that runs the clerks for many connections, so that a benchmark can stand in for thousands of client hosts.
/// It runs until the process exits.
#[derive(Clone, Debug)]
pub struct ClerkThread(Arc<Background>);

impl ClerkThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread or a runtime.
    pub fn start() -> io::Result<Self> {
        spawn(|_| std::future::pending::<()>()).map(ClerkThread)
    }
}

/// The thread drops the work's result only after it has dropped its reference to the runtime.
fn spawn<F>(work: impl FnOnce(Arc<Background>) -> F + Send + 'static) -> io::Result<Arc<Background>>
where
    F: Future<Output: Send> + Send + 'static,
{
    let runtime = Arc::new(Background::new()?);
    let own = Arc::clone(&runtime);
    let run = move || {
        // A task can be woken from its own thread without a system call, unlike the future passed to `block_on`.
        let result = own.runtime().block_on(own.runtime().spawn(work(Arc::clone(&own))));
        drop((own, result));
    };
    std::thread::Builder::new().name("plumeria-clerk".to_owned()).spawn(run)?;
    Ok(runtime)
}

impl Link {
    pub(crate) fn new(cluster: Arc<Cluster>, thread: Option<ClerkThread>) -> io::Result<Self> {
        Ok(Link { cluster, origin: Origin::current()?, thread, joins: Mutex::new(None) })
    }

    /// This link, or a new one to the same cluster if this one was copied by a fork.
    pub(crate) fn in_this_process(self: &Arc<Self>) -> io::Result<Arc<Self>> {
        if self.origin.is_forked() { Link::new(self.cluster.copy(), None).map(Arc::new) } else { Ok(Arc::clone(self)) }
    }

    /// Passes the request to the clerk thread. Returns whether it had to start that thread.
    pub(crate) fn join(self: &Arc<Self>, join: JoinRequest) -> Result<bool, ConnectError> {
        let mut joins = unpoisoned(self.joins.lock());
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

    /// Drops the requests that have arrived, and rejects later ones. Without the lock, a request sent at the same
    /// moment could stay in the channel, and its caller would wait forever.
    fn reject_joins(&self, mut joins: mpsc::UnboundedReceiver<JoinRequest>) {
        let no_sends = unpoisoned(self.joins.lock());
        joins.close();
        drop(no_sends);
    }

    /// Starts a thread for this session, which also serves the requests from `later`.
    fn start(
        self: &Arc<Self>,
        first: JoinRequest,
        later: mpsc::UnboundedReceiver<JoinRequest>,
    ) -> Result<(), ConnectError> {
        let link = Arc::clone(self);
        let work = move |runtime| run(link, runtime, first, later);
        match &self.thread {
            Some(ClerkThread(runtime)) => drop(runtime.runtime().spawn(work(Arc::clone(runtime)))),
            None => drop(spawn(work)?),
        }
        Ok(())
    }
}

/// Serves sessions until the last one has ended.
async fn run(
    link: Arc<Link>,
    runtime: Arc<Background>,
    JoinRequest { search, start }: JoinRequest,
    mut joins: mpsc::UnboundedReceiver<JoinRequest>,
) -> Vec<InUse> {
    mark_clerk();
    // Boxed, so that a connection does not hold on to the search's memory.
    let (opened, found, addresses) = match Box::pin(search.run(&link.cluster)).await {
        Ok(found) => found,
        Err(error) => {
            link.reject_joins(joins);
            return start(Err(error)).map(|served| served.in_use).into_iter().collect();
        }
    };
    let mut core = Clerk::new(Clocks::now(), found.peer.clone(), addresses);
    core.pool.pace.lot = rand::random();
    core.pool.pace.has_tls = link.cluster.tls.is_some();
    let state = Arc::new(Mutex::new(ClerkState { core, line: None, timer_ns: 0 }));
    let context = ClerkContext::new(tokio::runtime::Handle::current(), Inbox::new(Arc::downgrade(&state)));
    let connection = Connection::new(found, Arc::clone(&link.cluster), Arc::clone(&context.calls));
    let timer = Box::pin(tokio::time::sleep(Duration::ZERO));
    let mut task = ClerkTask { state, context, connection, timer, runtime, served: BTreeMap::new() };
    task.begin(start, Ok(opened), |core, parts, nonce| core.add_first(Clocks::now().boot_ns, parts, nonce));
    let mut opens = FuturesUnordered::new();
    let mut event = None;
    loop {
        let ended = task.step(event.take(), &link.cluster);
        if task.served.is_empty() && opens.is_empty() {
            link.reject_joins(joins);
            // The runtime must run once more to close all sockets, because handles can keep it alive for a long time.
            drop(task);
            tokio::task::yield_now().await;
            return ended;
        }
        drop(ended);
        tokio::select! {
            biased;
            next = task.connection.next_event() => event = Some(next),
            Some((opened, start)) = opens.next() => task.begin(start, opened, Clerk::add),
            Some(join) = joins.recv() => {
                let calls = Arc::clone(&task.context.calls);
                opens.push(async move { (join.search.run_on(&calls).await, join.start) });
            }
            () = task.context.inbox.changed.notified() => {}
            () = &mut task.timer => {}
        }
    }
}

/// What the clerk shares with users that send their own requests. Its mutex must be locked before any of the client's
/// others.
struct ClerkState {
    core: Clerk<SessionParts>,
    line: Option<Line>,
    /// The boot time at which the clerk's timer fires, in ns.
    timer_ns: u64,
}

impl ShortPath for Mutex<ClerkState> {
    fn try_send(&self, session: SessionId) -> bool {
        let (Ok(mut state), now) = (self.try_lock(), Clocks::now()) else { return false };
        let ClerkState { core, line: Some(line), timer_ns } = &mut *state else { return false };
        let Some((batch, submission)) = core.submit_now(now.boot_ns, session) else { return false };
        line.submit(batch, submission);
        let Some(written) = line.write() else { return false };
        core.on_event(now, written);
        // The clerk must wake up in time to notice an unresponsive server.
        core.next_ns().is_none_or(|next_ns| next_ns >= *timer_ns)
    }
}

/// State that only the clerk thread uses.
struct ClerkTask {
    state: Arc<Mutex<ClerkState>>,
    context: ClerkContext,
    connection: Connection,
    timer: Pin<Box<Sleep>>,
    served: BTreeMap<SessionId, ServedSession>,
    runtime: Arc<Background>,
}

impl ClerkTask {
    fn begin(
        &mut self,
        start: Start,
        opened: Result<OpenedSession, ConnectError>,
        add: impl FnOnce(&mut Clerk<SessionParts>, Arc<SessionParts>, u128),
    ) {
        let nonce = opened.as_ref().map_or(0, |(_, nonce)| *nonce);
        if let Some(served) = start(opened.map(|(session, _)| (session, &self.context, Arc::clone(&self.runtime)))) {
            add(&mut unpoisoned(self.state.lock()).core, Arc::clone(&served.parts), nonce);
            self.served.insert(served.parts.shared.session_id(), served);
        }
    }

    /// Handles the event, does whatever is due, and returns the sessions that have ended.
    fn step(&mut self, event: Option<ClerkEvent>, cluster: &Cluster) -> Vec<InUse> {
        let ClerkTask { state, context, connection, timer, served, .. } = self;
        let ClerkState { core, line, timer_ns } = &mut *unpoisoned(state.lock());

        if let Some(event) = event {
            core.on_event(Clocks::now(), event);
        }

        // The inbox lists the sessions for which users have left work.
        context.inbox.take(|session| core.on_work(session));

        let now = Clocks::now();
        let mut ended = Vec::new();
        // The core calls this for each session that was due.
        let visited = |SessionParts { shared, recoverer, .. }: &SessionParts| {
            let session = shared.session_id();
            let is_over = shared.is_over();
            // The client must not move to another cluster until this lease has expired (C4).
            cluster.on_lease(shared.session.lock().deadline_ns());
            if let Some(served) = served.get_mut(&session) {
                served.report(connection);
            }
            if is_over {
                ended.extend(served.remove(&session).map(|served| served.in_use));
            } else {
                // This starts and stops the application's hooks that recover dead sessions.
                recoverer.carry_out(shared);
            }
        };
        for effect in core.act(now, visited) {
            let was_disconnected = context.calls.is_disconnected();
            connection.carry_out(effect);
            // Finding or losing the primary also changes the state of the sessions that were not due. One turn can
            // do both.
            if context.calls.is_disconnected() != was_disconnected {
                for served in served.values_mut() {
                    served.report(connection);
                }
            }
        }

        // Users that write their own requests need the current socket, and the time of the next turn.
        *line = connection.line().cloned();
        set_timer(timer.as_mut(), timer_ns, core, now.boot_ns);
        ended
    }
}

/// Makes the timer fire in time for the core's next work. `timer_ns` is the boot time at which it fires.
fn set_timer(timer: Pin<&mut Sleep>, timer_ns: &mut u64, core: &Clerk<SessionParts>, now_ns: u64) {
    // At most a tenth of the lease, because tokio's clock stops while the machine is suspended. At least
    // 1 ms, so that the loop does not spin.
    let left = Duration::from_nanos(core.next_ns().unwrap_or(u64::MAX).saturating_sub(now_ns));
    let left = left.min(core.lease() / 10).max(Duration::from_millis(1));

    // A timer that fires too early costs one turn, whereas resetting it for every request costs more.
    let next = Instant::now() + left;
    if timer.is_elapsed() || next < timer.deadline() {
        timer.reset(next);
        *timer_ns = now_ns.saturating_add(nanoseconds(left));
    }
}

impl ServedSession {
    /// Reports the session's state to the application's observer, if it has changed.
    fn report(&mut self, connection: &Connection) {
        let Some(observer) = &mut self.observer else { return };
        let shared = &self.parts.shared;
        observer.report_if_changed(shared.session_id(), shared.state(), || connection.describe());
    }
}
