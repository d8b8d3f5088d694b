//! The RPC service that each member provides.
//!
//! A call's number is its position, so new calls are appended and retired calls keep their place.
//!
//! A handler submits ops, waits for their replies, and turns them into a response. tarpc drops the handler when the
//! request's deadline passes or the caller disconnects. The submitted ops are still executed, and a retry gets their
//! recorded outcome.

use serde::{Deserialize, Serialize};

use crate::history::HistoryQuery;
use crate::{
    About, Activity, BackupAnswer, BackupRequest, BeginRun, Begun, Changes, DeletedMarks, EndRun, Evicted,
    FencingToken, FetchChanges, ForceRelease, ForcedGrant, Job, KeepAlive, Listed, Listing, LockName, LockSet,
    LocksPage, Mail, Mark, Marked, MemberChange, MemberStatus, Nesting, Open, OpenWith, Opened, Outcome, OwnedSession,
    Page, PermitChanges, Publish, Published, Query, QueryAnswer, ReadLocks, RecoveryAnswer, RecoveryReport, RenewWaits,
    RenewedWaits, SessionEnd, SessionId, SessionProof, SessionWaits, SetMark, Submission, Usage,
};

/// Why a server rejected a request. Some variants guarantee that nothing was executed. For the others, the client
/// resends the request with the same request numbers to learn the outcome. New variants are only appended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The member is not the primary. Nothing was executed.
    #[error("not the primary{}", hint.as_ref().map(|at| format!(" (ask {at})")).unwrap_or_default())]
    NotPrimary {
        /// Address of the primary, if the member knows it.
        hint: Option<String>,
    },
    /// The cluster has no active primary. Nothing was executed.
    #[error("a view change is under way")]
    ViewChanging,
    /// A queue is full. Nothing was executed. Wait before retrying.
    #[error("busy: {0}")]
    Busy(String),
    /// The member stopped being primary while executing the request, which may or may not take effect.
    #[error("the primary changed before it could confirm the request")]
    Unknown,
    /// The session has ended.
    #[error("the session has ended")]
    SessionGone,
    /// The request is invalid, for the reason given. Nothing was executed.
    #[error("{0}")]
    Invalid(String),
    /// The access rules do not allow this client to make the request. The message identifies the client and the
    /// forbidden action. Nothing was executed.
    #[error("{0}")]
    Denied(String),
}

impl Refusal {
    /// The answer to a call that only unsupported clients make.
    pub fn retired() -> Refusal {
        Refusal::Invalid("this client is too old for the cluster; upgrade it to the members' version".into())
    }
}

/// The RPC service that each member provides.
#[tarpc::service]
pub trait LockService {
    /// Opens a session.
    async fn open(open: Open) -> Result<Opened, Refusal>;
    /// Executes requests, and returns their outcomes in the same order.
    async fn submit(submission: Submission) -> Result<Vec<Outcome>, Refusal>;
    /// Reserves the number of a retired call. Members answer with [`Refusal::retired`].
    async fn retired_keep_alive(keep_alive: KeepAlive) -> Result<(), Refusal>;
    /// Closes a session, frees its locks and removes it from all queues. Succeeds if the session has already ended.
    /// Rejected if the session requires recovery and holds exclusive locks: such a session must call `end`, which
    /// states whether its work was flushed.
    async fn close(session: SessionId) -> Result<(), Refusal>;
    /// Reads the replicated state.
    async fn query(query: Query) -> Result<QueryAnswer, Refusal>;
    /// Returns the state of this member, whatever its role.
    async fn status() -> MemberStatus;
    /// Forcibly releases grants, and returns at most [`crate::PAGE_MAX_ENTRIES`] of them. The list is empty if no
    /// session holds the lock with that token.
    async fn force_release(force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal>;
    /// Changes the membership, and returns the number of the view that made the change. After [`Refusal::Unknown`], a
    /// member's status shows whether the change took effect.
    async fn change_members(change: MemberChange) -> Result<u64, Refusal>;
    /// Returns the sizes of this member's tables. `None` if the member has no state or is too busy.
    async fn activity() -> Option<Activity>;
    /// Opens a session with options.
    async fn open_with(open: OpenWith) -> Result<Opened, Refusal>;
    /// Ends a session in the given way. Succeeds if the session has already ended.
    async fn end(session: SessionId, end: SessionEnd) -> Result<(), Refusal>;
    /// Records a session's report on a recovery.
    async fn report_recovery(report: RecoveryReport) -> Result<RecoveryAnswer, Refusal>;
    /// Frees a retained lock before its recovery or lock delay is over. Returns the released grants, as `force_release`
    /// does.
    async fn force_kept(name: LockName, token: FencingToken) -> Result<Vec<ForcedGrant>, Refusal>;
    /// Returns this member's state, part by part.
    async fn backup(request: BackupRequest) -> Result<BackupAnswer, Refusal>;
    /// Publishes a value with a lock.
    async fn publish(publish: Publish) -> Result<Published, Refusal>;
    /// Reads locks with their values. The page reflects all changes made before the call.
    async fn read_locks(read: ReadLocks) -> Result<LocksPage, Refusal>;
    /// Returns the changes after a position, waiting for one if there are none yet.
    async fn fetch_changes(fetch: FetchChanges) -> Result<Changes, Refusal>;
    /// Reserves the number of a retired call. Members answer with [`Refusal::retired`].
    async fn retired_enable_permits(name: LockName) -> Result<(), Refusal>;

    /// Like `force_release`, for the permit with this token. Returns at most one grant.
    async fn force_permit(force: ForceRelease) -> Result<Vec<ForcedGrant>, Refusal>;
    /// Marks a period as done. Returns [`Refusal::Invalid`] if the period begins more than [`crate::PERIOD_LEAD_MAX`]
    /// in the future.
    async fn set_mark(mark: SetMark) -> Result<Marked, Refusal>;
    /// Deletes and returns the mark with this name, if it has this token. The token keeps a retry from deleting the
    /// mark of a later run.
    async fn delete_mark(name: LockName, token: FencingToken) -> Result<Option<Mark>, Refusal>;
    /// Returns one page, which reflects all changes made before the call.
    async fn list(listing: Listing) -> Result<Listed, Refusal>;
    /// Like `fetch_changes`, for a watch that began with [`Listing::Permits`].
    async fn fetch_permit_changes(fetch: FetchChanges) -> Result<PermitChanges, Refusal>;
    /// Returns the cluster name and this member's version, whatever its role.
    async fn about() -> About;
    /// Proves that these sessions belong to this connection, which receives their notices from now on (L30). Returns,
    /// for each session, whether it exists with this nonce.
    async fn attach(proofs: Vec<SessionProof>) -> Result<Vec<bool>, Refusal>;
    /// Reserves the number of a retired call. Members answer with [`Refusal::retired`].
    async fn retired_renew(keep_alives: Vec<KeepAlive>) -> Result<(), Refusal>;

    /// Reserves the number of a retired call. Members answer with [`Refusal::retired`].
    async fn retired_fetch_notices() -> Result<(), Refusal>;

    /// Renews the leases of several sessions, and returns the version of each session's waits. The server answers after
    /// the next tick.
    async fn renew_waits(renew: RenewWaits) -> Result<RenewedWaits, Refusal>;

    /// Like `set_mark`, for a run with an outcome. The result is never `None`.
    async fn begin_run(run: BeginRun) -> Result<Option<Box<Begun>>, Refusal>;
    /// Records the outcome of a run. Returns false if the run has lost its lock, already has a different outcome, or is
    /// no longer stored.
    async fn end_run(end: EndRun) -> Result<bool, Refusal>;
    /// Lists the jobs with this prefix by name, as `list` does.
    async fn jobs(prefix: String, after: Option<LockName>) -> Result<Page<Job>, Refusal>;
    /// Deletes the next batch of marks with this prefix, at most [`crate::PAGE_MAX_ENTRIES`].
    async fn delete_marks(prefix: String, after: Option<LockName>) -> Result<DeletedMarks, Refusal>;
    /// Lists the sessions by id, as `list` does.
    async fn owned_sessions(after: Option<SessionId>) -> Result<Page<OwnedSession>, Refusal>;
    /// Ends any client's session (L38), and is safe to repeat. `now` works like [`ForceRelease::now`]. The access rules
    /// must allow `force-release` for all names.
    async fn end_session(session: SessionId, now: bool) -> Result<Evicted, Refusal>;
    /// Records that the caller's session is nested in a parent session. Returns false if the parent is not an older
    /// live session.
    async fn set_parent(nesting: Nesting) -> Result<bool, Refusal>;
    /// Lists all nestings of live sessions, sorted by inner session. `prefix` is any prefix that the client may list.
    async fn nestings(prefix: String, after: Option<SessionId>) -> Result<Page<Nesting>, Refusal>;
    /// Returns the primary's resource usage, and the page of identities that follows `after`.
    async fn usage(after: Option<String>) -> Result<Usage, Refusal>;
    /// Reserves the number of a retired call. Members answer with [`Refusal::retired`].
    async fn retired_history(query: HistoryQuery) -> Result<(), Refusal>;
    /// Lists a session's queued acquires, without submitting an op (L11).
    async fn list_waits(session: SessionId) -> Result<SessionWaits, Refusal>;
    /// Returns true if another session is known to be using one of these locks in a conflicting mode, or if one is
    /// reserved and this session may not borrow it (L45). Asks the holders, and waits up to a second for their answers.
    async fn is_in_use(session: SessionId, locks: LockSet) -> Result<bool, Refusal>;
    /// Waits for notices and questions for this connection's sessions, and returns empty mail after
    /// [`crate::NOTICE_WAIT_MAX_MS`]. A member that stops being the active primary rejects the call immediately.
    ///
    /// `in_use` lists the numbers of the questions in the previous response whose answer is yes. The answer to all
    /// others is no.
    async fn fetch_mail(in_use: Vec<u64>) -> Result<Mail, Refusal>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_and_outcome_encodings_are_stable() {
        let bytes = |refusal: Refusal| postcard::to_vec(&refusal).expect("encoding to memory succeeds");
        assert_eq!(bytes(Refusal::NotPrimary { hint: None }), [0, 0]);
        assert_eq!(bytes(Refusal::Invalid("no".into())), [5, 2, b'n', b'o']);
        assert_eq!(bytes(Refusal::Denied("no".into())), [6, 2, b'n', b'o']);
        let bytes = |outcome: Outcome| postcard::to_vec(&outcome).expect("encoding to memory succeeds");
        assert_eq!(bytes(Outcome::Queued), [1]);
        assert_eq!(bytes(Outcome::LimitReached { limit: "no".into() }), [10, 2, b'n', b'o']);
        assert_eq!(bytes(Outcome::NotUpgraded), [12]);
        assert_eq!(bytes(Outcome::Denied { reason: "no".into() }), [13, 2, b'n', b'o']);
    }
}
