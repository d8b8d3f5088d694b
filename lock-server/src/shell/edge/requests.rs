//! The handler that turns the requests of a session into ops.

use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use lock_protocol::{
    Command, Mode, Outcome, Refusal, Request, RequestNumber, Submission, TEAM_REVISION, TRANSFER_REVISION, Ticket,
    TicketUse,
};
use rsm::Handle;
use tracing::Instrument;

use super::limits::shares::Lane;
use super::service::Service;
use crate::core::machine::Op;
use crate::core::primary::commands::Tickets;
use crate::core::primary::{answers, commands};

impl Service {
    pub(super) async fn on_submit(
        &self,
        submission: Submission,
        uses: &[(RequestNumber, TicketUse)],
    ) -> Result<Vec<Outcome>, Refusal> {
        let (session, requests) = (submission.session, submission.requests.len());
        // At debug level, so that it costs one comparison if no collector receives it.
        let span = tracing::debug_span!("submit", %session, requests, view = self.edge.view());
        self.edge.counters.answer(self.execute(submission, uses).instrument(span).await)
    }

    async fn execute(
        &self,
        submission: Submission,
        uses: &[(RequestNumber, TicketUse)],
    ) -> Result<Vec<Outcome>, Refusal> {
        let (began, edge) = (Instant::now(), &self.edge);
        edge.keep_alives.hear();
        edge.wait_for_primary().await;
        let acquires = edge.counters.commands(submission.requests.iter().map(|request| &request.command));
        commands::bounded(&submission)?;
        let Submission { session, floor, mut requests } = submission;
        let tickets = Tickets::new(&requests, uses)?;
        self.check_owner(session).await?;
        let mut denied = self.caller.restrict(&mut requests);
        deny_tickets_as_names(&mut requests, &mut denied);
        self.deny_permits(&requests, &mut denied).await?;
        if !uses.is_empty() && !edge.uses_revision(TRANSFER_REVISION) {
            Box::pin(self.deny_tickets(&requests, &tickets, &mut denied)).await?;
        }
        if acquires > 0 && edge.pulse.borrow().is_crowded {
            Box::pin(self.free_entries_of_marks()).await?;
        }
        let quota = self.within(self.caller.quota().lock_entries);
        // A denied acquire can be the repetition of one that waits since its rule existed.
        let withdraws = denied.iter().any(Option::is_some) && edge.uses_revision(TEAM_REVISION);
        let lane = if requests.iter().all(only_frees) { Lane::Release } else { Lane::Acquire };
        let has_release = requests.iter().any(releases);
        let command =
            |(request, denied): (Request, &Option<Outcome>)| match (tickets.op(session, floor, &request, quota), quota)
            {
                _ if denied.is_some() => withdraws.then(|| Op::Withdraw { session, request }.encode()),
                (Some(op), _) => Some(op.encode()),
                (_, Some(quota)) if !only_frees(&request) => {
                    Some(Op::RequestWithin { session, floor, request, quota }.encode())
                }
                _ => Some(Op::Request { session, floor, request }.encode()),
            };
        let commands: Vec<_> = requests.into_iter().zip(&denied).filter_map(command).collect();
        let executed = answers::outcomes(self.with_room(lane, commands, has_release, Handle::submit_all).await?)?;
        let outcomes =
            if withdraws { after_withdrawals(denied, executed) } else { answers::in_place(denied, executed) };
        edge.counters.outcomes(&outcomes);
        edge.counters.acquired(acquires, began.elapsed());
        Ok(outcomes)
    }

    /// Denies transfers and claims until the operator has given up the way back to an older version (L36).
    async fn deny_tickets(
        &self,
        requests: &[Request],
        tickets: &Tickets,
        denied: &mut [Option<Outcome>],
    ) -> Result<(), Refusal> {
        // A member that was replaced as primary may not know of the upgrade.
        self.confirm_primary().await?;
        if !self.edge.uses_revision(TRANSFER_REVISION) {
            let reason = "this cluster cannot pass locks yet: install 0.1.4 on all members, and run `lockctl upgrade`";
            for (_, denied) in requests.iter().zip(denied).filter(|(request, _)| tickets.contains(request)) {
                denied.get_or_insert_with(|| Outcome::Denied { reason: reason.into() });
            }
        }
        Ok(())
    }

    /// Calls `submit` when there is room for the commands, and waits for its reply.
    ///
    /// A client may exit as soon as its release is written (C2), which can cancel this call. So a call that
    /// `frees` something and finds no room waits in a task. The backlog of the connection limits these tasks.
    async fn with_room<R: Future<Output: Send> + Unpin + Send + 'static>(
        &self,
        lane: Lane,
        commands: Vec<Vec<u8>>,
        frees: bool,
        submit: fn(&Handle, Vec<Vec<u8>>) -> R,
    ) -> Result<R::Output, Refusal> {
        let room = match frees {
            true => self.visitor.share.room(lane, &commands).now_or_never(),
            false => Some(self.visitor.share.room(lane, &commands).await),
        };
        if let Some(room) = room {
            return Ok(room?.until(submit(&self.edge.handle, commands)).await);
        }
        let (visitor, handle) = (Arc::clone(&self.visitor), self.edge.handle.clone());
        let task = tokio::spawn(async move {
            let room = visitor.share.room(lane, &commands).await?;
            Ok(room.until(submit(&handle, commands)).await)
        });
        task.await.unwrap_or(Err(Refusal::ViewChanging))
    }

    /// In a state of an earlier version, marks take lock entries until they get their own budget.
    async fn free_entries_of_marks(&self) -> Result<(), Refusal> {
        match !self.edge.uses_revision(TEAM_REVISION) && self.edge.allows_revision(TEAM_REVISION) {
            true => answers::enabled(&self.submit_one(Op::EnableTeams).await?),
            false => Ok(()),
        }
    }

    /// The quota, if all members know the ops with quotas.
    pub(super) fn within(&self, quota: Option<u64>) -> Option<u64> {
        quota.filter(|_| self.edge.allows_revision(TEAM_REVISION))
    }

    pub(super) async fn submit_one(&self, op: Op) -> Result<Vec<u8>, Refusal> {
        self.submit_encoded(lane_of(&op), op.encode()).await
    }

    pub(super) async fn submit_encoded(&self, lane: Lane, command: Vec<u8>) -> Result<Vec<u8>, Refusal> {
        self.edge.keep_alives.hear();
        self.edge.wait_for_primary().await;
        let commands = vec![commands::within_limit(command)?];
        let submit = |handle: &Handle, mut commands: Vec<Vec<u8>>| handle.submit(commands.remove(0), false);
        self.with_room(lane, commands, lane == Lane::Release, submit).await?.map_err(answers::refusal_of)
    }
}

/// An acquire of a ticket's text would succeed, but would not get the parked lock.
fn deny_tickets_as_names(requests: &mut [Request], denied: &mut [Option<Outcome>]) {
    for (Request { command, .. }, denied) in requests.iter_mut().zip(denied) {
        if !matches!(command, Command::Acquire { .. } | Command::AcquireAll { .. }) {
            continue;
        }
        let Some(ticket) = command.names().find_map(|name| name.as_str().parse::<Ticket>().ok()) else { continue };
        // A denied request enters the log as a withdrawal, which must not contain the secret.
        *command = Command::Acquire { name: ticket.name().clone(), mode: Mode::Exclusive };
        *denied = Some(Outcome::Denied { reason: "this name is a ticket: claim it".into() });
    }
}

/// A denied acquire that was granted before keeps its grant, because the client may use it already.
fn after_withdrawals(denied: Vec<Option<Outcome>>, executed: Vec<Outcome>) -> Vec<Outcome> {
    let both = denied.into_iter().zip(executed);
    both.map(|(denied, outcome)| denied.filter(|_| outcome == Outcome::Gone).unwrap_or(outcome)).collect()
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
