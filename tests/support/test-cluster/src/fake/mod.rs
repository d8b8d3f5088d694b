//! A small cluster for client tests, with real sockets, one in-memory lock table, and fault switches.

mod service;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use lock_protocol::{
    AuxiliaryAnswer, AuxiliaryCall, Extended, LockService, LockServiceRequest, LockServiceResponse, Notice, Refusal,
    SessionId, SessionNotices,
};
use parking_lot::Mutex;
use service::Server;
use table::{Entry, Table};
use tarpc::server::{BaseChannel, Channel, Serve};
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;
use wire::{Connection, Endpoint, Listener, Welcome};

/// How long a force-released lock stays blocked, regardless of the lease.
const FORCE_RELEASE_DELAY: Duration = Duration::from_secs(1);

/// Maximum calls in flight on one connection. Further calls are rejected.
const CALLS_MAX: usize = 256;

/// Receives a member's number and a request. Returns the reply, or `None` for the normal reply.
pub type Script =
    Box<dyn Fn(usize, &LockServiceRequest) -> Option<BoxFuture<'static, LockServiceResponse>> + Send + Sync>;

/// Fault switches and counters.
#[derive(Default)]
pub struct Control {
    table: Mutex<Table>,
    callbacks: Mutex<BTreeMap<SessionId, UnboundedSender<SessionNotices>>>,
    tasks: Mutex<BTreeMap<usize, Vec<AbortHandle>>>,
    /// Address of each member.
    pub addresses: Mutex<Vec<String>>,
    primary: AtomicUsize,
    /// Replies that a test supplies in place of the members' own.
    pub script: OnceLock<Script>,
    /// Number of upcoming submissions that the server executes without replying. It closes their connection instead.
    pub lose_answers: AtomicUsize,
    /// Suppresses notices, except in replies to keep-alives.
    pub mute_callbacks: AtomicBool,
    /// Keep-alives and closes are received but never answered.
    pub freeze: AtomicBool,
    /// The members send the first version's welcome, which is too old for any client.
    pub is_first_version: AtomicBool,
    /// Number of is-in-use queries received from sessions that do not hold the lock.
    pub in_use_queries: AtomicUsize,
    /// The id that the members send in their welcome. Each cluster starts with a different one.
    pub cluster: AtomicU64,
    /// Delay applied to every submission, in ms.
    pub submission_delay_ms: AtomicU64,
    /// Delay applied to every watch page and every page with values, in ms.
    pub page_delay_ms: AtomicU64,
    /// The spread announced in replies to keep-alives, in ms.
    pub spread_ms: AtomicU32,
    /// Prefixes whose changes clients have asked for.
    pub fetched_prefixes: Mutex<BTreeSet<String>>,
    /// Number of received submissions.
    pub submissions: AtomicUsize,
    /// Number of status requests received.
    pub statuses: AtomicUsize,
    /// Number of received hellos.
    pub hellos: AtomicUsize,
    /// Number of attached sessions.
    pub callbacks_opened: AtomicUsize,
    /// Number of received requests to close a session.
    pub closes: AtomicUsize,
}

impl Control {
    /// Makes this member the primary. Members are numbered from 0.
    pub fn set_primary(&self, member: usize) {
        self.primary.store(member, Ordering::SeqCst);
    }

    /// Ends every session, as if it had expired.
    pub fn expire_all(&self) {
        let mut table = self.table.lock();
        let sessions: Vec<SessionId> = table.sessions.values().map(|(session, _)| *session).collect();
        for session in sessions {
            table.end(session);
        }
    }

    /// Force-releases the lock. It stays blocked until the holder confirms, or at most for this long.
    pub fn force(&self, name: &str, blocked: Duration) {
        self.table.lock().locks.get_mut(name).expect("it is held").force(|_| true, blocked);
    }

    /// Number of the lock's force-released grants that have not been confirmed.
    pub fn unconfirmed(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, Entry::unconfirmed)
    }

    /// Number of sessions waiting for the lock.
    pub fn waiters(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, |entry| entry.queue.len())
    }

    /// Number of sessions that hold the lock.
    pub fn holders(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, |entry| entry.holders.len())
    }

    /// Number of executed ops, which is at least the last fencing token.
    pub fn op_count(&self) -> u64 {
        self.table.lock().ops
    }

    /// Closes all connections and the listener of a member.
    pub fn kill(&self, member: usize) {
        for task in self.tasks.lock().remove(&member).unwrap_or_default() {
            task.abort();
        }
        self.callbacks.lock().clear();
    }

    async fn delay(&self) {
        let way = Duration::from_millis(self.submission_delay_ms.load(Ordering::SeqCst));
        if !way.is_zero() {
            tokio::time::sleep(way).await;
        }
    }

    fn attach(&self, session: SessionId, mailbox: UnboundedSender<SessionNotices>) {
        self.callbacks_opened.fetch_add(1, Ordering::SeqCst);
        self.callbacks.lock().insert(session, mailbox);
        self.notify_all();
    }

    fn notify_all(&self) {
        if self.mute_callbacks.load(Ordering::SeqCst) {
            return;
        }
        let notices = self.table.lock().notices();
        for (session, notice) in notices.into_iter().filter(|(_, notice)| !matches!(notice, Notice::Forced { .. })) {
            if let Some(mailbox) = self.callbacks.lock().get(&session) {
                drop(mailbox.send(SessionNotices { session, notices: vec![notice] }));
            }
        }
    }
}

/// A cluster that runs on its own thread.
pub struct Cluster {
    /// Switches and counters of all members.
    pub control: Arc<Control>,
    handle: tokio::runtime::Handle,
    _stop: tokio::sync::oneshot::Sender<()>,
}

impl Cluster {
    /// Starts members on free ports. Member 0 is the primary.
    pub fn start(members: usize) -> Self {
        Cluster::start_at(vec!["127.0.0.1:0".to_owned(); members])
    }

    /// Starts a member at each of these addresses, for example those of a cluster that was killed.
    pub fn start_at(addresses: Vec<String>) -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(7);
        let cluster = NEXT_ID.fetch_add(1, Ordering::Relaxed).into();
        let control = Arc::new(Control { cluster, ..Control::default() });
        let (ready, started) = mpsc::channel();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let of_thread = Arc::clone(&control);
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async move {
                for (member, address) in addresses.iter().enumerate() {
                    let address = listen(Arc::clone(&of_thread), member, address).await;
                    of_thread.addresses.lock().push(address);
                }
                ready.send(tokio::runtime::Handle::current()).expect("the thread is there");
                drop(stopped.await);
            });
        });
        Cluster { control, handle: started.recv().expect("the thread is there"), _stop: stop }
    }

    /// Address of each member.
    pub fn addresses(&self) -> Vec<String> {
        self.control.addresses.lock().clone()
    }

    /// Restarts a killed member on the same address.
    pub async fn restart(&self, member: usize) {
        let address = self.addresses()[member].clone();
        let control = Arc::clone(&self.control);
        self.handle.spawn(async move { listen(control, member, &address).await }).await.expect("it listens");
    }
}

async fn listen(control: Arc<Control>, member: usize, address: &str) -> String {
    let endpoint: Endpoint = address.parse().expect("as it is written");
    let until = Instant::now() + crate::DEADLINE;
    let listener = loop {
        match Listener::bind(&endpoint).await {
            Ok(listener) => break listener,
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
        tokio::task::yield_now().await;
    };
    let address = listener.address().expect("it has one").to_string();
    let of_task = Arc::clone(&control);
    let task = tokio::spawn(async move {
        loop {
            let connection = listener.accept().await.expect("a connection");
            let serving = tokio::spawn(serve(Arc::clone(&of_task), member, connection));
            of_task.tasks.lock().entry(member).or_default().push(serving.abort_handle());
        }
    });
    control.tasks.lock().entry(member).or_default().push(task.abort_handle());
    address
}

async fn serve(control: Arc<Control>, member: usize, mut connection: Connection) {
    if connection.read_hello().await.is_err() {
        return;
    }
    control.hellos.fetch_add(1, Ordering::SeqCst);
    let cluster = control.cluster.load(Ordering::SeqCst).into();
    let welcomed = if control.is_first_version.load(Ordering::SeqCst) {
        connection.write_all(&first_welcome(cluster, member as u64)).await
    } else {
        connection.welcome(&Welcome::Accepted { cluster, member: member as u64 }).await
    };
    if welcomed.is_err() {
        return;
    }
    let (mailbox, notices) = unbounded_channel();
    let cut = Arc::new(Notify::new());
    let server = Server { control, member, cut: Arc::clone(&cut), mailbox, notices: Arc::new(notices.into()) };
    let channel = BaseChannel::with_defaults(wire::transport(connection)).max_concurrent_requests(CALLS_MAX);
    let answer = tarpc::server::serve(move |context, request| async move {
        let request = match request {
            Extended::Base(request) => request,
            Extended::Auxiliary(AuxiliaryCall::Reservations { .. }) => {
                let page = lock_protocol::Page { entries: Vec::new(), more: false };
                return Ok(Extended::Auxiliary(Ok(AuxiliaryAnswer::Reservations(page))));
            }
            Extended::Auxiliary(AuxiliaryCall::BackupView) => {
                return Ok(Extended::Auxiliary(Ok::<_, Refusal>(AuxiliaryAnswer::BackupView(Vec::new()))));
            }
            // A member closes the connection when it receives an unknown call.
            Extended::Auxiliary(_) => {
                server.cut.notify_one();
                return std::future::pending().await;
            }
        };
        match server.control.script.get().and_then(|script| script(member, &request)) {
            Some(answer) => Ok(Extended::Base(answer.await)),
            None => server.serve().serve(context, request).await.map(Extended::Base),
        }
    });
    let work = channel.execute(answer).for_each(|handler| async move { drop(tokio::spawn(handler)) });
    tokio::select! { () = work => {}, () = cut.notified() => {} }
}

/// The first version's welcome, which has no revision.
fn first_welcome(cluster: u128, member: u64) -> Vec<u8> {
    let version = wire::VERSION.to_le_bytes();
    let accepted = [0];
    let length = 0_u16.to_le_bytes();
    [&b"PLUMERIA"[..], &version, &accepted, &cluster.to_le_bytes(), &member.to_le_bytes(), &length].concat()
}
