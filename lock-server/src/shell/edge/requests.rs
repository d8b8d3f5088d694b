//! Turns a session's requests into ops, and adds them to a round.
//!
//! A submission joins the next round as soon as it is read. If a check needs an answer from the replica, the call waits
//! for that first, and then takes the same path.
//!
//! A *submission* is one session's requests in one call. A *round* is the ops that one network thread passes to the
//! replica together. Ops first need *room* in their client's share of the queue, and each [`Lane`] has its own room.

use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use futures::future::BoxFuture;
use lock_protocol::{
    Command, Mode, Outcome, Refusal, Request, RequestNumber, SessionId, Submission, Ticket, TicketUse,
};
use tokio::sync::oneshot;
use tracing::Span;

use super::ConnectionState;
use super::limits::shares::Lane;
use super::rounds::Replies;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::commands::Tickets;
use crate::core::primary::{answers, commands};

/// A wait for room. If it is dropped, its call does not join a round.
type Wait = BoxFuture<'static, ()>;

/// A submission that has been read.
struct ReceivedSubmission {
    submission: Submission,
    received_at: Instant,
    /// Number of acquires in it.
    acquires: u64,
    span: Span,
}

/// The commands of one call.
struct Ops {
    lane: Lane,
    commands: Vec<Vec<u8>>,
    /// Whether they free something.
    frees: bool,
}

impl ConnectionState {
    /// Whether this submission passes [`Service::check`] without waiting or being rejected.
    pub(super) fn is_ready_for(&self, submission: &Submission) -> bool {
        self.edge.state_summary.borrow().serving.is_some()
            && commands::check_size(submission).is_ok()
            && self.edge.is_owner(submission.session, self.names.as_ref())
    }

    /// Submits requests for which [`Visitor::is_ready_for`] is true.
    pub(super) fn submit_now(
        self: &Arc<Self>,
        submission: Submission,
        call: &Span,
        respond: impl FnOnce(Result<Vec<Outcome>, Refusal>) + Send + 'static,
    ) -> Option<Wait> {
        self.submit_checked(self.on_arrival(submission, call), &Tickets::default(), respond)
    }

    fn on_arrival(&self, submission: Submission, call: &Span) -> ReceivedSubmission {
        let edge = &self.edge;
        let Submission { session, requests, .. } = &submission;
        edge.keep_alives.count_request();
        // Use debug level, so that the span costs one comparison if no collector is listening.
        let span =
            tracing::debug_span!(parent: call, "submit", %session, requests = requests.len(), view = edge.view());
        let acquires = edge.counters.count_commands(requests.iter().map(|request| &request.command));
        ReceivedSubmission { submission, received_at: Instant::now(), acquires, span }
    }

    /// Applies the access rules, and adds the ops to a round. `respond` gets an outcome for every request, including
    /// denied ones. If there is no room for the ops yet, returns a wait that the caller must poll.
    fn submit_checked(
        self: &Arc<Self>,
        ReceivedSubmission { mut submission, received_at: at, acquires, span }: ReceivedSubmission,
        tickets: &Tickets,
        respond: impl FnOnce(Result<Vec<Outcome>, Refusal>) + Send + 'static,
    ) -> Option<Wait> {
        let mut denied = self.caller.restrict(&mut submission.requests);
        deny_tickets_as_names(&mut submission.requests, &mut denied);
        let ops = self.encode(submission, tickets, &denied);

        let refusals = Arc::clone(&self.refusals);
        self.join_round(ops, move |replies| {
            let outcomes = replies.and_then(answers::outcomes).map(|executed| merge_denied_outcomes(denied, executed));
            if let Ok(outcomes) = &outcomes {
                refusals.outcomes(outcomes);
                refusals.counters.record_acquire_latency(acquires, at.elapsed());
            }
            drop(span);
            respond(refusals.answer(outcomes));
        })
    }

    /// Encodes one op per request. A denied request becomes a withdrawal, because it may be repeating an acquire that
    /// was queued while a rule still allowed it.
    fn encode(&self, submission: Submission, tickets: &Tickets, denied: &[Option<Outcome>]) -> Ops {
        let Submission { session, floor, requests } = submission;
        let quota = self.caller.quota().lock_entries;
        let lane = if requests.iter().all(only_frees) { Lane::Release } else { Lane::Acquire };
        let frees = requests.iter().any(releases);

        let commands = requests.into_iter().zip(denied).map(|(request, denial)| match denial {
            None => encode_request(session, floor, request, tickets, quota),
            Some(_) => Op::Withdraw { session, request }.encode(),
        });
        Ops { lane, commands: commands.collect(), frees }
    }

    /// Adds the ops to a round when there is room for them. `then` gets their replies.
    ///
    /// A client may exit as soon as its release is written (C2), which can cancel this call, so ops that free something
    /// wait for room in a separate task. The connection's backlog bounds the number of these tasks.
    fn join_round(
        self: &Arc<Self>,
        Ops { lane, commands, frees }: Ops,
        then: impl FnOnce(Result<Replies, Refusal>) + Send + 'static,
    ) -> Option<Wait> {
        if let Some(room) = self.share.try_reserve_room(lane, &commands) {
            self.rounds.join(commands, room, |replies| then(Ok(replies)));
            return None;
        }
        let visitor = Arc::clone(self);
        let wait = async move {
            match visitor.share.reserve_room(lane, &commands).await {
                Ok(room) => visitor.rounds.join(commands, room, |replies| then(Ok(replies))),
                Err(refusal) => then(Err(refusal)),
            }
        };
        if frees {
            drop(tokio::spawn(wait));
            return None;
        }
        Some(wait.boxed())
    }
}

impl Service {
    /// Submits the requests after all checks.
    pub(super) async fn on_submit(
        &self,
        submission: Submission,
        uses: &[(RequestNumber, TicketUse)],
    ) -> Result<Vec<Outcome>, Refusal> {
        let arrived = self.on_arrival(submission, &Span::current());
        let tickets = self.refusals.answer(self.check(&arrived.submission, uses).await)?;
        let (send, answer) = oneshot::channel();
        answer_after(
            self.connection_state.submit_checked(arrived, &tickets, |outcomes| drop(send.send(outcomes))),
            answer,
        )
        .await
    }

    /// The checks that may have to wait. [`Visitor::is_ready_for`] must account for each of them.
    async fn check(&self, submission: &Submission, uses: &[(RequestNumber, TicketUse)]) -> Result<Tickets, Refusal> {
        self.edge.wait_for_primary().await;
        commands::check_size(submission)?;
        let tickets = Tickets::new(&submission.requests, uses)?;
        self.check_owner(submission.session).await?;
        Ok(tickets)
    }

    pub(super) async fn submit_one(&self, op: Op) -> Result<Vec<u8>, Refusal> {
        self.submit_encoded(lane_of(&op), op.encode()).await
    }

    pub(super) async fn submit_encoded(&self, lane: Lane, command: Vec<u8>) -> Result<Vec<u8>, Refusal> {
        self.edge.keep_alives.count_request();
        self.edge.wait_for_primary().await;
        // Restore rule 8. The client tries its other endpoints, and gets no hint because the active cluster may be an
        // unrelated one.
        if self.edge.old_members.is_beside_active_cluster() {
            return Err(Refusal::NotPrimary { hint: None });
        }
        let ops = Ops { lane, commands: vec![commands::within_limit(command)?], frees: lane == Lane::Release };
        let (send, answer) = oneshot::channel();
        let mut replies =
            answer_after(self.connection_state.join_round(ops, |replies| drop(send.send(replies))), answer).await?;
        replies.pop().ok_or(Refusal::Unknown)?.map_err(answers::refusal_of)
    }
}

async fn answer_after<T>(wait: Option<Wait>, answer: oneshot::Receiver<Result<T, Refusal>>) -> Result<T, Refusal> {
    if let Some(wait) = wait {
        wait.await;
    }
    answer.await.unwrap_or(Err(Refusal::Unknown))
}

/// Encodes the op for an allowed request. `quota` limits the lock entries of the session's owner.
fn encode_request(
    session: SessionId,
    floor: RequestNumber,
    request: Request,
    tickets: &Tickets,
    quota: Option<u64>,
) -> Vec<u8> {
    if let Some(transfer_or_claim) = tickets.op(session, floor, &request, quota) {
        return transfer_or_claim.encode();
    }
    match quota {
        Some(quota) if !only_frees(&request) => Op::RequestWithin { session, floor, request, quota }.encode(),
        _ => Op::Request { session, floor, request }.encode(),
    }
}

/// Acquiring a ticket string as a lock name would succeed, but would not get the parked lock.
fn deny_tickets_as_names(requests: &mut [Request], denied: &mut [Option<Outcome>]) {
    for (Request { command, .. }, denied) in requests.iter_mut().zip(denied) {
        if !matches!(command, Command::Acquire { .. } | Command::AcquireAll { .. }) {
            continue;
        }
        let Some(ticket) = command.names().find_map(|name| name.as_str().parse::<Ticket>().ok()) else { continue };
        // A denied request enters the log as a withdrawal, which must not contain the secret.
        *command = Command::Acquire { name: ticket.name().clone(), mode: Mode::Exclusive };
        *denied = Some(Outcome::Denied {
            reason: "this is a transfer ticket, not a lock name; claim it with 'lockctl \
             run --claim FILE NAME' or your library's claim call"
                .into(),
        });
    }
}

/// A denied acquire that was granted earlier keeps its grant, because the client may already be using it.
fn merge_denied_outcomes(denied: Vec<Option<Outcome>>, executed: Vec<Outcome>) -> Vec<Outcome> {
    let both = denied.into_iter().zip(executed);
    let outcomes = both.map(|(denial, outcome)| match denial {
        Some(denial) if outcome == Outcome::Gone => denial,
        _ => outcome,
    });
    outcomes.collect()
}

fn releases(request: &Request) -> bool {
    matches!(request.command, Command::Release { .. } | Command::ReleasePermit { .. })
}

fn only_frees(request: &Request) -> bool {
    matches!(
        request.command,
        Command::Release { requeue: None, .. }
            | Command::Cancel { .. }
            | Command::Downgrade { .. }
            | Command::ReleasePermit { .. }
    )
}

fn lane_of(op: &Op) -> Lane {
    match op {
        Op::Close { .. } | Op::End { .. } | Op::Recovery(_) | Op::EndRun(_) => Lane::Release,
        Op::Read(_)
        | Op::ForceRelease(_)
        | Op::ForceKept { .. }
        | Op::ForcePermit(_)
        | Op::DeleteMark { .. }
        | Op::DeleteMarks { .. }
        | Op::Evict { .. } => Lane::Operator,
        _ => Lane::Acquire,
    }
}
