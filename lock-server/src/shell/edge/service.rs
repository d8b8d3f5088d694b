//! The handlers for client requests.
//!
//! Why this is safe: handlers are stateless. A handler submits ops, waits, and turns the replies into answers (see
//! [`answers`]). A cancel may drop it at any point, but the ops that it submitted are executed anyway. Requests that
//! are forbidden by the access rules or by session ownership (`owners.rs`) are rejected here, before they reach the
//! log, so all members execute the same ops.

use std::ops::Deref;
use std::sync::Arc;

use lock_protocol::history::HistoryQuery;
use lock_protocol::{
    About, Activity, BackupAnswer, BackupHeader, BackupRequest, BeginRun, Begun, Changes, Condition, DeletedMarks,
    EndRun, Evicted, FencingToken, FetchChanges, ForceRelease, ForcedGrant, IDENTITY_MAX_BYTES, Job, KeepAlive, Listed,
    Listing, LockName, LockService, LockSet, LocksPage, Mail, Mark, Marked, MemberChange, MemberStatus, Nesting, Open,
    OpenWith, Opened, Outcome, OwnedSession, Page, PermitChanges, Publish, Published, Query, QueryAnswer, ReadLocks,
    RecoveryAnswer, RecoveryReport, Refusal, RenewWaits, RenewedWaits, SessionEnd, SessionId, SessionOptions,
    SessionProof, SessionWaits, SetMark, Submission, Usage,
};
use rsm::limits::ADDRESS_MAX_BYTES;
use rsm::{Change, ChangeError, Kind, MemberId};
use rsm_service::{Call, TurnedAway};
use tarpc::context::Context;

use super::ConnectionState;
use crate::core::machine::Op;
use crate::core::primary::answers;
use crate::shell::activity::activity;
use crate::shell::admission::RejectionReason;
use crate::shell::edge::access::{Action, check_size};
use crate::shell::metrics::Request;
use crate::shell::watches::{CollectedChange, Kind as WatchKind, WatchCall, Watchers};

/// Maximum number of sessions for a client that no access rule allows to do anything. It gets a few, because older
/// clients report a denied acquire as such, but report a denied open as an outage.
const UNPRIVILEGED_SESSIONS_MAX: u64 = 16;

/// The handler for one request.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) connection_state: Arc<ConnectionState>,
    pub(super) call: Call,
}

impl Deref for Service {
    type Target = ConnectionState;

    fn deref(&self) -> &ConnectionState {
        &self.connection_state
    }
}

impl LockService for Service {
    async fn open(self, _: Context, open: Open) -> Result<Opened, Refusal> {
        let work = self.open_session(open, SessionOptions::default());
        self.count(Request::Open, work).await
    }

    async fn open_with(self, _: Context, open: OpenWith) -> Result<Opened, Refusal> {
        let work = self.open_session(open.open, open.options);
        self.count(Request::Open, work).await
    }

    async fn submit(self, _: Context, submission: Submission) -> Result<Vec<Outcome>, Refusal> {
        self.on_submit(submission, &[]).await
    }

    async fn retired_keep_alive(self, _: Context, _: KeepAlive) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn attach(self, _: Context, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        self.count(Request::Attach, self.attach_sessions(proofs)).await
    }

    async fn retired_renew(self, _: Context, _: Vec<KeepAlive>) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn retired_fetch_notices(self, _: Context) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn fetch_mail(self, _: Context, in_use: Vec<u64>) -> Result<Mail, Refusal> {
        self.mailbox.on_answers(&in_use);
        // The wait is long, and the list can be as large as a frame.
        drop(in_use);
        self.wait_for_mail().await
    }

    async fn is_in_use(self, _: Context, session: SessionId, locks: LockSet) -> Result<bool, Refusal> {
        self.count(Request::IsInUse, self.on_is_in_use(session, locks)).await
    }

    async fn close(self, _: Context, session: SessionId) -> Result<(), Refusal> {
        let work = async {
            self.check_owner(session).await?;
            answers::closed(&self.submit_one(Op::Close { session }).await?)
        };
        self.count(Request::Close, work).await
    }

    async fn end(self, _: Context, session: SessionId, end: SessionEnd) -> Result<(), Refusal> {
        let work = async {
            self.check_owner(session).await?;
            answers::closed(&self.submit_one(Op::End { session, end }).await?)
        };
        self.count(Request::Close, work).await
    }

    async fn query(self, _: Context, query: Query) -> Result<QueryAnswer, Refusal> {
        let work = async {
            self.caller.may_query(&query)?;
            self.call.large.take().await;
            let _turn = self.query_turn().await;
            answers::answer(&self.submit_one(Op::Read(query)).await?)
        };
        self.count(Request::Query, work).await
    }

    async fn force_release(self, _: Context, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        let name = force.name.clone();
        let op = force.token.0;
        let work = async {
            self.caller.authorize(Action::ForceRelease, force.name.as_str())?;
            self.check_no_recovery_is_skipped(&force).await?;
            let _turn = self.query_turn().await;
            answers::forced(&self.submit_one(Op::ForceRelease(force)).await?)
        };
        let ended = self.count(Request::ForceRelease, work).await;
        for grant in ended.iter().flatten() {
            tracing::warn!(%name, op, session = %grant.session, client = %self.caller,
                "an operator force-released a lock");
        }
        ended
    }

    async fn force_kept(self, _: Context, name: LockName, token: FencingToken) -> Result<Vec<ForcedGrant>, Refusal> {
        let op = Op::ForceKept { name: name.clone(), token };
        let work = async {
            self.caller.authorize(Action::ForceRelease, name.as_str())?;
            answers::forced(&self.submit_one(op).await?)
        };
        let ended = self.count(Request::ForceRelease, work).await;
        for grant in ended.iter().flatten() {
            tracing::warn!(%name, op = token.0, session = %grant.session, client = %self.caller, "an operator freed this retained lock without waiting for its recovery or lock delay");
        }
        ended
    }

    async fn report_recovery(self, _: Context, report: RecoveryReport) -> Result<RecoveryAnswer, Refusal> {
        let work = async {
            self.check_owner(report.session).await?;
            answers::recovery(&self.submit_one(Op::Recovery(report)).await?)
        };
        self.count(Request::Recovery, work).await
    }

    /// Returns the member's status. Its `waits_for` text also says why the member is rejecting new sessions (an
    /// *obstacle*), and whether its disk is full.
    async fn status(self, _: Context) -> MemberStatus {
        self.edge.counters.count_request(Request::Status);
        let mut status = self.edge.members.status(&self.edge.handle);

        let mut obstacle =
            RejectionReason::find(&self.edge.state_summary.borrow(), &self.edge.handle.status(), &self.edge.seats);
        // A restored cluster grants no locks while its *old members*, which have not joined it yet, could form another
        // cluster. An active primary must never omit that obstacle, or an old member that reads the status would
        // conclude that its own cluster has been replaced, and stay stopped (rule 5 in `core/restore`).
        //
        // `Obstacle::find` is not enough, because it returns `None` if the member has stopped serving since `status`
        // was read. It also does not mention an old member that is running in another cluster.
        if status.role == lock_protocol::Role::Primary
            && let Some(old) = self.edge.old_members.last()
        {
            obstacle = Some(RejectionReason::OldMembers(old));
        }

        // Only an active member reports an obstacle. For any other, `serving` already shows that it grants no locks.
        let mut reasons = Vec::new();
        if status.serving
            && let Some(obstacle) = obstacle
        {
            reasons.push(obstacle.to_string());
        }
        reasons.extend(status.waits_for.take());
        if self.edge.handle.is_disk_full() {
            reasons.push(format!("{}; free up disk space on this member", Condition::DiskFull));
        }
        if !reasons.is_empty() {
            status.waits_for = Some(reasons.join("; "));
        }

        // A forwarded client may be unable to reach the members' addresses, or may find another cluster there.
        if self.refusals.is_forwarded
            && let Some(view) = &mut status.view
        {
            for member in &mut view.members {
                member.address.clear();
            }
        }
        status
    }

    async fn activity(self, _: Context) -> Option<Activity> {
        activity(&self.edge.handle).await
    }

    async fn backup(self, _: Context, request: BackupRequest) -> Result<BackupAnswer, Refusal> {
        let work = async {
            self.call.large.take().await;
            self.caller.authorize(Action::Backup, "")?;
            self.edge.backups.answer(request, self.call.connection.clone()).await
        };
        let answer = self.count(Request::Backup, work).await;
        if let Ok(BackupAnswer::Begun(BackupHeader { op, state_bytes, .. })) = &answer {
            tracing::warn!(op, bytes = state_bytes, client = %self.caller, "an operator is saving a backup");
        }
        answer
    }

    async fn publish(self, _: Context, publish: Publish) -> Result<Published, Refusal> {
        let work = async {
            self.check_owner(publish.session).await?;
            self.caller.authorize(Action::Acquire, publish.name.as_str())?;
            let op = match self.caller.quota().lock_entries {
                Some(quota) => Op::PublishWithin { publish, quota },
                None => Op::Publish(publish),
            };
            let published = answers::published(&self.submit_one(op).await?)?;
            if let Published::LimitReached { limit } = &published {
                self.edge.counters.count_limit_refusal(limit);
            }
            Ok(published)
        };
        self.count(Request::Publish, work).await
    }

    async fn read_locks(self, _: Context, read: ReadLocks) -> Result<LocksPage, Refusal> {
        let work = async {
            self.caller.authorize(Action::List, &read.prefix)?;
            let _watch = if read.watch { Some(self.begin_watch(WatchKind::Locks, &read.prefix).await?) } else { None };
            self.read_page(move |application| application.read_locks(&read)).await?
        };
        self.count(Request::Query, work).await
    }

    async fn fetch_changes(self, _: Context, fetch: FetchChanges) -> Result<Changes, Refusal> {
        self.connection_state
            .while_connected(self.count(Request::Watch, self.fetch(&self.edge.watches.locks, fetch)))
            .await
    }

    async fn retired_enable_permits(self, _: Context, _: LockName) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn force_permit(self, _: Context, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        self.count(Request::ForceRelease, self.on_force_permit(force)).await
    }

    async fn set_mark(self, _: Context, mark: SetMark) -> Result<Marked, Refusal> {
        let marked = self.count(Request::SetMark, self.on_set_mark(mark)).await;
        marked.inspect(|marked| self.edge.counters.count_rejected_mark(marked))
    }

    async fn delete_mark(self, _: Context, name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal> {
        self.count(Request::DeleteMark, self.on_delete_mark(name, token)).await
    }

    async fn list(self, _: Context, listing: Listing) -> Result<Listed, Refusal> {
        self.count(Request::Query, self.on_list(listing)).await
    }

    async fn fetch_permit_changes(self, _: Context, fetch: FetchChanges) -> Result<PermitChanges, Refusal> {
        self.connection_state
            .while_connected(self.count(Request::Watch, self.fetch(&self.edge.watches.permits, fetch)))
            .await
    }

    async fn renew_waits(self, _: Context, renew: RenewWaits) -> Result<RenewedWaits, Refusal> {
        self.count(Request::KeepAlive, self.on_renew_waits(renew)).await
    }

    async fn list_waits(self, _: Context, session: SessionId) -> Result<SessionWaits, Refusal> {
        self.count(Request::Query, self.waits_of(session)).await
    }

    async fn begin_run(self, _: Context, run: BeginRun) -> Result<Option<Box<Begun>>, Refusal> {
        let begun = self.count(Request::SetMark, self.on_begin_run(run)).await?;
        self.edge.counters.count_rejected_mark(&begun.marked);
        Ok(Some(Box::new(begun)))
    }

    async fn end_run(self, _: Context, end: EndRun) -> Result<bool, Refusal> {
        self.count(Request::SetMark, self.on_end_run(end)).await
    }

    async fn jobs(self, _: Context, prefix: String, after: Option<LockName>) -> Result<Page<Job>, Refusal> {
        self.count(Request::Query, self.on_jobs(prefix, after)).await
    }

    async fn delete_marks(self, _: Context, prefix: String, after: Option<LockName>) -> Result<DeletedMarks, Refusal> {
        self.count(Request::DeleteMark, self.on_delete_marks(prefix, after)).await
    }

    async fn owned_sessions(self, _: Context, after: Option<SessionId>) -> Result<Page<OwnedSession>, Refusal> {
        self.count(Request::Query, self.on_owned_sessions(after)).await
    }

    async fn end_session(self, _: Context, session: SessionId, now: bool) -> Result<Evicted, Refusal> {
        self.count(Request::ForceRelease, self.on_end_session(session, now)).await
    }

    async fn set_parent(self, _: Context, nesting: Nesting) -> Result<bool, Refusal> {
        self.count(Request::Publish, self.on_set_parent(nesting)).await
    }

    async fn nestings(self, _: Context, prefix: String, after: Option<SessionId>) -> Result<Page<Nesting>, Refusal> {
        self.count(Request::Query, self.on_nestings(prefix, after)).await
    }

    async fn usage(self, _: Context, after: Option<String>) -> Result<Usage, Refusal> {
        self.count(Request::Query, self.on_usage(after)).await
    }

    async fn retired_history(self, _: Context, _: HistoryQuery) -> Result<(), Refusal> {
        Err(Refusal::retired())
    }

    async fn about(self, _: Context) -> About {
        self.edge.about.clone()
    }

    /// Applies an operator's membership change and logs the result. Returns the number of the view that includes it.
    async fn change_members(self, _: Context, change: MemberChange) -> Result<u64, Refusal> {
        // This check comes first, because the log line echoes the address.
        if let MemberChange::Add { address, .. } | MemberChange::Replace { address, .. } = &change {
            self.refusals.answer(check_size("an address", address, ADDRESS_MAX_BYTES))?;
        }
        let request = match &change {
            MemberChange::Add { member, address, witness: false } => format!("add member {member} at {address}"),
            MemberChange::Add { member, address, witness: true } => format!("add witness {member} at {address}"),
            MemberChange::Remove { member } => format!("remove member {member}"),
            MemberChange::Replace { member, address } => format!("replace member {member} at {address}"),
            MemberChange::Promote { member } => format!("promote member {member} to primary"),
        };

        let view = self.count(Request::ChangeMembers, self.on_change_members(change)).await;
        match &view {
            Ok(view) => tracing::warn!(view, request, client = %self.caller, "an operator changed the members"),
            Err(Refusal::Unknown) => {
                tracing::warn!(
                    request,
                    client = %self.caller,
                    "an operator's membership change is still pending; check the result with 'lockctl status'"
                )
            }
            Err(refusal) => {
                tracing::warn!(
                    request,
                    client = %self.caller,
                    error = %refusal,
                    "an operator's membership change was rejected"
                )
            }
        }
        view
    }
}

impl Service {
    async fn wait_for_mail(&self) -> Result<Mail, Refusal> {
        let mail = self.connection_state.while_connected(self.next_mail()).await;
        mail.map_err(|refusal| self.refusals.hide_hint_if_forwarded(refusal))
    }

    /// Checks the caller's permissions and the restore rules, and passes the change to the replica.
    async fn on_change_members(&self, change: MemberChange) -> Result<u64, Refusal> {
        self.caller.may_change_members(&change)?;

        let handle = &self.edge.handle;
        let view = match change {
            MemberChange::Add { member, address, witness } => {
                // A new voter could end a restored cluster's wait without taking a host away from the old cluster.
                self.check_old_members().map_err(Refusal::Invalid)?;
                let kind = if witness { Kind::Witness } else { Kind::Replica };
                handle.change(Change::Add { member: MemberId(member), address, kind }).await
            }
            MemberChange::Remove { member } => {
                self.check_removal().await?;
                handle.change(Change::Remove { member: MemberId(member) }).await
            }
            MemberChange::Replace { member, address } => {
                self.check_removal().await?;
                handle.change(Change::Replace { member: MemberId(member), address }).await
            }
            MemberChange::Promote { member } => handle.promote(MemberId(member)).await,
        };

        view.map_err(|error| match error {
            ChangeError::NotPrimary { hint } => Refusal::NotPrimary { hint },
            ChangeError::ViewChanging => Refusal::ViewChanging,
            ChangeError::Refused(reason) => Refusal::Invalid(reason),
            ChangeError::Unknown => Refusal::Unknown,
        })
    }

    /// Waits until this client may have another query in flight. Other requests do not wait for queries.
    pub(super) async fn query_turn(&self) -> impl Send {
        (self.connection_state.share.query_turn().await, self.edge.queries.acquire().await)
    }

    /// Reserves a place for a watch whose page is about to be read.
    pub(super) async fn begin_watch(&self, kind: WatchKind, prefix: &str) -> Result<WatchCall<'_>, Refusal> {
        self.edge.wait_for_primary().await;
        self.edge.check_serving()?;
        self.connection_state.watcher.call((&self.caller.identity(), self.caller.quota().watches), kind, prefix)
    }

    async fn fetch<E: CollectedChange>(
        &self,
        watchers: &Watchers<E>,
        fetch: FetchChanges,
    ) -> Result<E::Answer, Refusal> {
        self.caller.authorize(Action::List, &fetch.prefix)?;
        let identity = self.caller.identity();
        let quota = self.caller.quota().watches;
        let changes =
            self.connection_state.watcher.fetch((&identity, quota), watchers, fetch, &self.call.large).await?;
        if changes == E::LOST
            && let Some(refusal) = self.edge.not_serving_refusal()
        {
            return Err(refusal);
        }
        Ok(changes)
    }

    /// Opens a session. Its nonce proves that the session belongs to this client.
    async fn open_session(&self, mut open: Open, options: SessionOptions) -> Result<Opened, Refusal> {
        // The state machine truncates these strings in the same way, but only after they have taken up space in the
        // log.
        for text in [&mut open.identity.client, &mut open.identity.host] {
            text.truncate(text.floor_char_boundary(IDENTITY_MAX_BYTES));
            text.shrink_to_fit();
        }

        self.edge.wait_for_primary().await;
        self.edge.check_serving()?;
        self.check_old_members().map_err(Refusal::Busy)?;

        // The number of connections with sessions is limited, and each of them takes a seat.
        if let Err(refusal) = self.connection_state.seat.take_for_open(self.edge.inherited_sessions()) {
            self.edge.connections.turned_away(TurnedAway::Full);
            return Err(refusal);
        }

        // A client without any permissions is not denied outright, but gets a small quota; see
        // `UNPRIVILEGED_SESSIONS_MAX`.
        let mut quota = self.caller.quota();
        let denial = self.caller.check_any_permission("open a session").err();
        if denial.is_some() {
            quota.sessions = Some(quota.sessions.unwrap_or(u64::MAX).min(UNPRIVILEGED_SESSIONS_MAX));
        }

        let op = Op::OpenAs { open: OpenWith { open, options }, owner: self.caller.identity(), quota: quota.sessions };
        let reply = self.submit_one(op).await?;
        let opened = match answers::opened(&reply) {
            Ok(opened) => opened,
            Err(refusal) => {
                self.connection_state.seat.on_open_rejected();
                // The real cause is the missing permission, not the quota that stands in for it.
                return Err(denial.unwrap_or(refusal));
            }
        };

        // Later calls for the session must come with the same names in their certificate.
        if let Some(names) = &self.names {
            self.edge.bind(opened.session, names.clone());
        }
        Ok(opened)
    }

    /// Returns a message for the operator if this member is the primary of a cluster that is waiting for old members.
    pub(super) fn check_old_members(&self) -> Result<(), String> {
        let state_summary = *self.edge.state_summary.borrow();
        if state_summary.serving.is_some()
            && let Some(awaited) = self.edge.old_members.last()
        {
            return Err(awaited.to_string());
        }
        Ok(())
    }

    /// Rejects a removal that could let a restored cluster serve while a member is running in another cluster.
    async fn check_removal(&self) -> Result<(), Refusal> {
        match self.edge.old_members.ask().await {
            Some(old) if old.running.is_some() => {
                Err(Refusal::Invalid(format!("no member can be removed or replaced: {old}")))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn check_owner(&self, session: SessionId) -> Result<(), Refusal> {
        self.edge.check_owner(session, self.names.as_ref()).await
    }

    /// Counts the request, and its refusal if there is one. Without the box, every call would take as much memory as
    /// the largest one.
    pub(super) fn count<T>(
        &self,
        request: Request,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> impl Future<Output = Result<T, Refusal>> {
        self.edge.counters.count_request(request);
        let work = Box::pin(work);
        async move { self.refusals.answer(work.await) }
    }
}
