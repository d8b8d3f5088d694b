//! The task around [`primary::Ticker`](crate::core::primary::Ticker), which feeds it keep-alives, time and replies, and
//! submits its ops. This module also has the task that submits sweeps.
//!
//! Service time is the replicated clock in which leases are measured. A *tick* is an op that advances it, and renews
//! the sessions whose keep-alives have arrived. The [`StateSummary`] is the replica thread's summary of its state, and
//! a *term* is a period during which this member is the active primary.
//!
//! Before the ticker closes a tick, it lets the connections on all threads read the requests that have arrived. This
//! way, if a thread was held up, no session expires while its keep-alives sit unread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lock_protocol::{KeepAlive, Refusal, SessionId, WaitsVersion};
use parking_lot::Mutex;
use rsm::Handle;
use rsm_service::{ConnectionCounters, NetworkThreads};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::core::machine::Op;
use crate::core::primary::{RawTime, Renewal, Renewals, SWEEP_PAUSE, Ticker, answers, notices_of};
use crate::shell::application::{LockApplication, Serving, StateSummary};
use crate::shell::old_members::OldMembers;

/// Minimum and maximum number of runtime turns before a tick is closed. In each turn, connections are read and handlers
/// run. The turns continue for as long as they bring in new requests.
const TURNS: std::ops::RangeInclusive<u32> = 3..=16;

/// Maximum number of keep-alives answered before yielding to other tasks. Each answer may be a write to a different
/// connection, and thousands of them would delay the messages between members. With too few, the TLS handshakes in each
/// turn would leave no time for a large cluster's keep-alives.
const ANSWER_BATCH_MAX: usize = 256;

/// A handshake that takes longer than this indicates a backlog. It is one tick with the default lease, and well above a
/// distant client's round trip, so a steady stream of new connections does not stretch a dead holder's lease.
const BACKLOG_WAIT: Duration = Duration::from_millis(750);

/// The answer to a keep-alive, with its session's waits version.
pub(crate) type Answer = Result<(Renewal, Option<WaitsVersion>), Refusal>;

/// Sends the answer to one of this session's keep-alives.
type Sender = (SessionId, oneshot::Sender<Answer>);

/// Passes keep-alives from the request handlers to the ticker's task.
#[derive(Debug, Default)]
pub(crate) struct KeepAlives {
    core: Mutex<Ticker<Sender>>,
    arrived: Notify,
    /// Number of requests, of any kind, whose handlers have started.
    request_count: AtomicU64,
}

impl KeepAlives {
    /// Counts a request of any kind.
    pub(crate) fn count_request(&self) {
        self.request_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Called when a new connection has proved that it owns this session.
    pub(crate) fn on_attached(&self, session: SessionId, serving: Option<Serving>) {
        if serving.is_some_and(|serving| session.0 <= serving.op) {
            self.core.lock().on_return();
        }
    }

    /// Adds a keep-alive to the next tick.
    pub(crate) fn take(&self, keep_alive: KeepAlive) -> oneshot::Receiver<Answer> {
        let (reply, answer) = oneshot::channel();
        self.core.lock().take_in(keep_alive, (keep_alive.session, reply));
        self.arrived.notify_one();
        answer
    }
}

/// Submits ticks while this member is the active primary, unless a restored cluster is waiting for [`OldMembers`].
pub(crate) struct TickerTask {
    pub(crate) network: NetworkThreads,
    pub(crate) handle: Handle,
    pub(crate) state_summary: watch::Receiver<StateSummary>,
    pub(crate) keep_alives: Arc<KeepAlives>,
    pub(crate) connections: Arc<ConnectionCounters>,
}

impl TickerTask {
    /// Reports the start and end of each term to the ticker, and submits each tick when it is due. Runs until the
    /// member shuts down.
    pub(crate) async fn run(mut self) {
        // The time since `start` is only used to schedule ticks, because tokio's timers need an `Instant`. A time
        // daemon can speed that clock up, which would expire leases early, so service time uses `RawTime`, which no
        // daemon adjusts.
        let start = Instant::now();
        let mut term = None;
        let mut status = self.handle.status_changes();
        loop {
            // A restored cluster opens no sessions for `restore_wait` of service time, so that the old cluster's leases
            // expire first. This countdown is paused while members that have not joined could still run the old
            // cluster. The task then acts as if this member were not the active primary.
            let state_summary = *self.state_summary.borrow_and_update();
            let has_restore_wait = state_summary.restore_wait.is_some();
            let stands_still =
                has_restore_wait && OldMembers::awaited(&state_summary, &status.borrow_and_update()).is_some();
            let serving = if stands_still { None } else { state_summary.serving };

            match serving {
                // Reject on every pass, because more keep-alives can arrive.
                None => self.reject_keep_alives(),
                Some(new) if serving != term => {
                    let now = start.elapsed();
                    // `new.since` can be earlier than the end of the pause. Counting from there would deduct the pause
                    // from `restore_wait`.
                    let since = if has_restore_wait { RawTime::now() } else { new.since };
                    self.keep_alives.core.lock().begin(now, since);
                }
                Some(_) => {}
            }
            term = serving;

            // Sleep until the next tick, or until an event may have changed the term or the time of that tick.
            let due = self.keep_alives.core.lock().due(start.elapsed(), state_summary.shortest_lease, RawTime::now);
            let is_due = tokio::select! {
                () = sleep_until(start, due) => true,
                changed = self.state_summary.changed() => match changed {
                    Ok(()) => false,
                    Err(_) => return,
                },
                Ok(()) = status.changed(), if stands_still => false,
                // If a tick is already scheduled, a new keep-alive just waits for it.
                () = self.keep_alives.arrived.notified(), if due.is_none() => false,
            };
            if is_due {
                // Waiting TLS handshakes are a sign that clients are reconnecting after a failover. The ticker then
                // slows service time, so that their leases do not expire while they wait (L8).
                if self.connections.longest_handshake_wait() > BACKLOG_WAIT {
                    self.keep_alives.core.lock().on_handshake_backlog();
                }
                self.read_pending_requests().await;
                self.tick().await;
            }
        }
    }

    /// Ends the ticker's term, if it has one. The waiting clients are rejected, and look for the new primary.
    fn reject_keep_alives(&self) {
        let refused = self.keep_alives.core.lock().end();
        let refusal = not_serving(&self.handle);
        answer(refused.into_iter().map(|who| (who, Err(refusal.clone()))));
    }

    /// Lets other tasks read connections and handle requests, until no new requests arrive.
    async fn read_pending_requests(&self) {
        let mut before = self.keep_alives.request_count.load(Ordering::Relaxed);
        for turn in 1..=*TURNS.end() {
            self.network.turn().await;
            let count = self.keep_alives.request_count.load(Ordering::Relaxed);
            if turn >= *TURNS.start() && count == before {
                return;
            }
            before = count;
        }
    }

    /// Closes a tick, submits its ops one by one, and answers its keep-alives.
    async fn tick(&self) {
        let core = || self.keep_alives.core.lock();
        let mut next = core().close(RawTime::now);
        while let Some(op) = next {
            match self.handle.submit(op.encode(), true).await {
                Ok(reply) => {
                    let (renewals, op) = core().on_executed(&reply);
                    next = op;
                    self.answer_renewals(renewals).await;
                }
                Err(rejection) => {
                    let refused = core().on_rejected(rejection);
                    return answer(refused.into_iter().map(|(who, refusal)| (who, Err(refusal))));
                }
            }
        }
    }

    /// Answers an executed tick's keep-alives, with their sessions' notices. This can take several visits to the
    /// replica thread, which does other work in between.
    async fn answer_renewals(&self, renewals: Renewals<Sender>) {
        let sessions: Arc<[_]> = renewals.sessions().into();
        let mut notices = Vec::new();
        let mut versions = Vec::new();
        // A visit must be short, so `notices_of` may stop before the last session. The next visit continues there.
        while notices.len() < sessions.len() {
            let sessions = Arc::clone(&sessions);
            let first = notices.len();
            let look = move |application: &mut LockApplication| {
                let machine = application.machine();
                let sessions = &sessions[first..];
                let versions = sessions.iter().map(|&session| machine.waits_version(session));
                notices_of(machine, sessions).into_iter().zip(versions).collect::<Vec<_>>()
            };
            // If the replica thread is too busy, the remaining clients only learn that they may have notices. One whose
            // lock was forcibly released gets a refusal instead, because every renewal must report that loss.
            let Some(found) = self.handle.visit(look).await else { break };
            for (of_session, version) in found {
                notices.push(of_session);
                versions.push(version);
            }
        }

        // Each answer includes its session's waits version, which tells the client whether its queued acquires have
        // changed. `sessions` is sorted, and `versions` is in the same order, but is shorter after a failed visit.
        let version = |session| {
            let index = sessions.binary_search(&session).ok()?;
            versions.get(index).copied().flatten()
        };
        // A session can have several keep-alives in one tick. Their answers share its notices, which saves memory.
        let mut answers = renewals
            .shared_answers(notices)
            .into_iter()
            .map(|((session, reply), answer)| ((session, reply), answer.map(|renewal| (renewal, version(session)))));

        answer(answers.by_ref().take(ANSWER_BATCH_MAX));
        while answers.len() > 0 {
            tokio::task::yield_now().await;
            answer(answers.by_ref().take(ANSWER_BATCH_MAX));
        }
    }
}

/// Submits sweeps, one op at a time, while they are needed and this member is the active primary.
pub(crate) async fn sweep(handle: Handle, mut state_summary: watch::Receiver<StateSummary>) {
    while state_summary
        .wait_for(|state_summary| state_summary.serving.is_some() && state_summary.needs_sweep)
        .await
        .is_ok()
    {
        if handle.submit(Op::Sweep.encode(), false).await.is_err() {
            tokio::time::sleep(SWEEP_PAUSE).await;
        }
    }
}

/// The answer from a member that is not the active primary.
pub(crate) fn not_serving(handle: &Handle) -> Refusal {
    answers::not_serving(handle.member(), handle.status().view.as_ref())
}

async fn sleep_until(start: Instant, due: Option<Duration>) {
    match due {
        Some(due) => tokio::time::sleep_until(start + due).await,
        None => std::future::pending().await,
    }
}

fn answer(answers: impl IntoIterator<Item = (Sender, Answer)>) {
    for ((_, reply), answer) in answers {
        drop(reply.send(answer));
    }
}
