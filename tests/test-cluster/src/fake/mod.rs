//! A small cluster for tests of the client: real sockets, one lock table in memory, and switches
//! for faults.

mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use futures::StreamExt;
use lock_protocol::{
    About, Activity, BackupAnswer, BackupRequest, Changes, FencingToken, FetchChanges, ForceRelease, ForcedGrant,
    Holder, KeepAlive, Listed, Listing, Load, LockCallbackClient, LockEntry, LockName, LockService, LocksPage, Mark,
    Marked, MemberChange, MemberStatus, NOTICES_MAX, Notice, Open, OpenWith, Opened, Outcome, PermitChanges, Publish,
    Published, Query, QueryAnswer, ReadLocks, RecoveryAnswer, RecoveryReport, Refusal, Renewed, RenewedSessions, Role,
    SessionEnd, SessionId, SessionNotices, SessionProof, SetMark, Submission, ViewMember, ViewSummary, Waiter,
    WatchPosition, WatchedLock,
};
use parking_lot::Mutex;
use table::{Entry, Table};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;
use wire::{Connection, Endpoint, Listener, Welcome};

/// Time for which a lock taken by force stays blocked. It does not depend on the lease.
const FORCED_BLOCKED: Duration = Duration::from_secs(1);

/// Calls under way on one connection. More are refused, as by a real server.
const CALLS_MAX: usize = 256;

/// Switches for faults, and counters.
#[derive(Default)]
pub struct Control {
    table: Mutex<Table>,
    callbacks: Mutex<BTreeMap<SessionId, UnboundedSender<SessionNotices>>>,
    tasks: Mutex<BTreeMap<usize, Vec<AbortHandle>>>,
    /// Address of each member.
    pub addresses: Mutex<Vec<String>>,
    primary: AtomicUsize,
    /// Number of coming submissions that the server executes but does not answer. It closes their
    /// connection instead.
    pub lose_answers: AtomicUsize,
    /// No notices are sent, except in the answers to keep-alives.
    pub mute_callbacks: AtomicBool,
    /// Keep-alives and closes are received, and never answered.
    pub freeze: AtomicBool,
    /// The members have the first release, which has no values and no watches.
    pub is_first_release: AtomicBool,
    /// Delay of every submission, ms.
    pub way_ms: AtomicU64,
    /// Delay of every page of a watch or with values, ms.
    pub page_ms: AtomicU64,
    /// Prefixes whose changes clients have asked for.
    pub fetched: Mutex<BTreeSet<String>>,
    /// Number of received submissions.
    pub submissions: AtomicUsize,
    /// Number of received requests for a status.
    pub statuses: AtomicUsize,
    /// Number of received hellos.
    pub hellos: AtomicUsize,
    /// Number of attached sessions and accepted callback connections.
    pub callbacks_opened: AtomicUsize,
    /// Number of received requests to close a session.
    pub closes: AtomicUsize,
}

impl Control {
    /// Makes this member the primary. The first one has the number 0.
    pub fn set_primary(&self, member: usize) {
        self.primary.store(member, Ordering::SeqCst);
    }

    /// Ends every session, like an expiry.
    pub fn expire_all(&self) {
        let mut table = self.table.lock();
        let sessions: Vec<SessionId> = table.sessions.values().map(|(session, _)| *session).collect();
        for session in sessions {
            table.end(session);
        }
    }

    /// Takes the lock by force. It is blocked until the holder confirms, at most for this time.
    pub fn force(&self, name: &str, blocked: Duration) {
        self.table.lock().locks.get_mut(name).expect("it is held").force(|_| true, blocked);
    }

    /// Grants of the lock that were ended by force and are not confirmed.
    pub fn unconfirmed(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, Entry::unconfirmed)
    }

    /// Number of sessions that wait for the lock.
    pub fn waiters(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, |entry| entry.queue.len())
    }

    /// Number of sessions that hold the lock.
    pub fn holders(&self, name: &str) -> usize {
        self.table.lock().locks.get(name).map_or(0, |entry| entry.holders.len())
    }

    /// Number of executed ops, which is at least the last fencing token.
    pub fn grants(&self) -> u64 {
        self.table.lock().ops
    }

    /// Closes all connections and the listener of a member.
    pub fn kill(&self, member: usize) {
        for task in self.tasks.lock().remove(&member).unwrap_or_default() {
            task.abort();
        }
        self.callbacks.lock().clear();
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
        let control = Arc::new(Control::default());
        let (ready, started) = mpsc::channel();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let of_thread = Arc::clone(&control);
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async move {
                for member in 0..members {
                    let address = listen(Arc::clone(&of_thread), member, "127.0.0.1:0").await;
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

    /// Starts a killed member again on the same address.
    pub async fn restart(&self, member: usize) {
        let address = self.addresses()[member].clone();
        let control = Arc::clone(&self.control);
        self.handle.spawn(async move { listen(control, member, &address).await }).await.expect("it listens");
    }
}

async fn listen(control: Arc<Control>, member: usize, address: &str) -> String {
    let endpoint: Endpoint = address.parse().expect("as it is written");
    let until = Instant::now() + Duration::from_secs(10);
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
    let Ok(hello) = connection.read_hello().await else { return };
    control.hellos.fetch_add(1, Ordering::SeqCst);
    let cluster = 7;
    let session = SessionId(hello.sender);
    if hello.role == wire::Role::Callback && control.table.lock().gone.contains(&session) {
        drop(connection.welcome(&Welcome::Refused(format!("session {session} has ended"))).await);
        return;
    }
    let welcomed = match control.is_first_release.load(Ordering::SeqCst) {
        true => connection.write_all(&first_welcome(cluster, member as u64)).await,
        false => connection.welcome(&Welcome::Accepted { cluster, member: member as u64 }).await,
    };
    if welcomed.is_err() {
        return;
    }
    let (mailbox, mut notices) = unbounded_channel();
    match hello.role {
        wire::Role::Client => {
            let cut = Arc::new(Notify::new());
            let server = Server { control, member, cut: Arc::clone(&cut), mailbox, notices: Arc::new(notices.into()) };
            let channel = BaseChannel::with_defaults(wire::transport(connection)).max_concurrent_requests(CALLS_MAX);
            let work = channel.execute(server.serve()).for_each(|handler| async move { drop(tokio::spawn(handler)) });
            tokio::select! { () = work => {}, () = cut.notified() => {} }
        }
        wire::Role::Callback => {
            let known = control.table.lock().sessions.get(&hello.secret).is_some_and(|known| known.0 == session);
            assert!(known, "the callback's secret is the nonce of the session");
            let new = LockCallbackClient::new(tarpc::client::Config::default(), wire::transport(connection));
            control.attach(session, mailbox);
            let calls = async {
                while let Some(SessionNotices { notices, .. }) = notices.recv().await {
                    drop(new.client.notify(tarpc::context::current(), notices).await);
                }
            };
            tokio::select! { () = calls => {}, _ = new.dispatch => {} }
        }
        wire::Role::Peer => {}
    }
}

/// The welcome of the first release. It has no revision.
fn first_welcome(cluster: u128, member: u64) -> Vec<u8> {
    let (version, accepted, length) = (wire::VERSION.to_le_bytes(), [0], [0; 2]);
    [&b"PLUMERIA"[..], &version, &accepted, &cluster.to_le_bytes(), &member.to_le_bytes(), &length].concat()
}

#[derive(Clone)]
struct Server {
    control: Arc<Control>,
    member: usize,
    cut: Arc<Notify>,
    mailbox: UnboundedSender<SessionNotices>,
    notices: Arc<tokio::sync::Mutex<UnboundedReceiver<SessionNotices>>>,
}

impl Server {
    fn check_primary(&self) -> Result<(), Refusal> {
        let primary = self.control.primary.load(Ordering::SeqCst);
        if primary == self.member {
            return Ok(());
        }
        Err(Refusal::NotPrimary { hint: self.control.addresses.lock().get(primary).cloned() })
    }
}

impl LockService for Server {
    async fn open(self, _: Context, open: Open) -> Result<Opened, Refusal> {
        self.check_primary()?;
        let mut table = self.control.table.lock();
        table.ops += 1;
        let fresh = (SessionId(table.ops), open.lease_ms);
        let (session, lease_ms) = *table.sessions.entry(open.nonce).or_insert(fresh);
        Ok(Opened { session, lease_ms })
    }

    async fn open_with(self, context: Context, open: OpenWith) -> Result<Opened, Refusal> {
        self.open(context, open.open).await
    }

    async fn end(self, context: Context, session: SessionId, _: SessionEnd) -> Result<(), Refusal> {
        self.close(context, session).await
    }

    async fn report_recovery(self, _: Context, _: RecoveryReport) -> Result<RecoveryAnswer, Refusal> {
        Ok(RecoveryAnswer::NotAssigned)
    }

    async fn force_kept(self, _: Context, _: LockName, _: FencingToken) -> Result<Vec<ForcedGrant>, Refusal> {
        Ok(Vec::new())
    }

    async fn submit(self, _: Context, submission: Submission) -> Result<Vec<Outcome>, Refusal> {
        let way = Duration::from_millis(self.control.way_ms.load(Ordering::SeqCst));
        if !way.is_zero() {
            tokio::time::sleep(way).await;
        }
        self.check_primary()?;
        self.control.submissions.fetch_add(1, Ordering::SeqCst);
        let outcomes = {
            let mut table = self.control.table.lock();
            submission.requests.iter().map(|request| table.execute(submission.session, request)).collect()
        };
        self.control.notify_all();
        let lose = &self.control.lose_answers;
        if lose.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok() {
            self.cut.notify_one();
            std::future::pending::<()>().await;
        }
        Ok(outcomes)
    }

    async fn enable_permits(self, _: Context, _: LockName) -> Result<(), Refusal> {
        assert!(!self.control.is_first_release.load(Ordering::SeqCst), "the first release does not know this call");
        self.check_primary()
    }

    async fn force_permit(self, _: Context, _: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        Ok(Vec::new())
    }

    async fn set_mark(self, _: Context, _: SetMark) -> Result<Marked, Refusal> {
        Err(Refusal::Invalid("this server has no marks".into()))
    }

    async fn delete_mark(self, _: Context, _: LockName, _: FencingToken) -> Result<Option<Mark>, Refusal> {
        Ok(None)
    }

    async fn list(self, _: Context, listing: Listing) -> Result<Listed, Refusal> {
        Ok(match listing {
            Listing::Permits { .. } => Listed::Permits { op: 1, permits: Vec::new(), more: false, position: None },
            Listing::Marks { .. } => Listed::Marks { marks: Vec::new(), more: false },
            Listing::Sessions { .. } => Listed::Sessions { sessions: Vec::new(), more: false },
            Listing::Waits { .. } => Listed::Waits { queues: Vec::new(), next: None },
        })
    }

    async fn fetch_permit_changes(self, _: Context, _: FetchChanges) -> Result<PermitChanges, Refusal> {
        Err(Refusal::Invalid("this server has no watches of semaphores".into()))
    }

    async fn about(self, _: Context) -> About {
        About { cluster_name: "fake".into(), version: "0.0.0".into() }
    }

    async fn publish(self, _: Context, _: Publish) -> Result<Published, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn read_locks(self, context: Context, read: ReadLocks) -> Result<LocksPage, Refusal> {
        assert!(!self.control.is_first_release.load(Ordering::SeqCst), "the first release does not know this call");
        tokio::time::sleep(Duration::from_millis(self.control.page_ms.load(Ordering::SeqCst))).await;
        let ReadLocks { prefix, after, limit, watch } = read;
        match self.query(context, Query::Locks { prefix, after, limit }).await? {
            QueryAnswer::Locks { entries, more } => Ok(LocksPage {
                op: 0,
                locks: entries.into_iter().map(WatchedLock::from).collect(),
                more,
                position: watch.then_some(WatchPosition { watch: 1, next: 0 }),
            }),
            _ => Err(Refusal::ViewChanging),
        }
    }

    /// There are no changes.
    async fn fetch_changes(self, _: Context, fetch: FetchChanges) -> Result<Changes, Refusal> {
        self.control.fetched.lock().insert(fetch.prefix);
        tokio::time::sleep(Duration::from_millis(fetch.wait_ms.into())).await;
        Ok(Changes::Next { events: Vec::new(), position: fetch.position })
    }

    async fn backup(self, _: Context, _: BackupRequest) -> Result<BackupAnswer, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn keep_alive(self, _: Context, keep_alive: KeepAlive) -> Result<Renewed, Refusal> {
        self.check_primary()?;
        if self.control.freeze.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        if self.control.table.lock().on_time() {
            self.control.notify_all();
        }
        let table = self.control.table.lock();
        if table.gone.contains(&keep_alive.session) {
            return Err(Refusal::SessionGone);
        }
        let notices = table
            .notices()
            .into_iter()
            .filter(|(session, notice)| *session == keep_alive.session && !matches!(notice, Notice::Granted { .. }));
        Ok(Renewed { stamp: keep_alive.stamp, notices: notices.map(|(_, notice)| notice).collect(), more: false })
    }

    async fn attach(self, _: Context, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        assert!(!self.control.is_first_release.load(Ordering::SeqCst), "the first release does not know this call");
        self.check_primary()?;
        proofs.iter().for_each(|proof| self.control.attach(proof.session, self.mailbox.clone()));
        Ok(proofs.iter().map(|proof| !self.control.table.lock().gone.contains(&proof.session)).collect())
    }

    async fn renew(self, context: Context, keep_alives: Vec<KeepAlive>) -> Result<RenewedSessions, Refusal> {
        let mut answers = Vec::new();
        for keep_alive in keep_alives {
            answers.push((keep_alive.session, self.clone().keep_alive(context, keep_alive).await));
        }
        Ok(RenewedSessions { answers, load: Load::default() })
    }

    async fn fetch_notices(self, _: Context) -> Result<Vec<SessionNotices>, Refusal> {
        let mut notices = Vec::new();
        self.notices.lock().await.recv_many(&mut notices, NOTICES_MAX).await;
        Ok(notices)
    }

    async fn close(self, _: Context, session: SessionId) -> Result<(), Refusal> {
        self.check_primary()?;
        if self.control.freeze.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        self.control.closes.fetch_add(1, Ordering::SeqCst);
        self.control.table.lock().end(session);
        self.control.notify_all();
        Ok(())
    }

    async fn query(self, _: Context, query: Query) -> Result<QueryAnswer, Refusal> {
        self.check_primary()?;
        let table = self.control.table.lock();
        let person = |session: &SessionId| (*session, "someone".to_owned(), "host".to_owned(), 1);
        let show = |name: &LockName, entry: &Entry| LockEntry {
            name: name.clone(),
            holders: entry
                .holders
                .iter()
                .map(|((session, _, mode), token)| {
                    let (session, client, host, pid) = person(session);
                    Holder { session, client, host, pid, mode: *mode, token: *token, since_ms: 0 }
                })
                .collect(),
            waiters: entry
                .queue
                .iter()
                .map(|(session, _, mode)| {
                    let (session, client, host, pid) = person(session);
                    Waiter { session, client, host, pid, mode: *mode, since_ms: 0 }
                })
                .collect(),
        };
        Ok(match query {
            Query::Forced { .. } => QueryAnswer::Forced(Vec::new()),
            Query::Kept { .. } => QueryAnswer::Kept { entries: Vec::new(), more: false },
            Query::Inspect { name } => {
                QueryAnswer::Inspect(show(&name, table.locks.get(&name).unwrap_or(&Entry::default())))
            }
            Query::Locks { prefix, after, .. } => {
                // One entry per page, so that the tests cover paging.
                let mut rest = table.locks.iter().filter(|(name, _)| {
                    name.as_str().starts_with(&prefix) && after.as_ref().is_none_or(|after| *name > after)
                });
                let entries = rest.next().map(|(name, entry)| show(name, entry)).into_iter().collect();
                QueryAnswer::Locks { entries, more: rest.next().is_some() }
            }
        })
    }

    async fn force_release(self, _: Context, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        self.check_primary()?;
        let ended = {
            let mut table = self.control.table.lock();
            let Some(entry) = table.locks.get_mut(&force.name) else { return Ok(Vec::new()) };
            entry.force(|token| token == force.token, if force.now { Duration::ZERO } else { FORCED_BLOCKED })
        };
        self.control.notify_all();
        let withheld_ms = (!force.now).then_some(FORCED_BLOCKED.as_millis() as u64);
        Ok(ended.into_iter().map(|session| ForcedGrant { session, withheld_ms }).collect())
    }

    async fn change_members(self, _: Context, _: MemberChange) -> Result<u64, Refusal> {
        Err(Refusal::Invalid("this cluster has fixed members".into()))
    }

    async fn activity(self, _: Context) -> Option<Activity> {
        None
    }

    async fn status(self, _: Context) -> MemberStatus {
        self.control.statuses.fetch_add(1, Ordering::SeqCst);
        let listed = |(id, address): (usize, &String)| ViewMember {
            id: id as u64,
            address: address.clone(),
            role: Role::Backup,
        };
        let members = self.control.addresses.lock().iter().enumerate().map(listed).collect();
        let primary = self.control.primary.load(Ordering::SeqCst) as u64;
        MemberStatus {
            id: self.member as u64,
            cluster: 7,
            role: if self.check_primary().is_ok() { Role::Primary } else { Role::Backup },
            serving: true,
            waits_for: None,
            view: Some(ViewSummary { id: 1, primary, in_sync: Vec::new(), members }),
            applied_op: 0,
            commit_op: 0,
            last_op: 0,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        }
    }
}

/// Waits until the condition holds. Panics after 10 s.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !holds() {
        assert!(Instant::now() < deadline, "not within 10 s: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns the future's result. Panics after 10 s.
pub async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    match tokio::time::timeout(Duration::from_secs(10), future).await {
        Ok(output) => output,
        Err(_) => panic!("not within 10 s: {what}"),
    }
}
