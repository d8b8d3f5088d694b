//! A member's handlers, each of which passes one client request to the replica and returns the answer.
//!
//! Each handler is its own task, so two requests from one connection may reach the replica in any order, and a request
//! may be executed after its connection has closed.

use lock_client::cores::BatchId;
use lock_protocol::{
    Outcome, ReadLocks, RecoveryReport, Refusal, RequestNumber, SessionId, SessionOptions, Submission, TicketUse,
};
use lock_server::machine::Op;
use lock_server::primary::commands::Tickets;
use lock_server::primary::{SWEEP_PAUSE, answers};
use rsm::{Input, MemberId, Rejection, Tag};

use super::calls::{CallId, Kind};
use super::{LineId, LockEvent, Packet};
use crate::simulator::invariants::{Check, Run, Violation};
use crate::simulator::world::{Event, World};

/// What a command belongs to.
#[derive(Debug)]
pub(super) enum CommandOrigin {
    Open(LineId),
    Close(LineId, SessionId),
    Report(LineId, RecoveryReport),
    /// A submission's number, and the command's index within it.
    Part(u64, usize),
    Call(CallId, Kind),
    /// The op that must be executed before a watcher reads a page.
    Page(CallId, ReadLocks),
    Tick,
    Sweep,
}

/// The sender of a submission.
#[derive(Clone, Copy, Debug)]
pub(super) enum Submitter {
    Line(LineId, SessionId, BatchId),
    Call(CallId),
}

/// A submission that still has unanswered commands.
#[derive(Debug)]
pub(super) struct PendingSubmission {
    submitter: Submitter,
    /// Whether the rules deny each request.
    denied: Vec<bool>,
    answers: Vec<Option<Result<Vec<u8>, Rejection>>>,
}

impl World {
    pub(crate) fn on_packet_at_member(&mut self, id: LineId, packet: Packet) -> Check {
        let Some(line) = self.locks.lines.get(id) else { return Ok(()) };
        let index = line.member;
        let member_run = line.member_run;
        let open = line.member_open;
        let Some(process) = self.members[index].process.as_ref() else {
            // The host refuses the connection.
            if self.dice.chance(self.plan.network.unreachable) {
                self.close_at_member(id);
            }
            return Ok(());
        };
        let run = process.run;
        match packet {
            _ if !open || member_run.is_some_and(|taken| taken != run) => self.close_at_member(id),
            Packet::Hello => return self.on_hello(id, index),
            Packet::End => self.line_ended_at_member(id, index),
            _ => match self.lock_dice.below(self.plan.locks.others.handler_us + 1) {
                0 => self.handle(id, index, run, packet),
                wait => self.schedule(wait, Event::Lock(LockEvent::Handle { line: id, member: index, run, packet })),
            },
        }
        Ok(())
    }

    /// Runs a handler.
    pub(crate) fn handle(&mut self, id: LineId, index: usize, run: Run, packet: Packet) {
        if self.process(index, run).is_none() {
            return;
        }
        match packet {
            Packet::Open(with) => {
                let is_plain = with.options == SessionOptions::default();
                let op = if is_plain { Op::Open(with.open) } else { Op::OpenWith(with) };
                self.submit_op(id, index, &self.under_rules(op), CommandOrigin::Open(id));
            }
            Packet::Close(session, None) => {
                self.submit_op(id, index, &Op::Close { session }, CommandOrigin::Close(id, session))
            }
            Packet::Close(session, Some(end)) => {
                self.submit_op(id, index, &Op::End { session, end }, CommandOrigin::Close(id, session));
            }
            Packet::Report(report) => {
                self.submit_op(id, index, &Op::Recovery(report), CommandOrigin::Report(id, report))
            }
            Packet::Submit(batch, submission, tickets) => {
                self.on_submission(Submitter::Line(id, submission.session, batch), index, submission, &tickets)
            }
            Packet::Hello => self.send_on(id, false, Packet::Welcome),
            Packet::AskStatus => self.on_status(id, index),
            Packet::Attach(proofs) => self.on_attach(id, (index, run), &proofs),
            Packet::ListWaits(session) => self.on_list_waits(id, (index, run), session),
            Packet::Renew(keep_alives) => self.on_renew(id, (index, run), keep_alives),
            _ => {}
        }
    }

    pub(super) fn line_ended_at_member(&mut self, id: LineId, index: usize) {
        self.close_at_member(id);
        let Some(process) = self.members[index].process.as_mut() else { return };
        process.edge.callbacks.retain(|_, line| *line != id);
        let broken = process.edge.calls.iter().filter(|(_, (_, line, _))| *line == id);
        for call in broken.map(|(call, _)| *call).collect::<Vec<_>>() {
            self.call_ended(index, call, false);
        }
    }

    pub(super) fn not_serving(&self, index: usize) -> Refusal {
        let view = self.members[index].process.as_ref().and_then(|process| process.replica.status().view);
        answers::not_serving(MemberId(index as u64 + 1), view.as_ref())
    }

    // ----- what goes to the replica

    fn submit_op(&mut self, id: LineId, index: usize, op: &Op, asked: CommandOrigin) {
        match answers::command(op) {
            Ok(command) => self.submit_command(index, command, false, asked),
            Err(refusal) => {
                let answer = match asked {
                    CommandOrigin::Open(_) => Packet::Opened(Err(refusal)),
                    CommandOrigin::Report(_, report) => Packet::Reported(report, Err(refusal)),
                    CommandOrigin::Close(_, session) => Packet::Closed(session, Err(refusal)),
                    _ => return,
                };
                self.send_on(id, false, answer);
            }
        }
    }

    pub(super) fn submit_command(&mut self, index: usize, command: Vec<u8>, urgent: bool, asked: CommandOrigin) {
        let tag = self.clients.attempts.next_tag();
        let Some(process) = self.members[index].process.as_mut() else { return };
        process.edge.pending_commands.insert(tag, asked);
        self.deliver(index, Input::Submit { tag, command, urgent });
    }

    pub(super) fn on_submission(
        &mut self,
        of: Submitter,
        index: usize,
        submission: Submission,
        tickets: &[(RequestNumber, TicketUse)],
    ) {
        if let Err(refusal) = answers::check_size(&submission) {
            return self.answer_submitter(of, Err(refusal));
        }
        let Submission { session, floor, requests } = submission;
        let tickets = Tickets::new(&requests, tickets).expect("each ticket has its request");
        let command = |request| {
            let added = tickets.op(session, floor, &request, self.locks.rules.quota.lock_entries);
            match self.under_rules(Op::Request { session, floor, request }) {
                op @ Op::Withdraw { .. } => (op.encode(), true),
                op => (added.map_or_else(|| op.encode(), |added| added.encode()), false),
            }
        };
        let (commands, denied): (Vec<_>, _) = requests.into_iter().map(command).unzip();
        let Some(process) = self.members[index].process.as_mut() else { return };
        process.edge.last_submission += 1;
        let number = process.edge.last_submission;
        process
            .edge
            .submissions
            .insert(number, PendingSubmission { submitter: of, denied, answers: vec![None; commands.len()] });
        for (place, command) in commands.into_iter().enumerate() {
            self.submit_command(index, command, false, CommandOrigin::Part(number, place));
        }
    }

    /// Handles the replica's answer to a command.
    pub(crate) fn on_command_answered(&mut self, index: usize, tag: Tag, answer: Result<Vec<u8>, Rejection>) -> Check {
        let Some(process) = self.members[index].process.as_mut() else { return Ok(()) };
        let Some(asked) = process.edge.pending_commands.remove(&tag) else {
            let detail = format!("tag {tag} by member {}", index + 1);
            return Err(Violation::new("a command is answered once", detail));
        };
        match asked {
            CommandOrigin::Open(line) => {
                let answer = answer.map_err(answers::refusal_of).and_then(|bytes| answers::opened(&bytes));
                self.send_on(line, false, Packet::Opened(answer));
            }
            CommandOrigin::Close(line, session) => {
                let answer = answer.map_err(answers::refusal_of).and_then(|bytes| answers::closed(&bytes));
                self.send_on(line, false, Packet::Closed(session, answer));
            }
            CommandOrigin::Report(line, report) => {
                let answer = answer.map_err(answers::refusal_of).and_then(|bytes| answers::recovery(&bytes));
                self.send_on(line, false, Packet::Reported(report, answer));
            }
            CommandOrigin::Call(call, kind) => self.answer_call(call, kind.answer(answer)),
            CommandOrigin::Page(call, read) => self.on_page_due(index, call, &read, answer),
            CommandOrigin::Part(number, place) => self.on_part(index, number, place, answer),
            CommandOrigin::Tick => return self.on_tick_answered(index, answer),
            CommandOrigin::Sweep => {
                let run = process.run;
                if answer.is_err() {
                    let pause = process.true_time(SWEEP_PAUSE.as_micros() as u64);
                    self.schedule(pause, Event::Lock(LockEvent::Sweep(index, run)));
                } else {
                    process.edge.sweeping = false;
                    self.advance_edge(index);
                }
            }
        }
        Ok(())
    }

    fn on_part(&mut self, index: usize, number: u64, place: usize, answer: Result<Vec<u8>, Rejection>) {
        let Some(process) = self.members[index].process.as_mut() else { return };
        let Some(parts) = process.edge.submissions.get_mut(&number) else { return };
        parts.answers[place] = Some(answer);
        if parts.answers.iter().any(Option::is_none) {
            return;
        }
        let Some(PendingSubmission { submitter: of, denied, answers }) = process.edge.submissions.remove(&number)
        else {
            return;
        };
        let outcomes = answers::outcomes(answers.into_iter().flatten().collect());
        let reported = |both| match both {
            (Outcome::Gone, true) => Outcome::Denied { reason: "no rule allows it".to_owned() },
            (outcome, _) => outcome,
        };
        self.answer_submitter(of, outcomes.map(|outcomes| outcomes.into_iter().zip(denied).map(reported).collect()));
    }

    fn answer_submitter(&mut self, of: Submitter, outcomes: Result<Vec<Outcome>, Refusal>) {
        match of {
            Submitter::Line(line, session, batch) => {
                self.send_on(line, false, Packet::Submitted(session, batch, outcomes))
            }
            Submitter::Call(call) => self.answer_call(call, outcomes.map(super::calls::CallAnswer::Outcomes)),
        }
    }
}
