//! How a fake member replies to calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lock_protocol::history::HistoryQuery;
use lock_protocol::{
    About, Activity, BackupAnswer, BackupRequest, BeginRun, Begun, Changes, DeletedMarks, EndRun, Evicted,
    FencingToken, FetchChanges, ForceRelease, ForcedGrant, Holder, Job, KeepAlive, Listed, Listing, Load, LockEntry,
    LockName, LockService, LocksPage, Mark, Marked, MemberChange, MemberStatus, NOTICES_MAX, Nesting, Notice, Open,
    OpenWith, Opened, Outcome, OwnedSession, Page, PermitChanges, Publish, Published, Query, QueryAnswer, ReadLocks,
    RecoveryAnswer, RecoveryReport, Refusal, RenewWaits, Renewed, RenewedSessions, RenewedWaits, RequestNumber, Role,
    SessionEnd, SessionId, SessionNotices, SessionProof, SessionWaits, SetMark, Submission, Usage, ViewMember,
    ViewSummary, Waiter, WaitsVersion, WatchPosition, WatchedLock,
};
use tarpc::context::Context;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::table::Entry;
use super::{Control, FORCE_RELEASE_DELAY};

#[derive(Clone)]
pub(super) struct Server {
    pub(super) control: Arc<Control>,
    pub(super) member: usize,
    pub(super) cut: Arc<Notify>,
    pub(super) mailbox: UnboundedSender<SessionNotices>,
    pub(super) notices: Arc<tokio::sync::Mutex<UnboundedReceiver<SessionNotices>>>,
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

impl Server {
    async fn renew_one(&self, keep_alive: KeepAlive) -> Result<Renewed, Refusal> {
        self.check_primary()?;
        if self.control.freeze.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        if self.control.table.lock().grant_unblocked_locks() {
            self.control.notify_all();
        }
        let table = self.control.table.lock();
        if table.ended_sessions.contains(&keep_alive.session) {
            return Err(Refusal::SessionGone);
        }
        let notices = table
            .notices()
            .into_iter()
            .filter(|(session, notice)| *session == keep_alive.session && !matches!(notice, Notice::Granted { .. }));
        Ok(Renewed { stamp: keep_alive.stamp, notices: notices.map(|(_, notice)| notice).collect(), more: false })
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
        self.control.delay().await;
        self.check_primary()?;
        self.control.submissions.fetch_add(1, Ordering::SeqCst);
        let outcomes = {
            let mut table = self.control.table.lock();
            submission.requests.iter().map(|request| table.execute(submission.session, request)).collect()
        };
        self.control.notify_all();
        let lose = &self.control.lose_answers;
        if lose.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok() {
            self.cut.notify_one();
            std::future::pending::<()>().await;
        }
        Ok(outcomes)
    }

    async fn retired_enable_permits(self, _: Context, _: LockName) -> Result<(), Refusal> {
        Err(Refusal::retired())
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

    async fn renew_waits(self, _: Context, keep_alives: RenewWaits) -> Result<RenewedWaits, Refusal> {
        let versions = vec![Some(WaitsVersion(1)); keep_alives.len()];
        let mut answers = Vec::new();
        for keep_alive in keep_alives {
            answers.push((keep_alive.session, self.renew_one(keep_alive).await));
        }
        let load = Load { spread_ms: self.control.spread_ms.load(Ordering::SeqCst), is_crowded: false };
        Ok(RenewedWaits { renewed: RenewedSessions { answers, load }, versions })
    }

    /// The list contains no permits, and its version never matches a renewal's.
    async fn list_waits(self, _: Context, session: SessionId) -> Result<SessionWaits, Refusal> {
        self.check_primary()?;
        let table = self.control.table.lock();
        let places = table.locks.values().flat_map(|entry| &entry.queue);
        let mut waiting: Vec<_> = places.filter(|place| place.0 == session).map(|place| place.1).collect();
        waiting.sort_unstable();
        Ok(SessionWaits { version: WaitsVersion(0), below: RequestNumber(u64::MAX), waiting })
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

    async fn retired_history(self, _: Context, _: HistoryQuery) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn about(self, _: Context) -> About {
        About { cluster_name: "fake".into(), version: "0.0.0".into() }
    }

    async fn publish(self, _: Context, _: Publish) -> Result<Published, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn read_locks(self, context: Context, read: ReadLocks) -> Result<LocksPage, Refusal> {
        tokio::time::sleep(Duration::from_millis(self.control.page_delay_ms.load(Ordering::SeqCst))).await;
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
        self.control.fetched_prefixes.lock().insert(fetch.prefix);
        tokio::time::sleep(Duration::from_millis(fetch.wait_ms.into())).await;
        Ok(Changes::Next { events: Vec::new(), position: fetch.position })
    }

    async fn backup(self, _: Context, _: BackupRequest) -> Result<BackupAnswer, Refusal> {
        Err(Refusal::ViewChanging)
    }

    async fn retired_keep_alive(self, _: Context, _: KeepAlive) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn attach(self, _: Context, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        self.check_primary()?;
        proofs.iter().for_each(|proof| self.control.attach(proof.session, self.mailbox.clone()));
        Ok(proofs.iter().map(|proof| !self.control.table.lock().ended_sessions.contains(&proof.session)).collect())
    }

    async fn retired_renew(self, _: Context, _: Vec<KeepAlive>) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn retired_fetch_notices(self, _: Context) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn fetch_mail(self, _: Context, _: Vec<u64>) -> Result<lock_protocol::Mail, Refusal> {
        let mut notices = Vec::new();
        self.notices.lock().await.recv_many(&mut notices, NOTICES_MAX).await;
        Ok(lock_protocol::Mail { notices, questions: Vec::new() })
    }

    /// The fake never asks the holder, so a try-acquire runs until its timer fires.
    async fn is_in_use(self, _: Context, session: SessionId, set: lock_protocol::LockSet) -> Result<bool, Refusal> {
        // A try-acquire also asks if its own grant arrives just before it checks for users, which depends on
        // scheduling.
        let table = self.control.table.lock();
        let mut holders = table.locks.get(set.first()).into_iter().flat_map(|entry| &entry.holders);
        if !holders.any(|((holder, ..), _)| *holder == session) {
            self.control.in_use_queries.fetch_add(1, Ordering::SeqCst);
        }
        Ok(false)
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
            entry.force(|token| token == force.token, if force.now { Duration::ZERO } else { FORCE_RELEASE_DELAY })
        };
        self.control.notify_all();
        let withheld_ms = (!force.now).then_some(FORCE_RELEASE_DELAY.as_millis() as u64);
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
        let members: Vec<_> = self.control.addresses.lock().iter().enumerate().map(listed).collect();
        let primary = self.control.primary.load(Ordering::SeqCst) as u64;
        MemberStatus {
            id: self.member as u64,
            cluster: 7,
            role: if self.check_primary().is_ok() { Role::Primary } else { Role::Backup },
            serving: true,
            waits_for: None,
            view: Some(ViewSummary {
                id: 1,
                primary,
                in_sync: members.iter().map(|member| member.id).collect(),
                members,
            }),
            applied_op: 0,
            commit_op: 0,
            last_op: 0,
            state_hash: String::new(),
            durability: String::new(),
            pid: 1,
        }
    }
}
