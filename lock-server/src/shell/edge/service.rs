//! The handlers of client requests.
//!
//! Why it is right: a handler has no state. It submits ops, waits, and turns the replies into
//! answers (see [`answers`]). tarpc may drop a handler at any point, but the ops that it submitted
//! are executed anyway. Requests that the access rules or the owner of the session (`owners.rs`)
//! forbid are refused here, before the log, so all members execute the same ops.

use std::sync::Arc;
use std::time::Instant;

use lock_protocol::history::{HistoryPage, HistoryQuery};
use lock_protocol::{
    About, Activity, BackupAnswer, BackupRequest, BeginRun, Begun, Changes, DeletedMarks, EndRun, Evicted,
    FencingToken, FetchChanges, ForceRelease, ForcedGrant, Job, KeepAlive, Listed, Listing, LockName, LockService,
    LocksPage, Mark, Marked, MemberChange, MemberStatus, Nesting, Open, OpenWith, Opened, Outcome, OwnedSession, Page,
    PermitChanges, Publish, Published, Query, QueryAnswer, ReadLocks, RecoveryAnswer, RecoveryReport, Refusal,
    RenewWaits, Renewed, RenewedSessions, RenewedWaits, SessionEnd, SessionId, SessionNotices, SessionProof,
    SessionWaits, SetMark, Submission, Usage,
};
use rsm::{Change, ChangeError, Kind, MemberId};
use rsm_service::{Call, TurnedAway};
use tarpc::context::Context;
use tracing::Instrument;

use super::owners::CertificateNames;
use super::{Edge, Visitor};
use crate::core::machine::Op;
use crate::core::primary::{answers, commands};
use crate::shell::activity::activity;
use crate::shell::admission::Obstacle;
use crate::shell::application::LockApplication;
use crate::shell::edge::access::{Action, Caller};
use crate::shell::metrics::Request;
use crate::shell::watches::{Collected, Watchers};

/// The handler of one request.
#[derive(Clone)]
pub(super) struct Service {
    pub(super) edge: Arc<Edge>,
    pub(super) visitor: Arc<Visitor>,
    pub(super) caller: Caller,
    /// The names in the client's certificate. `None` without TLS.
    pub(super) names: Option<CertificateNames>,
    pub(super) call: Call,
}

impl LockService for Service {
    async fn open(self, _: Context, open: Open) -> Result<Opened, Refusal> {
        let work = self.open_session(Op::Open(open));
        self.count(Request::Open, work).await
    }

    async fn open_with(self, _: Context, open: OpenWith) -> Result<Opened, Refusal> {
        let work = self.open_session(Op::OpenWith(open));
        self.count(Request::Open, work).await
    }

    async fn submit(self, _: Context, submission: Submission) -> Result<Vec<Outcome>, Refusal> {
        let (session, requests) = (submission.session, submission.requests.len());
        // At debug level, so that it costs one comparison if no collector receives it.
        let span = tracing::debug_span!("submit", %session, requests, view = self.edge.view());
        self.execute(submission).instrument(span).await
    }

    async fn keep_alive(self, _: Context, keep_alive: KeepAlive) -> Result<Renewed, Refusal> {
        let work = async {
            let (_, renewal) = self.renewals(vec![keep_alive]).await?.pop().ok_or(Refusal::Unknown)?;
            renewal.map(Renewed::from)
        };
        self.count(Request::KeepAlive, work).await
    }

    async fn attach(self, _: Context, proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal> {
        self.count(Request::Attach, self.attach_sessions(proofs)).await
    }

    async fn renew(self, _: Context, keep_alives: Vec<KeepAlive>) -> Result<RenewedSessions, Refusal> {
        self.count(Request::KeepAlive, self.renew_sessions(keep_alives)).await
    }

    async fn fetch_notices(self, _: Context) -> Result<Vec<SessionNotices>, Refusal> {
        self.next_notices().await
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
        self.call.large.take().await;
        let work = async {
            self.caller.may_ask(&query)?;
            // This limits queries. Other requests do not wait for them.
            let _permit = self.edge.queries.acquire().await.map_err(|_| Refusal::ViewChanging)?;
            answers::answer(&self.submit_one(Op::Read(query)).await?)
        };
        self.count(Request::Query, work).await
    }

    async fn force_release(self, _: Context, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        let (name, op) = (force.name.clone(), force.token.0);
        let work = async {
            self.caller.may(Action::ForceRelease, force.name.as_str())?;
            let _permit = self.edge.queries.acquire().await.map_err(|_| Refusal::ViewChanging)?;
            answers::forced(&self.submit_one(Op::ForceRelease(force)).await?)
        };
        let ended = self.count(Request::ForceRelease, work).await;
        for grant in ended.iter().flatten() {
            tracing::warn!(%name, op, session = %grant.session, client = %self.caller, "an operator took this lock by force");
        }
        ended
    }

    async fn force_kept(self, _: Context, name: LockName, token: FencingToken) -> Result<Vec<ForcedGrant>, Refusal> {
        let op = Op::ForceKept { name: name.clone(), token };
        let work = async {
            self.caller.may(Action::ForceRelease, name.as_str())?;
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

    async fn status(self, _: Context) -> MemberStatus {
        self.edge.counters.request(Request::Status);
        let mut status = self.edge.members.status(&self.edge.handle);
        let obstacle = Obstacle::find(&self.edge.pulse.borrow(), &self.edge.handle.status(), &self.edge.seats);
        status.waits_for = status.waits_for.or(obstacle.map(|obstacle| obstacle.to_string()));
        status
    }

    async fn activity(self, _: Context) -> Option<Activity> {
        activity(&self.edge.handle).await
    }

    async fn backup(self, _: Context, request: BackupRequest) -> Result<BackupAnswer, Refusal> {
        let work = async {
            self.call.large.take().await;
            self.caller.may(Action::Backup, "")?;
            self.edge.backups.answer(request, self.call.connection.clone()).await
        };
        self.count(Request::Backup, work).await
    }

    async fn publish(self, _: Context, publish: Publish) -> Result<Published, Refusal> {
        let work = async {
            self.check_owner(publish.session).await?;
            self.caller.may(Action::Acquire, publish.name.as_str())?;
            self.check_revision(1, "values").await?;
            answers::published(&self.submit_one(Op::Publish(publish)).await?)
        };
        self.count(Request::Publish, work).await
    }

    async fn read_locks(self, _: Context, read: ReadLocks) -> Result<LocksPage, Refusal> {
        self.call.large.take().await;
        let work = async {
            self.caller.may(Action::List, &read.prefix)?;
            let _permit = self.edge.queries.acquire().await.map_err(|_| Refusal::ViewChanging)?;
            self.confirm_primary().await?;
            let page = self.edge.handle.visit(move |application: &mut LockApplication| application.read_locks(&read));
            page.await.unwrap_or_else(|| Err(Refusal::Busy("this member is overloaded".into())))
        };
        self.count(Request::Query, work).await
    }

    async fn fetch_changes(self, _: Context, fetch: FetchChanges) -> Result<Changes, Refusal> {
        self.count(Request::Watch, self.fetch(&self.edge.watches.locks, fetch)).await
    }

    async fn enable_permits(self, _: Context, name: LockName) -> Result<(), Refusal> {
        self.count(Request::EnablePermits, self.on_enable_permits(&name)).await
    }

    async fn force_permit(self, _: Context, force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal> {
        self.count(Request::ForceRelease, self.on_force_permit(force)).await
    }

    async fn set_mark(self, _: Context, mark: SetMark) -> Result<Marked, Refusal> {
        self.count(Request::SetMark, self.on_set_mark(mark)).await
    }

    async fn delete_mark(self, _: Context, name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal> {
        self.count(Request::DeleteMark, self.on_delete_mark(name, token)).await
    }

    async fn list(self, _: Context, listing: Listing) -> Result<Listed, Refusal> {
        self.count(Request::Query, self.on_list(listing)).await
    }

    async fn fetch_permit_changes(self, _: Context, fetch: FetchChanges) -> Result<PermitChanges, Refusal> {
        self.count(Request::Watch, self.fetch(&self.edge.watches.permits, fetch)).await
    }

    async fn renew_waits(self, _: Context, renew: RenewWaits) -> Result<RenewedWaits, Refusal> {
        self.count(Request::KeepAlive, self.on_renew_waits(renew)).await
    }

    async fn list_waits(self, _: Context, session: SessionId) -> Result<SessionWaits, Refusal> {
        self.count(Request::Query, self.waits_of(session)).await
    }

    async fn begin_run(self, _: Context, run: BeginRun) -> Result<Option<Begun>, Refusal> {
        self.count(Request::SetMark, self.on_begin_run(run)).await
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

    async fn history(self, _: Context, query: HistoryQuery) -> Result<HistoryPage, Refusal> {
        self.count(Request::Query, self.on_history(query)).await
    }

    async fn about(self, _: Context) -> About {
        self.edge.about.clone()
    }

    async fn change_members(self, _: Context, change: MemberChange) -> Result<u64, Refusal> {
        let asked = format!("{change:?}");
        let kind = |witness| if witness { Kind::Witness } else { Kind::Replica };
        let refusal = |error| match error {
            ChangeError::NotPrimary { hint } => Refusal::NotPrimary { hint },
            ChangeError::ViewChanging => Refusal::ViewChanging,
            ChangeError::Refused(reason) => Refusal::Invalid(reason),
            ChangeError::Unknown => Refusal::Unknown,
        };
        let handle = &self.edge.handle;
        let work = async {
            self.caller.may_change(&change)?;
            let change = match change {
                MemberChange::Add { member, address, witness } => {
                    Change::Add { member: MemberId(member), address, kind: kind(witness) }
                }
                MemberChange::Remove { member } => Change::Remove { member: MemberId(member) },
                MemberChange::Replace { member, address } => Change::Replace { member: MemberId(member), address },
                MemberChange::Promote { member } => return handle.promote(MemberId(member)).await.map_err(refusal),
            };
            handle.change(change).await.map_err(refusal)
        };
        let view = self.count(Request::ChangeMembers, work).await;
        match &view {
            Ok(view) => tracing::warn!(view, asked, client = %self.caller, "an operator changed the members"),
            Err(Refusal::Unknown) => {
                tracing::warn!(asked, client = %self.caller, "an operator's change of the members is not decided yet")
            }
            Err(refusal) => {
                tracing::warn!(%refusal, asked, client = %self.caller, "an operator's change of the members was refused")
            }
        }
        view
    }
}

impl Service {
    async fn execute(&self, mut submission: Submission) -> Result<Vec<Outcome>, Refusal> {
        let (began, counters) = (Instant::now(), &self.edge.counters);
        self.edge.keep_alives.hear();
        self.edge.wait_for_primary().await;
        let acquires = counters.commands(submission.requests.iter().map(|request| &request.command));
        counters.answer(commands::bounded(&submission))?;
        counters.answer(self.check_owner(submission.session).await)?;
        let mut denied = self.caller.denied(&submission.requests);
        counters.answer(self.deny_permits(&submission.requests, &mut denied).await)?;
        let mut places = denied.iter();
        submission.requests.retain(|_| places.next().is_some_and(Option::is_none));
        let commands = counters.answer(commands::commands(submission))?;
        let executed = counters.answer(answers::outcomes(self.edge.handle.submit_all(commands).await))?;
        let outcomes = answers::in_place(denied, executed);
        counters.outcomes(&outcomes);
        counters.acquired(acquires, began.elapsed());
        Ok(outcomes)
    }

    async fn fetch<E: Collected>(&self, watchers: &Watchers<E>, fetch: FetchChanges) -> Result<E::Answer, Refusal> {
        self.caller.may(Action::List, &fetch.prefix)?;
        let changes = watchers.fetch(fetch).await;
        if changes == E::LOST
            && let Some(refusal) = self.edge.refusal_now()
        {
            return Err(refusal);
        }
        self.call.large.take().await;
        Ok(changes)
    }

    /// Opens a session. Its nonce proves that the session belongs to this client.
    async fn open_session(&self, open: Op) -> Result<Opened, Refusal> {
        self.edge.wait_for_primary().await;
        self.edge.refusal_now().map_or(Ok(()), Err)?;
        let seated = self.visitor.seat.take_for_open(self.edge.earlier_sessions());
        seated.inspect_err(|_| self.edge.connections.turned_away(TurnedAway::Full))?;
        let opened = answers::opened(&self.submit_one(open).await?)?;
        if let Some(names) = &self.names {
            self.edge.bind(opened.session, names.clone());
        }
        Ok(opened)
    }

    pub(super) async fn check_owner(&self, session: SessionId) -> Result<(), Refusal> {
        self.edge.check_owner(session, self.names.as_ref()).await
    }

    /// Counts the request, and its refusal if there is one.
    async fn count<T>(&self, request: Request, work: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        self.edge.counters.request(request);
        self.edge.counters.answer(work.await)
    }

    pub(super) async fn submit_one(&self, op: Op) -> Result<Vec<u8>, Refusal> {
        self.edge.keep_alives.hear();
        self.edge.wait_for_primary().await;
        let command = commands::command(&op)?;
        self.edge.handle.submit(command, false).await.map_err(answers::refusal_of)
    }
}
