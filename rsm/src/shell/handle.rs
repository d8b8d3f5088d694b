//! A running member's interface to the rest of the application.
//!
//! Commands are queued when they are submitted, so commands from one thread keep their order. Dropping a [`Reply`] does
//! not cancel the command. If the member stops before it answers, the reply is [`Rejection::Unknown`].

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{oneshot, watch};

use super::inbox::{CommandResult, Ending, Inbox, Request};
use super::replica_thread::Clock;
use super::statistics::Statistics;
use super::waiters::SUBMIT_ALL_MAX_COMMANDS;
use crate::shell::net::incoming::Incoming;
use crate::{Application, Change, ChangeError, Identity, MemberId, Rejection, Slot, SlotState, SnapshotImage, Status};

/// How long a stopping primary waits for another primary to take over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping member with an in-memory log waits for the others to be in sync.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(10);
/// Time by which this member will have noticed that another process has exited.
const EXIT_DETECTION_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a stopping member checks the others.
const LEAVING_POLL: Duration = Duration::from_millis(20);

/// How a member stopped, or `None` while it is running.
pub(super) type Ended = Option<Result<(), String>>;

/// A running member. Can be cloned for any number of tasks and threads.
#[derive(Clone)]
pub struct Handle {
    pub(super) shared: Arc<Shared>,
}

/// State shared by all handles.
pub(super) struct Shared {
    pub(super) clock: Clock,
    /// The last view at startup, or 0.
    pub(super) first_view: u64,
    pub(super) durability: String,
    /// Whether the replica thread writes the store itself.
    pub(super) is_inline: bool,
    /// Whether the log is in memory, so that a restart copies everything.
    pub(super) is_volatile: bool,
    pub(super) inbox: Arc<Inbox>,
    pub(super) status: watch::Receiver<Arc<Status>>,
    pub(super) last_primary: watch::Receiver<Option<MemberId>>,
    pub(super) mirror: watch::Receiver<Option<MemberId>>,
    pub(super) ended: watch::Receiver<Ended>,
    pub(super) has_caught_up: Arc<AtomicBool>,
    pub(super) incoming: Incoming,
}

/// A future that resolves to a command's answer.
#[derive(Debug)]
#[must_use = "await the reply to learn the result of the command"]
pub struct Reply(Outcome<CommandResult>);

/// A future that resolves to the answers to commands submitted together, in order.
#[derive(Debug)]
#[must_use = "await the replies to learn the results of the commands"]
pub struct Replies(Outcome<Vec<CommandResult>>, usize);

#[derive(Debug)]
enum Outcome<T> {
    Rejected(Rejection),
    Pending(oneshot::Receiver<T>),
}

impl Handle {
    /// Submits a command. Urgent commands are executed ahead of waiting ones.
    pub fn submit(&self, command: Vec<u8>, urgent: bool) -> Reply {
        let (reply, answer) = oneshot::channel();
        let refused = self.shared.inbox.submit(Request::Submit { command, urgent, reply });
        Reply(refused.map_or_else(Outcome::Rejected, |()| Outcome::Pending(answer)))
    }

    /// Submits up to 4096 commands together. If there are more, all of them are rejected as busy. They are executed in
    /// this order, possibly with others in between.
    pub fn submit_all(&self, commands: Vec<Vec<u8>>) -> Replies {
        let count = commands.len();
        let (reply, answers) = oneshot::channel();
        let refused = match count {
            0 => {
                drop(reply.send(Vec::new()));
                Ok(())
            }
            1..=SUBMIT_ALL_MAX_COMMANDS => self.shared.inbox.submit(Request::SubmitAll { commands, reply }),
            _ => Err(Rejection::Busy),
        };
        Replies(refused.map_or_else(Outcome::Rejected, |()| Outcome::Pending(answers)), count)
    }

    /// Runs a short function on the application, on the calling thread if the replica is free and otherwise on the
    /// replica thread. It must not change replicated state.
    ///
    /// Returns `None` if the member has stopped, its queue is full, or the application is of a different type.
    pub async fn visit<A, T>(&self, look: impl FnOnce(&mut A) -> T + Send + 'static) -> Option<T>
    where
        A: Application,
        T: Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let visit = Request::Visit(Box::new(move |application| {
            if let Some(application) = application.downcast_mut::<A>() {
                drop(reply.send(look(application)));
            }
        }));
        if !self.shared.inbox.request(visit) {
            return None;
        }
        answer.await.ok()
    }

    /// A durable snapshot that includes everything executed so far. Returns `None` if the member has stopped, its queue
    /// is full, or it has no state.
    pub async fn snapshot(&self) -> Option<Arc<SnapshotImage>> {
        let (reply, answer) = oneshot::channel();
        if !self.shared.inbox.request(Request::Snapshot(reply)) {
            return None;
        }
        answer.await.ok()
    }

    /// The member's status. It is at most one tick old, and always up to date about who is serving.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.shared.status.borrow())
    }

    /// A receiver that is notified when the status changes.
    pub fn status_changes(&self) -> watch::Receiver<Arc<Status>> {
        self.shared.status.clone()
    }

    /// The last active primary, as far as this member knows. Unlike the status, this rarely changes, so any number of
    /// tasks can wait on it.
    pub fn last_serving_primary(&self) -> watch::Receiver<Option<MemberId>> {
        self.shared.last_primary.clone()
    }

    /// The member's number.
    pub fn member(&self) -> MemberId {
        self.identity().member
    }

    /// The member's number and incarnation. The incarnation changes if the member abandons a damaged store.
    pub fn identity(&self) -> Identity {
        self.shared.incoming.context.identity()
    }

    /// The back end's human-readable name, for example "file, durable".
    pub fn durability(&self) -> &str {
        &self.shared.durability
    }

    /// Whether the replica thread writes the store itself. It does if the store is in memory,
    /// because writing there is faster than waking another thread.
    pub fn is_inline(&self) -> bool {
        self.shared.is_inline
    }

    /// In `ring` mode, the member that has a copy of this one's log, if any.
    pub fn mirror(&self) -> watch::Receiver<Option<MemberId>> {
        self.shared.mirror.clone()
    }

    /// Counters since startup. They are at most a few milliseconds old.
    pub fn statistics(&self) -> Statistics {
        let view = self.status().view.as_ref().map_or(0, |view| view.number);
        let counts = &self.shared.inbox.counts;
        Statistics {
            store: counts.store(),
            snapshots: counts.snapshots(),
            views: view.saturating_sub(self.shared.first_view),
            dropped_messages: self.dropped_messages(),
            peer_protocol_errors: self.broken_peers(),
        }
    }

    /// Time since the replica thread last started a round. It is short while the thread is working, and long if the
    /// medium hangs or the thread has exited.
    pub fn silent_for(&self) -> Duration {
        let now = self.shared.clock.now();
        Duration::from_micros(now.saturating_sub(self.shared.inbox.counts.round_started_at()))
    }

    /// Whether the last attempt to store a snapshot ran out of space. A primary in this state hands over when its log
    /// is full.
    pub fn is_disk_full(&self) -> bool {
        self.shared.inbox.counts.is_disk_full()
    }

    /// Time since this member entered its view, or since startup if that was later.
    pub fn view_age(&self) -> Duration {
        let now = self.shared.clock.now();
        Duration::from_micros(now.saturating_sub(self.shared.inbox.counts.view_entered_at()))
    }

    /// How long the primary may be silent before this member suspects it. It rises after members have paused.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_micros(self.shared.inbox.counts.election_timeout())
    }

    /// Whether this member has heard from its primary (or, as primary, from a majority) within the timeouts of a quiet
    /// cluster.
    pub fn is_in_contact(&self) -> bool {
        self.shared.inbox.counts.is_in_contact()
    }

    /// Whether this member has caught up since startup: it was in sync, and had all ops that were committed when it
    /// first heard from a primary.
    pub fn has_caught_up(&self) -> bool {
        self.shared.has_caught_up.load(Ordering::Acquire)
    }

    /// Whether this process helped to create the cluster, so that no op predates it.
    pub fn is_founder(&self) -> bool {
        self.shared.inbox.is_founder.load(Ordering::Acquire)
    }

    /// Whether the process of `store` has a connection to this member.
    pub fn is_connected(&self, store: Identity) -> bool {
        self.shared.incoming.is_connected(store)
    }

    /// Number of messages from other members that were dropped because the queue was full.
    pub fn dropped_messages(&self) -> u64 {
        self.shared.inbox.dropped_messages()
    }

    /// Number of connections that were closed because another member violated the protocol.
    pub fn broken_peers(&self) -> u64 {
        self.shared.incoming.protocol_error_count()
    }

    /// Asks the primary to hand over to `to`, or to the member with the longest log. Returns
    /// `false` if the queue is full.
    pub fn hand_over(&self, to: Option<MemberId>) -> bool {
        self.shared.inbox.request(Request::HandOver(to))
    }

    /// Changes the membership (S12), if this member is the primary, and returns the number of the view that made the
    /// change. By the time this returns, the member's status already shows that view. An added member starts as a
    /// learner, and becomes a voter once it has caught up.
    ///
    /// Replacing a member that is already running or expected at that address changes nothing and returns the current
    /// view, so a script can safely retry a replacement.
    ///
    /// # Errors
    /// [`ChangeError`]: the change was not made, or it is unknown whether it was.
    pub async fn change(&self, change: Change) -> Result<u64, ChangeError> {
        if let Change::Add { address, .. } | Change::Replace { address, .. } = &change
            && let Err(problem) = address.parse::<wire::Endpoint>()
        {
            return Err(ChangeError::Refused(format!("'{address}' is not an address: {problem}")));
        }
        let status = self.status();
        if let Some(view) = &status.view
            && self.is_repeated_replacement(view, &change)
        {
            // The replica must not get the change even to reject it, because it could be serving by then.
            if !status.serving {
                return Err(ChangeError::ViewChanging);
            }
            if !status.is_primary {
                return Err(ChangeError::NotPrimary { hint: view.slot(view.primary).map(|slot| slot.address.clone()) });
            }
            return Ok(view.number);
        }

        let (reply, answer) = oneshot::channel();
        if !self.shared.inbox.request(Request::Change(change, reply)) {
            return Err(ChangeError::ViewChanging);
        }
        answer.await.unwrap_or(Err(ChangeError::Unknown))
    }

    /// Whether the change replaces a member that is already running or expected at that address.
    ///
    /// An open connection counts as running, because a member that is installing a large snapshot can be silent for a
    /// while. If its host has in fact just died, little is lost: an empty store at that address joins by itself.
    fn is_repeated_replacement(&self, view: &crate::View, change: &Change) -> bool {
        let Change::Replace { member, address } = change else { return false };
        let Some(slot) = view.slot(*member) else { return false };
        let is_expected = slot.incarnation.is_placeholder();
        let is_running =
            *member == self.member() || self.is_connected(Identity { member: *member, incarnation: slot.incarnation });
        slot.address == *address && (is_expected || is_running)
    }

    /// Stops the member cleanly. A primary first hands over, which takes up to a second. The member then writes
    /// everything that is pending and closes its store. Returns once all threads have exited.
    ///
    /// If the log is in memory, the member first waits up to ten seconds for all others to be in sync, because two
    /// stops in quick succession could otherwise lose committed entries.
    pub async fn stop(&self) {
        if self.shared.is_volatile {
            self.wait_for_others().await;
        }
        if self.status().is_primary && self.hand_over(None) {
            let mut status = self.status_changes();
            let mut ended = self.shared.ended.clone();
            let handed_over = async {
                tokio::select! {
                    changed = status.wait_for(|status| !status.is_primary) => drop(changed),
                    ended = ended.wait_for(Option::is_some) => drop(ended),
                }
            };
            if tokio::time::timeout(HANDOVER_TIMEOUT, handed_over).await.is_err() {
                tracing::info!("shutting down while still primary, because no other member took over in time");
            }
        }
        self.shared.inbox.end(Ending::Clean);
        self.ended().await;
    }

    /// Waits until the member has stopped.
    pub async fn ended(&self) {
        drop(self.shared.ended.clone().wait_for(Option::is_some).await);
    }

    /// Waits, for a limited time, until all other members are in sync.
    async fn wait_for_others(&self) {
        // The connection of a process that has just exited may still appear to be open.
        tokio::time::sleep(EXIT_DETECTION_DELAY).await;
        let Some(other) = self.not_in_sync() else { return };
        tracing::info!("delaying the shutdown until member {other} is in sync, because the logs are in memory");
        let in_sync = async {
            while self.not_in_sync().is_some() {
                tokio::time::sleep(LEAVING_POLL).await;
            }
        };
        if tokio::time::timeout(LEAVING_TIMEOUT, in_sync).await.is_err() {
            tracing::warn!(
                "shutting down although member {other} is not in sync; wait for it to catch up before \
                 you stop another member"
            );
        }
    }

    /// A member that is not in sync, or whose process is not connected and may have lost its
    /// memory.
    fn not_in_sync(&self) -> Option<MemberId> {
        let own = self.member();
        let status = self.status();
        let mut others = status.view.iter().flat_map(|view| &view.slots).filter(|slot| slot.member != own);
        let is_there = |slot: &Slot| {
            let listed = Identity { member: slot.member, incarnation: slot.incarnation };
            slot.state == SlotState::InSync && self.shared.incoming.is_connected(listed)
        };
        others.find(|slot| !is_there(slot)).map(|slot| slot.member)
    }

    /// Arms a break point.
    #[cfg(feature = "break-points")]
    pub fn set_break_point(&self, point: super::BreakPoint) {
        self.shared.incoming.context.break_points.arm(point);
    }

    /// Disarms all break points and heals any partition.
    #[cfg(feature = "break-points")]
    pub fn clear_break_points(&self) {
        self.shared.incoming.context.break_points.disarm();
    }
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle").field("identity", &self.identity()).finish_non_exhaustive()
    }
}

impl<T: Unpin> Outcome<T> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<T, Rejection>> {
        match self {
            Outcome::Rejected(rejection) => Poll::Ready(Err(rejection.clone())),
            Outcome::Pending(answer) => Pin::new(answer).poll(cx).map(|answer| answer.map_err(|_| Rejection::Unknown)),
        }
    }
}

impl Future for Reply {
    type Output = Result<Vec<u8>, Rejection>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(cx).map(|answer| answer.and_then(|answered| answered))
    }
}

impl Future for Replies {
    type Output = Vec<Result<Vec<u8>, Rejection>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let count = self.1;
        self.0.poll(cx).map(|answers| answers.unwrap_or_else(|rejection| vec![Err(rejection); count]))
    }
}
