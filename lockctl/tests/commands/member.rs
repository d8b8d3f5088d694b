//! Members in memory: they report their status, list many locks and give backups, but grant
//! nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::StreamExt;
use lock_protocol::history::{HistoryPage, HistoryQuery};
use lock_protocol::{
    About, Activity, BackupAnswer, BackupHeader, BackupRequest, BeginRun, Begun, Changes, DeletedMarks, EndRun,
    Evicted, FencingToken, FetchChanges, ForceRelease, ForcedGrant, Job, KeepAlive, Listed, Listing, Load, LockEntry,
    LockName, LockService, LocksPage, Mark, Marked, MemberChange, MemberStatus, Nesting, Open, OpenWith, Opened,
    Outcome, OwnedSession, Page, PermitChanges, Publish, Published, Query, QueryAnswer, ReadLocks, RecoveryAnswer,
    RecoveryReport, Refusal, RenewWaits, Renewed, RenewedSessions, RenewedWaits, Role, SessionEnd, SessionId,
    SessionNotices, SessionProof, SessionWaits, SetMark, Submission, Usage, ViewMember, ViewSummary, WatchedLock,
};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel};
use test_size::short_or_long;
use wire::{Endpoint, Listener, Welcome};

/// Locks in one answer.
const PAGE: usize = 1000;
/// State in the backup of every member.
pub(crate) const STATE: &[u8] = b"the state of all";
/// CRC32C of [`STATE`].
const STATE_CRC32C: u32 = 0x7be0_2b35;

/// Header of that backup.
pub(crate) fn backup_header() -> BackupHeader {
    let (name, state_bytes) = ("test".to_owned(), STATE.len() as u64);
    BackupHeader { cluster: 7, name, member: 1, view: 4, op: 9, taken_us: 1, state_bytes, state_crc32c: STATE_CRC32C }
}

/// Members of a cluster of three. Member 1 is the primary of view 4.
pub(crate) struct Members {
    /// Where they listen. The address of a member that was not started refuses connections.
    pub(crate) addresses: Vec<String>,
    _stop: tokio::sync::oneshot::Sender<()>,
}

/// Starts the members with these ids. The view lists all three.
pub(crate) fn start(ids: &[u64]) -> Members {
    start_listed(ids, |addresses| addresses.to_vec(), ids.len() > 1, Duration::ZERO)
}

/// Starts members that report their status after this delay.
pub(crate) fn start_slow(ids: &[u64], delay: Duration) -> Members {
    start_listed(ids, |addresses| addresses.to_vec(), true, delay)
}

/// Starts members that serve, but whose view lists addresses that only they can reach, as in a
/// network of containers.
pub(crate) fn start_behind_published_ports(ids: &[u64]) -> Members {
    start_listed(ids, |_| vec![NOWHERE.to_owned(); 3], true, Duration::ZERO)
}

/// Port 1 of this host: no program listens there.
const NOWHERE: &str = "127.0.0.1:1";

fn start_listed(
    ids: &[u64],
    listed: impl FnOnce(&[String]) -> Vec<String>,
    can_commit: bool,
    delay: Duration,
) -> Members {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let any: Endpoint = "127.0.0.1:0".parse().expect("an address");
    let listeners: Vec<Listener> =
        ids.iter().map(|_| runtime.block_on(Listener::bind(&any)).expect("a free port")).collect();
    let mut addresses: Vec<String> = listeners.iter().map(|it| it.address().expect("it has one").to_string()).collect();
    addresses.resize(3, NOWHERE.to_owned());
    let listed = listed(&addresses);
    for (id, listener) in ids.iter().zip(listeners) {
        runtime.spawn(serve(
            listener,
            Member { id: *id, addresses: listed.clone(), can_commit, delay, promotions: Arc::default() },
        ));
    }
    let (stop, stopped) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(runtime.block_on(stopped)));
    Members { addresses, _stop: stop }
}

async fn serve(listener: Listener, member: Member) {
    loop {
        let mut connection = listener.accept().await.expect("a connection");
        let member = member.clone();
        tokio::spawn(async move {
            connection.read_hello().await.expect("a hello");
            connection
                .welcome(&Welcome::Accepted { cluster: 7, member: member.id })
                .await
                .expect("the caller is there");
            let channel = BaseChannel::with_defaults(wire::transport(connection));
            channel.execute(member.serve()).for_each_concurrent(None, |handler| handler).await;
        });
    }
}

#[derive(Clone)]
struct Member {
    id: u64,
    /// As the view lists them.
    addresses: Vec<String>,
    /// Whether it gets an answer from a majority.
    can_commit: bool,
    /// Time before it reports its status.
    delay: Duration,
    /// Number of requests to promote member 3. Only the third one learns the result.
    promotions: Arc<AtomicUsize>,
}

/// The names of the locks on a page, and whether there are more.
fn page(after: Option<LockName>, limit: usize) -> (impl Iterator<Item = LockName>, bool) {
    let first = after.map_or(0, |after| after.as_str().parse::<usize>().expect("a listed name") + 1);
    let end = locks().min(first + limit);
    ((first..end).map(|number| LockName::new(format!("{number:07}")).expect("a name")), end < locks())
}

impl LockService for Member {
    async fn open(self, _: Context, open: Open) -> Result<Opened, Refusal> {
        match self.id {
            1 => Ok(Opened { session: SessionId(1), lease_ms: open.lease_ms }),
            _ => Err(Refusal::NotPrimary { hint: None }),
        }
    }

    async fn open_with(self, context: Context, open: OpenWith) -> Result<Opened, Refusal> {
        self.open(context, open.open).await
    }

    async fn end(self, _: Context, _: SessionId, _: SessionEnd) -> Result<(), Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn report_recovery(self, _: Context, _: RecoveryReport) -> Result<RecoveryAnswer, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn force_kept(self, _: Context, _: LockName, _: FencingToken) -> Result<Vec<ForcedGrant>, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn submit(self, _: Context, _: Submission) -> Result<Vec<Outcome>, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn attach(self, _: Context, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        Ok(vec![true; proofs.len()])
    }

    async fn renew(self, _: Context, keep_alives: Vec<KeepAlive>) -> Result<RenewedSessions, Refusal> {
        let renewed =
            |KeepAlive { session, stamp, .. }| (session, Ok(Renewed { stamp, notices: Vec::new(), more: false }));
        Ok(RenewedSessions { answers: keep_alives.into_iter().map(renewed).collect(), load: Load::default() })
    }

    async fn fetch_notices(self, _: Context) -> Result<Vec<SessionNotices>, Refusal> {
        std::future::pending().await
    }

    async fn keep_alive(self, _: Context, keep_alive: KeepAlive) -> Result<Renewed, Refusal> {
        Ok(Renewed { stamp: keep_alive.stamp, notices: Vec::new(), more: false })
    }

    async fn close(self, _: Context, _: SessionId) -> Result<(), Refusal> {
        Ok(())
    }

    async fn query(self, _: Context, query: Query) -> Result<QueryAnswer, Refusal> {
        if !self.can_commit {
            std::future::pending::<()>().await;
        }
        match query {
            Query::Kept { .. } => Ok(QueryAnswer::Kept { entries: Vec::new(), more: false }),
            Query::Locks { after, .. } => {
                let (names, more) = page(after, PAGE);
                let entry = |name| LockEntry { name, holders: Vec::new(), waiters: Vec::new() };
                Ok(QueryAnswer::Locks { entries: names.map(entry).collect(), more })
            }
            _ => Err(Refusal::ViewChanging),
        }
    }

    async fn force_release(self, _: Context, _: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        Err(Refusal::ViewChanging)
    }

    /// A member that was the primary until now names itself.
    async fn change_members(self, _: Context, change: MemberChange) -> Result<u64, Refusal> {
        if matches!(change, MemberChange::Promote { member: 3 }) {
            return if self.promotions.fetch_add(1, Ordering::SeqCst) < 2 { Err(Refusal::Unknown) } else { Ok(5) };
        }
        Err(Refusal::NotPrimary { hint: self.addresses.first().cloned() })
    }

    async fn backup(self, _: Context, request: BackupRequest) -> Result<BackupAnswer, Refusal> {
        match request {
            BackupRequest::Begin if self.id == 2 => Err(Refusal::Busy("another backup is being fetched".to_owned())),
            BackupRequest::Begin => Ok(BackupAnswer::Begun(backup_header())),
            BackupRequest::Part { offset, .. } => {
                let rest = &STATE[usize::try_from(offset).expect("it is short")..];
                Ok(BackupAnswer::Part(rest[..rest.len().min(3)].to_vec()))
            }
        }
    }

    async fn enable_permits(self, _: Context, _: LockName) -> Result<(), Refusal> {
        Err(Refusal::Invalid("this server has no semaphores".into()))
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
        Err(Refusal::Invalid("this server has no semaphores".into()))
    }

    async fn renew_waits(self, context: Context, renew: RenewWaits) -> Result<RenewedWaits, Refusal> {
        Ok(RenewedWaits { versions: vec![None; renew.len()], renewed: self.renew(context, renew).await? })
    }

    async fn list_waits(self, _: Context, _: SessionId) -> Result<SessionWaits, Refusal> {
        Err(Refusal::Invalid("this server has no queues".into()))
    }

    async fn begin_run(self, _: Context, _: BeginRun) -> Result<Option<Box<Begun>>, Refusal> {
        Ok(None)
    }

    async fn end_run(self, _: Context, _: EndRun) -> Result<bool, Refusal> {
        Ok(false)
    }

    async fn jobs(self, _: Context, _: String, _: Option<LockName>) -> Result<Page<Job>, Refusal> {
        Ok(Page { entries: Vec::new(), more: false })
    }

    async fn delete_marks(self, _: Context, _: String, _: Option<LockName>) -> Result<DeletedMarks, Refusal> {
        Err(Refusal::Invalid("this server is a fake".into()))
    }

    async fn owned_sessions(self, _: Context, _: Option<SessionId>) -> Result<Page<OwnedSession>, Refusal> {
        Ok(Page { entries: Vec::new(), more: false })
    }

    async fn end_session(self, _: Context, _: SessionId, _: bool) -> Result<Evicted, Refusal> {
        Err(Refusal::Invalid("this server is a fake".into()))
    }

    async fn set_parent(self, _: Context, _: Nesting) -> Result<bool, Refusal> {
        Ok(false)
    }

    async fn nestings(self, _: Context, _: String, _: Option<SessionId>) -> Result<Page<Nesting>, Refusal> {
        Ok(Page { entries: Vec::new(), more: false })
    }

    async fn usage(self, _: Context, _: Option<String>) -> Result<Usage, Refusal> {
        Err(Refusal::Invalid("this server is a fake".into()))
    }

    async fn history(self, _: Context, _: HistoryQuery) -> Result<HistoryPage, Refusal> {
        Err(Refusal::Invalid("this server is a fake".into()))
    }

    async fn about(self, _: Context) -> About {
        About { cluster_name: "fake".into(), version: "0.0.0".into() }
    }

    async fn publish(self, _: Context, _: Publish) -> Result<Published, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn read_locks(self, _: Context, read: ReadLocks) -> Result<LocksPage, Refusal> {
        let (names, more) = page(read.after, read.limit as usize);
        Ok(LocksPage { op: 9, locks: names.map(WatchedLock::free).collect(), more, position: None })
    }

    async fn fetch_changes(self, _: Context, _: FetchChanges) -> Result<Changes, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn activity(self, _: Context) -> Option<Activity> {
        Some(Activity { sessions: 3, locks: 12, waiters: 1, grants: 40, expired: 0 })
    }

    async fn status(self, _: Context) -> MemberStatus {
        tokio::time::sleep(self.delay).await;
        let listed = |(place, address): (usize, &String)| {
            let id = place as u64 + 1;
            let role = if id == 3 { Role::Syncing } else { Role::Backup };
            ViewMember { id, address: address.clone(), role }
        };
        let members = self.addresses.iter().enumerate().map(listed).collect();
        MemberStatus {
            id: self.id,
            cluster: 7,
            role: if self.id == 1 { Role::Primary } else { Role::Backup },
            serving: true,
            waits_for: None,
            view: Some(ViewSummary { id: 4, primary: 1, in_sync: vec![1, 2], members }),
            applied_op: 9,
            commit_op: 9,
            last_op: 9,
            state_hash: "00000000000000aa".to_owned(),
            durability: "nvm: file, durable".to_owned(),
            pid: std::process::id(),
        }
    }
}

/// Number of locks that the primary lists. In the long run, they exceed any fixed limit.
pub(crate) fn locks() -> usize {
    short_or_long(100_500, 1_000_500)
}
